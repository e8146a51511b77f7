//! The changes that nodes propose, and the effects that follow when the state applies them.

pub(super) mod id;
pub(super) mod target;

use std::sync::{Arc, LazyLock};

use bytestring::ByteString;
use smallvec::SmallVec;

use super::nodes::feature_level::FeatureLevel;
use super::recovery::Backlog;
use crate::socketio::Payload;
use id::{Pid, SessionId, SocketId};
use target::Target;

/// A raft node id: 48 random bits, drawn when a node first starts on an empty disk. A node needs
/// its id before it has a log, and no id is ever used again.
pub type NodeId = u64;

/// Identifies one run of a node. It is the log index of the node's registration, so every process
/// start gets a new one. A node also gets a new one if it registers again after it was declared
/// dead.
pub type Incarnation = u64;

/// A namespace's name, with the leading `/`.
pub type Namespace = ByteString;

/// The names of rooms to join or leave; in most cases one.
pub type Rooms = SmallVec<[ByteString; 1]>;

/// A position in the log: the index of an entry, and the number of a change within this entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogPosition {
    pub index: u64,
    pub position: u32,
}

impl LogPosition {
    /// A position after all others.
    pub const END: Self = Self { index: u64::MAX, position: u32::MAX };

    /// The previous position. There may be no change at it.
    pub fn before(self) -> Self {
        match self.position.checked_sub(1) {
            Some(position) => Self { position, ..self },
            None if self.index == 0 => self,
            None => Self { index: self.index - 1, position: u32::MAX },
        }
    }

    /// The position of the change `seq` in the entry `index`. `first_seq` is the sequence number of
    /// the entry's first change.
    pub fn of(index: u64, first_seq: u64, seq: u64) -> Self {
        let position = seq.saturating_sub(first_seq).try_into().unwrap_or(u32::MAX);
        Self { index, position }
    }
}

/// Changes that one node proposes as one log entry.
///
/// The state applies each change of an incarnation once and in order. `first_seq` is the sequence
/// number of the first change, and the others follow without a gap. The state refuses the whole
/// proposal if the incarnation is not alive.
#[derive(Clone, Debug, PartialEq)]
pub struct Proposal {
    pub node: NodeId,
    /// 0 while the node registers. Such a proposal contains only one [`Change::NodeUp`].
    pub incarnation: Incarnation,
    pub first_seq: u64,
    /// Milliseconds since the Unix epoch, by the proposer's clock. The state reads no other clock.
    pub stamp_ms: u64,
    pub changes: Vec<Change>,
}

