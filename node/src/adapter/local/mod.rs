//! Stores the sockets and rooms of one namespace on this node, and finds the sockets that match a
//! target.
//!
//! Each member of a room has two memberships. When the application calls join, direct packets of
//! this node see the membership at once. Replicated packets see it only from the join's position in
//! the log on, because the delivery task applies joins and leaves in log order. So a replicated
//! packet reaches exactly the members at its own position.

use std::hash::BuildHasher as _;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use bytestring::ByteString;
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use hashbrown::hash_map::EntryRef as RoomEntry;
use indexmap::map::Entry as MemberEntry;
use indexmap::{IndexMap, IndexSet};
use smallvec::SmallVec;

use crate::state::{IndexEntry, LogPosition, SessionKeys, SessionValue, SocketId, Target};
use recipient::Recipient;
use room_events::RoomWatcher;

/// Which membership decides whether a socket is in a room: the one for replicated packets
/// (`Replicated`), or the one for direct packets.
///
/// A join or leave counts for direct packets of this node as soon as it is called, and for
/// replicated packets from its position in the log on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plane {
    Replicated,
    Direct,
}

/// The local sockets of a namespace, in shards. Each shard has a lock, its sockets, and their
/// rooms.
///
/// Visitors are called while the shard is locked, so they may only push to outboxes.
#[derive(Debug)]
pub struct Local {
    shards: Box<[Mutex<Shard>]>,
    hasher: FixedState,
    /// Session keys that have an index, because filters often use them.
    keys: SessionKeys,
    /// How many sockets in all shards are orphaned.
    orphaned: AtomicUsize,
}

#[derive(Debug, Default)]
struct Shard {
    slots: HashMap<SocketId, u32, FixedState>,
    sockets: Vec<Option<LocalSocket>>,
    free: Vec<u32>,
    rooms: HashMap<ByteString, Members, FixedState>,
    /// The same as [`Local::keys`]. `indexed` has the sockets by the values of these keys.
    keys: SessionKeys,
    indexed: HashMap<IndexEntry, IndexSet<u32, FixedState>, FixedState>,
    /// Sockets that replicated packets skip, each with the log position up to which it has its
    /// packets. Usually empty.
    orphaned: HashMap<u32, LogPosition, FixedState>,
    /// Number of the current visit, so that a socket in several rooms of a target is visited once.
    visit: u64,
    /// Usually empty.
    watchers: Vec<Arc<dyn RoomWatcher>>,
}

#[derive(Debug)]
struct LocalSocket {
    recipient: Arc<Recipient>,
    session: Option<Arc<SessionValue>>,
    rooms: SmallVec<[ByteString; 1]>,
    visited: u64,
    /// Used while parts are visited: in how many of the remaining parts the socket is.
    parts: u32,
}

/// A dense map, which is fast to iterate and to remove from.
type Members = IndexMap<u32, Membership, FixedState>;

#[derive(Clone, Copy, Debug, Default)]
struct Membership {
    agreed: bool,
    direct: bool,
    /// How many join and leave calls of this node have no answer yet. While there are any, the last
    /// call decides for direct packets.
    pending: u16,
}

impl Membership {
    fn counts(self, plane: Plane) -> bool {
        match plane {
            Plane::Replicated => self.agreed,
            Plane::Direct => self.direct,
        }
    }

    /// Applies a join or leave from the log. Direct packets see it only if no call is pending.
    fn set_agreed(&mut self, joins: bool) {
        self.agreed = joins;
        if self.pending == 0 {
            self.direct = joins;
        }
    }

    /// Whether the socket is in the room for any kind of packet.
    fn is_seen(self) -> bool {
        self.agreed || self.direct
    }

    fn is_over(self) -> bool {
        !self.is_seen() && self.pending == 0
    }
}

