//! The sockets of a worker as its agent knows them, from the updates of the routers.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use bytestring::ByteString;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::pending_changes::Ticket;
use super::used_namespace::UsedNamespace;
use super::{AgentPhase, WorkerAgent};
use crate::apps::services::gateway::FastMap;
use crate::apps::services::gateway::protocol::{
    AgentUpdate, Json, RouterSlot, SocketAction, SocketNumber, name_for_worker, names_for_worker,
};
use crate::state::{MAX_ROOMS, SocketId};

/// This many actions may wait for their socket to connect, whatever their size.
const GUARANTEED_DEFERRED: usize = 64;

/// Further actions may wait up to this size. Each counts [`DEFERRED_CHARGE`] more than its packet.
const MAX_DEFERRED_BYTES: usize = 16 << 20;
const DEFERRED_CHARGE: usize = 128;

pub(super) struct AgentSocket {
    pub(super) id: SocketId,
    pub(super) namespace: Arc<UsedNamespace>,
    pub(super) is_connected: bool,
    /// Whether the worker has sent `accept`, or has got the socket as a connected one.
    pub(super) is_accepted: bool,
    /// Actions with an ask, which cannot be answered before the socket is connected.
    pub(super) deferred: Vec<SocketAction>,
    pub(super) deferred_bytes: usize,
    pub(super) rooms: KnownRooms,
    /// The last ack for the socket that goes through the log.
    pub(super) last_ack: Ticket,
}

impl AgentSocket {
    pub(super) fn may_defer(&self) -> bool {
        self.deferred.len() < GUARANTEED_DEFERRED || self.deferred_bytes < MAX_DEFERRED_BYTES
    }

    pub(super) fn defer(&mut self, action: SocketAction) {
        let bytes = match &action {
            SocketAction::Emit { event, .. } => {
                event.json.len() + event.attachments.iter().map(Bytes::len).sum::<usize>()
            }
            SocketAction::Rooms { rooms, .. } => rooms.iter().map(|room| room.len()).sum(),
            SocketAction::Disconnect { .. } | SocketAction::SetSession(_) => 0,
        };
        self.deferred_bytes += bytes + DEFERRED_CHARGE;
        self.deferred.push(action);
    }

    /// The router has carried out the joins and leaves already. They run again for their answers,
    /// without the rooms that a later frame has changed back.
    fn take_deferred(&mut self) -> Vec<SocketAction> {
        let mut deferred = std::mem::take(&mut self.deferred);
        for action in &mut deferred {
            if let SocketAction::Rooms { rooms, joins, .. } = action {
                rooms.retain(|room| self.rooms.contains(room) == *joins);
            }
        }
        deferred
    }
}

/// An index of the sockets that the worker has accepted.
#[derive(Default)]
pub(super) struct ServedSockets {
    /// How many sockets have each id. That is more than one only during a recovery.
    pub(super) ids: FastMap<SocketId, u32>,
    /// Includes all sockets that this node's state does not have yet.
    pub(super) newest: BTreeSet<SocketNumber>,
}

impl ServedSockets {
    fn add(&mut self, number: SocketNumber, id: SocketId) {
        *self.ids.entry(id).or_default() += 1;
        self.newest.insert(number);
    }

    fn remove(&mut self, number: SocketNumber, id: SocketId) {
        self.newest.remove(&number);
        if let Some(count @ 2..) = self.ids.remove(&id) {
            self.ids.insert(id, count - 1);
        }
    }
}

impl WorkerAgent {
    /// Queues `rooms` frames while there is capacity. Returns whether it has queued any.
    pub(super) fn queue_stale_rooms(&mut self) -> bool {
        let before = self.outgoing.message().count;
        while self.outgoing.has_capacity()
            && let Some(socket) = self.stale_rooms.pop_first()
        {
            let Some(known) = self.sockets.get(&socket) else { continue };
            let rooms = Json(names_for_worker(&known.rooms.rooms)).to_string();
            self.outgoing.queue_frame("rooms", format_args!("{socket},{rooms}"));
        }
        self.outgoing.message().count > before
    }

