//! Tests of several node processes with faults. A new file needs a `mod` line here.
//!
//! `make cluster-test` runs at most two tests at once. Each starts several nodes, and on a busy
//! machine a node could lose its lease without any injected fault.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod any_node;
mod bad_input;
mod commands;
mod cost;
mod dead_node;
mod drain;
mod early_accept;
mod faults;
mod fourth_node;
mod full_disk;
mod load;
mod lost_reply;
mod metrics;
mod node_loss;
mod operating;
mod packages;
mod partition;
mod pauses;
mod prepared_log;
mod program;
mod quorum_loss;
mod reclaim;
mod recovery;
mod relay;
mod rolling_restart;
mod scale_down;
mod sessions;
mod slow_links;
mod slow_reader;
mod start_order;
mod total_loss;
mod upgrade;
