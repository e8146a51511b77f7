//! The [`Router`] is a core: it gets plain data and [`Facts`], and returns [`Action`]s.
//!
//! Everything that happens to a connection is an [`Item`]. The connection's queue buffers it until
//! a worker may get it. Then it stays in that worker's queue until the worker has handled it.
//! Start at `router.rs`, whose header names the files with its other methods. Each remaining file
//! has one part of the router's state.

mod actions;
mod admissions;
mod bucket_uses;
mod choice;
mod clients;
mod connection_queue;
mod crashes;
mod end_order;
mod kept_requests;
mod lost_workers;
mod outbox_watches;
mod pending_acks;
mod router;
mod socket_progress;
mod socket_table;
#[cfg(test)]
mod tests;
mod waiting;
mod worker_pool;
mod worker_queue;
mod worker_waits;
mod workers;

use bytes::Bytes;
use bytestring::ByteString;
use tokio::time::Instant;

use crate::gateway::protocol::{AgentUpdate, SocketNumber};
use crate::protocol::socketio::Payload;

pub(crate) use actions::{Action, Facts, SocketStep};
pub(super) use bucket_uses::{BucketUses, KeyStep, UseReport};
pub(crate) use choice::{AdmissionKind, Chooser, WorkerChoice};
pub(crate) use end_order::EndOrder;
pub(super) use kept_requests::KeptRequest;
pub(crate) use router::Router;
pub(super) use socket_progress::{ConnectPhase, MAX_LOST_WORKERS};
pub(super) use socket_table::{SocketDetails, SocketTable};
pub(crate) use worker_pool::WorkerNamespaces;
pub(crate) use worker_queue::WorkerId;

/// In which state the router gets a socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SocketStart {
    /// The node's middleware waits for the verdict of a worker.
    InMiddleware,
    Connected,
    /// It is recovered, and waits until workers have handled the ends of its older connections.
    AfterOlderEnds,
}

/// A router suspends a worker while the worker moves its link to another node.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Suspension {
    #[default]
    None,
    /// The worker gets no more frames. The next batch tells its agent so.
    Unconfirmed,
    Confirmed,
}

/// Why the connections of a worker move to other workers.
#[derive(Clone, Copy)]
pub(super) enum HandoverCause {
    /// The worker has sent `release`. It still answers the events that it has handled.
    Released,
    Lost {
        at: Instant,
        /// A handler may be the cause. Otherwise a node or the network has failed.
        has_crashed: bool,
    },
}

/// Whether the unhandled events of a socket may still reach a handler.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LastEvents {
    Kept,
    /// A worker with the handover `reconnect` was lost, so only the recovered socket can get them.
    Orphaned,
    /// This node was also declared dead. So newer events may have run through another node.
    Stale,
}

/// How often a connected socket may have crashed its worker. `MAX_LOST_WORKERS` covers a new one.
#[derive(Default)]
pub(super) struct CrashCounts {
    /// How many workers were lost before they had handled the start or the end of the socket.
    pub(super) losses: u32,
    /// How many workers were lost while their middleware or `connection` handlers ran.
    pub(super) attempts: u8,
}

/// The `stage` of a `connect` frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The client waits for the verdict of the worker's middleware.
    Admitting = 0,
    /// The socket is connected, but no `connection` handler has seen it.
    Connected = 1,
    /// The worker takes the socket over from another worker, or the client has recovered it.
    ServedBefore = 2,
}

