//! Restricts an emit to the sockets that its worker serves.
//!
//! Usually the target keeps its rooms and names the worker, and each node checks its own sockets.
//! So the packet has the same size for any number of recipients. Older nodes and recovery windows
//! do not know the worker of a socket. With either, the agent lists the recipients by their ids.

use super::WorkerAgent;
use super::agent_sockets::{AgentSocket, ServedSockets};
use crate::adapter::Adapter;
use crate::state::{FeatureLevel, MANY_SOCKETS, Rooms, SocketId, State, Target};

impl WorkerAgent {
    /// The list comes from this node's state. So the emit must wait for earlier joins and leaves.
    pub(super) fn must_list_sockets(&self, adapter: &Adapter) -> bool {
        self.gateway.level() < FeatureLevel::SIXTH
            || adapter.recovery().is_some()
            || adapter.cluster().raft().read_state(|state| state.keeps_packets_of(adapter.name()))
    }

    /// The part of `target` that the worker serves. `None` if that is known to be empty.
    pub(super) fn own_target(&mut self, adapter: &Adapter, target: &Target) -> Option<Target> {
        let mut own = target.clone();
        if !self.must_list_sockets(adapter) {
            own.restrict_to_worker(self.id);
            return Some(own);
        }
        let members = self.own_members(&adapter.view(), adapter.name(), own.rooms);
        if members.is_empty() {
            return None;
        }
        let mut listed = Target::by_id(members.iter().map(|id| id.as_str().into()).collect());
        listed.exclude(own.except);
        listed.filter = own.filter;
        Some(listed)
    }

    /// The worker's sockets in any of `rooms`, or in the namespace if there are no rooms.
    fn own_members(&mut self, state: &State, namespace: &str, rooms: Rooms) -> Vec<SocketId> {
        let target = Target { rooms, ..Target::default() };
        let mut rooms: Vec<&str> = target.rooms.iter().map(|room| &**room).collect();
        rooms.sort_unstable();
        let is_named = |room: &str| rooms.binary_search(&room).is_ok();
        let is_member = |socket: &&AgentSocket| {
            let has_room = || match state.socket(socket.id) {
                Some(row) => row.rooms().any(is_named),
                None => target.rooms.iter().any(|room| socket.rooms.contains(room)),
            };
            socket.is_accepted
                && **socket.namespace.adapter.name() == *namespace
                && (rooms.is_empty() || is_named(socket.id.as_str()) || has_room())
        };
        if rooms.is_empty() || state.selection_cost(namespace, &target) >= MANY_SOCKETS {
            return self.sockets.values().filter(is_member).map(|socket| socket.id).collect();
        }
        // A small room must not cost a visit of all sockets of the worker.
        let ServedSockets { ids, newest } = &mut self.served;
        let is_unknown = |socket: &AgentSocket| state.socket(socket.id).is_none();
        newest.retain(|number| self.sockets.get(number).is_some_and(is_unknown));
        let unknown = newest.iter().filter_map(|number| self.sockets.get(number)).filter(is_member);
        let known = state.selected(namespace, &target).into_iter().map(|socket| socket.id());
        known.filter(|id| ids.contains_key(id)).chain(unknown.map(|socket| socket.id)).collect()
    }
}
