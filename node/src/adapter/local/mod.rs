//! Stores the sockets and rooms of one namespace on this node, and finds the sockets that match a
//! target.
//!
//! This file takes the locks. The rules are in `room_membership.rs` and `shard.rs`. The life of
//! one socket is in `phase.rs` and `socket_rules.rs`.

mod connect_hold;
pub(super) mod connecting;
mod deferred_events;
pub(super) mod early_changes;
pub(super) mod ended_sockets;
mod hashes;
pub(super) mod held_packets;
pub(super) mod orphaned;
pub(super) mod phase;
pub(super) mod recipient;
pub(super) mod room_events;
pub(super) mod room_membership;
pub(super) mod sent_packets;
mod shard;
pub(super) mod socket_rules;
mod value_index;

use std::hash::BuildHasher as _;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use bytestring::ByteString;
use foldhash::fast::FixedState;
use smallvec::SmallVec;

use crate::state::{
    ClaimKey, LogPosition, PacketTexts, RoomAction, SessionKeys, SessionValue, SocketId, Target,
    TargetHash, room_hash,
};
use crate::util::lock::Lock as _;
use early_changes::{EarlyChange, EarlyLinks, PacketOrigin};
use ended_sockets::EndedSockets;
use hashes::LocalHashes;
use recipient::Recipient;
use room_events::RoomWatcher;
use room_membership::{Plane, RoomMembership};
use sent_packets::{Progress, SentPackets};
use shard::{Checks, Shard, own_room};
use value_index::WantedValues;

/// The local sockets of a namespace, in shards. Each shard has a lock, its sockets, and their
/// rooms.
///
/// Visitors are called while the shard is locked, so they must not wait or call the adapter.
#[derive(Debug)]
pub struct Local {
    shards: Box<[Mutex<Shard>]>,
    hasher: FixedState,
    /// The session keys whose values have [`hashes`](Self::hashes).
    keys: SessionKeys,
    /// How many sockets in all shards are orphaned.
    orphaned: AtomicUsize,
    /// The shards keep it up to date.
    hashes: Arc<LocalHashes>,
    /// The name of the namespace, and where its removed sockets are recorded.
    history: Option<(ByteString, Arc<EndedSockets>)>,
    pub(super) early_links: EarlyLinks,
}

impl Local {
    /// Rounds `shards` up to a power of two.
    pub fn new(shards: usize) -> Self {
        let hashes = Arc::<LocalHashes>::default();
        let new_shard = |_| Mutex::new(Shard::new(hashes.clone()));
        Self {
            shards: (0..shards.next_power_of_two()).map(new_shard).collect(),
            hashes,
            hasher: FixedState::default(),
            keys: SessionKeys::default(),
            orphaned: AtomicUsize::new(0),
            history: None,
            early_links: EarlyLinks::default(),
        }
    }

    pub(super) fn with_history(self, namespace: ByteString, history: Arc<EndedSockets>) -> Self {
        Self { history: Some((namespace, history)), ..self }
    }

    /// Keeps the hashes of the values of these session keys. There must be no sockets yet.
    #[must_use]
    pub fn with_session_keys(mut self, keys: &SessionKeys) -> Self {
        self.keys = keys.clone();
        for shard in &self.shards {
            shard.locked().keys = keys.clone();
        }
        self
    }

    /// Adds a socket that is in `rooms`. Calls `on_insert` under the shard's lock, so that
    /// whatever the client does next finds the socket here.
    pub fn insert(
        &self,
        recipient: Arc<Recipient>,
        rooms: &[ByteString],
        session: Option<Arc<SessionValue>>,
        on_insert: impl FnOnce(&Recipient),
    ) {
        let id = recipient.id;
        let mut shard = self.shard(&id);
        // The client may come back to this node before the old connection has noticed that it is
        // broken.
        self.take_out(&mut shard, &id);
        on_insert(&recipient);
        shard.insert(recipient, rooms, session);
    }

    /// Removes a socket, and returns it if it was here.
    pub(crate) fn remove(&self, id: &SocketId) -> Option<Arc<Recipient>> {
        let mut shard = self.shard(id);
        self.take_out(&mut shard, id)
    }

