//! The changes that nodes propose.

pub(super) mod calls;
pub(super) mod change_kinds;
pub(super) mod copy_data;
pub(super) mod edited_session;
pub(super) mod exclusions;
pub(super) mod feature_level;
pub(super) mod id;
pub(super) mod log_position;
pub(super) mod login;
mod names;
pub(super) mod notice;
pub(super) mod once;
pub(super) mod outcome;
pub(super) mod packet_run;
pub(super) mod packet_texts;
pub(super) mod presence;
pub(super) mod session_merge;
pub(super) mod session_value;
pub(super) mod sliced_call;
pub(super) mod target;
pub(super) mod text_patch;
pub(super) mod ticket;
pub(super) mod worker_step;

use bytestring::ByteString;

use crate::protocol::socketio::Payload;
use feature_level::FeatureLevel;
use id::{Pid, SessionId, SocketId};
use log_position::{EmptySpan, LogPosition};
use login::{ReconnectMode, Revoke, RightHash, TokenLogin, UserHash};
pub(crate) use names::Namespace;
pub use names::Rooms;
use notice::AddressedNotice;
use once::Once;
use packet_run::PacketRun;
use presence::PresenceStep;
use session_merge::SessionMerge;
use sliced_call::{CallKey, SlicedCall, SlicedChange};
use target::Target;
use ticket::Ticket;
use worker_step::WorkerStep;

/// A raft node id: 48 random bits, drawn when a node first starts on an empty disk. A node needs
/// its id before it has a log, and no id is ever used again.
pub type NodeId = u64;

/// Identifies one run of a node. It is the log index of the node's registration, so every process
/// start gets a new one. A node also gets a new one if it registers again after it was declared
/// dead.
pub(crate) type Incarnation = u64;

/// Changes that one node proposes as one log entry.
///
/// The state applies each change of an incarnation once and in order. `first_seq` is the sequence
/// number of the first change, and the others follow without a gap. The state refuses the whole
/// proposal if the incarnation is not alive, or if changes before `first_seq` are missing.
#[derive(Clone, Debug, PartialEq)]
pub struct Proposal {
    pub node: NodeId,
    /// 0 while the node registers. Such a proposal contains only one [`Change::NodeUp`].
    pub incarnation: Incarnation,
    pub first_seq: u64,
    /// Milliseconds since the Unix epoch, in the cluster's time as the proposer knew it. The state
    /// reads no other clock.
    pub stamp_ms: u64,
    pub changes: Vec<Change>,
}