/// One change of the replicated state.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// The proposer registers. This ends the previous incarnation of its node, as
    /// [`NodeDown`](Self::NodeDown) would.
    NodeUp(Box<NodeUp>),
    /// The proposer stops taking new clients.
    NodeDraining,
    /// The leader declares a node dead. Nothing happens if `incarnation` is not the node's current
    /// one. Otherwise all its sockets end, or become detached if their clients can recover them.
    /// From feature level 2 on, later [`DropEndedSockets`](Self::DropEndedSockets) changes remove
    /// the rows.
    NodeDown {
        node: NodeId,
        incarnation: Incarnation,
    },
    /// A socket of the proposer connects to a namespace. It starts with the rooms that middleware
    /// joined.
    SocketUp(Box<SocketUp>),
    /// A socket of the proposer left its namespace. `claim` identifies the connection that the
    /// proposer means: 0 is the socket's first connection, another value is the
    /// [key](SocketClaim::key) of a later one.
    SocketGone {
        socket: SocketId,
        claim: u64,
    },
    Join {
        socket: SocketId,
        rooms: Rooms,
    },
    Leave {
        socket: SocketId,
        rooms: Rooms,
    },
    /// All matching sockets join the rooms, on every node.
    JoinMatching {
        namespace: Namespace,
        target: Box<Target>,
        rooms: Rooms,
    },
    LeaveMatching {
        namespace: Namespace,
        target: Box<Target>,
        rooms: Rooms,
    },
    /// The owners disconnect all matching sockets. With `close` they close the connections too.
    /// `socket.disconnect()` also proposes this change, for the socket's own room.
    DisconnectMatching {
        namespace: Namespace,
        target: Box<Target>,
        close: bool,
    },
    /// Replaces a session's value if its revision is still `expected`. 0 means that nobody has
    /// written the session yet.
    SessionPut {
        session: SessionId,
        expected: u64,
        /// A random number from the proposer. It makes the new revision unique: no other write that
        /// builds on `expected` produces the same one.
        salt: u64,
        value: ByteString,
    },
    /// The leader ends an expired session that no socket uses, if its revision is still `revision`.
    SessionExpired {
        session: SessionId,
        revision: u64,
    },
    /// Somebody uses a session, so its lifetime starts again. If `keep_ms` is not 0, the session
    /// outlives its sockets by this time, and is created empty if it does not exist.
    SessionTouch {
        session: SessionId,
        keep_ms: u64,
    },
    /// Ends a session. For the sockets that use it, the session is empty from here on.
    SessionDestroy {
        session: SessionId,
    },
    /// A packet of a replicated namespace. All nodes deliver packets in the order of the log.
    Packet(Box<Packet>),
    /// A recoverable socket of the proposer lost its connection. The socket is now detached: it has
    /// no owner, and its client can recover it on any node. `claim` has the same meaning as in
    /// [`Change::SocketGone`]. `data` is `socket.data` as a JSON object.
    SocketDetached {
        socket: SocketId,
        claim: u64,
        data: Option<ByteString>,
    },
    /// A client recovers its socket on the proposer's node. Or the proposer reclaims a socket: it
    /// was declared dead, has registered again, and the client is still connected.
    SocketClaim(Box<SocketClaim>),
    /// The leader removes what is older than the namespace's recovery window: kept packets and
    /// detached sockets.
    WindowExpired {
        namespace: Namespace,
    },
    /// The proposer's application has a hook for [sockets](super::Departed) that end while none of
    /// their own handlers can run.
    HearDeparted,
    /// The hook has run for all such sockets with numbers below `end`.
    DepartedTold {
        end: u64,
    },
    /// The leader raises the cluster's feature level, because every member supports the new one.
    RaiseFeatureLevel {
        level: FeatureLevel,
    },
    /// The leader removes up to `max_dropped` rows of sockets whose incarnation has ended.
    DropEndedSockets {
        max_dropped: u32,
    },
}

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

    /// The number of kinds that commit `c4527106` knows. Its snapshots contain exactly this number
    /// of counters.
    pub(super) const KINDS_OF_FIRST_LEVEL: usize = 20;

    /// Whether the time to apply this change can grow with the number of sockets or kept packets.
    /// Such a change is applied to a copy of the state, so that readers do not wait for it.
    pub fn is_wide(&self) -> bool {
        matches!(
            self,
            Self::NodeUp(_)
                | Self::NodeDown { .. }
                | Self::JoinMatching { .. }
                | Self::LeaveMatching { .. }
                | Self::DisconnectMatching { .. }
                | Self::WindowExpired { .. }
        )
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
            Self::NodeUp(_) => (0, FIRST),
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

/// What a node tells the cluster about itself when it registers.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeUp {
    /// A random number, drawn at process start. The state recognizes a repeated registration by it.
    pub boot: u64,
    /// The node's name from its settings.
    pub name: ByteString,
    /// `host:port` of the node's gRPC services.
    pub address: ByteString,
    pub version: ByteString,
}

#[derive(Clone, Debug, PartialEq)]
pub struct SocketUp {
    pub socket: SocketId,
    pub pid: Pid,
    pub namespace: Namespace,
    pub session: SessionId,
    /// If this is not 0, the session outlives its sockets by this time. It is created if it does
    /// not exist.
    pub keep_session_ms: u64,
    pub rooms: Rooms,
    /// What the namespace keeps for the socket while it is detached. None if the client cannot
    /// recover it.
    pub recovery: Option<RecoveryTerms>,
}

/// The limits of a namespace's recovery window. The limits of the newest socket apply to the whole
/// namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecoveryTerms {
    /// How long a socket may be detached, and how long packets are kept for it.
    pub max_age_ms: u64,
    /// The size of all kept packets. Each packet counts as its texts and attachments plus
    /// [`KEPT_PACKET_BYTES`](super::KEPT_PACKET_BYTES).
    pub max_bytes: u64,
}

/// A request to recover or reclaim a socket.
#[derive(Clone, Debug, PartialEq)]
pub struct SocketClaim {
    pub socket: SocketId,
    pub pid: Pid,
    pub namespace: Namespace,
    /// The position of the last packet that the client received. The default position if it
    /// received none.
    pub offset: LogPosition,
    /// Identifies the connection that makes the claim. It is random and never 0. If
    /// [`renews`](Self::renews) is set, it is the key of the socket's last connection instead.
    pub key: u64,
    /// The node reclaims the socket: the connection `key` had the socket when the node's
    /// incarnation ended, and it is still open. The state refuses the claim if another connection
    /// has claimed the socket since then.
    pub renews: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Packet {
    pub namespace: Namespace,
    pub target: Target,
    pub payload: Payload,
    /// The key by which the proposer collects acks. Every node sends its answers through the peers.
    pub ack: Option<u64>,
    /// This packet alone is no reason to compress the response that contains it.
    pub uncompressed: bool,
}

/// The node that has a socket, and its incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Owner {
    pub node: NodeId,
    pub incarnation: Incarnation,
}

