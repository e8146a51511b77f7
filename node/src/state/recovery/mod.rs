//! Connection state recovery: sockets that lose their connection, and clients that come back.
//!
//! 1. The state records the rooms and the session of each recoverable socket ([`socket_history`]),
//!    and keeps the packets of its namespace with their targets ([`packets`]).
//! 2. When the connection is lost, the socket becomes *detached*: it has no owner, but stays in
//!    its rooms.
//! 3. The client comes back to any node, which proposes a claim. At the claim's position in the
//!    log, the state finds the packets that the socket has missed. The result does not depend on
//!    the node that proposes the claim.
//! 4. A node that was declared dead and registers again *reclaims* the sockets whose clients are
//!    still connected to it.
//! 5. The leader ends sockets that stay detached for too long.

pub(super) mod claim_backlog;
pub(super) mod departure_changes;
pub(super) mod departures;
pub(super) mod exclusions;
pub(super) mod missed_packets;
pub(super) mod packets;
pub(super) mod socket_history;
pub(super) mod window_packet;

use std::sync::Arc;

use super::State;
use super::change::feature_level::FeatureLevel;
use super::change::id::{SessionBits, SocketBits, SocketId};
use super::change::log_position::LogPosition;
use super::change::session_value::SessionValue;
use super::change::{
    Change, ChangeContext, ClaimKey, NO_CLAIM, Namespace, Owner, Packet, Rooms, SocketUp,
};
use super::sockets::SocketRow;
use packets::RecoveryWindow;
use socket_history::SocketHistory;

/// The size of the recovery windows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WindowStats {
    pub packets: usize,
    pub bytes: u64,
    pub detached: usize,
    /// The size of `socket.data` of all detached sockets.
    pub data_bytes: u64,
}

impl State {
    /// The total size of all windows.
    pub fn window_stats(&self) -> WindowStats {
        let mut stats = WindowStats::default();
        for window in self.windows.values() {
            stats.packets += window.packets_len();
            stats.bytes += window.bytes();
            stats.detached += window.detached_len();
            stats.data_bytes += window.data_bytes();
        }
        stats
    }

    /// The lowest share of its `max_age` that a window covers, from 0 to 1.
    pub(crate) fn window_coverage(&self, now_ms: u64) -> f64 {
        self.windows.values().map(|window| window.coverage(now_ms)).fold(1.0, f64::min)
    }

    /// Changes for the leader to propose. They remove packets and detached sockets that are older
    /// than their namespace's window.
    pub(crate) fn windows_to_expire(&self, now_ms: u64) -> impl Iterator<Item = Change> {
        self.windows
            .iter()
            .filter(move |(_, window)| window.has_overdue(now_ms))
            .map(|(namespace, _)| Change::WindowExpired { namespace: namespace.clone() })
    }

    /// Starts to keep packets for a new socket, if it is recoverable.
    pub(super) fn keep_socket(&mut self, context: ChangeContext, up: &SocketUp) {
        let Some(terms) = up.recovery else { return };
        let id = up.socket.to_bits();
        let mut history = SocketHistory { start: context.position, ..SocketHistory::default() };
        for room in self.sockets.get(&id).into_iter().flat_map(|row| row.rooms.iter()) {
            history.join(room.clone(), context.position);
        }
        let namespace = self.sockets.get(&id).map(|row| row.scope.namespace.clone());
        let namespace = namespace.unwrap_or_else(|| up.namespace.clone());
        if !self.windows.contains_key(&namespace) {
            self.windows.insert(namespace.clone(), Arc::default());
        }
        let window = self.windows.get_mut(&namespace).expect("a missing key was inserted above");
        let window = Arc::make_mut(window);
        window.terms = terms;
        window.enter(id, history);
    }

    /// Whether the state keeps the packets of a namespace for recovery.
    pub fn keeps_packets_of(&self, namespace: &Namespace) -> bool {
        !self.windows.is_empty() && self.windows.contains_key(namespace)
    }

    /// Keeps a packet for clients that come back. The state keeps it even if all sockets are
    /// connected, because a client can miss packets before its node notices the loss. Packets that
    /// expect an ack are never replayed.
    pub(super) fn keep_packet(&mut self, context: ChangeContext, packet: &Packet) {
        if packet.ack.is_some() || self.windows.is_empty() {
            return;
        }
        let Some(window) = self.windows.get_mut(&packet.namespace) else { return };
        let sockets = &self.sockets;
        let has_members = |room: &str| sockets.room(&packet.namespace, room).is_some();
        Arc::make_mut(window).push(context.position, context.stamp_ms, packet, has_members);
    }

    /// Packets have passed beside the log, so no client can recover from an earlier position. A
    /// node sends these only if its own settings give the namespace no recovery.
    pub(super) fn note_unkept_packets(&mut self, namespace: &Namespace, position: LogPosition) {
        let Some(window) = self.windows.get_mut(namespace) else { return };
        let sockets = &self.sockets;
        Arc::make_mut(window).evict_up_to(position, |room| sockets.room(namespace, room).is_some());
    }

