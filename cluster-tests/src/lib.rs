//! Runs real nodes and real clients with injected faults, for the cluster tests, the local cluster
//! runner and the load generator.
//!
//! The client and the load generator do not use the server's codecs. If both ends shared a codec, a
//! mistake in it would go unnoticed.

#[cfg(feature = "suites")]
pub mod bench;
pub mod client;
pub mod cluster;
#[cfg(feature = "suites")]
pub mod dialects;
pub mod follow;
pub mod http;
pub mod limits;
pub mod metrics;
pub mod nodes_file;
pub mod ports;
pub mod process;
#[cfg(feature = "suites")]
pub mod properties;
pub mod proxy;
pub mod random;
#[cfg(feature = "suites")]
pub mod released;
pub mod settings;
#[cfg(feature = "suites")]
pub mod traffic;
pub mod wait;