    /// The same as [`remove`](Self::remove), but does nothing if another connection has the socket
    /// now.
    pub(crate) fn remove_recipient(&self, recipient: &Recipient) {
        self.take_recipient(recipient);
    }

    /// Like [`remove_recipient`](Self::remove_recipient), and returns the socket if it was
    /// removed.
    pub(super) fn take_recipient(&self, recipient: &Recipient) -> Option<Arc<Recipient>> {
        // One lock for both steps, because the socket may be recovered between them.
        let mut shard = self.shard(&recipient.id);
        let is_same = std::ptr::eq(&**shard.recipient(&recipient.id)?, recipient);
        if is_same { self.take_out(&mut shard, &recipient.id) } else { None }
    }

    pub(crate) fn get(&self, id: &SocketId) -> Option<Arc<Recipient>> {
        self.shard(id).recipient(id).cloned()
    }

    /// The number of sockets.
    pub(super) fn count(&self) -> usize {
        self.shards.iter().map(|shard| shard.locked().slots.len()).sum()
    }

    /// The rooms of a socket, without the room of its id. Includes the rooms with a pending join
    /// or leave.
    pub(super) fn rooms_of(&self, id: &SocketId) -> Vec<ByteString> {
        let shard = self.shard(id);
        let socket = shard.slots.get(id).and_then(|slot| shard.sockets[*slot as usize].as_ref());
        socket.map_or_else(Vec::new, |socket| socket.rooms.iter().cloned().collect())
    }

    /// Returns the rooms that `read` gives for a socket, with its pending joins and leaves applied.
    pub(super) fn with_pending_calls(
        &self,
        id: &SocketId,
        read: impl FnOnce() -> Vec<ByteString>,
    ) -> Vec<ByteString> {
        // The calls are read first, so that a call that ends meanwhile is not missed.
        let calls = self.shard(id).pending_calls(id);
        let mut rooms = read();
        for (room, joins) in calls {
            rooms.retain(|other| *other != room);
            rooms.extend(joins.then_some(room));
        }
        rooms
    }

    /// Whether the socket's last call for this room is a join, if any such call is pending.
    pub(super) fn pending_join(&self, id: &SocketId, room: &str) -> Option<bool> {
        self.shard(id).pending_join(id, room)
    }

    pub(crate) fn set_session(&self, id: &SocketId, value: Arc<SessionValue>) {
        let mut shard = self.shard(id);
        if let Some(slot) = shard.slots.get(id).copied()
            && let Some(socket) = &mut shard.sockets[slot as usize]
        {
            let before = socket.session.replace(value.clone());
            shard.reindex(slot, before.as_deref(), Some(&value));
        }
    }

    /// Records a pending join or leave of this node's application. Direct packets see it at once.
    /// Returns the [claim](Recipient::claim) of the socket's connection, if the socket is here.
    pub(crate) fn begin_room_call(
        &self,
        id: &SocketId,
        rooms: &[ByteString],
        action: RoomAction,
    ) -> Option<u64> {
        let mut shard = self.shard(id);
        let claim = shard.recipient(id)?.claim;
        shard.change_rooms(id, rooms, |membership| membership.begin_call(action));
        Some(claim)
    }

    /// A [join or leave](Self::begin_room_call) has succeeded or failed. The membership from the
    /// log counts again, unless a later call is pending. Does nothing if another connection has
    /// recovered the socket, because the new connection counts only its own calls.
    pub(crate) fn end_room_call(&self, id: &SocketId, claim: ClaimKey, rooms: &[ByteString]) {
        let mut shard = self.shard(id);
        if shard.recipient(id).is_some_and(|now| now.claim == claim) {
            shard.change_rooms(id, rooms, RoomMembership::end_call);
        }
    }

    /// Lets an uncommitted change count for replicated packets. Returns its id, if the socket is
    /// here.
    pub(super) fn begin_early_change(
        &self,
        id: &SocketId,
        rooms: &[ByteString],
        change: EarlyChange,
    ) -> Option<u64> {
        let is_replaced = self.early_links.track(change.link);
        let mut shard = self.shard(id);
        let slot = *shard.slots.get(id).filter(|_| !rooms.is_empty())?;
        shard.change_rooms(id, rooms, |membership| membership.has_early_change = true);
        Some(shard.early.begin(slot, rooms, change, &is_replaced))
    }