    /// Records which of the rooms the socket is now in, and which it has left.
    pub(super) fn note_rooms(&mut self, id: &SocketBits, rooms: &Rooms, position: LogPosition) {
        if self.windows.is_empty() {
            return;
        }
        let Some(row) = self.sockets.get(id) else { return };
        let Some(window) = window_of(&mut self.windows, row, id) else { return };
        for room in rooms {
            let joined = row.rooms.iter().find(|joined| ***joined == **room);
            let last = window.last_packet_in(room, id);
            let Some(history) = window.history_mut(id) else { return };
            match joined {
                Some(room) => history.join(room.clone(), position),
                None => history.leave(room, position, last),
            }
            window.forget_left_rooms(id, self.feature_level);
            let sockets = &self.sockets;
            window.forget_room(room, |room| sockets.room(&row.scope.namespace, room).is_some());
        }
    }

    /// Records the previous value of a session for each socket that uses it.
    pub(super) fn note_session(
        &mut self,
        session: &SessionBits,
        position: LogPosition,
        before: Option<&Arc<SessionValue>>,
    ) {
        if self.windows.is_empty() {
            return;
        }
        for id in self.sessions.sockets_of(session) {
            let Some(row) = self.sockets.get(id) else { continue };
            let Some(window) = window_of(&mut self.windows, row, id) else { continue };
            let oldest = window.oldest();
            if let Some(history) = window.history_mut(id) {
                history.change_session(position, before.cloned(), oldest);
            }
        }
    }

    /// The key of the connection that has the socket: see [`SocketHistory::claim`].
    pub(super) fn claim_of(&self, id: &SocketBits) -> ClaimKey {
        self.history(id).map_or(NO_CLAIM, |history| history.claim)
    }

    /// Whether the client can recover the socket.
    pub(super) fn is_recoverable(&self, id: &SocketBits) -> bool {
        self.history(id).is_some_and(|history| !history.is_disconnected)
    }

    /// Records that the application disconnected the socket. The owner has not reported its end
    /// yet, but the client can no longer recover it.
    pub(super) fn mark_disconnected(&mut self, id: &SocketBits) {
        let Some(row) = self.sockets.get(id) else { return };
        let history =
            window_of(&mut self.windows, row, id).and_then(|window| window.history_mut(id));
        if let Some(history) = history {
            history.is_disconnected = true;
        }
    }

    pub(super) fn history(&self, id: &SocketBits) -> Option<&Arc<SocketHistory>> {
        if self.windows.is_empty() {
            return None;
        }
        let row = self.sockets.get(id)?;
        self.windows.get(&row.scope.namespace)?.history(id)
    }

    /// Removes a socket from all tables except its session.
    pub(super) fn remove_socket(&mut self, id: &SocketBits) -> Option<SocketRow> {
        let row = self.sockets.remove(id)?;
        let Some(window) = window_of(&mut self.windows, &row, id) else { return Some(row) };
        window.remove(id);
        let sockets = &self.sockets;
        let has_members = |room: &str| sockets.room(&row.scope.namespace, room).is_some();
        // Other sockets may be in the room that is named after this one. Version 0.1.0 ignores
        // them, and all nodes must compute the same state.
        let counts_others = self.feature_level >= FeatureLevel::SECOND;
        let own_room = SocketId::from_bits(*id);
        window.forget_room(own_room.as_str(), |room| counts_others && has_members(room));
        for room in row.rooms.iter() {
            window.forget_room(room, has_members);
        }
        if window.is_unused() {
            self.windows.remove(&row.scope.namespace);
        }
        Some(row)
    }

    /// Detaches a socket: it loses its owner and stays in its rooms. `data` as in
    /// [`Change::SocketDetached`].
    pub(super) fn detach(&mut self, id: &SocketBits, stamp_ms: u64, data: Option<&str>) {
        let node = self.sockets.get(id).map_or(0, |row| row.scope.owner.node);
        self.sockets.change_owner(id, Owner::NOBODY);
        let Some(row) = self.sockets.get(id) else { return };
        if let Some(window) = window_of(&mut self.windows, row, id) {
            window.detach(id, stamp_ms, node, data);
        }
    }
}

/// The window of a recoverable socket.
fn window_of<'a>(
    windows: &'a mut super::Windows,
    row: &SocketRow,
    id: &SocketBits,
) -> Option<&'a mut RecoveryWindow> {
    // `get_mut` copies the row if the state has clones, so it is called only if there is something
    // to change.
    if windows.get(&row.scope.namespace).is_none_or(|window| window.history(id).is_none()) {
        return None;
    }
    windows.get_mut(&row.scope.namespace).map(Arc::make_mut)
}
