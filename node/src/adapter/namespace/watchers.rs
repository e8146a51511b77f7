//! Sends the list of a room's members to a socket that begins to watch it.
//!
//! The list comes from the current roster, so it can be newer than the packets that follow it.
//! These only set and delete members, so the client's list still becomes exact.

use bytestring::ByteString;

use super::Adapter;
use super::fan_out::OutgoingEvents;
use crate::adapter::packets::list_cache::EncodedList;
use crate::protocol::socketio::codec::Kind;
use crate::state::{RoomKey, SocketId};

impl Adapter {
    /// The rooms whose members a socket in `rooms` watches.
    pub(in crate::adapter) fn watched_rooms(&self, rooms: &[ByteString]) -> Vec<RoomKey> {
        let Some(known) = self.cluster.presence_rooms() else { return Vec::new() };
        let watched = rooms.iter().filter_map(|room| known.watched_by(room));
        watched.map(|room| RoomKey::new(&self.name, room)).collect()
    }

    pub(in crate::adapter) fn send_lists(
        &self,
        socket: &SocketId,
        watched: Vec<RoomKey>,
        mut events: OutgoingEvents,
    ) -> OutgoingEvents {
        for room in watched {
            let Some(recipient) = self.local.get(socket) else { break };
            let EncodedList { payload, packet } = self.list_of(room);
            let pushed = [(*socket, recipient.push(packet))];
            let observer = &self.cluster.observer;
            observer.tell(|it| it.handle_delivery(&pushed, None, &payload, None, false));
            if recipient.has_outgoing_listeners() {
                events.add(&recipient, payload);
            }
        }
        events
    }

    /// Whether a socket is in `room`. If so, a watcher gets its list again, as after a join.
    pub(crate) fn confirm_room(&self, socket: SocketId, room: &str) -> bool {
        // No newer change of the members may get before the list.
        let delivery_lock = self.delivery_lock();
        if !self.is_in_room_as_called(socket, room) {
            return false;
        }
        let watched = self.watched_rooms(&[room.into()]);
        let events = self.send_lists(&socket, watched, OutgoingEvents::default());
        drop(delivery_lock);
        events.notify();
        true
    }

    fn list_of(&self, room: RoomKey) -> EncodedList {
        let (version, roster) = self.cluster.raft.read_state(|state| {
            let presence = state.presence();
            (presence.version, presence.roster.clone())
        });
        self.cluster.member_lists.get_or_encode(version, room, |room| {
            // A handler in Python needs the same number of arguments for lists and changes.
            let payload = self.stamper().with_null_offset(roster.list_packet(room));
            EncodedList { packet: self.encode(Kind::Event, None, &payload), payload }
        })
    }
}
