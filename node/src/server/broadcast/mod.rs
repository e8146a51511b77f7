//! Emits to sockets on any nodes, their outcomes and their acks.

pub(super) mod ack_emit;
pub(super) mod into_rooms;
pub(super) mod members;
pub(super) mod operator;
pub(super) mod receipts;
pub(super) mod remote_sockets;
pub(crate) mod room_names;
pub(super) mod socket_details;
pub(super) mod typed_event;
