//! The packets that a recoverable namespace keeps for clients that come back.
//!
//! Each packet is stored once with its target, and each socket stores when it was in which rooms
//! ([`SocketHistory`]). The recipients are computed only when a client comes back, from its rooms
//! and session at the packet's log position. A packet therefore costs the same for any number
//! of recipients.
//!
//! Packets are found by room (see [`PacketChannel`]). Each room remembers its last evicted
//! packets. A client can come back if it missed no evicted packet of its own rooms. Evicted
//! packets of other rooms do not matter.

use std::iter;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet, Vector};

use super::channel::{Evicted, Link, Links, PacketChannel};
use super::data_copy::DataCopy;
use super::disconnects::KeptDisconnects;
use super::exclusions::ExclusionIndex;
use super::room_index::{RoomHash, RoomIndex};
use super::socket_history::SocketHistory;
use super::value_rooms::{ValueRooms, WindowKeys};
use super::window_packet::{SharedPacket, WindowPacket};
use crate::state::change::feature_level::FeatureLevel;
use crate::state::change::id::{SocketBits, SocketId};
use crate::state::change::log_position::LogPosition;
use crate::state::change::{ClaimKey, NodeId, RecoveryTerms, Rooms};

/// The recovery window of one namespace. It exists while the namespace has recoverable sockets or
/// kept disconnects.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::state) struct RecoveryWindow {
    pub(in crate::state) terms: RecoveryTerms,
    /// Whether it also counts for the limit of `SharedWindows`. The newest socket decides.
    pub(in crate::state) is_shared: bool,
    packets: Vector<SharedPacket>,
    /// The number of the first packet in `packets`. The others follow without a gap.
    first: u64,
    bytes: u64,
    /// Packets to all sockets.
    pub(super) all: PacketChannel,
    /// Packets to all sockets with a matching session, if their filter has no key of `values`.
    pub(super) filtered: PacketChannel,
    /// Packets to rooms. A room gets its channel with its first packet, and keeps it while the
    /// room has members or kept packets.
    rooms: RoomIndex,
    pub(in crate::state) values: ValueRooms,
    pub(in crate::state) disconnects: KeptDisconnects,
    exclusions: ExclusionIndex,
    sockets: OrdMap<SocketBits, Arc<SocketHistory>>,
    /// The detached sockets, each with the time at which it lost its connection.
    detached: OrdSet<(u64, SocketBits)>,
    /// The total size of `socket.data` of the detached sockets.
    data_bytes: u64,
    /// The total size of the copies of `socket.data`.
    copy_bytes: u64,
    /// The latest time that the window has seen. Timestamps of different proposers can be out of
    /// order, but the window's time never goes back.
    latest_ms: u64,
}

impl RecoveryWindow {
    pub(super) fn new(keys: WindowKeys) -> Self {
        Self { values: ValueRooms::new(keys), ..Self::default() }
    }

    /// An empty window from a snapshot. The caller then adds its packets, sockets and channels, in
    /// this order.
    pub(in crate::state) fn restored(
        terms: RecoveryTerms,
        keys: WindowKeys,
        latest_ms: u64,
        first: u64,
    ) -> Self {
        Self { terms, latest_ms, first, ..Self::new(keys) }
    }

    pub(in crate::state) fn latest_ms(&self) -> u64 {
        self.latest_ms
    }

    /// The number of the oldest packet.
    pub(in crate::state) fn first(&self) -> u64 {
        self.first
    }

    pub(in crate::state) fn packets(&self) -> impl Iterator<Item = &SharedPacket> {
        self.packets.iter()
    }

    pub(in crate::state) fn packets_len(&self) -> usize {
        self.packets.len()
    }

    pub(in crate::state) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The time that the packets cover, if `max_bytes` has evicted packets early. The state does
    /// not record why it evicted a packet, so this assumes it if `used_bytes` is near `max_bytes`.
    pub(super) fn covered_ms(&self, now_ms: u64, used_bytes: u64, max_bytes: u64) -> Option<u64> {
        let (oldest, newest) = self.packets.front().zip(self.packets.back())?;
        let margin = oldest.bytes().max(newest.bytes()).max(max_bytes / 16);
        let is_full = self.first > 0 && used_bytes + margin > max_bytes;
        let age_ms = now_ms.saturating_sub(oldest.stamp_ms);
        (is_full && age_ms < self.terms.max_age_ms).then_some(age_ms)
    }

