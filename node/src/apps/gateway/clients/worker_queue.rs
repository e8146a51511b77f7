//! A worker as the router sees it: its connections, and the items that it has not handled.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use bytestring::ByteString;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use crate::apps::gateway::GatewayConfig;
use crate::apps::gateway::fast_map::FastMap;
use crate::apps::gateway::protocol::{Note, OWN_SLOT, RouterSlot};
use crate::socketio::Payload;

pub(crate) type WorkerId = u64;

/// The `stage` of a `connect` frame.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Asking = 0,
    Connected = 1,
    Recovered = 2,
}

/// Something that a worker must learn. The first number is that of a socket.
pub(super) enum Item {
    /// Becomes `Connect` or `Connected` when it is passed to a worker.
    Announce(u64),
    /// With the size of the handshake and the `auth`.
    Connect(u64, Stage, usize),
    Connected(u64),
    Event {
        socket: u64,
        payload: Payload,
        ack: u64,
        read_at: Instant,
    },
    Error(u64, String),
    Room(u64, ByteString, bool),
    Rooms(u64),
    Disconnected(u64, &'static str),
    Upgraded,
    Closed(&'static str),
    Question {
        number: Option<u64>,
        question: WorkerQuestion,
    },
    Note(Box<Note>),
}

/// A question to a worker, with the elements of its frame other than its number.
#[derive(Clone)]
pub(crate) enum WorkerQuestion {
    Request(ByteString),
    Namespace(ByteString),
    ServerEvent(ByteString),
}

impl Item {
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Event { payload, .. } => payload_bytes(payload),
            Self::Question { question, .. } => {
                let (WorkerQuestion::Request(text)
                | WorkerQuestion::Namespace(text)
                | WorkerQuestion::ServerEvent(text)) = question;
                text.len()
            }
            Self::Connect(.., bytes) => *bytes,
            _ => 0,
        }
    }
}

pub(super) fn payload_bytes(payload: &Payload) -> usize {
    payload.json.len() + payload.attachments.iter().map(Bytes::len).sum::<usize>()
}

/// An item, and the number of its connection.
pub(super) type QueuedItem = (Option<u64>, Item);

#[derive(Default)]
pub(super) struct Worker {
    pub(super) slot: RouterSlot,
    pub(super) checks_requests: bool,
    /// It gets no more clients and events.
    pub(super) is_draining: bool,
    /// Its node is out of reach at the moment.
    pub(super) is_unreachable: bool,
    pub(super) connections: BTreeSet<u64>,
    /// The connections to resume when the queue has room again.
    pub(super) paused: BTreeSet<u64>,
    pub(super) questions: FastMap<u64, oneshot::Sender<ByteString>>,
    pub(super) unsent: VecDeque<QueuedItem>,
    /// One entry for each frame that is sent and not done.
    pub(super) sent: VecDeque<QueuedItem>,
    /// The size of the items in `unsent` and `sent`.
    pub(super) bytes: usize,
    pub(super) sent_bytes: usize,
    /// Wakes the task that sends the items.
    pub(super) wake: Arc<Notify>,
}

impl Worker {
    pub(super) fn is_remote(&self) -> bool {
        self.slot != OWN_SLOT
    }

    pub(super) fn push(&mut self, connection: Option<u64>, item: Item) {
        if self.unsent.is_empty() {
            self.wake.notify_one();
        }
        self.bytes += item.bytes();
        self.unsent.push_back((connection, item));
    }

    pub(super) fn pending(&self) -> usize {
        self.unsent.len() + self.sent.len()
    }

    pub(super) fn is_full(&self, config: &GatewayConfig) -> bool {
        self.pending() >= config.max_pending_frames || self.bytes >= config.max_pending_bytes
    }

    pub(super) fn may_send(&self, config: &GatewayConfig) -> bool {
        self.sent.len() < config.max_pending_frames && self.sent_bytes < config.max_pending_bytes
    }
}
