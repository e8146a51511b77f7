//! The properties of each kind of change: its name, number, feature level and cost.

use super::Change;
use super::copy_data::NewData;
use super::feature_level::FeatureLevel;
use super::login::ReconnectMode;
use super::worker_step::WorkerStep;

/// Derives the name, number and feature level of each kind from one table.
macro_rules! change_kinds {
    ($($variant:ident: $name:literal, $level:ident;)*) => {
        /// Numbers the rows of the table.
        enum ChangeKind {
            $($variant,)*
        }

        impl Change {
            /// The names of the kinds of changes, for the dump and its counters.
            pub(crate) const KINDS: [&'static str; [$($name),*].len()] = [$($name),*];

            /// The index of this change's kind in [`KINDS`](Self::KINDS).
            pub(crate) fn kind(&self) -> usize {
                match self {
                    $(Self::$variant { .. } => ChangeKind::$variant as usize,)*
                    Self::Packets(_) => ChangeKind::Packet as usize,
                }
            }

            fn kind_since(&self) -> FeatureLevel {
                match self {
                    $(Self::$variant { .. } => FeatureLevel::$level,)*
                    Self::Packets(_) => FeatureLevel::FIRST,
                }
            }
        }
    };
}

// A snapshot stores one counter for each kind, in this order. Add new kinds at the end.
change_kinds! {
    NodeUp: "node_up", FIRST;
    NodeDraining: "node_draining", FIRST;
    NodeDown: "node_down", FIRST;
    SocketUp: "socket_up", FIRST;
    SocketGone: "socket_gone", FIRST;
    Join: "join", FIRST;
    Leave: "leave", FIRST;
    JoinMatching: "join_matching", FIRST;
    LeaveMatching: "leave_matching", FIRST;
    DisconnectMatching: "disconnect_matching", FIRST;
    SessionPut: "session_put", FIRST;
    SessionExpired: "session_expired", FIRST;
    Packet: "packet", FIRST;
    SocketDetached: "socket_detached", FIRST;
    SocketClaim: "socket_claim", FIRST;
    WindowExpired: "window_expired", FIRST;
    SessionTouch: "session_touch", FIRST;
    SessionDestroy: "session_destroy", FIRST;
    HearDeparted: "hear_departed", FIRST;
    DepartedTold: "departed_told", FIRST;
    // Level 1, although only newer versions know this change: the leader proposes it only when all
    // members know the new level.
    RaiseFeatureLevel: "raise_feature_level", FIRST;
    DropEndedSockets: "drop_ended_sockets", SECOND;
    Notice: "notice", THIRD;
    Once: "once", THIRD;
    SessionMerge: "session_merge", THIRD;
    Worker: "worker", THIRD;
    PlaceBucket: "place_bucket", THIRD;
    Ticket: "ticket", THIRD;
    WindowKeys: "window_keys", FOURTH;
    EmptySpans: "empty_spans", FOURTH;
    Login: "login", FOURTH;
    Revoke: "revoke", FOURTH;
    RevocationsExpired: "revocations_expired", FOURTH;
    ReconnectMatching: "reconnect_matching", FOURTH;
    PresenceStep: "presence_step", FOURTH;
    PresenceTold: "presence_told", FOURTH;
    ReleaseBuckets: "release_buckets", SIXTH;
    SharedSocketUp: "shared_socket_up", EIGHTH;
    Sliced: "sliced", EIGHTH;
    NextSlice: "next_slice", EIGHTH;
    CopyData: "copy_data", NINTH;
    CallerUp: "caller_up", ELEVENTH;
    Calls: "calls", ELEVENTH;
}

impl Change {
    /// The number of kinds that version 0.1.0 knows. Its snapshots contain exactly this number
    /// of counters.
    pub(in crate::state) const KINDS_OF_FIRST_LEVEL: usize = 20;

    /// The index of [`NodeUp`](Self::NodeUp) in [`KINDS`](Self::KINDS).
    pub(in crate::state) const NODE_UP_KIND: usize = ChangeKind::NodeUp as usize;

    /// The lowest feature level at which a node may propose this change. A node with an older
    /// version stops when it finds an unknown change in the log, and ignores an unknown field.
    pub(crate) fn since(&self) -> FeatureLevel {
        match self {
            Self::ReconnectMatching { mode, .. } if *mode != ReconnectMode::RequireGiven => {
                FeatureLevel::SIXTH
            }
            Self::Login(login)
                if matches!(login.changes.first(), Some(Self::SharedSocketUp(_))) =>
            {
                FeatureLevel::EIGHTH
            }
            Self::Login(login) if login.login.is_some() => FeatureLevel::SIXTH,
            Self::Revoke(revoke) if revoke.login.is_some() => FeatureLevel::SIXTH,
            Self::RevocationsExpired { keep_ms: Some(_) } => FeatureLevel::SIXTH,
            Self::CopyData(write) if matches!(write.data, NewData::Patch { .. }) => {
                FeatureLevel::TENTH
            }
            Self::Worker { step: WorkerStep::Up { profile: Some(_), .. }, .. } => {
                FeatureLevel::TWELFTH
            }
            _ => self.kind_since(),
        }
    }

    pub(crate) fn kind_name(&self) -> &'static str {
        Self::KINDS[self.kind()]
    }

    /// How many sequence numbers the change takes.
    pub(crate) fn seq_count(&self) -> u64 {
        match self {
            Self::Ticket(ticket) => ticket.packet_count() as u64,
            _ => self.logged_count(),
        }
    }

    /// For how many changes of the log entry this one stands.
    pub(crate) fn logged_count(&self) -> u64 {
        match self {
            Self::Packets(run) => run.packet_count() as u64,
            _ => 1,
        }
    }

    /// Whether this change concerns a limited number of sockets or packets. That takes a few
    /// milliseconds, and several times as long on a copy of the state.
    pub(crate) fn is_step(&self, level: FeatureLevel) -> bool {
        match self {
            Self::DropEndedSockets { .. } | Self::NextSlice { .. } => true,
            Self::WindowExpired { .. } => level >= FeatureLevel::FOURTH,
            _ => false,
        }
    }

    /// Whether this change may visit all sockets of a node, or thousands of kept packets, although
    /// `State::visits` does not say so. Its whole log entry is then applied to a copy of the
    /// state, so that readers do not wait for it.
    pub(crate) fn is_wide(&self) -> bool {
        matches!(
            self,
            Self::NodeUp(_)
                | Self::NodeDown { .. }
                | Self::WindowExpired { .. }
                | Self::WindowKeys(_)
        )
    }

    /// About how long the change takes to apply, as a multiple of a join. A selection has further
    /// costs: see `State::visits`.
    pub(crate) fn weight(&self) -> usize {
        match self {
            Self::Login(_) | Self::SocketClaim(_) => 4,
            _ => self.logged_count() as usize,
        }
    }
}
