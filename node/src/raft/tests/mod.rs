//! Runs several nodes in one process, which are connected by real TCP over the loopback interface.

mod cluster;
mod faults;
mod feature_level;
mod harness;
mod links;
mod membership;
mod mistakes;
mod restarts;
mod storage;
mod wide_changes;
