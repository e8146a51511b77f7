//! A part of the local sockets of a namespace, with their rooms. The caller holds its lock.

use std::sync::Arc;

use bytestring::ByteString;
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use hashbrown::hash_map::EntryRef as RoomEntry;
use indexmap::IndexMap;
use indexmap::map::Entry as MemberEntry;

use super::early_changes::{EarlyChanges, PacketOrigin};
use super::hashes::LocalHashes;
use super::recipient::Recipient;
use super::room_events::RoomWatcher;
use super::room_membership::{Plane, RoomMembership};
use super::sent_packets::SentPackets;
use super::value_index::{ValueIndex, WantedValues};
use crate::state::{
    Exclusions, LogPosition, SessionKeys, SessionValue, SocketId, Target, room_hash,
};
use crate::util::room_list::RoomList;

#[derive(Debug, Default)]
pub(super) struct Shard {
    pub(super) slots: HashMap<SocketId, u32, FixedState>,
    pub(super) sockets: Vec<Option<LocalSocket>>,
    free: Vec<u32>,
    pub(super) rooms: HashMap<ByteString, RoomMembers, FixedState>,
    /// The same as `Local::keys`.
    pub(super) keys: SessionKeys,
    pub(super) values: ValueIndex,
    /// Sockets that replicated packets skip, each with the log position up to which it has its
    /// packets. Usually empty.
    pub(super) orphaned: HashMap<u32, LogPosition, FixedState>,
    pub(super) early: EarlyChanges,
    /// Number of the current visit, so that a socket in several rooms of a target is visited once.
    visit: u64,
    /// Usually empty.
    pub(super) watchers: Vec<Arc<dyn RoomWatcher>>,
    /// Has a count for each key of `slots` and `rooms`, and for each socket's values of `keys`.
    hashes: Arc<LocalHashes>,
}

impl Shard {
    pub(super) fn new(hashes: Arc<LocalHashes>) -> Self {
        Self { hashes, ..Self::default() }
    }

    pub(super) fn recipient(&self, id: &SocketId) -> Option<&Arc<Recipient>> {
        let slot = *self.slots.get(id)?;
        self.sockets[slot as usize].as_ref().map(|socket| &socket.recipient)
    }

    /// The rooms with a pending call for a socket, each with whether the last call is a join.
    pub(super) fn pending_calls(&self, id: &SocketId) -> Vec<(ByteString, bool)> {
        let Some(slot) = self.slots.get(id) else { return Vec::new() };
        let rooms = self.sockets[*slot as usize].iter().flat_map(|socket| socket.rooms.iter());
        let call = |room: &ByteString| {
            let joins = self.rooms.get(room)?.get(slot)?.pending_join()?;
            Some((room.clone(), joins))
        };
        rooms.filter_map(call).collect()
    }

    pub(super) fn pending_join(&self, id: &SocketId, room: &str) -> Option<bool> {
        self.rooms.get(room)?.get(self.slots.get(id)?)?.pending_join()
    }

    /// Adds a socket whose id is not in this shard.
    pub(super) fn insert(
        &mut self,
        recipient: Arc<Recipient>,
        rooms: &[ByteString],
        session: Option<Arc<SessionValue>>,
    ) {
        let id = recipient.id;
        let slot = self.free.pop().unwrap_or(self.sockets.len() as u32);
        self.reindex(slot, None, session.as_deref());
        let (joined, sent) = (RoomList::default(), SentPackets::default());
        let socket = LocalSocket { recipient, session, rooms: joined, sent, visited: 0, parts: 0 };
        match self.sockets.get_mut(slot as usize) {
            Some(entry) => *entry = Some(socket),
            None => self.sockets.push(Some(socket)),
        }
        self.slots.insert(id, slot);
        self.hashes.add(room_hash(id.as_str()));
        self.notify_own_room(id, |watcher, room, id| watcher.joined(room, id));
        for room in rooms {
            self.change(slot, room, |membership| {
                membership.replicated = true;
                membership.direct = true;
            });
        }
    }

    /// Removes the socket in `slot` from its rooms and from the index, and frees the slot.
    pub(super) fn vacate(&mut self, slot: u32, id: &SocketId) -> Option<Arc<Recipient>> {
        let socket = self.sockets[slot as usize].take()?;
        self.hashes.remove(room_hash(id.as_str()));
        self.reindex(slot, socket.session.as_deref(), None);
        self.notify_own_room(*id, |watcher, room, id| watcher.left(room, id));
        for room in socket.rooms.iter() {
            self.notify_left(slot, room, *id);
            self.forget_member(slot, room);
        }
        self.early.forget_socket(slot);
        self.free.push(slot);
        Some(socket.recipient)
    }

