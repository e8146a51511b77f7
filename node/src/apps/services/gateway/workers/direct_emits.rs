//! Decides whether an emit with the flag `direct` must wait for packets that go through the log.

use super::WorkerAgent;
use crate::apps::services::gateway::protocol::{Selection, SocketNumber};
use crate::state::{MANY_SOCKETS, SocketId, State, Target};

impl WorkerAgent {
    pub(super) fn has_logged_packet_for(&self, number: SocketNumber) -> bool {
        let Some(socket) = self.sockets.get(number) else { return false };
        let raft = self.gateway.io.cluster().raft();
        // The agent knows of pending joins, and the state of those that others have made.
        self.logged.has_any(&self.pending)
            && (socket.rooms.all().iter().any(|room| self.logged.has_for(room, &self.pending))
                || raft.read_state(|state| self.is_recipient(state, socket.id)))
    }

    pub(super) fn has_logged_packet_in(&self, selection: &Selection) -> bool {
        if !self.logged.has_any(&self.pending) {
            return false;
        }
        let Selection { namespace, rooms, .. } = selection;
        // A pending join of a socket of this node is not in the state yet.
        if rooms.is_empty()
            || self.pending.has(self.pending.last_room_change)
            || rooms.iter().any(|room| self.logged.has_for(room, &self.pending))
        {
            return true;
        }
        let target = Target { rooms: rooms.iter().cloned().collect(), ..Target::default() };
        self.gateway.io.cluster().raft().read_state(|state| {
            let members = || state.selected(namespace, &target).into_iter();
            state.selection_cost(namespace, &target) >= MANY_SOCKETS
                || members().any(|socket| self.is_recipient(state, socket.id()))
        })
    }

    /// Whether a logged packet names the socket or one of its committed rooms.
    fn is_recipient(&self, state: &State, socket: SocketId) -> bool {
        let is_named = |room: &str| self.logged.has_for(room, &self.pending);
        is_named(socket.as_str())
            || state.socket(socket).is_some_and(|row| row.rooms().any(is_named))
    }
}
