//! Moves a worker to another node, or ends its link when either of them stops.

pub(super) mod agent_state;
pub(super) mod arrivals;
pub(super) mod death_checks;
pub(super) mod link_moves;
pub(super) mod move_requests;
pub(super) mod quiet_timer;
pub(super) mod steady_time;