impl Local {
    /// Rounds `shards` up to a power of two.
    pub fn new(shards: usize) -> Self {
        let shards = (0..shards.next_power_of_two()).map(|_| Mutex::default()).collect();
        Self {
            shards,
            hasher: FixedState::default(),
            keys: SessionKeys::default(),
            orphaned: AtomicUsize::new(0),
        }
    }

    /// Adds an index for these session keys. There must be no sockets yet.
    #[must_use]
    pub fn with_session_keys(mut self, keys: &SessionKeys) -> Self {
        self.keys = keys.clone();
        for shard in &self.shards {
            lock(shard).keys = keys.clone();
        }
        self
    }

    /// Adds a socket that is in `rooms`. Calls `on_insert` under the shard's lock, so that whatever
    /// the client does next finds the socket here.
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
        let slot = shard.free.pop().unwrap_or(shard.sockets.len() as u32);
        shard.reindex(slot, None, session.as_deref());
        let socket =
            LocalSocket { recipient, session, rooms: SmallVec::new(), visited: 0, parts: 0 };
        match shard.sockets.get_mut(slot as usize) {
            Some(place) => *place = Some(socket),
            None => shard.sockets.push(Some(socket)),
        }
        shard.slots.insert(id, slot);
        shard.notify_own_room(id, |watch, room, id| watch.joined(room, id));
        for room in rooms {
            shard.change(slot, room, |membership| {
                membership.agreed = true;
                membership.direct = true;
            });
        }
    }

    /// Removes a socket, and returns it if it was here.
    pub fn remove(&self, id: &SocketId) -> Option<Arc<Recipient>> {
        let mut shard = self.shard(id);
        self.take_out(&mut shard, id)
    }

    /// The same as [`remove`](Self::remove), but does nothing if another connection has the socket
    /// now.
    pub fn remove_recipient(&self, recipient: &Recipient) {
        if self.get(&recipient.id).is_some_and(|now| std::ptr::eq(&*now, recipient)) {
            self.remove(&recipient.id);
        }
    }

    pub fn get(&self, id: &SocketId) -> Option<Arc<Recipient>> {
        let shard = self.shard(id);
        let slot = *shard.slots.get(id)?;
        shard.sockets[slot as usize].as_ref().map(|socket| socket.recipient.clone())
    }

    /// The number of sockets.
    pub(super) fn count(&self) -> usize {
        self.shards.iter().map(|shard| lock(shard).slots.len()).sum()
    }

    /// The rooms in which a socket is for any kind of packet, without the room of its id.
    pub(super) fn rooms_of(&self, id: &SocketId) -> Vec<ByteString> {
        let shard = self.shard(id);
        let socket = shard.slots.get(id).and_then(|slot| shard.sockets[*slot as usize].as_ref());
        socket.map_or_else(Vec::new, |socket| socket.rooms.to_vec())
    }

    pub fn set_session(&self, id: &SocketId, value: Arc<SessionValue>) {
        let mut shard = self.shard(id);
        if let Some(slot) = shard.slots.get(id).copied()
            && let Some(socket) = &mut shard.sockets[slot as usize]
        {
            let before = socket.session.replace(value.clone());
            shard.reindex(slot, before.as_deref(), Some(&value));
        }
    }

    /// This node's application has called join (`joins`) or leave. Direct packets see the change at
    /// once.
    pub fn begin_call(&self, id: &SocketId, rooms: &[ByteString], joins: bool) {
        self.change_rooms(id, rooms, |membership| {
            membership.direct = joins;
            membership.pending = membership.pending.saturating_add(1);
        });
    }

    /// A [call](Self::begin_call) has succeeded or failed. The membership from the log counts
    /// again, unless a later call is pending.
    pub fn end_call(&self, id: &SocketId, rooms: &[ByteString]) {
        self.change_rooms(id, rooms, |membership| {
            membership.pending = membership.pending.saturating_sub(1);
            if membership.pending == 0 {
                membership.direct = membership.agreed;
            }
        });
    }

    /// Applies a join or leave from the log.
    pub fn set_agreed(&self, id: &SocketId, rooms: &[ByteString], joins: bool) {
        self.change_rooms(id, rooms, |membership| membership.set_agreed(joins));
    }

    fn take_out(&self, shard: &mut Shard, id: &SocketId) -> Option<Arc<Recipient>> {
        let slot = shard.slots.remove(id)?;
        self.clear_orphaned(shard, slot);
        let socket = shard.sockets[slot as usize].take()?;
        shard.reindex(slot, socket.session.as_deref(), None);
        shard.notify_own_room(*id, |watch, room, id| watch.left(room, id));
        for room in &socket.rooms {
            shard.notify_left(slot, room, *id);
            shard.forget_member(slot, room);
        }
        shard.free.push(slot);
        Some(socket.recipient)
    }

    fn clear_orphaned(&self, shard: &mut Shard, slot: u32) {
        if shard.orphaned.remove(&slot).is_some() {
            self.orphaned.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Calls `watch` for every change in the rooms from now on.
    pub(super) fn watch(&self, watch: Arc<dyn RoomWatcher>) {
        // All shards are locked together, so that `watch` counts the existing members and misses no
        // change.
        let mut shards: Vec<_> = self.shards.iter().map(lock).collect();
        for shard in &mut shards {
            for socket in shard.sockets.iter().flatten() {
                watch.count(&own_room(socket.recipient.id), 1);
            }
            for (room, members) in &shard.rooms {
                watch.count(room, members.values().filter(|member| member.is_seen()).count());
            }
            shard.watchers.push(watch.clone());
        }
    }

    /// Visits every socket that matches `target`, once.
    pub fn visit(&self, target: &Target, plane: Plane, mut visitor: impl FnMut(&Arc<Recipient>)) {
        let own_ids: SmallVec<[_; 1]> = target.rooms.iter().map(own_id).collect();
        let entry = target.filter.as_ref().and_then(|filter| self.keys.entry_of(filter));
        for shard in &self.shards {
            lock(shard).visit(target, &own_ids, entry.as_ref(), plane, &mut visitor);
        }
    }

    /// Visits the members of each part's rooms, part by part. A socket is visited once for each of
    /// its parts. The visitor gets the index of the part, and whether it is the last one for this
    /// socket. Only the exclusions and the filter of `target` apply.
    pub(super) fn visit_parts(
        &self,
        parts: &[&[ByteString]],
        target: &Target,
        plane: Plane,
        mut visitor: impl FnMut(&Arc<Recipient>, usize, bool),
    ) {
        for shard in &self.shards {
            let mut shard = lock(shard);
            // If there is only one part, it is always the last one.
            if parts.len() > 1 {
                for rooms in parts {
                    shard.visit_part(rooms, target, plane, &mut |socket| socket.parts += 1);
                }
            }
            for (place, rooms) in parts.iter().enumerate() {
                shard.visit_part(rooms, target, plane, &mut |socket| {
                    socket.parts = socket.parts.saturating_sub(1);
                    visitor(&socket.recipient, place, socket.parts == 0);
                });
            }
        }
    }

    /// The sockets that match `target`.
    pub fn matching(&self, target: &Target, plane: Plane) -> Vec<SocketId> {
        let mut matching = Vec::new();
        self.visit(target, plane, |recipient| matching.push(recipient.id));
        matching
    }

    fn change_rooms(&self, id: &SocketId, rooms: &[ByteString], change: impl Fn(&mut Membership)) {
        let mut shard = self.shard(id);
        let Some(slot) = shard.slots.get(id).copied() else { return };
        for room in rooms {
            shard.change(slot, room, &change);
        }
    }

    fn shard(&self, id: &SocketId) -> MutexGuard<'_, Shard> {
        let hash = self.hasher.hash_one(id) as usize;
        lock(&self.shards[hash & (self.shards.len() - 1)])
    }
}