/// Something that a worker must learn. Most items become the frame of the same name.
pub(crate) enum Item {
    /// Holds back the items of a recovered socket, until its older connections have ended.
    AwaitEnd(SocketNumber),
    /// Becomes `Connect` or `Connected` when it is passed to a worker.
    Announce(SocketNumber),
    /// With the size of the handshake and the `auth`.
    Connect(SocketNumber, Stage, usize),
    Connected(SocketNumber),
    /// Asks for a `done` that follows the `connection` handlers of a recovered socket.
    Admitted(SocketNumber),
    Event {
        socket: SocketNumber,
        payload: Payload,
        /// The client's ack id plus one, or 0 if it wants no ack.
        ack: u64,
        read_at: Instant,
        /// How many workers were lost before they had handled the event.
        losses: u32,
    },
    /// The client's ack for an emit of the check of a recovered socket.
    Answer {
        request: u64,
        payload: Payload,
    },
    Error(SocketNumber, String),
    /// The socket has joined (true) or left a room.
    Room(SocketNumber, ByteString, bool),
    /// All rooms of the socket. They are read when the item is sent.
    Rooms(SocketNumber),
    /// The session of the socket may have changed. It is read when the item is sent.
    Session(SocketNumber),
    /// The size of a watched outbox. It is read when the item is sent.
    Outbox(SocketNumber),
    Disconnected(SocketNumber, &'static str),
    Upgraded,
    Closed(&'static str),
    Question {
        /// `None` if no answer is wanted.
        number: Option<u64>,
        question: WorkerQuestion,
    },
    /// For the agent only.
    AgentUpdate(Box<AgentUpdate>),
}

/// A question to a worker, with the elements of its frame other than its number.
#[derive(Clone)]
pub(crate) enum WorkerQuestion {
    Handshake(ByteString),
    /// An HTTP request that opens no connection, such as a preflight.
    OtherRequest(ByteString),
    Namespace(ByteString),
    ServerEvent(ByteString),
    Presence(ByteString),
    /// A complete frame that needs no answer.
    Forwarded(ByteString),
}

impl WorkerQuestion {
    pub(crate) fn is_http_request(&self) -> bool {
        matches!(self, Self::Handshake(_) | Self::OtherRequest(_))
    }
}

impl Item {
    /// A complete frame that needs no answer.
    pub(crate) fn frame(text: String) -> Self {
        Self::Question { number: None, question: WorkerQuestion::Forwarded(text.into()) }
    }

    /// When the node has read the item, if it is an event.
    pub(crate) fn read_at(&self) -> Option<Instant> {
        if let Self::Event { read_at, .. } = self { Some(*read_at) } else { None }
    }

    /// The connected socket whose middleware, `connection` or `disconnect` handlers this item runs.
    fn lifecycle_of(&self) -> Option<SocketNumber> {
        match *self {
            Self::Connect(socket, Stage::Connected | Stage::ServedBefore, _)
            | Self::Connected(socket)
            | Self::Disconnected(socket, _) => Some(socket),
            _ => None,
        }
    }

    /// The socket whose held CONNECT waits for the `done` of this item.
    fn releases_connect_of(&self) -> Option<SocketNumber> {
        match *self {
            Self::Connect(socket, Stage::Connected | Stage::ServedBefore, _)
            | Self::Connected(socket)
            | Self::Admitted(socket) => Some(socket),
            _ => None,
        }
    }

    /// Whether the worker runs its HTTP stack, middleware or `connection` handlers for it.
    pub(crate) fn is_connect(&self) -> bool {
        match self {
            Self::Question { question, .. } => question.is_http_request(),
            _ => matches!(self, Self::Connect(..) | Self::Connected(_)),
        }
    }

    /// The size that counts towards the limits of the queues.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Event { payload, .. } | Self::Answer { payload, .. } => payload_bytes(payload),
            Self::Question { question, .. } => {
                let (WorkerQuestion::Handshake(text)
                | WorkerQuestion::OtherRequest(text)
                | WorkerQuestion::Namespace(text)
                | WorkerQuestion::Presence(text)
                | WorkerQuestion::Forwarded(text)
                | WorkerQuestion::ServerEvent(text)) = question;
                text.len()
            }
            Self::Connect(.., bytes) => *bytes,
            _ => 0,
        }
    }
}

pub(crate) fn payload_bytes(payload: &Payload) -> usize {
    payload.json.len() + payload.attachments.iter().map(Bytes::len).sum::<usize>()
}
