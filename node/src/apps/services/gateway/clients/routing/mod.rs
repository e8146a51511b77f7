//! The decisions of the router, without sockets, channels or a clock.
//!
//! An [`Item`] first waits in the [`ConnectionQueue`] of its client, and then in a [`WorkerQueue`]
//! until the worker has handled it. [`SocketProgress`] decides how a worker learns of a socket.

mod bucket_uses;
mod choice;
mod connection_queue;
mod doubts;
mod end_order;
mod logins;
mod socket_progress;
mod waiting;
mod worker_queue;

use bytes::Bytes;
use bytestring::ByteString;
use tokio::time::Instant;

use crate::apps::services::gateway::protocol::{AgentUpdate, SocketNumber};
use crate::metrics::waits::{LateAnswers, QueueAge};
use crate::socketio::Payload;

pub(super) use bucket_uses::{BucketCounts, BucketUses, KeyStep, UseReport};
pub(super) use choice::{Candidate, Login, PresenceChoice};
pub(crate) use choice::{Chooser, WorkerChoice};
pub(super) use connection_queue::ConnectionQueue;
pub(super) use doubts::{Doubt, Doubts, Evidence};
pub(super) use end_order::{EndOrder, EndSteps};
pub(super) use logins::Logins;
pub(super) use socket_progress::{ConnectPhase, MAX_LOST_WORKERS, NeededFrame, SocketProgress};
pub(super) use waiting::WaitingConnections;
pub(crate) use worker_queue::WorkerId;
pub(super) use worker_queue::WorkerQueue;

/// How far a router has come in a move.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Hold {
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

/// What speaks against a connected socket. `MAX_LOST_WORKERS` covers a new one.
#[derive(Default)]
pub(super) struct Suspicion {
    /// How many workers were lost before they had handled the start or the end of the socket.
    pub(super) losses: u32,
    /// How many workers were lost while their middleware or `connection` handlers ran.
    pub(super) attempts: u8,
}

const LATE_DONE_SECONDS: u32 = 3;

#[derive(Default)]
pub(super) struct WorkerWaits {
    pub(super) sent: QueueAge,
    /// Whether the queue has been full since the last check.
    pub(super) was_full: bool,
    /// Paused clients keep their events, so the queue does not show how old these are.
    pub(super) full_seconds: u64,
    pub(super) answers: LateAnswers,
    seen_done: u64,
}

impl WorkerWaits {
    pub(super) fn is_done_late(&self) -> bool {
        self.sent.ticks() >= LATE_DONE_SECONDS
    }

    /// Whether the worker is late, but has made progress since the last call.
    pub(super) fn take_is_behind(&mut self) -> bool {
        let has_progress =
            std::mem::replace(&mut self.seen_done, self.sent.taken()) < self.sent.taken();
        (has_progress && self.is_done_late()) || !self.answers.wait().is_zero()
    }
}

/// The `stage` of a `connect` frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The client waits for the verdict of the worker's middleware.
    Asking = 0,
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
        ask: u64,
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
    Request(ByteString),
    Namespace(ByteString),
    ServerEvent(ByteString),
    Presence(ByteString),
    /// No question, but a whole frame of the worker's previous agent.
    Forwarded(ByteString),
}

impl Item {
    /// Whether the worker runs middleware or `connection` handlers for it.
    pub(crate) fn is_connect(&self) -> bool {
        matches!(self, Self::Connect(..) | Self::Connected(_))
    }

    /// The size that counts towards the limits of the queues.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Event { payload, .. } | Self::Answer { payload, .. } => payload_bytes(payload),
            Self::Question { question, .. } => {
                let (WorkerQuestion::Request(text)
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
