//! Files a packet that has only a session filter like a packet to a room.
//!
//! A recoverable socket is in a *value room* for each key of the window that its session has. A
//! packet whose filter has such a key goes to the room of the wanted value. So packets for other
//! users neither refuse a recovery nor slow it down.
//!
//! These rooms only find packets and gaps. The filter itself still decides who gets a packet.

use std::sync::Arc;

use bytestring::ByteString;
use imbl::OrdMap;
use smallvec::SmallVec;

use super::channel::{Evicted, PacketChannel};
use super::window_packet::WindowPacket;
use crate::state::change::log_position::LogPosition;
use crate::state::change::session_value::SessionValue;
use crate::state::sessions::key_index::digest_of;

/// A hash of a session key and its value. Two values with the same hash share their gaps, which
/// can only refuse a recovery.
pub(in crate::state) type ValueRoom = u64;

/// Each key costs memory for each recoverable socket, on every node.
const MAX_KEYS: usize = 8;

/// The session keys of all windows, each with the position at which it was added. `session.index`
/// may differ between nodes, so the state has a list of its own. It only grows.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::state) struct WindowKeys(pub(in crate::state) Arc<[(Box<str>, LogPosition)]>);

impl WindowKeys {
    /// Whether [`with`](Self::with) would add this key.
    pub(super) fn takes(&self, key: &str) -> bool {
        self.0.len() < MAX_KEYS && self.0.iter().all(|(name, _)| **name != *key)
    }

    pub(super) fn with(&self, keys: &[ByteString], position: LogPosition) -> Self {
        keys.iter().fold(self.clone(), |all, key| {
            let added = all.takes(key).then(|| ((**key).into(), position));
            Self(all.0.iter().cloned().chain(added).collect())
        })
    }

    /// The rooms of a socket with this session.
    pub(super) fn rooms_of(&self, session: Option<&SessionValue>) -> SmallVec<ValueRoom, 2> {
        let room = |key: &str| digest_of(key, session?.get(key)?);
        self.0.iter().filter_map(|(key, _)| room(key)).collect()
    }

    /// The rooms of a packet. A key counts only for packets after it was added, because the sockets
    /// joined its rooms then.
    pub(super) fn rooms_for(&self, packet: &WindowPacket) -> Option<SmallVec<ValueRoom, 2>> {
        let filter = packet.filter().filter(|_| !packet.texts().has_rooms())?;
        self.0.iter().filter(|(_, since)| *since < packet.position).find_map(|(key, _)| {
            filter.values_of(key)?.map(|wanted| digest_of(key, &wanted)).collect()
        })
    }
}

/// The value rooms of one window.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::state) struct ValueRooms {
    pub(super) keys: WindowKeys,
    /// How many sockets each room has.
    members: OrdMap<ValueRoom, u32>,
    /// A room gets its channel with its first packet, and keeps it while it has members or kept
    /// packets.
    channels: OrdMap<ValueRoom, PacketChannel>,
}

impl ValueRooms {
    pub(super) fn new(keys: WindowKeys) -> Self {
        Self { keys, ..Self::default() }
    }

    pub(super) fn add_member(&mut self, room: ValueRoom) {
        *self.members.entry(room).or_default() += 1;
    }

    pub(super) fn remove_member(&mut self, room: ValueRoom) {
        match self.members.get_mut(&room) {
            Some(count) if *count > 1 => *count -= 1,
            _ => {
                self.members.remove(&room);
                self.forget(room);
            }
        }
    }

    /// Forgets a room without packets and members.
    pub(super) fn forget(&mut self, room: ValueRoom) {
        let is_empty = self.channels.get(&room).is_some_and(PacketChannel::is_empty);
        if is_empty && !self.members.contains_key(&room) {
            self.channels.remove(&room);
        }
    }

    pub(super) fn channel(&self, room: ValueRoom) -> Option<&PacketChannel> {
        self.channels.get(&room)
    }

    /// Creates a missing channel, with `position` as its first packet.
    pub(super) fn channel_mut(
        &mut self,
        room: ValueRoom,
        position: LogPosition,
    ) -> &mut PacketChannel {
        self.channels.entry(room).or_insert_with(|| PacketChannel::new(position))
    }

    pub(in crate::state) fn channels(&self) -> impl Iterator<Item = (&ValueRoom, &PacketChannel)> {
        self.channels.iter()
    }

    /// Restores a channel from a snapshot. The window must already contain its packets.
    pub(in crate::state) fn restore_channel(
        &mut self,
        room: ValueRoom,
        since: LogPosition,
        evicted: Evicted,
    ) {
        let channel = self.channel_mut(room, since);
        (channel.since, channel.evicted) = (since, evicted);
    }
}