    pub(in crate::state) fn sockets(
        &self,
    ) -> impl Iterator<Item = (&SocketBits, &Arc<SocketHistory>)> {
        self.sockets.iter()
    }

    pub(in crate::state) fn is_unused(&self) -> bool {
        self.sockets.is_empty() && self.disconnects.is_empty()
    }

    pub(in crate::state) fn history(&self, socket: &SocketBits) -> Option<&Arc<SocketHistory>> {
        self.sockets.get(socket)
    }

    pub(in crate::state) fn history_mut(
        &mut self,
        socket: &SocketBits,
    ) -> Option<&mut SocketHistory> {
        // `get_mut` copies the row if the state has clones, so it is called only if there is
        // something to change.
        if !self.sockets.contains_key(socket) {
            return None;
        }
        self.sockets.get_mut(socket).map(Arc::make_mut)
    }

    /// Bounds the record of the rooms that a socket has left.
    pub(super) fn forget_left_rooms(&mut self, socket: &SocketBits, level: FeatureLevel) {
        let oldest = self.oldest();
        // A stored log of the first level is replayed without exclusions.
        let exclusions = (level >= FeatureLevel::SECOND).then_some(&self.exclusions);
        if let Some(history) = self.sockets.get_mut(socket) {
            Arc::make_mut(history).forget_past(oldest, exclusions);
        }
    }

    /// Forgets that a socket was ever in these rooms, which it must have left.
    pub(in crate::state) fn forget_stays(&mut self, socket: &SocketBits, rooms: &Rooms) {
        if let Some(history) = self.sockets.get_mut(socket) {
            Arc::make_mut(history).forget_rooms(rooms, &self.exclusions);
        }
    }

    /// Adds a recoverable socket.
    pub(in crate::state) fn enter(&mut self, socket: SocketBits, history: SocketHistory) {
        self.detached.extend(history.detached_ms.map(|since| (since, socket)));
        self.data_bytes += data_len(&history);
        self.copy_bytes += history.copy_len();
        history.value_rooms().for_each(|room| self.values.add_member(room));
        self.sockets.insert(socket, Arc::new(history));
    }

    pub(in crate::state) fn remove(&mut self, socket: &SocketBits) {
        let Some(history) = self.sockets.remove(socket) else { return };
        self.copy_bytes -= history.copy_len();
        history.value_rooms().for_each(|room| self.values.remove_member(room));
        if let Some(since) = history.detached_ms {
            self.detached.remove(&(since, *socket));
            self.data_bytes -= data_len(&history);
        }
    }

    /// Marks a socket as detached. `node` is the node that had it. The window drops `data` if the
    /// data of all detached sockets would exceed `terms.max_bytes`.
    pub(in crate::state) fn detach(
        &mut self,
        socket: &SocketBits,
        stamp_ms: u64,
        node: NodeId,
        data: Option<&str>,
    ) {
        let now = self.now(stamp_ms);
        let free_bytes = self.terms.max_bytes.saturating_sub(self.data_bytes);
        let Some(history) = self.history_mut(socket) else { return };
        // Copied, because a slice would keep the whole log entry in memory.
        let data = data.filter(|data| data.len() as u64 <= free_bytes).map(Arc::from);
        let data_before = data_len(history);
        history.data = data;
        history.node = node;
        let (data_now, since_before) = (data_len(history), history.detached_ms.replace(now));
        self.data_bytes = self.data_bytes - data_before + data_now;
        if let Some(since) = since_before {
            self.detached.remove(&(since, *socket));
        }
        self.detached.insert((now, *socket));
    }

    /// Marks a socket as connected again, by the connection `claim`. Returns the data that was
    /// kept while the socket was detached.
    pub(in crate::state) fn attach(
        &mut self,
        socket: &SocketBits,
        claim: ClaimKey,
    ) -> Option<Arc<str>> {
        let history = self.history_mut(socket)?;
        history.claim = claim;
        let (data_bytes, since) = (data_len(history), history.detached_ms.take());
        let data = history.data.take();
        self.data_bytes -= data_bytes;
        if let Some(since) = since {
            self.detached.remove(&(since, *socket));
        }
        data
    }

    pub(in crate::state) fn data_bytes(&self) -> u64 {
        self.data_bytes
    }

    /// Drops the data that was kept while the socket is detached.
    pub(in crate::state) fn forget_data(&mut self, socket: &SocketBits) {
        let data = self.history_mut(socket).and_then(|history| history.data.take());
        self.data_bytes -= data.map_or(0, |data| data.len() as u64);
    }