fn lock(shard: &Mutex<Shard>) -> MutexGuard<'_, Shard> {
    shard.lock().expect("nothing panics while it holds a shard")
}

impl Shard {
    /// Updates the index when the session of a socket changes.
    fn reindex(&mut self, slot: u32, before: Option<&SessionValue>, after: Option<&SessionValue>) {
        if self.keys.is_empty() {
            return;
        }
        for entry in before.into_iter().flat_map(|session| self.keys.entries(&session.object)) {
            if let Some(sockets) = self.indexed.get_mut(&entry) {
                sockets.swap_remove(&slot);
                if sockets.is_empty() {
                    self.indexed.remove(&entry);
                }
            }
        }
        for entry in after.into_iter().flat_map(|session| self.keys.entries(&session.object)) {
            self.indexed.entry(entry).or_default().insert(slot);
        }
    }

    /// Changes a socket's membership in one room. Creates or removes the membership and the room as
    /// necessary.
    fn change(&mut self, slot: u32, room: &ByteString, change: impl FnOnce(&mut Membership)) {
        let Some(socket) = &mut self.sockets[slot as usize] else { return };
        // A new name is copied. Otherwise it might be a slice of a log entry and keep the whole
        // entry in memory.
        let mut row = match self.rooms.entry_ref(&**room) {
            RoomEntry::Occupied(row) => row,
            RoomEntry::Vacant(place) => {
                place.insert_entry_with_key((**room).into(), Members::default())
            }
        };
        let members = row.get_mut();
        let place = members.entry(slot);
        let before = match &place {
            MemberEntry::Occupied(member) => Some(*member.get()),
            MemberEntry::Vacant(_) => None,
        };
        let mut membership = before.unwrap_or_default();
        change(&mut membership);
        let is_over = membership.is_over();
        match place {
            MemberEntry::Occupied(mut member) if !is_over => *member.get_mut() = membership,
            MemberEntry::Vacant(place) if !is_over => {
                place.insert(membership);
            }
            MemberEntry::Occupied(member) => {
                member.swap_remove();
            }
            MemberEntry::Vacant(_) => {}
        }
        let is_empty = members.is_empty();
        let (name, id) = (row.key(), socket.recipient.id);
        match (before.is_some_and(Membership::is_seen), membership.is_seen()) {
            (false, true) => self.watchers.iter().for_each(|watch| watch.joined(name, id)),
            (true, false) => self.watchers.iter().for_each(|watch| watch.left(name, id)),
            (false, false) | (true, true) => {}
        }
        match (before.is_some(), !is_over) {
            (false, true) => socket.rooms.push(name.clone()),
            (true, false) => socket.rooms.retain(|joined| joined != name),
            (false, false) | (true, true) => {}
        }
        if is_empty {
            row.remove();
        }
    }

