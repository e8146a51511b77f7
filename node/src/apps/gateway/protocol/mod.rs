//! The formats of the gateway: frames between a node and a worker, and notices between nodes.

mod between_nodes;
mod from_worker;
mod resending;
mod room_names;
mod to_worker;

pub(super) use between_nodes::{ChannelId, Notice, NoticeContent, TICK, TICKS_UNTIL_LOST};
pub(super) use from_worker::{
    Hello, Selection, SocketAction, WorkerCommand, WorkerFrame, WorkerReply, attachment_count,
    parse_message,
};
pub(super) use resending::{InOrder, Unconfirmed};
pub(super) use room_names::{name_for_worker, names_for_worker};
pub(super) use to_worker::{FrameBatch, Frames, Json, Note};

/// The version of `docs/worker-protocol.md`.
pub(super) const VERSION: u32 = 1;

/// Tells the routers of one agent apart. A worker sees the number of a socket, a connection or a
/// question plus the slot of its router. So an agent passes frames on without rewriting them.
pub(super) type RouterSlot = u64;

/// The slot of the router on the agent's own node.
pub(super) const OWN_SLOT: RouterSlot = 0;

/// The numbers of a router are multiples of this.
pub(super) const SLOTS: u64 = 1024;

pub(super) fn slot_of(number: u64) -> RouterSlot {
    number % SLOTS
}

pub(super) fn without_slot(number: u64) -> u64 {
    number - slot_of(number)
}