    pub(in crate::state) fn set_copy(&mut self, socket: &SocketBits, copy: DataCopy) {
        let Some(history) = self.history_mut(socket) else { return };
        let before = history.copy_len();
        history.copy = Some(Box::new(copy));
        let after = history.copy_len();
        self.copy_bytes = self.copy_bytes - before + after;
    }

    pub(in crate::state) fn copy_bytes(&self) -> u64 {
        self.copy_bytes
    }

    pub(in crate::state) fn detached_len(&self) -> usize {
        self.detached.len()
    }

    /// Sockets that have been detached for longer than the window allows, the oldest first.
    pub(in crate::state) fn overdue(&self, now_ms: u64) -> impl Iterator<Item = SocketBits> {
        let max_age_ms = self.terms.max_age_ms;
        self.detached
            .iter()
            .take_while(move |(since, _)| since.saturating_add(max_age_ms) <= now_ms)
            .map(|(_, socket)| *socket)
    }

    pub(in crate::state) fn has_overdue(&self, now_ms: u64) -> bool {
        self.overdue(now_ms).next().is_some()
            || self.front_is_overdue(now_ms)
            || self.disconnects.has_overdue(self.terms.max_age_ms, now_ms)
    }

    fn front_is_overdue(&self, now_ms: u64) -> bool {
        let front = self.packets.front();
        front.is_some_and(|packet| packet.stamp_ms.saturating_add(self.terms.max_age_ms) <= now_ms)
    }

    pub(super) fn now(&mut self, stamp_ms: u64) -> u64 {
        self.latest_ms = self.latest_ms.max(stamp_ms);
        self.latest_ms
    }

    /// Keeps a packet, and evicts old ones beyond the size limit. `has_members` tells whether a
    /// room has members.
    pub(super) fn push(&mut self, mut packet: WindowPacket, has_members: impl Fn(&str) -> bool) {
        packet.stamp_ms = self.now(packet.stamp_ms);
        self.add(packet, &has_members);
        while self.bytes > self.terms.max_bytes {
            self.evict(&has_members);
        }
    }

    /// Adds a packet from a snapshot, which does not say whether its rooms had members.
    pub(in crate::state) fn restore_packet(&mut self, packet: WindowPacket) {
        self.add(packet, |_room| true);
    }

    fn add(&mut self, mut packet: WindowPacket, has_members: impl Fn(&str) -> bool) {
        let number = self.first + self.packets.len() as u64;
        self.latest_ms = self.latest_ms.max(packet.stamp_ms);
        self.bytes += packet.bytes();
        let mut links = Links::default();
        let hash_of = |_slot, room: &str| RoomHash::of(room.as_bytes());
        self.each_channel(&packet, hash_of, |slot, hash, channel| {
            links.0.push((channel.newest, hash));
            if !channel.newest.leads_to(number) {
                channel.newest = Link { number, slot: slot as u32 };
            }
        });
        packet.links = links;
        for room in packet.texts().except().filter(|room| has_members(room)) {
            self.exclusions.insert(room, packet.position);
        }
        self.packets.push_back(SharedPacket::new(packet));
    }

    /// Calls `visit` for each channel of a packet, with the slot of the packet's link and the hash
    /// of its room. Creates the missing channels, with this packet as their first.
    fn each_channel(
        &mut self,
        packet: &WindowPacket,
        hash_of: impl Fn(usize, &str) -> RoomHash,
        mut visit: impl FnMut(usize, RoomHash, &mut PacketChannel),
    ) {
        let no_room = RoomHash::default();
        if let Some(rooms) = self.values.keys.rooms_for(packet) {
            for (slot, room) in rooms.into_iter().enumerate() {
                visit(slot, no_room, self.values.channel_mut(room, packet.position));
            }
            return;
        }
        if !packet.texts().has_rooms() {
            let has_filter = packet.filter().is_some();
            return visit(0, no_room, if has_filter { &mut self.filtered } else { &mut self.all });
        }
        for (slot, room) in packet.texts().rooms().enumerate() {
            let hash = hash_of(slot, room);
            if let Some(channel) = self.rooms.get_mut(room, hash) {
                visit(slot, hash, channel);
            } else {
                let mut channel = PacketChannel::new(packet.position);
                visit(slot, hash, &mut channel);
                self.rooms.insert(room, channel);
            }
        }
    }

