//! The name and the addresses of one node of `dev --nodes`.

use std::net::SocketAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The folder in `data_dir` with the lock of `dev --nodes`, and its files for Prometheus.
pub(crate) const NODES_DIR: &str = "dev-nodes";

/// The addresses that the command gives to one of its nodes. They stay the same at a restart.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct DevMember {
    pub(crate) name: String,
    /// Has a folder for each node.
    pub(crate) nodes_dir: PathBuf,
    pub(crate) listen: SocketAddr,
    pub(crate) admin: SocketAddr,
    pub(crate) gateway: SocketAddr,
    pub(crate) push: SocketAddr,
    pub(crate) cluster: SocketAddr,
    /// `cluster` of all nodes.
    pub(crate) seeds: Vec<SocketAddr>,
    /// The port in front of all nodes. Workers pass their clients to it.
    pub(crate) client_port: u16,
    /// The same for all nodes, because that port leads to any of them.
    pub(crate) proxy_secret: String,
    /// Whether the command is `try`.
    #[serde(default)]
    pub(crate) is_trial: bool,
    /// Whether `try` has started the node for one test process.
    #[serde(default)]
    pub(crate) is_for_tests: bool,
}
