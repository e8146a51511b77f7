//! The notices of a channel between an agent and the router of another node.

use std::time::Duration;

use bytes::Bytes;
use bytestring::ByteString;

use super::{Abilities, AgentUpdate, RouterSlot, SocketNumber};
use crate::adapter::EarlyChange;
use crate::state::{Incarnation, NodeId, Owner, Rooms};

/// How often each end of a channel sends a heartbeat.
pub(crate) const TICK: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ChannelId {
    /// The node of the agent.
    pub(crate) node: NodeId,
    pub(crate) agent: u64,
    pub(crate) slot: RouterSlot,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Notice {
    pub(crate) channel: ChannelId,
    /// How many numbered notices the sender has taken from this channel.
    pub(crate) received: u64,
    pub(crate) content: NoticeContent,
    pub(crate) text: ByteString,
    pub(crate) attachments: Vec<Bytes>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum NoticeContent {
    /// From an agent: its worker takes clients. Repeated until the router answers.
    Offer {
        incarnation: Incarnation,
        abilities: Abilities,
        namespaces: Vec<String>,
        /// The worker has moved to the agent's node, and the router holds it.
        resumes: bool,
    },
    /// From a router: the text has `count` frames for the worker.
    Frames {
        number: u64,
        count: usize,
        updates: Vec<AgentUpdate>,
        /// See [`FrameBatch`](super::FrameBatch).
        losses: u32,
    },
    /// From a router: the attachment is a part of an encoded `Frames`.
    Part {
        number: u64,
        is_last: bool,
    },
    /// From any node: the worker has given this link up for a new one.
    Replaced,
    /// From an agent: the text is a message with replies of the worker.
    Replies {
        number: u64,
        is_last: bool,
        /// The router answers with a heartbeat at once.
        needs_confirmation: bool,
        /// Actions of the worker have failed, or may have. So no ack may reach a client for the
        /// events that the worker has handled so far.
        has_failed: bool,
        /// The router may send the acks before it has the earlier notices. Those can be in the
        /// queue of another namespace, and the packets that follow the acks do not wait for them.
        acks_may_pass: bool,
    },
    /// From an agent to its own router, through the log: the text has the arguments of an ack.
    Ack {
        socket: SocketNumber,
        ack: u64,
    },
    /// From an agent, directly: its worker has called a join or a leave, which is not committed yet.
    /// The numbers of one agent rise.
    EarlyRooms {
        number: u64,
        socket: SocketNumber,
        rooms: Rooms,
        change: EarlyChange,
    },
    /// From an agent, through the log: follows the change of the `EarlyRooms` with this number.
    EarlyRoomsEnd(u64),
    Heartbeat,
    /// From an agent: a heartbeat with the number of its worker's connections from other routers.
    OtherConnections(usize),
    /// The sender does not have this channel any more. If an agent has given the router up and
    /// still serves its worker, `received` says which frames the worker has got. Otherwise it is 0.
    Closed,
    /// From any router: have the workers handled these ends? It needs no open channel.
    EndsQuery(Ends),
    /// The part of an `EndsQuery` that the workers have handled.
    EndsReply(Ends),
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Ends {
    /// For a router: the ends of the older connections of these sockets.
    OfSockets(Vec<RecoveredSocket>),
    /// For an agent: the ends of all sockets of this node.
    OfNode(Owner),
    /// For an agent: the ends of the older connections of these sockets at this node.
    Claimed(Owner, Vec<RecoveredSocket>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RecoveredSocket {
    pub(crate) id: [u8; 15],
    /// See `AgentUpdate::Socket`.
    pub(crate) claimed_at: u64,
}

impl Notice {
    pub(crate) fn new(channel: ChannelId, received: u64, content: NoticeContent) -> Self {
        Self { channel, received, content, text: ByteString::new(), attachments: Vec::new() }
    }

    pub(crate) fn with(self, text: impl Into<ByteString>, attachments: Vec<Bytes>) -> Self {
        Self { text: text.into(), attachments, ..self }
    }
}
