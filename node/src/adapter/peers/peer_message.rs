//! Defines the messages between nodes, and estimates their size.

use crate::protocol::socketio::Payload;
use crate::state::{FIELD_HEADER_BYTES, Namespace, NodeId, SocketId, Target};

/// A message between two nodes.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Message {
    /// A direct packet for the receiver's sockets that match its target.
    Broadcast(Broadcast),
    /// How many sockets of the sender got the packet that has this request key, and are expected
    /// to answer it.
    AckCount { request: u64, sockets: u32 },
    /// One of these sockets has answered, or (`None`) has ended without an answer.
    Ack { request: u64, socket: Option<SocketId>, payload: Option<Payload> },
    /// A question for the receiver's application, or about its sockets. `request` is the sender's
    /// key for the answer. `None` if it wants no answer.
    Ask { request: Option<u64>, namespace: Namespace, question: Question },
    /// The answer to an [`Ask`](Self::Ask). `None` if the node has no answer.
    Answer { request: u64, payload: Option<Payload> },
}

/// A question from one node to another.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Question {
    /// An event that the sender's application emits to the receiver's application.
    ServerEvent(Payload),
    /// Asks for the handshake and `socket.data` of each of these sockets that belongs to the
    /// receiver.
    Details(Vec<SocketId>),
}

/// A direct or volatile emit. Inside a process, notices (`state/change/notice.rs`) have this form.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Broadcast {
    pub(crate) namespace: Namespace,
    /// The sender's applied log index. The receiver first applies the log up to this index, and
    /// then delivers the packet. It stops waiting after a timeout, or when it has no lease
    /// (`CatchUp` in `adapter/delivery.rs`).
    pub(crate) applied: u64,
    pub(crate) target: Target,
    pub(crate) payload: Payload,
    pub(crate) volatile: bool,
    /// The sender's key for the acks. `None` if it expects none.
    pub(crate) ack: Option<u64>,
    /// This packet alone is no reason to compress the HTTP response that contains it.
    pub(crate) uncompressed: bool,
}

/// A message with the node that sent it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Inbound {
    pub(crate) from: NodeId,
    pub(crate) message: Message,
}

/// The maximum size of a message without its texts and attachments.
pub(super) const OVERHEAD_BYTES: usize = 64;

impl Message {
    /// An upper bound of the size on the wire. The queue for a peer counts the message with this
    /// size.
    pub(super) fn bytes(&self) -> usize {
        OVERHEAD_BYTES
            + match self {
                Self::Broadcast(broadcast) => broadcast.bytes(),
                Self::AckCount { .. } => 0,
                Self::Ack { payload, .. } | Self::Answer { payload, .. } => {
                    payload.as_ref().map_or(0, payload_bytes)
                }
                Self::Ask { namespace, question, .. } => namespace.len() + question.bytes(),
            }
    }

    /// Whether the message may be dropped instead of waiting for a connection.
    pub(super) fn is_volatile(&self) -> bool {
        matches!(self, Self::Broadcast(Broadcast { volatile: true, .. }))
    }
}

impl Broadcast {
    /// An upper bound of the size of its texts and attachments.
    pub(crate) fn bytes(&self) -> usize {
        self.namespace.len() + self.target.max_wire_bytes() + payload_bytes(&self.payload)
    }
}

impl Question {
    /// An upper bound of the size of its texts and attachments.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::ServerEvent(event) => payload_bytes(event),
            Self::Details(sockets) => size_of_val(sockets.as_slice()),
        }
    }
}

fn payload_bytes(payload: &Payload) -> usize {
    let attachments = payload.attachments.iter().map(|bytes| bytes.len() + FIELD_HEADER_BYTES);
    payload.json.len() + attachments.sum::<usize>()
}