    /// Updates the index when the session of a socket changes.
    pub(super) fn reindex(
        &mut self,
        slot: u32,
        before: Option<&SessionValue>,
        after: Option<&SessionValue>,
    ) {
        self.values.change(slot, before, after);
        // A value that stays must keep its hash, which other threads read without the shard's lock.
        for entry in after.into_iter().flat_map(|session| self.keys.entries(session)) {
            self.hashes.add(self.keys.hash_of(&entry));
        }
        for entry in before.into_iter().flat_map(|session| self.keys.entries(session)) {
            self.hashes.remove(self.keys.hash_of(&entry));
        }
    }

    pub(super) fn change_rooms(
        &mut self,
        id: &SocketId,
        rooms: &[ByteString],
        change: impl Fn(&mut RoomMembership),
    ) {
        let Some(slot) = self.slots.get(id).copied() else { return };
        for room in rooms {
            self.change(slot, room, &change);
        }
    }

    /// Changes a socket's membership in one room. Creates or removes the membership and the room
    /// as necessary.
    pub(super) fn change(
        &mut self,
        slot: u32,
        room: &ByteString,
        change: impl FnOnce(&mut RoomMembership),
    ) {
        let Some(socket) = &mut self.sockets[slot as usize] else { return };
        // A new name is copied. Otherwise it might be a slice of a log entry and keep the whole
        // entry in memory.
        let mut row = match self.rooms.entry_ref(&**room) {
            RoomEntry::Occupied(row) => row,
            RoomEntry::Vacant(entry) => {
                self.hashes.add(room_hash(room));
                entry.insert_entry_with_key((**room).into(), RoomMembers::default())
            }
        };
        let members = row.get_mut();
        let entry = members.entry(slot);
        let before = match &entry {
            MemberEntry::Occupied(member) => Some(*member.get()),
            MemberEntry::Vacant(_) => None,
        };
        let mut membership = before.unwrap_or_default();
        change(&mut membership);
        let is_unused = membership.is_unused();
        match entry {
            MemberEntry::Occupied(mut member) if !is_unused => *member.get_mut() = membership,
            MemberEntry::Vacant(entry) if !is_unused => {
                entry.insert(membership);
            }
            MemberEntry::Occupied(member) => {
                member.swap_remove();
            }
            MemberEntry::Vacant(_) => {}
        }
        let is_empty = members.is_empty();
        let (name, id) = (row.key(), socket.recipient.id);
        for watcher in &self.watchers {
            let plane = watcher.plane();
            match (before.unwrap_or_default().is_member_in(plane), membership.is_member_in(plane)) {
                (false, true) => watcher.joined(name, id),
                (true, false) => watcher.left(name, id),
                (false, false) | (true, true) => {}
            }
        }
        match (before.is_some(), !is_unused) {
            (false, true) => socket.rooms.push(name.clone()),
            (true, false) => drop(socket.rooms.remove(name)),
            (false, false) | (true, true) => {}
        }
        if is_empty {
            row.remove();
            self.hashes.remove(room_hash(room));
        }
    }

    fn notify_own_room(&self, id: SocketId, notify: fn(&dyn RoomWatcher, &ByteString, SocketId)) {
        if !self.watchers.is_empty() {
            let room = own_room(id);
            self.watchers.iter().for_each(|watcher| notify(&**watcher, &room, id));
        }
    }

    fn notify_left(&self, slot: u32, room: &ByteString, id: SocketId) {
        for watcher in &self.watchers {
            let member = self.rooms.get(room).and_then(|members| members.get(&slot));
            if member.is_some_and(|member| member.is_member_in(watcher.plane())) {
                watcher.left(room, id);
            }
        }
    }

    fn forget_member(&mut self, slot: u32, room: &ByteString) {
        if let Some(members) = self.rooms.get_mut(room) {
            members.swap_remove(&slot);
            if members.is_empty() {
                self.rooms.remove(room);
                self.hashes.remove(room_hash(room));
            }
        }
    }

