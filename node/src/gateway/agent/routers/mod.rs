//! Talks to the routers of the worker's clients: acks, verdicts, claims and the ends of sockets.

pub(super) mod agent_claims;
pub(super) mod channels;
pub(super) mod early_rooms;
pub(super) mod end_queries;
pub(super) mod replies;
