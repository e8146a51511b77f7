//! Starts consensus on this node, drains it, and holds the state that its tasks share.
//!
//! `stats` reports on a running node. `inspect` and `recover` work on the data of a stopped one.

pub(super) mod inspect;
pub(super) mod leave;
pub(super) mod raft_shared;
pub(super) mod recover;
pub(super) mod start;
pub(super) mod start_openraft;
pub(super) mod start_options;
pub(super) mod stats;
pub(super) mod threads;
