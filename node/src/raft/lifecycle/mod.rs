//! Starts consensus on this node, drains it, and holds the state that its tasks share.

pub(super) mod leave;
pub(super) mod planted;
pub(super) mod raft_shared;
pub(super) mod runtime;
pub(super) mod start;
pub(super) mod start_options;
pub(super) mod threads;
