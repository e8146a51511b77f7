//! The messages of consensus, and the gRPC clients that send them. `lifecycle/service.rs` answers.

pub(super) mod client_pool;
pub(super) mod commit_notices;
pub(super) mod raft_connection;
mod roles;
pub(crate) mod wire;