/// One change of the replicated state. Each kind has a row in `change_kinds.rs`.
#[derive(Clone, Debug, PartialEq)]
#[allow(private_interfaces, reason = "the simulation and the benchmarks need only some kinds")]
pub enum Change {
    /// The proposer registers. This ends the previous incarnation of its node, as
    /// [`NodeDown`](Self::NodeDown) would.
    NodeUp(Box<NodeUp>),
    /// The proposer stops taking new clients.
    NodeDraining,
    /// The leader declares a node dead. Nothing happens if `incarnation` is not alive, or is the
    /// proposer's own. Otherwise all its sockets end, or become detached if their clients can
    /// recover them. From feature level 2 on, later [`DropEndedSockets`](Self::DropEndedSockets)
    /// changes remove the rows.
    NodeDown {
        node: NodeId,
        incarnation: Incarnation,
    },
    /// A socket of the proposer connects to a namespace. It starts with the rooms that middleware
    /// joined.
    SocketUp(Box<SocketUp>),
    /// A socket of the proposer left its namespace. `claim` identifies the connection that the
    /// proposer means: 0 is the socket's first connection, another value is the
    /// key of a later one.
    SocketGone {
        socket: SocketId,
        claim: ClaimKey,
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
    /// Replaces a session's value if its revision is still `expected`. A session without a row has
    /// revision 0.
    SessionPut {
        session: SessionId,
        expected: u64,
        /// A random number from the proposer. It makes the new revision unique: no other write
        /// that builds on `expected` produces the same one.
        salt: u64,
        value: ByteString,
    },
    /// The leader ends an expired session that no socket uses, if its revision is still
    /// `revision`.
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
    /// Stands for several [`Packet`](Self::Packet) changes of a decoded log entry.
    Packets(Box<PacketRun>),
    /// A recoverable socket of the proposer lost its connection. The socket is now detached: it
    /// has no owner, and its client can recover it on any node. `claim` has the same meaning as in
    /// [`Change::SocketGone`]. `data` is `socket.data` as a JSON object.
    SocketDetached {
        socket: SocketId,
        claim: ClaimKey,
        data: Option<ByteString>,
    },
    /// A client recovers its socket on the proposer's node. Or the proposer reclaims a socket: it
    /// was declared dead, has registered again, and the client is still connected.
    SocketClaim(Box<SocketClaim>),
    /// The leader removes the kept packets and detached sockets that are older than the
    /// namespace's recovery window.
    WindowExpired {
        namespace: Namespace,
    },
    /// Adds the proposer as a departure listener: its application has a hook for
    /// departed sockets, whose own handlers cannot run.
    HearDeparted,
    /// Confirms departures: removes the departed sockets with numbers below `end` from the list.
    /// Either the hook has run for them, or the leader has found them expired.
    DepartedTold {
        end: u64,
    },
    /// The leader raises the cluster's feature level, because every member supports the new one.
    RaiseFeatureLevel {
        level: FeatureLevel,
    },
    /// The leader removes up to `max_dropped` sockets of the incarnation that ended first. The
    /// recoverable ones among them become detached instead.
    DropEndedSockets {
        max_dropped: u32,
    },
    /// Changes nothing, and is not kept for recovery.
    Notice(Box<AddressedNotice>),
    Once(Once),
    SessionMerge(Box<SessionMerge>),
    /// A step of the worker that the proposer's `agent` serves.
    Worker {
        agent: u64,
        step: WorkerStep,
    },
    /// Gives a bucket of placement keys to a worker, unless it has one. From feature level 6 on,
    /// the proposer becomes a user of the bucket.
    PlaceBucket(u16),
    /// The proposer has no more connections with keys in these buckets. With `frees_unused`, some
    /// buckets that have long had no user lose their worker.
    ReleaseBuckets {
        buckets: Box<[u16]>,
        frees_unused: bool,
    },
    Ticket(Box<Ticket>),
    /// Adds session keys by which all recovery windows file the packets that have only a filter.
    WindowKeys(Vec<ByteString>),
    /// Says in which parts of the log a recoverable socket had no packets. Its node knows that from
    /// what it has sent.
    EmptySpans {
        socket: SocketId,
        spans: Box<[EmptySpan]>,
    },
    Login(Box<Login>),
    Revoke(Box<Revoke>),
    /// Ends the revocations whose tokens have all expired. With `keep_ms`, which needs feature
    /// level 6, also those that are older than this.
    RevocationsExpired {
        keep_ms: Option<u64>,
    },
    /// The owners close the connections of all matching sockets, so that their clients connect
    /// again.
    ReconnectMatching {
        namespace: Namespace,
        target: Box<Target>,
        mode: ReconnectMode,
    },
    PresenceStep(Box<PresenceStep>),
    /// The backend has confirmed the events of presence with numbers below `end`.
    PresenceTold {
        end: u64,
    },
    /// A [`SocketUp`](Self::SocketUp) in a namespace whose recovery window shares its `max_bytes`
    /// with those of other namespaces.
    SharedSocketUp(Box<SocketUp>),
    /// Begins a call, and changes no socket yet. The receipt resolves after the last slice.
    Sliced(Box<SlicedCall>),
    /// The leader continues the oldest such call. To visit a socket takes 1 of the `budget`.
    NextSlice {
        budget: u32,
    },
    /// Replaces the copy of `socket.data` that outlives the socket's node.
    CopyData(Box<copy_data::CopyData>),
    CallerUp(Box<calls::CallerUp>),
    Calls(calls::Calls),
}

/// Longer lists of rooms are not repeated as the target, or the change could become too large.
const MAX_REPEATED_BYTES: usize = 256 << 10;

impl Change {
    /// A [`LeaveMatching`](Self::LeaveMatching) with a narrowed target.
    pub(crate) fn leave_matching(namespace: Namespace, target: Target, rooms: Rooms) -> Self {
        Self::LeaveMatching { namespace, target: target.leaving(&rooms).into(), rooms }
    }

    /// The sockets of a change that can be applied in slices.
    pub(crate) fn selection(&self) -> Option<(&Namespace, &Target)> {
        match self {
            Self::JoinMatching { namespace, target, .. }
            | Self::LeaveMatching { namespace, target, .. }
            | Self::DisconnectMatching { namespace, target, .. } => Some((namespace, target)),
            Self::SessionMerge(merge) => Some((&merge.namespace, &merge.target)),
            _ => None,
        }
    }

    /// How many of the next changes the state may skip because of this one.
    pub(crate) fn guarded_count(&self) -> Option<u32> {
        match self {
            Self::Once(once) => Some(once.count),
            Self::Calls(calls) => Some(calls.count),
            _ => None,
        }
    }

    pub(crate) fn has_target(&self) -> bool {
        matches!(self, Self::Packet(_) | Self::Packets(_)) || self.selection().is_some()
    }

    /// A change without a [`selection`](Self::selection) stays whole.
    pub(crate) fn in_slices(self, key: Option<CallKey>) -> Self {
        let change = match self {
            Self::JoinMatching { namespace, target, rooms } => {
                SlicedChange::Join { namespace, target, rooms }
            }
            Self::LeaveMatching { namespace, target, rooms } => {
                SlicedChange::Leave { namespace, target, rooms }
            }
            Self::DisconnectMatching { namespace, target, close } => {
                SlicedChange::Disconnect { namespace, target, close }
            }
            Self::SessionMerge(merge) => SlicedChange::SessionMerge(merge),
            other => return other,
        };
        Self::Sliced(Box::new(SlicedCall { change, key }))
    }