    fn notify_own_room(&self, id: SocketId, tell: fn(&dyn RoomWatcher, &ByteString, SocketId)) {
        if !self.watchers.is_empty() {
            let room = own_room(id);
            self.watchers.iter().for_each(|watch| tell(&**watch, &room, id));
        }
    }

    fn notify_left(&self, slot: u32, room: &ByteString, id: SocketId) {
        let is_seen = |members: &Members| members.get(&slot).is_some_and(|member| member.is_seen());
        if !self.watchers.is_empty() && self.rooms.get(room).is_some_and(is_seen) {
            self.watchers.iter().for_each(|watch| watch.left(room, id));
        }
    }

    fn forget_member(&mut self, slot: u32, room: &ByteString) {
        if let Some(members) = self.rooms.get_mut(room) {
            members.swap_remove(&slot);
            if members.is_empty() {
                self.rooms.remove(room);
            }
        }
    }

    /// `own_ids` has a socket id for each of the target's rooms whose name is one. `entry` is the
    /// index entry that contains all sockets which the target's filter may match.
    fn visit(
        &mut self,
        target: &Target,
        own_ids: &[Option<SocketId>],
        entry: Option<&IndexEntry>,
        plane: Plane,
        visitor: &mut impl FnMut(&Arc<Recipient>),
    ) {
        self.visit += 1;
        let Self { slots, sockets, rooms, visit, indexed, orphaned, .. } = self;
        let mut visit_socket = |socket: &mut LocalSocket, slot: u32| {
            if socket.visited == *visit || is_skipped(orphaned, slot, plane) {
                return;
            }
            socket.visited = *visit;
            if passes_filters(socket, slot, target, plane, rooms) {
                visitor(&socket.recipient);
            }
        };
        if let (true, Some(entry)) = (target.rooms.is_empty(), entry) {
            for slot in indexed.get(entry).into_iter().flatten() {
                if let Some(socket) = &mut sockets[*slot as usize] {
                    visit_socket(socket, *slot);
                }
            }
            return;
        }
        if target.rooms.is_empty() {
            for (slot, socket) in sockets.iter_mut().enumerate() {
                if let Some(socket) = socket {
                    visit_socket(socket, slot as u32);
                }
            }
            return;
        }
        for (room, own_id) in target.rooms.iter().zip(own_ids) {
            if let Some(slot) = own_id.and_then(|id| slots.get(&id).copied())
                && let Some(socket) = &mut sockets[slot as usize]
            {
                visit_socket(socket, slot);
            }
            for (slot, membership) in rooms.get(room).into_iter().flatten() {
                if membership.counts(plane)
                    && let Some(socket) = &mut sockets[*slot as usize]
                {
                    visit_socket(socket, *slot);
                }
            }
        }
    }
}

