//! Finds the nodes that count as alive, but answer no request.
//!
//! Raft has its own thread, so a node whose other threads hang keeps its lease. Each node pings the
//! others in the background. So the first status request already knows how long a node is silent.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use crate::adapter::{CallFailure, Cluster, NodeCall};
use crate::state::{NodeId, NodeStatus};
use crate::util::lock::Lock as _;
use crate::util::ticks::sleep_about;

const PING: NodeCall<(), bool> = NodeCall::new(",status", "ping");

const PING_INTERVAL: Duration = Duration::from_secs(2);

/// The status warns after this time. A ping waits as long, so a slow node causes no warning.
const SILENCE_LIMIT: Duration = Duration::from_secs(10);

struct Silence {
    /// When the first unanswered ping was sent.
    since: Instant,
    has_open_ping: bool,
}

#[derive(Default)]
pub(super) struct SilentNodes(Mutex<BTreeMap<NodeId, Silence>>);

impl SilentNodes {
    pub(super) fn start(cluster: &Arc<Cluster>) -> Arc<Self> {
        let nodes = Arc::new(Self::default());
        cluster.register(&PING, &nodes, |_nodes, ()| ready(true));
        cluster.spawn(nodes.clone().watch(cluster.clone()));
        nodes
    }

    /// For a node that has not answered a status request.
    pub(super) fn warning(&self, node: NodeId, name: &str) -> Option<String> {
        let time = self.0.locked().get(&node)?.since.elapsed();
        (time >= SILENCE_LIMIT).then(|| {
            format!(
                "{name} counts as alive, but has answered no request for {} s, so its clients may \
                 hang. Check its log and its CPU, and restart it if this lasts",
                time.as_secs()
            )
        })
    }

    async fn watch(self: Arc<Self>, cluster: Arc<Cluster>) {
        loop {
            sleep_about(PING_INTERVAL).await;
            let peers = serving_peers(&cluster);
            let mut silences = self.0.locked();
            silences.retain(|node, _| peers.contains(node));
            for node in peers {
                let new = Silence { since: Instant::now(), has_open_ping: false };
                let silence = silences.entry(node).or_insert(new);
                if !silence.has_open_ping {
                    silence.has_open_ping = true;
                    cluster.spawn(self.clone().ping(cluster.clone(), node));
                }
            }
        }
    }

    async fn ping(self: Arc<Self>, cluster: Arc<Cluster>, node: NodeId) {
        let failure = cluster.call(&PING, node, &(), SILENCE_LIMIT).await.err();
        let mut silences = self.0.locked();
        if !matches!(failure, Some(CallFailure::NoResponse)) {
            silences.remove(&node);
        } else if let Some(silence) = silences.get_mut(&node) {
            silence.has_open_ping = false;
        }
    }
}

/// The other members, without those that are down or stopping.
fn serving_peers(cluster: &Cluster) -> Vec<NodeId> {
    let raft = cluster.raft();
    let view = raft.view();
    let serves = |node: &NodeId| view.node(*node).is_some_and(|it| it.status == NodeStatus::Alive);
    let members = raft.members().into_iter().map(|member| member.node);
    members.filter(|node| *node != raft.node_id()).filter(serves).collect()
}
