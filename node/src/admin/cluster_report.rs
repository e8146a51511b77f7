//! What `GET /status` on the admin port tells about the cluster, as JSON.

use serde::{Deserialize, Serialize};

use crate::apps::diagnostics::WorkerStatus;

/// The response of `/status`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct StatusReport {
    #[serde(flatten)]
    pub(crate) cluster: ClusterReport,
    /// Apart from the problems, because scripts wait until those are gone.
    pub(crate) warnings: Vec<String>,
    /// Whether a warning is about workers or the webhook, so that clients may notice it.
    pub(crate) degraded: bool,
    pub(crate) workers: Vec<WorkerStatus>,
    /// For each node whose workers are not listed, the reason.
    pub(crate) workers_unknown: Vec<String>,
}

/// The cluster as one node sees it. A node without a quorum may see old members and states.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterReport {
    /// The name of the node that was asked.
    pub node: String,
    /// Whether this node accepts clients, as `/readyz` tells.
    pub ready: bool,
    /// The connections of this node.
    pub clients: usize,
    /// The feature level that the cluster has agreed on.
    pub feature_level: u32,
    /// The name of the leader, if this node knows one.
    pub leader: Option<String>,
    pub members: Vec<MemberReport>,
    /// What is wrong, in sentences for operators. Empty if all is well.
    pub problems: Vec<String>,
}

/// A member of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberReport {
    pub name: String,
    pub id: u64,
    /// `host:port` for other nodes.
    pub address: String,
    pub version: String,
    /// `leader`, `voter` or `learner`.
    pub role: String,
    /// `alive`, `draining`, `unreachable` from the node that was asked, or `down`: declared dead
    /// by the cluster.
    pub state: String,
    /// The Socket.IO sockets of the member, in all namespaces.
    pub sockets: usize,
    /// How many log entries the member lacks. The leader knows this of all members, any other node
    /// only of itself.
    pub lag: Option<u64>,
}
