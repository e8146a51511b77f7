//! The members of all rooms with presence, and the packets that their watchers get.

use std::fmt::{self, Write as _};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use humantime_serde::re::humantime::format_rfc3339_millis;
use imbl::OrdMap;
use serde_json::json;

use crate::protocol::socketio::Payload;
use crate::state::change::presence::{MemberKey, RoomKey};

/// Beyond one of these limits, watchers get only the count. Otherwise a room whose members all
/// watch would cause quadratic traffic. The list returns at half of both.
const MAX_LISTED: usize = 200;
const MAX_LIST_BYTES: usize = 64 << 10;

/// What a member adds to a list, beside its user and its `info`.
const MEMBER_BYTES: usize = 56;

/// The last moment that RFC 3339 can express.
const LATEST_MS: u64 = 253_402_300_799_999;

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Member {
    /// JSON: an object, or `null`.
    pub(crate) info: Arc<str>,
    pub(crate) since_ms: u64,
    /// When the last socket went. 0 outside of the grace period.
    pub(in crate::state) gone_ms: u64,
    /// [`Presence::resets`](super::Presence) when the member was last set. With an older value, the
    /// audience has not heard of the member.
    pub(in crate::state) resets: u64,
}

/// One map for all rooms, because most have one member, and a tree of its own would take a
/// kilobyte.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Roster {
    members: OrdMap<MemberKey, Member>,
    large_rooms: OrdMap<RoomKey, LargeRoom>,
}

/// A room whose watchers get no list.
#[derive(Clone, Copy, Debug, PartialEq)]
struct LargeRoom {
    count: usize,
    bytes: usize,
    /// Whether the count has changed since the watchers got it.
    is_stale: bool,
}

/// What one step has changed in one room.
#[derive(Debug, Default)]
pub(in crate::state) struct RoomDelta {
    pub(super) joined: Vec<Arc<str>>,
    pub(super) left: Vec<Arc<str>>,
    pub(super) is_count_due: bool,
    /// The watchers have no list to which the changes could apply, or must drop theirs.
    replaces_list: bool,
}

/// Shows milliseconds since the Unix epoch as RFC 3339 does.
pub(crate) fn iso_time(ms: u64) -> impl fmt::Display {
    format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(ms.min(LATEST_MS)))
}

impl Member {
    /// The fields `user`, `info` and `since` of a JSON object.
    pub(crate) fn fields(&self, user: &str) -> String {
        let (user, since) = (json!(user), iso_time(self.since_ms));
        format!(r#""user":{user},"info":{},"since":"{since}""#, self.info)
    }

    fn bytes(&self, user: &str) -> usize {
        MEMBER_BYTES + user.len() + self.info.len()
    }
}

impl Roster {
    pub(crate) fn len(&self) -> usize {
        self.members.len()
    }

    pub(in crate::state) fn get(&self, key: &MemberKey) -> Option<&Member> {
        self.members.get(key)
    }

    pub(in crate::state) fn iter(&self) -> impl Iterator<Item = (&MemberKey, &Member)> {
        self.members.iter()
    }

