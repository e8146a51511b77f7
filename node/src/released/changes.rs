//! The closed types of changes and proposals, and the functions that take or return them.

use bytestring::ByteString;

use crate::raft::{ProposalQueue, ProposeError, Raft, Receipt, Waiter};
use crate::state::open::{self, Change as OpenChange};
use crate::state::{
    ClaimKey, FeatureLevel, Incarnation, Namespace, NodeId, NodeUp, Packet, Rooms, SessionId,
    SocketClaim, SocketId, SocketUp, State, Target,
};

/// Changes that one node proposes as one log entry.
#[derive(Clone, Debug, PartialEq)]
pub struct Proposal {
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub first_seq: u64,
    pub stamp_ms: u64,
    pub changes: Vec<Change>,
}

impl Proposal {
    pub(super) fn into_open(self) -> open::Proposal {
        let Self { node, incarnation, first_seq, stamp_ms, changes } = self;
        let changes = changes.into_iter().map(Change::into_open).collect();
        open::Proposal { node, incarnation, first_seq, stamp_ms, changes }
    }
}

/// A change of feature level 1 or 2. `state/change/mod.rs` explains the variants.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    NodeUp(Box<NodeUp>),
    NodeDraining,
    NodeDown { node: NodeId, incarnation: Incarnation },
    SocketUp(Box<SocketUp>),
    SocketGone { socket: SocketId, claim: ClaimKey },
    Join { socket: SocketId, rooms: Rooms },
    Leave { socket: SocketId, rooms: Rooms },
    JoinMatching { namespace: Namespace, target: Box<Target>, rooms: Rooms },
    LeaveMatching { namespace: Namespace, target: Box<Target>, rooms: Rooms },
    DisconnectMatching { namespace: Namespace, target: Box<Target>, close: bool },
    SessionPut { session: SessionId, expected: u64, salt: u64, value: ByteString },
    SessionExpired { session: SessionId, revision: u64 },
    SessionTouch { session: SessionId, keep_ms: u64 },
    SessionDestroy { session: SessionId },
    Packet(Box<Packet>),
    SocketDetached { socket: SocketId, claim: ClaimKey, data: Option<ByteString> },
    SocketClaim(Box<SocketClaim>),
    WindowExpired { namespace: Namespace },
    HearDeparted,
    DepartedTold { end: u64 },
    RaiseFeatureLevel { level: FeatureLevel },
    DropEndedSockets { max_dropped: u32 },
}

impl Change {
    /// The names of the kinds of changes.
    pub const KINDS: [&'static str; 22] =
        *OpenChange::KINDS.first_chunk().expect("new kinds are added at the end");

    /// The index of this change's kind in [`KINDS`](Self::KINDS).
    pub fn kind(&self) -> usize {
        self.clone().into_open().kind()
    }

    /// The lowest feature level at which a node may propose this change.
    pub fn since(&self) -> FeatureLevel {
        self.clone().into_open().since()
    }

    /// Whether this change may visit all sockets of a node or namespace.
    pub fn is_wide(&self) -> bool {
        let change = self.clone().into_open();
        change.is_wide() || change.selection().is_some()
    }

    fn into_open(self) -> OpenChange {
        convert!(self, Self => OpenChange, [
            NodeUp(up),
            NodeDraining {},
            NodeDown { node, incarnation },
            SocketUp(up),
            SocketGone { socket, claim },
            Join { socket, rooms },
            Leave { socket, rooms },
            JoinMatching { namespace, target, rooms },
            LeaveMatching { namespace, target, rooms },
            DisconnectMatching { namespace, target, close },
            SessionPut { session, expected, salt, value },
            SessionExpired { session, revision },
            SessionTouch { session, keep_ms },
            SessionDestroy { session },
            Packet(packet),
            SocketDetached { socket, claim, data },
            SocketClaim(claim),
            WindowExpired { namespace },
            HearDeparted {},
            DepartedTold { end },
            RaiseFeatureLevel { level },
            DropEndedSockets { max_dropped },
        ])
    }

    /// `None` for any other change than the expiries that the releases know.
    fn of_expiry(change: OpenChange) -> Option<Self> {
        Some(convert!(change, OpenChange => Self, [
            SessionExpired { session, revision },
            WindowExpired { namespace },
            DepartedTold { end },
        ] _ => return None))
    }
}

impl State {
    /// The changes that end the expired sessions that no socket uses.
    pub fn expired_sessions(&self, now_ms: u64) -> impl Iterator<Item = Change> {
        self.sessions_to_expire(now_ms).filter_map(Change::of_expiry)
    }

    /// The changes that remove what is too old from the recovery windows.
    pub fn expired_windows(&self, now_ms: u64) -> impl Iterator<Item = Change> {
        self.windows_to_expire(now_ms).filter_map(Change::of_expiry)
    }

    /// The change that removes the expired departed sockets.
    pub fn expired_departures(&self, now_ms: u64) -> Option<Change> {
        self.departures_to_expire(now_ms).and_then(Change::of_expiry)
    }
}

impl Raft {
    /// Whether this node may deliver `change`, a packet, without the log.
    pub fn may_skip_log(&self, change: &Change) -> bool {
        self.can_skip_log(&change.clone().into_open())
    }
}

/// Each method is explained at the one that it calls.
impl ProposalQueue {
    pub fn propose(&self, change: Change) -> Receipt {
        self.enqueue(change.into_open())
    }

    pub fn propose_with(&self, change: Change, waiter: Waiter) {
        self.enqueue_with(change.into_open(), waiter);
    }

    pub fn propose_deferrable(&self, change: Change, waiter: Waiter) {
        self.enqueue_deferrable(change.into_open(), waiter);
    }

    pub fn try_propose_deferrable(&self, change: Change) -> Result<Receipt, ProposeError> {
        self.try_enqueue_deferrable(change.into_open()).map_err(ProposeError::of_kind)
    }

    pub fn propose_while_fenced(&self, change: Change, waiter: Waiter) {
        self.enqueue_while_fenced(change.into_open(), waiter);
    }

    pub fn propose_without_receipt(&self, change: Change) -> Result<(), ProposeError> {
        self.enqueue_without_receipt(change.into_open()).map_err(ProposeError::of_kind)
    }
}