impl Owner {
    /// The owner of all detached sockets.
    pub const NOBODY: Self = Self { node: 0, incarnation: 0 };
}

/// The result of one change. It is the same on every node.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    Applied,
    /// The node is registered. `last_seq` is the last change that the state applied of its previous
    /// incarnation, or 0. Later changes of that incarnation will never be applied.
    Registered {
        incarnation: Incarnation,
        last_seq: u64,
    },
    /// The session was written and has this new revision.
    Written {
        revision: u64,
    },
    /// [`Change::SessionPut`] found another revision than it expected. These are the current
    /// revision and value.
    Conflict {
        revision: u64,
        value: ByteString,
    },
    /// The socket does not exist, or the proposer does not own it.
    UnknownSocket,
    /// [`Change::Join`]: the socket would be in more than [`MAX_ROOMS`](super::MAX_ROOMS) rooms. It
    /// has joined none of them.
    TooManyRooms,
    /// [`Change::SessionTouch`] or [`Change::SessionDestroy`]: the session does not exist.
    UnknownSession,
    /// [`Change::SocketClaim`] came too late: packets that the socket missed are no longer kept.
    /// The socket has ended.
    Lost,
}

/// An effect of an applied change. The nodes act on effects in log order.
///
/// An effect that concerns a socket names its owner, and all other nodes ignore it. A packet
/// concerns every node that has sockets in the namespace.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// The socket is in its rooms from here on, and its CONNECT is answered.
    SocketUp {
        namespace: Namespace,
        owner: Owner,
        socket: SocketId,
        rooms: Rooms,
        session: SessionId,
        value: Option<Arc<SessionValue>>,
    },
    SocketGone {
        namespace: Namespace,
        owner: Owner,
        socket: SocketId,
    },
    Joined {
        namespace: Namespace,
        owner: Owner,
        socket: SocketId,
        rooms: Rooms,
    },
    Left {
        namespace: Namespace,
        owner: Owner,
        socket: SocketId,
        rooms: Rooms,
    },
    Disconnect {
        namespace: Namespace,
        owner: Owner,
        socket: SocketId,
        close: bool,
    },
    /// The session of `socket` changed. Session filters use `value` from here on.
    SessionChanged {
        namespace: Namespace,
        owner: Owner,
        socket: SocketId,
        value: Arc<SessionValue>,
    },
    Packet(Box<Packet>, Owner),
    /// Another connection has claimed the socket. `owner` must close the connection that had the
    /// socket until now.
    SocketTaken {
        namespace: Namespace,
        owner: Owner,
        socket: SocketId,
        claim: u64,
    },
    /// The socket belongs to `owner` from here on.
    SocketRecovered {
        namespace: Namespace,
        owner: Owner,
        recovered: Box<Recovered>,
    },
    NodeUp {
        owner: Owner,
    },
    NodeDown {
        owner: Owner,
    },
}

/// A recovered socket, with its state at the claim's position in the log.
#[derive(Clone, Debug, PartialEq)]
pub struct Recovered {
    pub socket: SocketId,
    /// The [key](SocketClaim::key) of its claim.
    pub claim: u64,
    pub rooms: Rooms,
    pub session: SessionId,
    pub value: Option<Arc<SessionValue>>,
    /// `socket.data` as a JSON object, if the socket was detached and its data was kept.
    pub data: Option<Arc<str>>,
    pub backlog: Backlog,
}

/// A session's JSON object, both as text and parsed for filters.
#[derive(Clone, Debug, PartialEq)]
pub struct SessionValue {
    pub text: ByteString,
    pub object: serde_json::Map<String, serde_json::Value>,
}

impl SessionValue {
    /// The empty object. All sessions that nobody has written share this value.
    pub fn empty() -> Arc<Self> {
        static EMPTY: LazyLock<Arc<SessionValue>> = LazyLock::new(|| {
            let text = ByteString::from_static("{}");
            Arc::new(SessionValue { text, object: serde_json::Map::new() })
        });
        EMPTY.clone()
    }

    /// None if the text is not a JSON object. The function copies the text: a slice would keep the
    /// whole log entry in memory.
    pub fn parse(text: &str) -> Option<Self> {
        let object = serde_json::from_str(text).ok()?;
        Some(Self { text: ByteString::from(text.to_owned()), object })
    }
}
