//! The state and the decisions of an agent, without streams, receipts, locks or a clock.

pub(super) mod isolation;
pub(super) mod outgoing;
pub(super) mod overload;
