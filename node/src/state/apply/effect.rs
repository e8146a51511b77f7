//! What the nodes must do after the state has applied a change.

use std::sync::Arc;

use smallvec::SmallVec;

use crate::protocol::socketio::Payload;
use crate::state::change::id::{SessionId, SocketId};
use crate::state::change::log_position::LogPosition;
use crate::state::change::login::UserHash;
use crate::state::change::notice::AddressedNotice;
use crate::state::change::outcome::Outcome;
use crate::state::change::packet_run::PacketRun;
use crate::state::change::session_value::SessionValue;
use crate::state::change::target::Target;
use crate::state::change::ticket::Ticket;
use crate::state::change::{Change, ClaimKey, Namespace, NodeId, Owner, Packet, Rooms};
use crate::state::recovery::claim_backlog::Backlog;

/// An effect of an applied change. The nodes act on effects in log order.
///
/// An effect that concerns a socket names its owner, and all other nodes ignore it. A packet
/// concerns every node that has sockets in the namespace.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Effect {
    /// The socket is in its rooms from here on. Its owner answers the CONNECT now, unless the
    /// socket was provisional.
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
    /// `owner` must close the connection of the socket. Its client then connects again.
    Close {
        namespace: Namespace,
        owner: Owner,
        socket: SocketId,
        motive: CloseMotive,
    },
    /// The session of `socket` changed. Session filters use `value` from here on.
    SessionChanged {
        namespace: Namespace,
        owner: Owner,
        socket: SocketId,
        value: Arc<SessionValue>,
    },
    /// A packet, and the node that proposed it.
    Packet(Box<Packet>, Owner),
    /// The same for consecutive packets. The position of the effect is that of the last one.
    Packets(Box<PacketRun>, Owner),
    /// A message for the gateway of the node `to`.
    Notice {
        namespace: Namespace,
        sender: Owner,
        to: NodeId,
        payload: Payload,
    },
    /// Packets that travel beside the log, and the node that proposed them.
    Ticket(Box<Ticket>, Owner),
    /// Another connection has claimed the socket. `owner` must close the connection that had the
    /// socket until now. `claim` is the key of that earlier connection.
    SocketTaken {
        namespace: Namespace,
        owner: Owner,
        socket: SocketId,
        claim: ClaimKey,
    },
    /// The socket belongs to `owner` from here on.
    SocketRecovered {
        namespace: Namespace,
        owner: Owner,
        recovered: Box<Recovered>,
    },
    /// A client of `owner` has claimed a socket that the application has disconnected.
    DisconnectMissed {
        namespace: Namespace,
        owner: Owner,
        missed: Box<MissedDisconnect>,
    },
    /// Every node must check its next new sockets against this call.
    Reconnect(Box<ReconnectCall>),
    /// The proposer must wait for the end of the sliced call that began at this position.
    CallRuns {
        began: LogPosition,
    },
    /// A slice has left out this many sockets, which would be in too many rooms. The proposer adds
    /// these numbers up, because a snapshot has no field for their sum.
    CallJoinsFailed {
        began: LogPosition,
        sockets: usize,
    },
    /// A slice was applied, and was not the last of its call.
    CallAdvanced,
    CallEnded {
        began: LogPosition,
        namespace: Namespace,
        outcome: Outcome,
    },
    NodeUp {
        owner: Owner,
    },
    NodeDown {
        owner: Owner,
    },
}

impl Effect {
    /// The effect of a packet or a notice, in the log or in a parcel. `None` for other changes.
    pub(crate) fn of_message(change: Change, sender: Owner) -> Option<Self> {
        let (namespace, to, payload) = match change {
            Change::Packet(packet) => match packet.target.notice_receiver(&packet.payload) {
                Some(to) => (packet.namespace, to, packet.payload),
                None => return Some(Self::Packet(packet, sender)),
            },
            Change::Notice(notice) => {
                (notice.namespace, notice.to, AddressedNotice::payload(notice.message))
            }
            _ => return None,
        };
        Some(Self::Notice { namespace, sender, to, payload })
    }
}

/// Why the connection of a socket must close.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CloseMotive {
    Revoked,
    Reconnect,
}

/// A `reconnect` that has ended its sockets.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ReconnectCall {
    pub(crate) namespace: Namespace,
    pub(crate) target: Target,
    /// The users of these sockets. Their next sockets may not match the target.
    pub(crate) users: Vec<UserHash>,
    pub(crate) stamp_ms: u64,
}

/// A recovered socket, with its state at the claim's position in the log.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Recovered {
    pub(crate) socket: SocketId,
    /// The [key](crate::state::SocketClaim::key) of its claim.
    pub(crate) claim: ClaimKey,
    pub(crate) rooms: Rooms,
    pub(crate) session: SessionId,
    pub(crate) value: Option<Arc<SessionValue>>,
    /// `socket.data` as a JSON object, if the socket was detached and its data was kept.
    pub(crate) data: Option<Arc<str>>,
    pub(crate) backlog: Backlog,
}

/// A disconnect of which the client of a claim may not know.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct MissedDisconnect {
    pub(crate) socket: SocketId,
    pub(crate) claim: ClaimKey,
    /// The packets before the disconnect.
    pub(crate) backlog: Backlog,
    /// Whether the backlog may lack packets.
    pub(crate) has_gap: bool,
    /// No node has sent the DISCONNECT. Otherwise only a missed packet proves that the client has
    /// not got it.
    pub(crate) is_unsent: bool,
}

/// The effects of one change; in most cases there is exactly one.
pub(crate) type Effects = SmallVec<Effect, 1>;
