//! Connects raft, the links to other nodes, and the adapter. A node adds the transport and the
//! server. The simulation in `cluster-tests/simulation/` runs without them.

use std::sync::{Arc, Weak};

use futures_util::future::BoxFuture;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::warn;

use crate::adapter::peers::{Member, Peers, PeersConfig, Tunnels};
use crate::adapter::{AdapterSettings, Cluster};
use crate::net::{self, Incoming};
use crate::raft::config::ClusterConfig;
use crate::raft::{Options, Peer, Raft, RaftStartError};
use crate::state::{NodeStatus, Owner};

/// The parts of a node that work with other nodes. Clones share the same parts.
#[derive(Clone)]
pub struct Backbone {
    pub raft: Arc<Raft>,
    pub(crate) peers: Peers,
    pub cluster: Arc<Cluster>,
    pub(crate) tunnels: Tunnels,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl Backbone {
    /// Starts raft, and serves other nodes at `incoming` until `stop` is cancelled. The future is
    /// boxed, so that the caller's crate does not compile raft again.
    pub fn start(
        options: Options,
        adapters: AdapterSettings,
        incoming: Incoming,
        tasks: TaskTracker,
        stop: CancellationToken,
    ) -> BoxFuture<'static, Result<Self, RaftStartError>> {
        Box::pin(async move {
            let dialer = options.dialer.clone();
            let ClusterConfig { lease, stall_grace, .. } = options.cluster;
            let raft = Arc::new(Raft::start(options).await?);
            let (peers, inbound) = Peers::new(
                PeersConfig::default(),
                raft.node_id(),
                dialer,
                tasks.clone(),
                stop.clone(),
            );
            raft.watch_links(peers.clone());
            // The owner's death ends a relay. If the owner returns, TCP needs more time, because
            // it doubles its pauses: after a cut of 4 s, it sends again at 6.6 s.
            let tunnels = Tunnels::new(peers.clone(), lease + 2 * stall_grace);
            let routes = raft.routes().add_service(peers.service()).add_service(tunnels.service());
            let served = net::serve(incoming, routes, stop.clone().cancelled_owned());
            let serving = async move {
                if let Err(error) = served.await {
                    warn!(%error, "the gRPC services have stopped");
                }
            };
            tasks.spawn_on(serving, raft.handle());
            let cluster =
                Cluster::new(raft.clone(), peers.clone(), adapters, tasks.clone(), stop.clone());
            cluster.drop_unwanted_packets();
            cluster.order_changes_behind_direct_packets();
            let weak = Arc::downgrade(&raft);
            peers.expect_end_if(move |peer| {
                weak.upgrade().is_none_or(|raft| raft.expects_end_of_link(peer))
            });
            let backbone = Self { raft, peers, cluster, tunnels, tasks, stop };
            backbone.stop_with_runtime();
            backbone.spawn(backbone.cluster.clone().run_inbound(inbound));
            backbone.spawn(backbone.clone().watch_peers());
            backbone.spawn(backbone.cluster.clone().watch_lapsed_peers(lease, stall_grace));
            Ok(backbone)
        })
    }

    /// Stops raft if the caller's runtime ends before `stop` is cancelled. Raft may have threads
    /// of its own, and must not go on voting when this node has lost all its clients.
    fn stop_with_runtime(&self) {
        let (mut end, stop) = (StopOnDrop(Arc::downgrade(&self.raft)), self.stop.clone());
        self.tasks.spawn(async move {
            stop.cancelled().await;
            // The caller stops raft itself.
            end.disarm();
        });
    }

    fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        let stop = self.stop.clone();
        self.tasks.spawn(async move {
            stop.run_until_cancelled(work).await;
        });
    }

    fn note_last_heard(&self, &Member { node, incarnation, .. }: &Member) {
        let Some(silence) = self.peers.silence_of(node) else { return };
        let heard_ms = self.raft.now_ms().saturating_sub(silence.as_millis() as u64);
        self.raft.history().note_lost_node(Owner { node, incarnation }, heard_ms);
    }

    /// Keeps the links to other nodes in step with the replicated list of nodes.
    async fn watch_peers(self) {
        let (mut members, mut status) = (self.raft.peers(), self.raft.status());
        let mut taken_out = self.raft.peers_taken_out();
        let mut known: Vec<Member> = Vec::new();
        loop {
            status.mark_unchanged();
            let nodes = members.borrow_and_update().clone();
            let name_of = |node| Some(&*nodes.iter().find(|peer| peer.owner.node == node)?.name);
            let alive: Vec<Member> = nodes.iter().filter_map(live_member).collect();
            // This must precede `set_members`, which forgets the links of lost nodes.
            known.iter().filter(|it| !alive.contains(it)).for_each(|it| self.note_last_heard(it));
            if let (Some(cluster_id), Some(incarnation)) =
                (self.raft.cluster_id(), self.raft.incarnation())
            {
                self.peers.register(cluster_id, incarnation);
                // Links start only now, because their hello names the cluster and the incarnation.
                self.peers.set_members(&alive, name_of);
            }
            for lost in known.iter().filter(|member| !alive.contains(member)) {
                self.cluster.handle_node_down(lost.node);
            }
            let unreachable = taken_out.borrow_and_update().clone();
            unreachable.into_iter().for_each(|node| self.cluster.handle_node_down(node));
            known = alive;
            // This node may learn its own incarnation after the last change of members.
            tokio::select! {
                Ok(()) = members.changed() => {}
                Ok(()) = status.changed() => {}
                Ok(()) = taken_out.changed() => {}
                else => return,
            }
        }
    }
}

/// Stops raft when the task that owns this value is dropped before it has finished.
struct StopOnDrop(Weak<Raft>);

impl StopOnDrop {
    fn disarm(&mut self) {
        self.0 = Weak::new();
    }
}

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        if let Some(raft) = self.0.upgrade() {
            raft.abort();
        }
    }
}

fn live_member(peer: &Peer) -> Option<Member> {
    (peer.status != NodeStatus::Down).then(|| Member {
        node: peer.owner.node,
        incarnation: peer.owner.incarnation,
        address: peer.address.clone(),
    })
}
