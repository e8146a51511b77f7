//! The gRPC calls of consensus between nodes, and their messages.

pub(super) mod client_pool;
pub(super) mod commit_notices;
pub(super) mod heartbeats;
pub(super) mod raft_connection;
pub(super) mod service;
pub(crate) mod wire;
