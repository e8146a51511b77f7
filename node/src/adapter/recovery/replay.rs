//! Queues the packets that a recovered or reclaimed socket has missed.

use std::sync::Arc;

use super::Recovery;
use crate::adapter::local::recipient::Recipient;
use crate::adapter::namespace::Adapter;
use crate::adapter::namespace::fan_out::OutgoingEvents;
use crate::adapter::packets::encoded::Encoded;
use crate::adapter::packets::projection::Projection;
use crate::metrics;
use crate::socketio::Payload;
use crate::socketio::codec::Kind;
use crate::state::{Backlog, KeptPacket, LogPosition, SocketId};

/// What a socket gets for one packet that it missed.
struct MissedParts {
    /// The parts for its rooms that have a projector, with their offsets.
    parts: Vec<Payload>,
    /// Whether the packet itself follows the parts.
    gets_packet: bool,
}

impl Adapter {
    /// Queues the packets that a socket missed, and returns them if it has outgoing listeners.
    /// `partial_packet` is the packet of which the client has only some parts, and the key of the
    /// last part that it has.
    pub(super) fn replay(
        &self,
        recipient: &Arc<Recipient>,
        backlog: &Backlog,
        partial_packet: Option<(LogPosition, u32)>,
    ) -> OutgoingEvents {
        let missed = backlog.packets();
        metrics::RECOVERIES.replayed.add(missed.len() as u64);
        let has_listeners = recipient.has_outgoing_listeners();
        let mut events = OutgoingEvents::default();
        for packet in missed {
            let position = packet.place;
            let partial = partial_packet.filter(|(partial, _)| *partial == position);
            let last_key = partial.map(|(_, key)| key);
            let MissedParts { parts, gets_packet } =
                self.missed_parts(recipient.id, &packet, backlog, last_key);
            for part in parts {
                recipient.outbox.push(self.encode(Kind::Event, None, &part));
                if has_listeners {
                    events.add(recipient, part);
                }
            }
            if gets_packet {
                recipient.outbox.push(self.replay_frames(&packet));
                if has_listeners {
                    events.add(recipient, self.stamper().with_offset(&packet.payload, position));
                }
            }
        }
        events
    }

    /// The frames of a missed packet with its offset, encoded once for all clients that missed it.
    fn replay_frames(&self, packet: &KeptPacket) -> Arc<Encoded> {
        let position = packet.place;
        let encode = || {
            let payload = self.stamper().with_offset(&packet.payload, position);
            self.encode(Kind::Event, None, &payload).into_replay()
        };
        let Some(Recovery { replays, .. }) = &self.recovery else { return encode() };
        let frames = replays.frames(position, encode);
        if replays.needs_expiry_task() {
            self.cluster.spawn(replays.clone().clear_when_idle());
        }
        frames
    }

    /// The parts of a packet that a socket missed. `last_key` is the key of the last part that its
    /// client has already.
    fn missed_parts(
        &self,
        socket: SocketId,
        packet: &KeptPacket,
        backlog: &Backlog,
        last_key: Option<u32>,
    ) -> MissedParts {
        let projections = self.projections.load();
        if projections.is_empty() {
            return MissedParts { parts: Vec::new(), gets_packet: true };
        }
        let position = packet.place;
        let rooms = backlog.rooms_at(position);
        let mut parts = Vec::new();
        let (mut is_projected, mut is_in_plain_room) = (false, false);
        for room in packet.target.rooms.iter().filter(|room| rooms.contains(&&***room)) {
            let of_room = |projection: &&Arc<Projection>| room.starts_with(&*projection.prefix);
            if let Some(projection) = projections.iter().find(of_room) {
                is_projected = true;
                parts.extend(projection.projector.project_for(room, &packet.payload, &rooms));
            } else {
                is_in_plain_room = true;
            }
        }
        let is_named = packet.target.rooms.iter().any(|room| &**room == socket.as_str());
        let gets_packet = is_in_plain_room || is_named || !is_projected;
        parts.sort_by_key(|part| part.key);
        parts.retain(|part| last_key.is_none_or(|last_key| part.key > last_key));
        let stamp = self.stamper().for_parts(Some(position));
        let is_last = |at: usize| !gets_packet && at + 1 == parts.len();
        let stamped = parts
            .iter()
            .enumerate()
            .map(|(at, part)| stamp.of_part(part, is_last(at)).into_owned());
        MissedParts { parts: stamped.collect(), gets_packet }
    }
}
