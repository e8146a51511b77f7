//! The state and the decisions of an agent, without streams, receipts, locks or a clock.

pub(super) mod action_order;
pub(super) mod agent_socket;
pub(super) mod claim_order;
pub(super) mod isolation;
pub(super) mod key_lease;
pub(super) mod known_rooms;
pub(super) mod link_phase;
pub(super) mod move_plan;
pub(super) mod open_requests;
pub(super) mod outage;
pub(super) mod outgoing;
pub(super) mod overload;
pub(super) mod router_channel;
pub(super) mod routers;
pub(super) mod sockets;
pub(super) mod volatile_order;
pub(super) mod waiting_calls;
