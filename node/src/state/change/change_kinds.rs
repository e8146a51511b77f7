//! The properties of each kind of change: its name, number, feature level and cost.

use super::Change;
use super::feature_level::FeatureLevel;

impl Change {
    /// The names of the kinds of changes, for the dump and its counters.
    pub const KINDS: [&'static str; 22] = [
        "node_up",
        "node_draining",
        "node_down",
        "socket_up",
        "socket_gone",
        "join",
        "leave",
        "join_matching",
        "leave_matching",
        "disconnect_matching",
        "session_put",
        "session_expired",
        "packet",
        "socket_detached",
        "socket_claim",
        "window_expired",
        "session_touch",
        "session_destroy",
        "hear_departed",
        "departed_told",
        "raise_feature_level",
        "drop_ended_sockets",
    ];

    /// The number of kinds that version 0.1.0 knows. Its snapshots contain exactly this number
    /// of counters.
    pub(in crate::state) const KINDS_OF_FIRST_LEVEL: usize = 20;

    /// The index of [`NodeUp`](Self::NodeUp) in [`KINDS`](Self::KINDS).
    pub(in crate::state) const NODE_UP_KIND: usize = 0;

    /// Whether this change may visit all sockets of a node or namespace, or thousands of kept
    /// packets. Its whole log entry is then applied to a copy of the state, so that readers do not
    /// wait for it.
    pub fn is_wide(&self) -> bool {
        match self {
            Self::NodeUp(_)
            | Self::NodeDown { .. }
            | Self::JoinMatching { .. }
            | Self::LeaveMatching { .. }
            | Self::DisconnectMatching { .. }
            | Self::WindowExpired { .. } => true,
            Self::NodeDraining
            | Self::SocketUp(_)
            | Self::SocketGone { .. }
            | Self::Join { .. }
            | Self::Leave { .. }
            | Self::SessionPut { .. }
            | Self::SessionExpired { .. }
            | Self::SessionTouch { .. }
            | Self::SessionDestroy { .. }
            | Self::Packet(_)
            | Self::SocketDetached { .. }
            | Self::SocketClaim(_)
            | Self::HearDeparted
            | Self::DepartedTold { .. }
            | Self::RaiseFeatureLevel { .. }
            | Self::DropEndedSockets { .. } => false,
        }
    }

    /// The index of this change's kind in [`KINDS`](Self::KINDS).
    pub fn kind(&self) -> usize {
        self.kind_and_level().0
    }

    /// The lowest feature level at which a node may propose this change. A node with an older
    /// version stops when it finds an unknown change in the log.
    pub fn since(&self) -> FeatureLevel {
        self.kind_and_level().1
    }

    fn kind_and_level(&self) -> (usize, FeatureLevel) {
        const FIRST: FeatureLevel = FeatureLevel::FIRST;
        match self {
            Self::NodeUp(_) => (Self::NODE_UP_KIND, FIRST),
            Self::NodeDraining => (1, FIRST),
            Self::NodeDown { .. } => (2, FIRST),
            Self::SocketUp(_) => (3, FIRST),
            Self::SocketGone { .. } => (4, FIRST),
            Self::Join { .. } => (5, FIRST),
            Self::Leave { .. } => (6, FIRST),
            Self::JoinMatching { .. } => (7, FIRST),
            Self::LeaveMatching { .. } => (8, FIRST),
            Self::DisconnectMatching { .. } => (9, FIRST),
            Self::SessionPut { .. } => (10, FIRST),
            Self::SessionExpired { .. } => (11, FIRST),
            Self::Packet(_) => (12, FIRST),
            Self::SocketDetached { .. } => (13, FIRST),
            Self::SocketClaim(_) => (14, FIRST),
            Self::WindowExpired { .. } => (15, FIRST),
            Self::SessionTouch { .. } => (16, FIRST),
            Self::SessionDestroy { .. } => (17, FIRST),
            Self::HearDeparted => (18, FIRST),
            Self::DepartedTold { .. } => (19, FIRST),
            // Level 1, although only newer versions know this change: the leader proposes it only
            // when all members know the new level.
            Self::RaiseFeatureLevel { .. } => (20, FIRST),
            Self::DropEndedSockets { .. } => (21, FeatureLevel::SECOND),
        }
    }
}
