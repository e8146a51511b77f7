//! Settings, a small client and a cluster, for tests that run nodes in their own process.

mod client;
mod cluster;
mod packet_stream;
mod test_error;

use std::path::Path;

use crate::config::FullConfig;

pub use client::{TestClient, TestClientBuilder, TestEvent};
pub use cluster::TestCluster;
pub use test_error::TestError;

/// Returns the settings of a single node on free ports. Each node needs its own `data_dir`.
pub fn config(data_dir: &Path) -> FullConfig {
    let mut config = FullConfig::default();
    config.base.data_dir = data_dir.to_owned();
    config.base.listen.address.set_port(0);
    config.base.admin.address.set_port(0);
    config
}