    /// The reverse of [`in_slices`](Self::in_slices).
    pub(crate) fn unsliced(call: &SlicedCall) -> Self {
        match call.change.clone() {
            SlicedChange::Join { namespace, target, rooms } => {
                Self::JoinMatching { namespace, target, rooms }
            }
            SlicedChange::Leave { namespace, target, rooms } => {
                Self::LeaveMatching { namespace, target, rooms }
            }
            SlicedChange::Disconnect { namespace, target, close } => {
                Self::DisconnectMatching { namespace, target, close }
            }
            SlicedChange::SessionMerge(merge) => Self::SessionMerge(merge),
        }
    }
}

impl Target {
    /// Only members can leave a room, so a target without rooms gets the rooms to leave. The nodes
    /// then need not visit the whole namespace.
    pub(crate) fn leaving(mut self, rooms: &[ByteString]) -> Self {
        let bytes: usize = rooms.iter().map(|room| room.len()).sum();
        if self.rooms.is_empty() && !self.is_by_id() && bytes <= MAX_REPEATED_BYTES {
            // If there is nothing to leave, any room will do. An empty list would mean everybody.
            self.rooms = if rooms.is_empty() { [ByteString::new()].into() } else { rooms.into() };
        }
        self
    }
}

/// What a node tells the cluster about itself when it registers.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeUp {
    /// A random number, drawn for each new registration. The state recognizes a repeated
    /// registration by it.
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
    /// Names the function of the application that has admitted the client to a dynamic namespace,
    /// or is 0: see `server/namespace/parent_keys.rs`. The value of the newest socket applies to the
    /// namespace. From feature level 11 on.
    pub parent: u64,
}

/// The limits of a namespace's recovery window. The limits of the newest socket apply to the whole
/// namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecoveryTerms {
    /// How long a socket may be detached, and how long packets are kept for it.
    pub max_age_ms: u64,
    /// The size of all kept packets. Each packet counts as its texts and attachments plus
    /// [`KEPT_PACKET_BYTES`](super::KEPT_PACKET_BYTES). The same limit applies separately to the
    /// `socket.data` of all detached sockets.
    pub max_bytes: u64,
}

/// Identifies a connection that has recovered a socket. A late change of an earlier connection has
/// another key, and so cannot end the socket.
pub(crate) type ClaimKey = u64;

/// The key of the connection that created a socket.
pub(crate) const NO_CLAIM: ClaimKey = 0;

/// A request to recover or reclaim a socket.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct SocketClaim {
    pub(crate) socket: SocketId,
    pub(crate) pid: Pid,
    pub(crate) namespace: Namespace,
    /// The position of the last packet that the client received. The default position if it
    /// received none.
    pub(crate) offset: LogPosition,
    /// Identifies the connection that makes the claim. It is random and never [`NO_CLAIM`]. If
    /// [`renews`](Self::renews) is set, it is the key of the socket's last connection instead.
    pub(crate) key: ClaimKey,
    /// The node reclaims the socket: the connection `key` had the socket when the node's
    /// incarnation ended, and it is still open. The state refuses the claim if another connection
    /// has claimed the socket since then.
    pub(crate) renews: bool,
}

/// A client shows a token for a socket. Nothing happens if the token is revoked.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Login {
    pub(crate) socket: SocketId,
    /// The connection that shows the token, as in `Change::SocketGone`.
    pub(crate) claim: ClaimKey,
    pub(crate) user: UserHash,
    /// `None` below feature level 6, and if the node has no `auth.claims.login`.
    pub(crate) login: Option<TokenLogin>,
    /// 0 if the token does not say when it was issued.
    pub(crate) issued_ms: u64,
    /// All that the token grants, sorted. Empty in a namespace without recovery.
    pub(crate) rights: Box<[RightHash]>,
    /// What the token is for. These changes end with the first one that is refused.
    ///
    /// - A new socket: its `SocketUp`.
    /// - A recovery: the `SocketClaim`. A `SessionMerge` and a `Join` with all rights of the token
    ///   may follow. The state takes from them only what `SocketRights::decide` grants.
    /// - A connected socket: the `SessionMerge`, `Leave` and `Join` that lead from its last token
    ///   to this one.
    pub(crate) changes: Vec<Change>,
}

impl Login {
    /// Makes `change` a part of the login, if there is one.
    pub(crate) fn around(login: Option<Self>, change: Change) -> Change {
        let Some(mut login) = login else { return change };
        login.changes.insert(0, change);
        Change::Login(Box::new(login))
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct Packet {
    pub namespace: Namespace,
    pub target: Target,
    pub payload: Payload,
    /// The key by which the proposer collects acks. The other nodes send their acks to the
    /// proposer directly, not through the log.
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
    pub(crate) const NOBODY: Self = Self { node: 0, incarnation: 0 };
}

/// The context of a change: who proposed it, when, and its position in the log.
#[derive(Clone, Copy)]
pub(super) struct ChangeContext {
    pub(super) owner: Owner,
    pub(super) stamp_ms: u64,
    /// The log position of the change that is being applied.
    pub(super) position: LogPosition,
}