    pub(super) fn end_early_change(&self, id: &SocketId, rooms: &[ByteString], change_id: u64) {
        let mut shard = self.shard(id);
        let Some(slot) = shard.slots.get(id).copied() else { return };
        for room in rooms {
            if !shard.early.end(slot, room, change_id) {
                shard.change(slot, room, |membership| membership.has_early_change = false);
            }
        }
        if !shard.early.has_socket(slot)
            && let Some(socket) = &mut shard.sockets[slot as usize]
        {
            socket.sent.has_early_packet = false;
        }
    }

    /// Applies a join or leave from the log.
    pub(crate) fn commit_rooms(&self, id: &SocketId, rooms: &[ByteString], action: RoomAction) {
        self.shard(id).change_rooms(id, rooms, |membership| membership.apply_committed(action));
    }

    fn take_out(&self, shard: &mut Shard, id: &SocketId) -> Option<Arc<Recipient>> {
        let slot = shard.slots.remove(id)?;
        self.clear_orphaned(shard, slot);
        if let Some((namespace, history)) = &self.history
            && let Some(it) = &shard.sockets[slot as usize]
        {
            history.note_rooms(namespace, &it.recipient, it.rooms.iter(), it.session.as_deref());
        }
        shard.vacate(slot, id)
    }

    fn clear_orphaned(&self, shard: &mut Shard, slot: u32) {
        if shard.orphaned.remove(&slot).is_some() {
            self.orphaned.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Calls `watcher` for every change in the rooms from now on.
    pub(super) fn watch(&self, watcher: Arc<dyn RoomWatcher>) {
        // All shards are locked together, so that `watcher` counts the existing members and misses
        // no change.
        let mut shards: Vec<_> = self.shards.iter().map(|shard| shard.locked()).collect();
        for shard in &mut shards {
            for socket in shard.sockets.iter().flatten() {
                watcher.count(&own_room(socket.recipient.id), 1);
            }
            for (room, members) in &shard.rooms {
                let members =
                    members.values().filter(|member| member.is_member_in(watcher.plane()));
                watcher.count(room, members.count());
            }
            shard.watchers.push(watcher.clone());
        }
    }

    pub(super) fn watchers(&self) -> Vec<Arc<dyn RoomWatcher>> {
        self.shards[0].locked().watchers.clone()
    }

    pub(super) fn session_keys(&self) -> &SessionKeys {
        &self.keys
    }

    pub(super) fn indexes_all(&self, keys: &[ByteString]) -> bool {
        keys.iter().all(|key| self.keys.contains(key))
    }

    /// Whether a socket has a room, or an indexed session value, with this hash.
    pub(super) fn has_hash(&self, hash: TargetHash) -> bool {
        self.hashes.contains(hash)
    }

    /// The sockets that have such a hash. This looks at every socket.
    pub(super) fn with_hash(&self, is_meant: impl Fn(TargetHash) -> bool) -> Vec<Arc<Recipient>> {
        let mut found = Vec::new();
        for shard in &self.shards {
            for socket in shard.locked().sockets.iter().flatten() {
                let rooms = socket.rooms.iter().map(|room| &**room);
                let rooms = rooms.chain([socket.recipient.id.as_str()]).map(room_hash);
                let entries = socket.session.iter().flat_map(|it| self.keys.entries(it));
                if rooms.chain(entries.map(|entry| self.keys.hash_of(&entry))).any(&is_meant) {
                    found.push(socket.recipient.clone());
                }
            }
        }
        found
    }

    /// False if no socket matches `target`. Takes no lock of a shard.
    pub(super) fn may_match(&self, target: &Target) -> bool {
        if !target.rooms.is_empty() {
            return target.rooms.iter().any(|room| self.has_hash(room_hash(room)));
        }
        let entries = target.filter.as_ref().and_then(|filter| self.keys.entries_of(filter));
        entries.is_none_or(|all| all.iter().any(|entry| self.has_hash(self.keys.hash_of(entry))))
    }

    /// The same for a packet without a filter.
    pub(super) fn may_match_texts(&self, packet: PacketTexts<'_>) -> bool {
        !packet.has_rooms() || packet.rooms().any(|room| self.has_hash(room_hash(room)))
    }

    /// Visits every socket that matches `target`, once.
    pub fn visit(&self, target: &Target, plane: Plane, visitor: impl FnMut(&Arc<Recipient>)) {
        self.visit_recipients(target, plane, None, None, visitor);
    }

    /// The same. If the visitor sends a packet that a recovery would replay, `kept` says where it
    /// is in the log.
    pub(super) fn visit_recipients(
        &self,
        target: &Target,
        plane: Plane,
        origin: Option<PacketOrigin>,
        kept: Option<Progress>,
        mut visitor: impl FnMut(&Arc<Recipient>),
    ) {
        if !self.may_match(target) {
            return;
        }
        let own_ids: SmallVec<_, 1> = target.rooms.iter().map(own_id).collect();
        let values =
            target.filter.as_ref().filter(|_| target.rooms.is_empty()).map(WantedValues::of);
        let checks = Checks::new(target, plane, origin);
        for shard in &self.shards {
            shard.locked().visit(&checks, &own_ids, values.as_ref(), &mut |socket| {
                if let Some(packet) = &kept {
                    socket.sent.note_packet(packet);
                }
                visitor(&socket.recipient);
            });
        }
    }

    /// Gives `access` the record of what a socket was sent, unless another connection has the
    /// socket now. For an orphaned socket, it also gets the position at which packets ended.
    pub(super) fn with_sent<R>(
        &self,
        recipient: &Recipient,
        access: impl FnOnce(&mut SentPackets, Option<LogPosition>) -> R,
    ) -> Option<R> {
        let mut shard = self.shard(&recipient.id);
        let slot = *shard.slots.get(&recipient.id)?;
        let orphaned_at = shard.orphaned.get(&slot).copied();
        let socket = shard.sockets[slot as usize].as_mut()?;
        std::ptr::eq(&*socket.recipient, recipient).then(|| access(&mut socket.sent, orphaned_at))
    }

    /// Visits the members of each part's rooms, part by part. A socket is visited once for each of
    /// its parts. The visitor gets the index of the part, and whether it is the last one for this
    /// socket. Only the exclusions and the filter of `target` apply.
    pub(super) fn visit_parts(
        &self,
        parts: &[&[ByteString]],
        target: &Target,
        plane: Plane,
        origin: Option<PacketOrigin>,
        kept: Option<Progress>,
        mut visitor: impl FnMut(&Arc<Recipient>, usize, bool),
    ) {
        let checks = Checks::new(target, plane, origin);
        for shard in &self.shards {
            let mut shard = shard.locked();
            // If there is only one part, it is always the last one.
            if parts.len() > 1 {
                for rooms in parts {
                    shard.visit_part(rooms, &checks, &mut |socket| socket.parts += 1);
                }
            }
            for (index, rooms) in parts.iter().enumerate() {
                shard.visit_part(rooms, &checks, &mut |socket| {
                    socket.parts = socket.parts.saturating_sub(1);
                    if let Some(packet) = &kept {
                        socket.sent.note_packet(packet);
                    }
                    visitor(&socket.recipient, index, socket.parts == 0);
                });
            }
        }
    }

    /// The sockets that match `target`.
    pub(crate) fn matching(&self, target: &Target, plane: Plane) -> Vec<SocketId> {
        let mut matching = Vec::new();
        self.visit(target, plane, |recipient| matching.push(recipient.id));
        matching
    }

    fn shard(&self, id: &SocketId) -> MutexGuard<'_, Shard> {
        let hash = self.hasher.hash_one(id) as usize;
        self.shards[hash & (self.shards.len() - 1)].locked()
    }
}

/// The socket whose own room this may be.
fn own_id(room: &ByteString) -> Option<SocketId> {
    room.parse().ok()
}

#[cfg(test)]
mod tests;