    /// Tells the worker which rooms a socket really has, after a join or a leave has failed.
    pub(super) fn restore_rooms(&mut self, number: SocketNumber) {
        let Some(known) = self.sockets.get_mut(&number) else { return };
        let rooms = self.gateway.io.cluster().raft().read_state(|state| {
            Some(state.socket(known.id)?.rooms().map(ByteString::from).collect())
        });
        if let Some(rooms) = rooms {
            known.rooms = KnownRooms { rooms, own_changes: VecDeque::new() };
            self.stale_rooms.insert(number);
        }
    }

    /// Queues `room` frames for the sockets that end in a batch, so that their disconnect handlers
    /// see the last joins and leaves. Must be called before the batch is queued.
    pub(super) fn report_last_rooms(&mut self, updates: &[AgentUpdate]) {
        for pair in updates.windows(2) {
            let [AgentUpdate::Rooms { socket, rooms }, AgentUpdate::Disconnected(ended)] = pair
            else {
                continue;
            };
            let Some(known) = self.sockets.get_mut(socket).filter(|_| socket == ended) else {
                continue;
            };
            let last: BTreeSet<_> = rooms.iter().cloned().collect();
            let mut changed: Vec<_> =
                known.rooms.rooms.symmetric_difference(&last).cloned().collect();
            changed.retain(|room| known.rooms.handle_report(room, last.contains(room)));
            for room in changed {
                let name = Json(name_for_worker(&room));
                self.outgoing
                    .queue_frame("room", format_args!("{socket},{name},{}", last.contains(&room)));
            }
        }
    }

    /// Called for each socket that was removed from `sockets`.
    pub(super) fn forget_socket(&mut self, number: SocketNumber, socket: &AgentSocket) {
        self.claims.remove(number);
        socket.deferred.iter().for_each(|action| self.outgoing.answer(action.ask(), false));
        if socket.is_accepted {
            self.served.remove(number, socket.id);
        }
    }

    pub(super) fn mark_accepted(&mut self, number: SocketNumber) {
        if let Some(socket) = self.sockets.get_mut(&number)
            && !std::mem::replace(&mut socket.is_accepted, true)
        {
            self.served.add(number, socket.id);
        }
    }

    /// Carries out the actions that have waited for a socket to connect.
    pub(super) fn run_deferred(&mut self, number: SocketNumber) {
        let Some(socket) = self.sockets.get_mut(&number) else { return };
        for action in socket.take_deferred() {
            self.persistently(|agent| {
                agent.act_on_socket(number, action);
                agent.flush_message();
            });
        }
    }

