//! The formats of the gateway: frames between a node and a worker, and notices between nodes.

mod between_nodes;
mod from_worker;
mod http_verdict;
mod liveness;
mod move_tokens;
mod notice_parts;
mod notice_wire;
mod resending;
mod router_numbers;
mod to_worker;

pub(super) use crate::server::room_names::{name_for_worker, names_for_worker};
pub(super) use between_nodes::{ChannelId, Ends, Notice, NoticeContent, RecoveredSocket, TICK};
pub(super) use from_worker::{
    Abilities, AgentCommand, Backlog, CheckEmit, DropCause, DroppedEvent, Hello,
    LONGEST_CLOSE_DELAY, Selection, SocketAction, Verdict, WorkerCommand, WorkerFrame, WorkerReply,
    attachment_count, parse_message,
};
pub(super) use http_verdict::parse_http_verdict;
pub(super) use liveness::{ChannelLoss, Liveness};
pub(super) use move_tokens::{ArrivalToken, MoveTicket};
pub(super) use notice_parts::{ReceivedParts, UnsentParts};
pub(super) use resending::{InOrder, Unconfirmed};
pub(super) use router_numbers::{
    ConnectionNumber, FIRST_SLOT, RouterSlot, SLOTS, SocketNumber, slot_of, without_slot,
};
pub(super) use to_worker::{
    AgentUpdate, FrameBatch, Frames, Json, OLDEST_CLAIM, UNWANTED_ACK, push_outbox_report,
};

/// The version of `workers/PROTOCOL.md`.
pub(super) const VERSION: u32 = 1;
