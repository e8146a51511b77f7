//! Event handlers: their arguments, how they run, and their acks.

pub(super) mod ack;
pub(super) mod extract;
pub(crate) mod guard;
pub(super) mod handler;
pub(super) mod handler_result;
pub(crate) mod stored_values;