    pub(super) fn handle_update(&mut self, slot: RouterSlot, update: AgentUpdate) {
        match update {
            AgentUpdate::Socket { socket, connection, id, namespace, rooms, .. } => {
                let Ok(id) = id.parse() else { return };
                let namespace = self.gateway.use_namespace(&namespace);
                let rooms =
                    KnownRooms { rooms: rooms.into_iter().collect(), own_changes: VecDeque::new() };
                self.sockets.insert(
                    socket,
                    AgentSocket {
                        id,
                        namespace,
                        is_connected: false,
                        is_accepted: false,
                        deferred: Vec::new(),
                        deferred_bytes: 0,
                        rooms,
                        last_ack: 0,
                    },
                );
                if let Some(channel) = self.channels.get_mut(&slot) {
                    channel.connections.insert(connection);
                }
            }
            AgentUpdate::Connected(number) => {
                self.mark_accepted(number);
                let Some(socket) = self.sockets.get_mut(&number) else { return };
                socket.is_connected = true;
                // During a move, the next agent runs them when it has arrived.
                if !self.is_arriving && !matches!(self.phase, AgentPhase::Moving(_)) {
                    self.run_deferred(number);
                }
            }
            AgentUpdate::Disconnected(number) => {
                let Some(socket) = self.sockets.remove(&number) else { return };
                self.forget_socket(number, &socket);
            }
            AgentUpdate::Closed(connection) => {
                self.close_pace.note_progress(Instant::now);
                if let Some(channel) = self.channels.get_mut(&slot) {
                    channel.connections.remove(&connection);
                }
            }
            AgentUpdate::Room { socket, room, is_member } => {
                let Some(known) = self.sockets.get_mut(&socket) else { return };
                let must_report = known.rooms.handle_report(&room, is_member);
                if must_report && !self.outgoing.has_capacity() {
                    self.stale_rooms.insert(socket);
                } else if must_report {
                    self.outgoing.queue_frame(
                        "room",
                        format_args!("{socket},{},{is_member}", Json(name_for_worker(&room))),
                    );
                }
            }
            AgentUpdate::Rooms { socket, rooms } => {
                let Some(known) = self.sockets.get_mut(&socket) else { return };
                known.rooms.replace(rooms);
                self.stale_rooms.insert(socket);
            }
            // A late confirmation of `drain` must not count as one of `release`.
            AgentUpdate::Drained if matches!(self.phase, AgentPhase::Releasing(_)) => {}
            AgentUpdate::Drained | AgentUpdate::Released => self.confirm_phase(slot),
        }
    }
}

/// The rooms of a socket as its worker knows them.
///
/// The router reports every change, also the worker's own. The agent must not pass those back to
/// the worker, because a late report of a join would undo the leave that followed it.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct KnownRooms {
    rooms: BTreeSet<ByteString>,
    /// The changes of the worker that the router has not reported yet.
    own_changes: VecDeque<(ByteString, bool)>,
}

impl KnownRooms {
    pub(super) fn contains(&self, room: &ByteString) -> bool {
        self.rooms.contains(room)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &ByteString> {
        self.rooms.iter()
    }

    /// Returns whether this changes the rooms.
    pub(super) fn set(&mut self, room: &ByteString, is_member: bool) -> bool {
        if is_member {
            self.rooms.len() < MAX_ROOMS && self.rooms.insert(room.clone())
        } else {
            self.rooms.remove(room)
        }
    }

    pub(super) fn handle_own_change(&mut self, room: &ByteString, is_member: bool) {
        if self.set(room, is_member) {
            self.own_changes.push_back((room.clone(), is_member));
        }
        // A change that failed is never reported, so its entry would stay for ever.
        if self.own_changes.len() > 2 * MAX_ROOMS {
            self.own_changes.pop_front();
        }
    }

    /// Handles a change that the router reports. Returns whether the worker must be told.
    fn handle_report(&mut self, room: &ByteString, is_member: bool) -> bool {
        let Some(position) = self.own_changes.iter().position(|(own, _)| own == room) else {
            return self.set(room, is_member);
        };
        if self.own_changes[position].1 == is_member {
            self.own_changes.remove(position);
        }
        false
    }

    fn replace(&mut self, rooms: Vec<ByteString>) {
        self.rooms = rooms.into_iter().collect();
        for (room, is_member) in std::mem::take(&mut self.own_changes) {
            self.set(&room, is_member);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worker_is_told_only_the_changes_of_others() {
        let (mut known, deck) = (KnownRooms::default(), "deck".into());
        for is_member in [true, true, false] {
            known.handle_own_change(&deck, is_member);
        }
        let told = [true, false, true, true].map(|is_member| known.handle_report(&deck, is_member));
        assert_eq!(told, [false, false, true, false]);
    }

    #[test]
    fn list_of_all_rooms_keeps_the_changes_that_are_on_their_way() {
        let mut known = KnownRooms::default();
        known.handle_own_change(&"deck".into(), true);
        known.replace(vec!["hold".into()]);
        assert!(known.rooms.iter().eq(["deck", "hold"]));
    }
}
