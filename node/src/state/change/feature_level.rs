//! The feature level: which changes, messages and formats all members of the cluster support.

use std::fmt;

/// A number that grows with each version that adds a change, a message or a format.
///
/// The cluster has one common level
/// ([`State::feature_level`](crate::state::State::feature_level)). It starts at
/// `FIRST`. The leader raises it when all members support a higher one. Nodes use
/// the features of a level only after that. `proto/FORMATS.md` explains how to add a level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FeatureLevel(u32);

impl FeatureLevel {
    /// Version 0.1.0, which does not know feature levels.
    pub(crate) const FIRST: Self = Self(1);

    /// Adds [`Change::RaiseFeatureLevel`](crate::state::Change::RaiseFeatureLevel) and snapshots
    /// of format 5. The end of an incarnation only marks it, and
    /// [`Change::DropEndedSockets`](crate::state::Change::DropEndedSockets) removes its sockets.
    ///
    /// Recovery is stricter too. The state remembers only some of the rooms that a socket has
    /// left. If a missed packet excludes a forgotten room, the claim fails. At level 1 the client
    /// would get that packet. A room that is named after an ended socket keeps the record of its
    /// evicted packets while it has other members. At level 1 these members could recover with a
    /// gap.
    ///
    /// Joins, leaves and disconnects can select sockets by id (`Target::by_id`).
    pub(crate) const SECOND: Self = Self(2);

    /// Adds the changes from `Notice` to `Ticket`, and snapshots of format 6. The gateway's notices
    /// are protobuf messages. Nodes answer the calls of `parcels.proto`.
    pub(crate) const THIRD: Self = Self(3);

    /// Adds the changes from `WindowKeys` to `PresenceTold`, and snapshots of format 7. A recovery
    /// window keeps the disconnects that clients may have missed. Placement keys have epochs. The
    /// state knows the user and the rights of a socket with a token. An idempotency key brings its
    /// limit, and `WindowExpired` removes less at once. The state has the roster and the queue of
    /// presence.
    pub(crate) const FOURTH: Self = Self(4);

    /// Adds snapshots of format 8. The state records what calls give to a recoverable socket, and
    /// `ReconnectMatching` marks such a socket.
    ///
    /// A step of presence records the URL of the webhook, and the times for "last seen".
    pub(crate) const FIFTH: Self = Self(5);

    /// Adds snapshots of format 9, and the modes of `ReconnectMatching`. A packet can be for the
    /// sockets of one worker (`Target::worker`). All nodes act on `kept_adapter` of a worker.
    /// A worker can move its link: `WorkerStep::Up` for a listed agent keeps its epoch.
    ///
    /// The state knows the login of a socket, and `Revoke` can name one. `RevocationsExpired` can
    /// end revocations early, and retires those that it ends.
    ///
    /// Adds `ReleaseBuckets`: the state knows which nodes use a bucket of placement keys.
    /// `SessionExpired` can end an empty session early. An idempotency key may always replace an
    /// expired one.
    pub(crate) const SIXTH: Self = Self(6);

    /// Adds snapshots of format 10. `proto/FORMATS.md` lists its fields and messages.
    pub(crate) const SEVENTH: Self = Self(7);

    /// Adds snapshots of format 11, and `SharedSocketUp`: recovery windows can share one limit.
    /// A packet in the log can be volatile (`Target::is_volatile`). Recovery does not keep it.
    /// Gateways reply to queries for the ends of sockets.
    ///
    /// Adds `Sliced` and `NextSlice`. Recovery does not keep a packet for the sockets of one worker.
    pub(crate) const EIGHTH: Self = Self(8);

    /// Adds snapshots of format 12. `proto/FORMATS.md` lists its changes and messages.
    pub(crate) const NINTH: Self = Self(9);

    /// Adds snapshots of format 13. `CopyData` can be a patch, and can replace the data of a
    /// detached socket.
    pub(crate) const TENTH: Self = Self(10);

    /// Adds snapshots of format 14. A session filter can accept both forms of a numeric user.
    /// `WorkerStep::Up` names a program and the age of the worker's data, and the state records
    /// tenures. `SocketUp` names the parent of its namespace.
    ///
    /// Adds `CallerUp`, `Calls` and `NewData::Last`: the calls of a worker outlive its link.
    pub(crate) const ELEVENTH: Self = Self(11);

    /// A socket can be in more than 4,096 rooms. A join never makes a socket a guest in the room of
    /// its own id.
    ///
    /// Adds snapshots of format 15. `WorkerStep::Up` can have a `Profile`, and the state remembers
    /// the last program with handlers.
    ///
    /// Gateways announce the uncommitted joins and leaves of workers to the client's node, and
    /// let the replies of workers skip the log.
    pub(crate) const TWELFTH: Self = Self(12);

    /// No node serves below this level, so only the replay of stored logs knows the lower ones.
    /// Each new cluster starts at level 1 too, and rises before its first node is ready.
    pub(crate) const FLOOR: Self = Self::ELEVENTH;

    /// The highest level that this version supports.
    pub const LATEST: Self = Self::TWELFTH;

    /// The level with this number. A version without feature levels sends 0, which means level 1.
    pub(crate) const fn from_number(number: u32) -> Self {
        if number == 0 { Self::FIRST } else { Self(number) }
    }

    pub const fn number(self) -> u32 {
        self.0
    }

    /// Whether this version supports the level.
    pub(crate) fn is_known(self) -> bool {
        self <= Self::LATEST
    }
}

impl Default for FeatureLevel {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
