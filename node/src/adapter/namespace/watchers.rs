//! Sends the list of a room's members to a socket that begins to watch it.
//!
//! The list comes from the current roster, so it can be newer than the packets that follow it.
//! These only set and delete members, so the client's list still becomes exact.

use std::sync::{Arc, Mutex};

use bytestring::ByteString;

use super::Adapter;
use super::fan_out::OutgoingEvents;
use crate::adapter::packets::encoded::Encoded;
use crate::socketio::Payload;
use crate::socketio::codec::Kind;
use crate::state::{RoomKey, SocketId};

/// The list that was sent last. When all watchers of a room reconnect, their outboxes share it.
#[derive(Default)]
pub(super) struct LastList(Mutex<Option<SentList>>);

#[derive(Clone)]
struct SentList {
    /// That of the roster.
    version: u64,
    room: RoomKey,
    payload: Payload,
    packet: Arc<Encoded>,
}

impl Adapter {
    /// The rooms whose members a socket in `rooms` watches.
    pub(in crate::adapter) fn watched_rooms(&self, rooms: &[ByteString]) -> Vec<RoomKey> {
        let Some(known) = self.cluster.presence_rooms() else { return Vec::new() };
        let watched = rooms.iter().filter_map(|room| known.watched_by(room));
        watched.map(|room| RoomKey::new(&self.name, room)).collect()
    }

    /// A list ends with an object, so it needs no offset for recovery.
    pub(in crate::adapter) fn send_lists(
        &self,
        socket: &SocketId,
        watched: Vec<RoomKey>,
        mut events: OutgoingEvents,
    ) -> OutgoingEvents {
        for room in watched {
            let Some(recipient) = self.local.get(socket) else { break };
            let SentList { payload, packet, .. } = self.list_of(room);
            recipient.outbox.push(packet);
            if recipient.has_outgoing_listeners() {
                events.add(&recipient, payload);
            }
        }
        events
    }

    fn list_of(&self, room: RoomKey) -> SentList {
        let (version, roster) = self.cluster.raft.read_state(|state| {
            let presence = state.presence();
            (presence.version, presence.roster.clone())
        });
        let mut last = self.last_list.0.lock().expect("nothing panics while it encodes a list");
        if let Some(list) = last.as_ref().filter(|it| it.version == version && it.room == room) {
            return list.clone();
        }
        let payload = roster.list_packet(&room);
        let packet = self.encode(Kind::Event, None, &payload);
        last.insert(SentList { version, room, payload, packet }).clone()
    }
}
