//! The change with which the leader announces members, from feature level 4 on.

use std::sync::Arc;

/// A socket in the room with this prefix watches the members of the room that follows it.
pub(crate) const WATCH_ROOM: &str = "presence:";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct RoomKey {
    pub(crate) namespace: Arc<str>,
    pub(crate) name: Arc<str>,
}

/// One user in one room.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct MemberKey {
    pub(crate) room: RoomKey,
    pub(crate) user: Arc<str>,
}

/// Stands for the receiver of the queued events. A new one knows no members yet.
pub(crate) type Audience = u64;

/// No events are queued.
pub(crate) const NO_AUDIENCE: Audience = 0;

/// Changes the roster, unless another step has come first. The step of a former leader can commit
/// long after it was made.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct PresenceStep {
    /// The version of the roster from which the step was made.
    pub(crate) expected: u64,
    /// The version after the step. No other step has it, so its leader recognizes it.
    pub(crate) version: u64,
    /// If this differs from the state's, the queue begins again with a reset.
    pub(crate) audience: Audience,
    /// New and changed members, each with its `info` as JSON.
    pub(crate) set: Vec<(MemberKey, Arc<str>)>,
    /// Each with the time at which its last socket went.
    pub(crate) remove: Vec<(MemberKey, u64)>,
    /// Large rooms whose watchers get the count now.
    pub(crate) counts: Vec<RoomKey>,
    /// Members whose last socket went at this time, or (0) who have one again. This field and the
    /// next two are empty below feature level 5.
    pub(crate) absences: Vec<(MemberKey, u64)>,
    /// The hash of the leader's `webhook.url`, or 0. A new one causes a reset.
    pub(crate) url: u64,
    /// When the members with a socket were last known to be connected, or 0.
    pub(crate) seen_ms: u64,
}

impl RoomKey {
    pub(crate) fn new(namespace: &str, name: &str) -> Self {
        Self { namespace: namespace.into(), name: name.into() }
    }

    pub(crate) fn member(&self, user: &str) -> MemberKey {
        MemberKey { room: self.clone(), user: user.into() }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.namespace.len() + self.name.len()
    }
}

impl MemberKey {
    pub(crate) fn bytes(&self) -> usize {
        self.room.bytes() + self.user.len()
    }
}

/// The setting `presence.rooms`: names, and prefixes that end in `*`.
#[derive(Clone, Debug, Default)]
pub(crate) struct PresenceRooms(Arc<[String]>);

impl PresenceRooms {
    pub(crate) fn new(patterns: &[String]) -> Self {
        Self(patterns.into())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// A room of watchers never has members itself. Nor has a name with NUL: PostgreSQL refuses it,
    /// so its event would block the backend's queue.
    pub(crate) fn has(&self, room: &str) -> bool {
        let matches = |pattern: &String| match pattern.strip_suffix('*') {
            Some(prefix) => room.starts_with(prefix),
            None => pattern == room,
        };
        self.0.iter().any(matches) && !room.starts_with(WATCH_ROOM) && !room.contains('\0')
    }

    /// The room whose members the sockets in `room` watch.
    pub(crate) fn watched_by<'a>(&self, room: &'a str) -> Option<&'a str> {
        room.strip_prefix(WATCH_ROOM).filter(|watched| self.has(watched))
    }
}