    /// Evicts packets that are too old, `limit` at most.
    pub(in crate::state) fn evict_overdue(
        &mut self,
        now_ms: u64,
        limit: usize,
        has_members: impl Fn(&str) -> bool,
    ) {
        for _ in 0..limit {
            if !self.front_is_overdue(now_ms) {
                return;
            }
            self.evict(&has_members);
        }
    }

    /// Evicts all packets, and counts one to all sockets as evicted at `position`.
    pub(super) fn evict_up_to(
        &mut self,
        position: LogPosition,
        has_members: impl Fn(&str) -> bool,
    ) {
        while !self.packets.is_empty() {
            self.evict(&has_members);
        }
        self.all.evicted.note(position, None);
    }

    pub(super) fn evict(&mut self, has_members: impl Fn(&str) -> bool) {
        let Some(packet) = self.packets.pop_front() else { return };
        let number = self.first;
        self.first += 1;
        self.bytes -= packet.bytes();
        let excluded = packet.excluded_socket();
        let mut has_emptied_channel = false;
        let hash_of = |slot: usize, _room: &str| packet.links.0[slot].1;
        self.each_channel(&packet, hash_of, |slot, _hash, channel| {
            let (link, _) = packet.links.0[slot];
            let is_named_again = link.leads_to(number);
            if !is_named_again {
                channel.evicted.note(packet.position, excluded);
            }
            if channel.newest.leads_to(number) {
                channel.newest = Link::END;
                has_emptied_channel = true;
            }
        });
        for room in packet.texts().except() {
            self.exclusions.remove(room, packet.position);
        }
        if has_emptied_channel {
            for room in packet.texts().rooms() {
                self.forget_room(room, &has_members);
            }
        }
        for room in self.values.keys.rooms_for(&packet).into_iter().flatten() {
            self.values.forget(room);
        }
    }

    /// Forgets a room without packets and members. A room that is named after a socket's id stays
    /// while the socket exists.
    pub(in crate::state) fn forget_room(&mut self, room: &str, has_members: impl Fn(&str) -> bool) {
        let is_empty = self.channel(room).is_some_and(PacketChannel::is_empty);
        if is_empty && !has_members(room) && !self.has_socket_named(room) {
            self.rooms.remove(room);
        }
    }

    fn has_socket_named(&self, room: &str) -> bool {
        room.parse::<SocketId>().is_ok_and(|id| self.sockets.contains_key(&id.to_bits()))
    }

    pub(super) fn channel(&self, room: &str) -> Option<&PacketChannel> {
        self.rooms.get(room)
    }

    /// The channels of all rooms, sorted by name.
    pub(in crate::state) fn channels(&self) -> impl Iterator<Item = (&str, &PacketChannel)> {
        self.rooms.sorted()
    }

    /// The evicted packets to all sockets, and those to all sockets with a matching session.
    pub(in crate::state) fn general_evictions(&self) -> [Evicted; 2] {
        [self.all.evicted, self.filtered.evicted]
    }

    pub(in crate::state) fn restore_general_evictions(&mut self, [all, filtered]: [Evicted; 2]) {
        self.all.evicted = all;
        self.filtered.evicted = filtered;
    }

    /// Restores a channel from a snapshot. The window must already contain its packets.
    pub(in crate::state) fn restore_channel(
        &mut self,
        room: &str,
        since: LogPosition,
        evicted: Evicted,
    ) {
        let newest = self.channel(room).map_or(Link::END, |channel| channel.newest);
        self.rooms.insert(room, PacketChannel { since, newest, evicted });
    }

    /// The position of the oldest kept packet. [`LogPosition::END`] if there is none.
    pub(in crate::state) fn oldest(&self) -> LogPosition {
        self.packets.front().map_or(LogPosition::END, |packet| packet.position)
    }

    /// The kept packets of a channel with their numbers, the newest first.
    pub(super) fn packets_of(
        &self,
        channel: &PacketChannel,
    ) -> impl Iterator<Item = (u64, &SharedPacket)> {
        let mut next = channel.newest;
        iter::from_fn(move || {
            let Link { number, slot } = Some(next).filter(|link| *link != Link::END)?;
            // A number below `first` belongs to an evicted packet.
            let packet = &self.packets[number.checked_sub(self.first)? as usize];
            (next, _) = packet.links.0[slot as usize];
            Some((number, packet))
        })
    }
}

/// The size of the `socket.data` that is kept for a detached socket.
fn data_len(history: &SocketHistory) -> u64 {
    history.data.as_ref().map_or(0, |data| data.len() as u64)
}
