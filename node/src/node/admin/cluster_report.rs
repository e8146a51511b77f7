//! What `GET /status` on the admin port tells about the cluster, as JSON.

use serde::{Deserialize, Serialize};

use crate::operations::diagnostics::WorkerStatus;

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
    /// Whether the nodes accept workers.
    pub(crate) has_gateway: bool,
    pub(crate) workers: Vec<WorkerStatus>,
    /// For each node whose workers are not listed, the reason.
    pub(crate) workers_unknown: Vec<String>,
}

/// The cluster as one node sees it. A node without a quorum may see old members and states.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ClusterReport {
    /// The name of the node that was asked.
    pub(crate) node: String,
    /// Whether this node accepts clients, as `/readyz` tells.
    pub(crate) ready: bool,
    /// The connections of this node.
    pub(crate) clients: usize,
    /// The feature level that the cluster has agreed on.
    pub(crate) feature_level: u32,
    /// The name of the leader. `None` without a quorum, and then the members' figures are old.
    pub(crate) leader: Option<String>,
    pub(crate) members: Vec<MemberReport>,
    /// What is wrong, in sentences for operators. Empty if all is well.
    pub(crate) problems: Vec<String>,
}

/// A member of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct MemberReport {
    pub(crate) name: String,
    pub(crate) id: u64,
    /// `host:port` for other nodes.
    pub(crate) address: String,
    /// `None` unless the member has responded.
    pub(crate) admin_port: Option<u16>,
    pub(crate) version: String,
    /// `leader`, `voter` or `learner`.
    pub(crate) role: String,
    /// `alive`, `draining`, `unreachable` from the node that was asked, or `down`: declared dead
    /// by the cluster.
    pub(crate) state: String,
    /// The Socket.IO sockets of the member, in all namespaces.
    pub(crate) sockets: usize,
    /// How many log entries the member lacks. The leader knows this of all members, any other node
    /// only of itself.
    pub(crate) lag: Option<u64>,
}
