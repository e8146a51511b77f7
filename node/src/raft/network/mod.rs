//! The messages of consensus, and the gRPC clients that send them. `lifecycle/service.rs` answers.

mod append_body;
pub(super) mod append_stream;
pub(super) mod client_pool;
pub(super) mod commit_notices;
mod heartbeat_stream;
mod outgoing;
pub(super) mod raft_connection;
mod reply_times;
mod rivals;
mod roles;
mod sender_threads;
pub(super) mod transfers;
pub(crate) mod wire;
