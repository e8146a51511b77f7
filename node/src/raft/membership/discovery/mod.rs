//! Asks other nodes who they are, and notices what does not fit into one cluster.
//!
//! - `findings` keeps what is wrong, for the log, `/readyz` and `flotilla status`.
//! - `callers` keeps the clusters that call a node which has none yet.
//! - `address_claims` keeps the new addresses that callers claim for members.
//! - `lost_data` recognises a cluster whose nodes have lost their data.
//! - `peer_discovery` sends and answers the calls.
//! - `survey` calls the addresses at which no live member is known.
//! - `data_check` keeps a node out of its cluster if its data is a copy, or has lost entries.
//! - `clones` notices two processes with one id, and protects the original.

pub(in crate::raft) mod address_claims;
pub(in crate::raft) mod callers;
pub(super) mod clones;
pub(in crate::raft) mod data_check;
pub(in crate::raft) mod findings;
pub(super) mod lost_data;
pub(super) mod peer_discovery;
pub(super) mod survey;
