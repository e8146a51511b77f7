//! Keeps sockets that ended without their handlers, until an application has been told.
//!
//! A socket's own node normally tells the socket's handlers about its end. Nobody can do this if
//! the node is dead or if the socket was detached. An application can register a hook for such
//! sockets. Its node announces the hook with [`HearDeparted`](crate::state::Change::HearDeparted).
//!
//! One node runs its hook for each of these sockets, and then confirms it with
//! [`DepartedTold`](crate::state::Change::DepartedTold). The list of unconfirmed sockets is
//! replicated, so another node continues if this one dies. The hook can then run twice for the last
//! sockets.

use std::sync::Arc;

use imbl::{OrdSet, Vector};
use smallvec::SmallVec;

use crate::state::State;
use crate::state::apply::ChangeContext;
use crate::state::change::id::{SessionId, SocketId};
use crate::state::change::{Change, Namespace, NodeId, Outcome, Owner};
use crate::state::sockets::SocketRow;
use crate::state::sockets::rooms::SocketBits;

/// The maximum number of sockets in the list. Beyond it, the state forgets the oldest ones. One
/// socket takes about 150 bytes.
const MAX_DEPARTED: usize = 100_000;

/// The leader removes sockets from the list after this time (one hour). No application with a hook
/// has been running for so long.
const KEPT_MS: u64 = 3_600_000;

/// Why a socket ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Departure {
    /// Its node died or restarted, and the client could not recover it.
    NodeDown,
    /// Its client did not come back in time, or a packet that it missed was no longer kept.
    WindowEnded,
    /// An application disconnected the socket while it was detached.
    Disconnected,
}

/// A socket that ended without its handlers, as it was at its end.
#[derive(Clone, Debug, PartialEq)]
pub struct Departed {
    pub socket: SocketId,
    pub namespace: Namespace,
    pub session: SessionId,
    /// The last node that had the socket.
    pub node: NodeId,
    pub departure: Departure,
    pub(in crate::state) rooms: SmallVec<[Arc<str>; 1]>,
    pub(in crate::state) stamp_ms: u64,
}

impl Departed {
    /// The socket's rooms, without the one named after its own id.
    pub fn rooms(&self) -> impl Iterator<Item = &str> {
        self.rooms.iter().map(|room| &**room)
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::state) struct Departures {
    /// The number of the first socket in `waiting`. The others follow without a gap.
    first: u64,
    waiting: Vector<Arc<Departed>>,
    /// The live incarnations whose applications have a hook. While there are none, the state adds
    /// no sockets to the list.
    listeners: OrdSet<Owner>,
}

impl Departures {
    pub(in crate::state) fn restored(
        first: u64,
        listeners: impl IntoIterator<Item = Owner>,
    ) -> Self {
        Self { first, waiting: Vector::new(), listeners: listeners.into_iter().collect() }
    }

    pub(in crate::state) fn restore(&mut self, departed: Departed) {
        self.waiting.push_back(Arc::new(departed));
    }

    pub(in crate::state) fn first(&self) -> u64 {
        self.first
    }

    pub(in crate::state) fn waiting(&self) -> impl Iterator<Item = &Departed> {
        self.waiting.iter().map(|departed| &**departed)
    }

    pub(in crate::state) fn listeners(&self) -> impl Iterator<Item = &Owner> {
        self.listeners.iter()
    }

    /// Whether any application has a hook for these sockets.
    pub(in crate::state) fn has_listeners(&self) -> bool {
        !self.listeners.is_empty()
    }

    /// Forgets the hook of an incarnation that has ended.
    pub(in crate::state) fn remove_listener(&mut self, owner: Owner) {
        self.listeners.remove(&owner);
    }

    fn end(&self) -> u64 {
        self.first + self.waiting.len() as u64
    }

    fn push(&mut self, departed: Departed) {
        if self.waiting.len() == MAX_DEPARTED {
            self.waiting.pop_front();
            self.first += 1;
        }
        self.waiting.push_back(Arc::new(departed));
    }

    fn drop_before(&mut self, end: u64) {
        let gone = end.min(self.end()).saturating_sub(self.first);
        self.first += gone;
        let gone = usize::try_from(gone).expect("what waits is in memory");
        self.waiting = self.waiting.skip(gone);
    }
}

impl State {
    /// The number that the next socket in the list will get. It grows with every socket.
    pub fn departures_end(&self) -> u64 {
        self.departures.end()
    }

    /// The first sockets in the list, `limit` at most, and the number after the last of them.
    pub fn departed(&self, limit: usize) -> (Vec<Arc<Departed>>, u64) {
        let first: Vec<_> = self.departures.waiting.iter().take(limit).cloned().collect();
        let end = self.departures.first + first.len() as u64;
        (first, end)
    }

    /// Whether the application of this incarnation has a hook.
    pub fn hears_departed(&self, owner: Owner) -> bool {
        self.departures.listeners.contains(&owner)
    }

    /// The node that runs its hook: the leader, or another node if the leader's application has no
    /// hook. None while there is no leader; the next leader decides.
    pub fn hook_node(&self, leader: Option<NodeId>) -> Option<NodeId> {
        let nodes = || self.departures.listeners.iter().map(|owner| owner.node);
        let leader = leader?;
        if nodes().any(|node| node == leader) { Some(leader) } else { nodes().min() }
    }

    /// A proposal for the leader: it removes the sockets that have been in the list for too long.
    pub fn expired_departures(&self, now_ms: u64) -> Option<Change> {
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
    pub(in crate::state) fn note_departed(
        &mut self,
        id: &SocketBits,
        row: &SocketRow,
        node: NodeId,
        departure: Departure,
        stamp_ms: u64,
    ) {
        if self.departures.has_listeners() {
            self.keep_departed(id, row, node, departure, stamp_ms);
        }
    }

    /// Adds a socket to the list, even if no application has a hook now.
    pub(in crate::state) fn keep_departed(
        &mut self,
        id: &SocketBits,
        row: &SocketRow,
        node: NodeId,
        departure: Departure,
        stamp_ms: u64,
    ) {
        self.departures.push(Departed {
            socket: SocketId::from_bits(*id),
            namespace: row.home.namespace.clone(),
            session: SessionId::from_bits(row.session),
            node,
            departure,
            rooms: row.rooms.iter().cloned().collect(),
            stamp_ms,
        });
    }
}