    /// The members of a room whose users come after `after`, in the order of their users.
    pub(crate) fn members_of<'a>(
        &'a self,
        room: &'a RoomKey,
        after: Option<&str>,
    ) -> impl Iterator<Item = (&'a str, &'a Member)> + use<'a> {
        let from = match after {
            Some(user) => Excluded(room.member(user)),
            None => Included(room.member("")),
        };
        let following = self.members.range::<_, MemberKey>((from, Unbounded));
        following.take_while(move |(key, _)| key.room == *room).map(|(key, it)| (&*key.user, it))
    }

    pub(crate) fn count(&self, room: &RoomKey) -> usize {
        match self.large_rooms.get(room) {
            Some(large) => large.count,
            None => self.members_of(room, None).count(),
        }
    }

    /// Each large room, and whether its watchers have an old count.
    pub(in crate::state) fn large_rooms(&self) -> impl Iterator<Item = (&RoomKey, bool)> {
        self.large_rooms.iter().map(|(room, large)| (room, large.is_stale))
    }

    pub(in crate::state) fn insert(&mut self, key: MemberKey, member: Member) {
        if let Some(large) = self.large_rooms.get_mut(&key.room) {
            large.bytes += member.bytes(&key.user);
            match self.members.get(&key) {
                Some(before) => large.bytes -= before.bytes(&key.user),
                None => (large.count, large.is_stale) = (large.count + 1, true),
            }
        }
        self.members.insert(key, member);
    }

    pub(super) fn set_gone(&mut self, key: &MemberKey, gone_ms: u64) {
        if let Some(member) = self.members.get_mut(key) {
            member.gone_ms = gone_ms;
        }
    }

    pub(super) fn remove(&mut self, key: &MemberKey) -> Option<Member> {
        let member = self.members.remove(key)?;
        if let Some(large) = self.large_rooms.get_mut(&key.room) {
            large.bytes -= member.bytes(&key.user);
            (large.count, large.is_stale) = (large.count - 1, true);
        }
        Some(member)
    }

    /// The members of the room must be there already.
    pub(in crate::state) fn restore_large_room(&mut self, room: RoomKey, is_stale: bool) {
        let large = LargeRoom { is_stale, ..self.measure(&room) };
        self.large_rooms.insert(room, large);
    }

    fn measure(&self, room: &RoomKey) -> LargeRoom {
        let sizes = self.members_of(room, None).map(|(user, member)| member.bytes(user));
        let (count, bytes) = sizes.fold((0, 0), |(count, sum), bytes| (count + 1, sum + bytes));
        LargeRoom { count, bytes, is_stale: false }
    }

    /// Decides whether a changed room is large now. Returns whether its watchers get a packet.
    pub(super) fn finish_room(&mut self, room: &RoomKey, delta: &mut RoomDelta) -> bool {
        let Some(large) = self.large_rooms.get_mut(room) else {
            let size = self.measure(room);
            delta.replaces_list = size.count > MAX_LISTED || size.bytes > MAX_LIST_BYTES;
            if delta.replaces_list {
                self.large_rooms.insert(room.clone(), size);
            }
            return !delta.joined.is_empty() || !delta.left.is_empty();
        };
        let is_small = large.count <= MAX_LISTED / 2 && large.bytes <= MAX_LIST_BYTES / 2;
        large.is_stale &= !delta.is_count_due;
        if is_small {
            self.large_rooms.remove(room);
        }
        delta.replaces_list = is_small || delta.is_count_due;
        delta.replaces_list
    }

    /// The packet with which a watcher replaces its list.
    pub(crate) fn list_packet(&self, room: &RoomKey) -> Payload {
        let members = if self.large_rooms.contains_key(room) {
            "null".to_owned()
        } else {
            list(self.members_of(room, None))
        };
        self.packet(room, format_args!(r#""members":{members}"#))
    }

    pub(in crate::state) fn packet_for(&self, room: &RoomKey, delta: &RoomDelta) -> Payload {
        if delta.replaces_list {
            return self.list_packet(room);
        }
        let joined = delta.joined.iter();
        let joined = list(joined.filter_map(|user| Some((&**user, self.get(&room.member(user))?))));
        let left: serde_json::Value = delta.left.iter().map(|user| &**user).collect();
        self.packet(room, format_args!(r#""joined":{joined},"left":{left}"#))
    }

    fn packet(&self, room: &RoomKey, fields: fmt::Arguments<'_>) -> Payload {
        let (name, count) = (json!(*room.name), self.count(room));
        let argument = format!(r#"{{"room":{name},"count":{count},{fields}}}"#);
        Payload::event("presence", &argument, Vec::new())
    }
}

fn list<'a>(members: impl Iterator<Item = (&'a str, &'a Member)>) -> String {
    let mut text = String::from("[");
    for (user, member) in members {
        let comma = if text.len() > 1 { "," } else { "" };
        write!(text, "{comma}{{{}}}", member.fields(user)).expect("a String grows as needed");
    }
    text + "]"
}
