//! Runs real nodes and real clients with injected faults, for the cluster tests, the local cluster
//! runner and the load generator.
//!
//! The client and the load generator do not use the server's codecs. If both ends shared a codec, a
//! mistake in it would go unnoticed.

pub mod bench;
pub mod client;
pub mod cluster;
pub mod dialects;
pub mod follow;
pub mod host;
pub mod http;
pub mod limits;
pub mod metrics;
pub mod nodes_file;
pub mod ports;
pub mod process;
pub mod properties;
pub mod proxy;
pub mod random;
pub mod released;
pub mod settings;
pub mod traffic;
pub mod wait;
