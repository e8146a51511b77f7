//! Adds departed sockets to the list in `departures`, confirms them, and lets them expire.

use std::sync::Arc;

use super::departures::{Departed, Departure};
use crate::state::State;
use crate::state::change::id::{SessionId, SocketBits, SocketId};
use crate::state::change::outcome::Outcome;
use crate::state::change::{Change, ChangeContext, NodeId, Owner};
use crate::state::sockets::SocketRow;

impl State {
    /// The number that the next socket in the list will get. It grows with every socket.
    pub(crate) fn departures_end(&self) -> u64 {
        self.departures.end()
    }

    /// The first sockets in the list, `limit` at most, and the number after the last of them.
    pub(crate) fn departed(&self, limit: usize) -> (Vec<Arc<Departed>>, u64) {
        let first: Vec<_> = self.departures.waiting.iter().take(limit).cloned().collect();
        let end = self.departures.first + first.len() as u64;
        (first, end)
    }

    /// Whether the application of this incarnation has a hook.
    pub(crate) fn has_departure_listener(&self, owner: Owner) -> bool {
        self.departures.listeners.contains(&owner)
    }

    /// The node that must run the hook: the leader if its application has a hook, otherwise the
    /// listener with the lowest id. None while there is no leader or no listener.
    pub(crate) fn hook_node(&self, leader: Option<NodeId>) -> Option<NodeId> {
        let nodes = || self.departures.listeners.iter().map(|owner| owner.node);
        let leader = leader?;
        if nodes().any(|node| node == leader) { Some(leader) } else { nodes().min() }
    }

    /// A change for the leader to propose. It removes the sockets that have been in the list for
    /// too long.
    pub(crate) fn departures_to_expire(&self, now_ms: u64) -> Option<Change> {
        let is_old = |departed: &&Departed| departed.stamp_ms.saturating_add(KEPT_MS) <= now_ms;
        let old = self.departures.waiting().take_while(is_old).count() as u64;
        (old > 0).then(|| Change::DepartedTold { end: self.departures.first + old })
    }

    pub(in crate::state) fn add_departure_listener(&mut self, context: ChangeContext) -> Outcome {
        self.departures.listeners.insert(context.owner);
        Outcome::Applied
    }

    pub(in crate::state) fn confirm_departures(&mut self, end: u64) -> Outcome {
        self.departures.drop_before(end);
        Outcome::Applied
    }

    /// Adds a socket to the list if any application has a hook. `node` is the last node that had
    /// the socket.
    pub(in crate::state) fn record_departed_if_hooked(
        &mut self,
        id: &SocketBits,
        row: &SocketRow,
        node: NodeId,
        departure: Departure,
        stamp_ms: u64,
    ) {
        if self.departures.has_listeners() {
            self.record_departed(id, row, node, departure, stamp_ms);
        }
    }

    /// Adds a socket to the list, even if no application has a hook now.
    pub(in crate::state) fn record_departed(
        &mut self,
        id: &SocketBits,
        row: &SocketRow,
        node: NodeId,
        departure: Departure,
        stamp_ms: u64,
    ) {
        self.departures.push(Departed {
            socket: SocketId::from_bits(*id),
            namespace: row.scope.namespace.clone(),
            session: SessionId::from_bits(row.session),
            node,
            departure,
            rooms: row.rooms.iter().cloned().collect(),
            stamp_ms,
        });
    }
}

/// The leader removes sockets from the list after this time (one hour). A socket stays that long
/// only if no node runs the hook and confirms it.
const KEPT_MS: u64 = 3_600_000;
