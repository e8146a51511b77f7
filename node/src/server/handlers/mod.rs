//! Event handlers: their arguments, how they run, and their acks.

pub(super) mod ack;
pub(crate) mod disclosure;
pub(super) mod extract;
pub(super) mod failure_ack;
pub(crate) mod guard;
pub(super) mod handler;
pub(super) mod handler_result;
pub(super) mod reserved_events;
pub(crate) mod stored_values;
pub(super) mod typed_handler;