    /// `own_ids` has a socket id for each of the target's rooms whose name is one. `wanted` is for a
    /// target that has a filter and no rooms.
    pub(super) fn visit(
        &mut self,
        checks: &Checks<'_>,
        own_ids: &[Option<SocketId>],
        wanted: Option<&WantedValues<'_>>,
        visitor: &mut impl FnMut(&mut LocalSocket),
    ) {
        if self.slots.is_empty() {
            return;
        }
        self.visit += 1;
        let Self { slots, sockets, rooms, visit, values, orphaned, early, .. } = self;
        let Checks { target, plane, .. } = *checks;
        let mut visit_socket = |socket: &mut LocalSocket, slot: u32| {
            if socket.visited == *visit || is_skipped(orphaned, slot, plane) {
                return false;
            }
            socket.visited = *visit;
            let is_recipient = checks.pass(socket, slot, rooms, early);
            if is_recipient {
                visitor(socket);
            }
            is_recipient
        };
        let sessions = || {
            (0..)
                .zip(&*sockets)
                .filter_map(|(slot, it)| Some((slot, it.as_ref()?.session.as_deref()?)))
        };
        if let Some(candidates) = wanted.and_then(|wanted| values.candidates(wanted, sessions)) {
            for slot in candidates {
                if let Some(socket) = &mut sockets[slot as usize] {
                    visit_socket(socket, slot);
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
            if target.is_by_id() {
                continue;
            }
            for (slot, membership) in rooms.get(room).into_iter().flatten() {
                let Some(socket) = &mut sockets[*slot as usize] else { continue };
                if checks.is_member(*membership, *slot, room, early) {
                    if visit_socket(socket, *slot)
                        && !membership.replicated
                        && checks.origin.is_some()
                    {
                        socket.sent.has_early_packet = true;
                    }
                } else if membership.replicated && checks.origin.is_some() {
                    socket.sent.note_skipped();
                }
            }
        }
    }

    /// Visits each member of the part's rooms once, if it passes the checks.
    pub(super) fn visit_part(
        &mut self,
        part: &[ByteString],
        checks: &Checks<'_>,
        visitor: &mut impl FnMut(&mut LocalSocket),
    ) {
        self.visit += 1;
        let Self { sockets, rooms, visit, orphaned, early, .. } = self;
        let plane = checks.plane;
        for room in part {
            for (slot, membership) in rooms.get(room).into_iter().flatten() {
                if checks.is_member(*membership, *slot, room, early)
                    && !is_skipped(orphaned, *slot, plane)
                    && let Some(socket) = &mut sockets[*slot as usize]
                    && std::mem::replace(&mut socket.visited, *visit) != *visit
                    && checks.pass(socket, *slot, rooms, early)
                {
                    socket.sent.has_early_packet |=
                        !membership.replicated && checks.origin.is_some();
                    visitor(socket);
                }
            }
        }
    }
}

#[derive(Debug)]
pub(super) struct LocalSocket {
    pub(super) recipient: Arc<Recipient>,
    pub(super) session: Option<Arc<SessionValue>>,
    pub(super) rooms: RoomList<ByteString, 1>,
    /// Stays empty in a namespace without recovery.
    pub(super) sent: SentPackets,
    visited: u64,
    /// Used by `Local::visit_parts`: how many more parts of the packet the socket will get.
    pub(super) parts: u32,
}

/// A dense map, which is fast to iterate and to remove from.
type RoomMembers = IndexMap<u32, RoomMembership, FixedState>;

/// Whether a packet skips this socket. Only replicated packets skip an orphaned socket.
fn is_skipped(orphaned: &HashMap<u32, LogPosition, FixedState>, slot: u32, plane: Plane) -> bool {
    plane == Plane::Replicated && orphaned.contains_key(&slot)
}

/// What a socket in the rooms of a target must pass: its worker, its `except` and its filter.
pub(super) struct Checks<'a> {
    target: &'a Target,
    plane: Plane,
    /// `None` unless the packet is in the log.
    origin: Option<PacketOrigin>,
    worker: Option<u64>,
    except: Exclusions<'a>,
}

impl<'a> Checks<'a> {
    pub(super) fn new(target: &'a Target, plane: Plane, origin: Option<PacketOrigin>) -> Self {
        let except = Exclusions::new(target.excluded_rooms());
        Self { target, plane, origin, worker: target.worker(), except }
    }

    #[inline]
    fn is_member(
        &self,
        membership: RoomMembership,
        slot: u32,
        room: &str,
        early: &EarlyChanges,
    ) -> bool {
        let origin = self.origin.filter(|_| membership.has_early_change);
        let by_early_change = origin.and_then(|origin| early.is_member(slot, room, origin));
        by_early_change.unwrap_or_else(|| membership.counts(self.plane))
    }

    fn pass(
        &self,
        socket: &LocalSocket,
        slot: u32,
        rooms: &HashMap<ByteString, RoomMembers, FixedState>,
        early: &EarlyChanges,
    ) -> bool {
        let is_in = |room: &str| {
            room.as_bytes() == socket.recipient.id.as_bytes()
                || rooms
                    .get(room)
                    .and_then(|members| members.get(&slot))
                    .is_some_and(|membership| self.is_member(*membership, slot, room, early))
        };
        socket.recipient.is_served_by(self.worker)
            && !self.except.exclude(|| socket.recipient.id, || socket.rooms.iter(), is_in)
            && self.target.filter.as_ref().is_none_or(|filter| match &socket.session {
                Some(session) => filter.matches_by(|key| session.get(key)),
                // A session that was never written is an empty object.
                None => filter.pairs().is_empty(),
            })
    }
}

pub(super) fn own_room(id: SocketId) -> ByteString {
    ByteString::from(id.as_str())
}