impl Shard {
    /// Visits each member of the part's rooms once, except those that `target` excludes.
    fn visit_part(
        &mut self,
        part: &[ByteString],
        target: &Target,
        plane: Plane,
        visitor: &mut impl FnMut(&mut LocalSocket),
    ) {
        self.visit += 1;
        let Self { sockets, rooms, visit, orphaned, .. } = self;
        for room in part {
            for (slot, membership) in rooms.get(room).into_iter().flatten() {
                if membership.counts(plane)
                    && !is_skipped(orphaned, *slot, plane)
                    && let Some(socket) = &mut sockets[*slot as usize]
                    && std::mem::replace(&mut socket.visited, *visit) != *visit
                    && passes_filters(socket, *slot, target, plane, rooms)
                {
                    visitor(socket);
                }
            }
        }
    }
}

/// Whether packets skip this socket, because it is orphaned.
fn is_skipped(orphaned: &HashMap<u32, LogPosition, FixedState>, slot: u32, plane: Plane) -> bool {
    plane == Plane::Replicated && orphaned.contains_key(&slot)
}

/// Whether a socket in the target's rooms passes its `except` rooms and its session filter.
fn passes_filters(
    socket: &LocalSocket,
    slot: u32,
    target: &Target,
    plane: Plane,
    rooms: &HashMap<ByteString, Members, FixedState>,
) -> bool {
    let is_in = |room: &ByteString| {
        room.as_bytes() == socket.recipient.id.as_bytes()
            || rooms
                .get(room)
                .and_then(|members| members.get(&slot))
                .is_some_and(|membership| membership.counts(plane))
    };
    if target.except.iter().any(is_in) {
        return false;
    }
    let Some(filter) = &target.filter else { return true };
    match &socket.session {
        Some(session) => filter.matches(&session.object),
        // A session that was never written is an empty object.
        None => filter.pairs().is_empty(),
    }
}

fn own_room(id: SocketId) -> ByteString {
    ByteString::from(id.as_str())
}

/// The socket whose own room this may be.
fn own_id(room: &ByteString) -> Option<SocketId> {
    room.parse().ok()
}

pub(super) mod connecting;
pub(super) mod orphaned;
pub(super) mod phase;
pub(super) mod recipient;
pub(super) mod room_events;
#[cfg(test)]
mod tests;
