//! Runs consensus on this node: `start` builds it, `service` and `heartbeats` answer other nodes,
//! and `leave` drains it.
//!
//! `alone` lets one node act for the cluster. `stats` reports on a running node. `inspect` and `recover` work on the data of a stopped one.

mod alone;
mod append_pipeline;
pub(super) mod heartbeats;
pub(super) mod inspect;
pub(super) mod leave;
mod lost_commits;
pub(super) mod recover;
pub(super) mod service;
mod snapshot_chunks;
pub(super) mod start;
pub(super) mod stats;
