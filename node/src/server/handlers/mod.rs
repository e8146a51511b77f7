//! Event handlers: their arguments, how they run, and the lists in which they are registered.

pub(super) mod event_values;
pub(super) mod extract;
pub(super) mod handler;
pub(super) mod handler_context;
pub(super) mod handler_result;
pub(super) mod listeners;
pub(super) mod socket_listeners;
mod unfit_events;
pub(super) mod warning_limit;
