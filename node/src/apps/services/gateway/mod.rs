//! The gateway: passes clients on to *workers*, the processes of an application in any language.
//!
//! ```text
//! client -- router ----- channel ---- agent == WebSocket == worker
//!           (the client's node)        (the worker's node, often the same one)
//! ```
//!
//! - `protocol`: the frames of `docs/worker-protocol.md`, and the messages of channels. No I/O.
//! - `clients`: the *router* gives each connection of this node to a worker. It keeps each event
//!   until the worker has handled it, so that another worker can take over.
//! - `workers`: an *agent* serves one worker. It carries out the worker's *actions* (emits, joins,
//!   disconnects) for clients of all nodes, so that they have one order. It passes the worker's
//!   *replies* (acks, *verdicts* that accept or refuse a client, `data`, `done`) to the router of
//!   the client.
//!
//! An agent calls the router of its own node directly. It has a *channel* to each other router. A
//! message on a channel is a *notice*.
//!
//! The worker protocol calls the WebSocket a "link", and actions "effects". The code avoids these
//! words, because `peers/` and `state/` use them for other things.

mod clients;
mod config;
mod placement;
mod protocol;
#[cfg(feature = "planted-bugs")]
#[doc(hidden)]
pub mod simulated;
mod workers;

use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use hashbrown::HashMap;
use serde_json::Value;
use tokio::sync::mpsc;
use tokio::time::{Interval, MissedTickBehavior};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::metrics::NodeGauges;
use crate::net::ClientTls;
use crate::server::{Io, ParentNamespace};
use crate::socketio::Payload;
use crate::state::{FeatureLevel, NodeId};
use clients::{RemoteWorkers, Router};
use protocol::{ChannelId, Notice, NoticeContent};

pub(crate) use clients::WorkerNamespaces;
pub use config::GatewayConfig;
pub use placement::Placement;

/// How often a node that stops checks whether its workers have left.
const FINISH_POLL: Duration = Duration::from_millis(10);

/// How long a node that stops waits for its workers, after its clients have left.
const FINISH_TIMEOUT: Duration = Duration::from_secs(2);

/// The hash map of the gateway. Its hasher is faster than that of the standard library. The seed
/// is fixed, because a simulation must repeat the order of its entries. Clients choose no keys.
type FastMap<K, V> = HashMap<K, V, foldhash::fast::FixedState>;

/// The gateway of one node.
pub(crate) struct Gateway {
    io: Io,
    config: Arc<GatewayConfig>,
    /// The settings at the last reload. Only their keys are used.
    reloaded: ArcSwap<GatewayConfig>,
    node: NodeDetails,
    /// The parent of all namespaces that workers serve, except `/`.
    parent: ParentNamespace,
    router: Mutex<Router>,
    /// Locked before `router`, if both are needed.
    remote_workers: Mutex<RemoteWorkers>,
    /// For each agent, its queue of notices from other nodes.
    agents: Mutex<FastMap<u64, mpsc::Sender<(NodeId, Notice)>>>,
    /// Whether a client has found no worker in time, since a handshake last found one.
    has_waited_in_vain: AtomicBool,
    /// Cancelled when the workers must leave this node. They then get the frame `stopping`.
    stopping: CancellationToken,
}

/// The facts about its node that the gateway needs.
pub(crate) struct NodeDetails {
    pub(crate) name: String,
    /// Where workers connect.
    pub(crate) address: SocketAddr,
    pub(crate) client_port: u16,
    pub(crate) client_path: String,
    pub(crate) tls: Option<ClientTls>,
    /// The setting `cluster.lease`.
    pub(crate) lease: Duration,
    pub(crate) placement: Option<Placement>,
    /// Whether `presence.notify` is `application`.
    pub(crate) notifies_workers: bool,
    /// The setting `compatibility`, which also applies to workers.
    pub(crate) compatibility: Option<String>,
    /// The settings that workers compare with their own options.
    pub(crate) settings: Value,
}

impl Gateway {
    /// Serves `/` and all namespaces that nobody has registered. The caller must run
    /// [`accept_workers`](Self::accept_workers).
    pub(crate) fn start(io: &Io, config: GatewayConfig, node: NodeDetails) -> Arc<Self> {
        io.prefix_id_rooms();
        let config = Arc::new(config);
        let gateway = Arc::new_cyclic(|gateway: &Weak<Self>| Self {
            io: io.clone(),
            parent: clients::add_parent(io, gateway.clone()),
            router: Mutex::new(Router::new(config.clone(), node.placement.clone())),
            reloaded: ArcSwap::new(config.clone()),
            config,
            node,
            remote_workers: Mutex::default(),
            agents: Mutex::default(),
            has_waited_in_vain: AtomicBool::new(false),
            stopping: CancellationToken::new(),
        });
        gateway.add_hooks();
        let weak = Arc::downgrade(&gateway);
        io.cluster().on_notice(move |from, payload| {
            if let Some(gateway) = weak.upgrade() {
                gateway.handle_notice(from, payload);
            }
        });
        if gateway.node.placement.is_some() {
            io.cluster().spawn(gateway.clone().place_connections());
        }
        io.cluster().spawn(gateway.clone().watch_adoptions());
        gateway
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.node.address
    }

    /// Admits new workers by the keys of `config`. Returns false, and changes nothing, if that
    /// would admit everybody.
    pub(crate) fn replace_keys(&self, config: &GatewayConfig) -> bool {
        let is_safe = !config.keys.is_empty() || self.reloaded.load().keys.is_empty();
        if is_safe {
            self.reloaded.store(Arc::new(config.clone()));
        }
        is_safe
    }

    /// The gauges of the gateway. All others are zero.
    pub(crate) fn gauges(&self) -> NodeGauges {
        self.router().gauges()
    }

    /// Whether this node has clients for workers, but no worker.
    pub(crate) fn lacks_workers(&self) -> bool {
        self.router().lacks_workers()
    }

    /// Asks the workers to dial another node, if there is one. Called when this node begins to
    /// stop.
    pub(crate) fn move_workers(&self) {
        if !self.io.cluster().other_nodes().is_empty() {
            self.stopping.cancel();
        }
    }

    /// Lets the workers handle the last disconnects and leave. Called when all clients have left.
    pub(crate) async fn finish(&self) {
        self.stopping.cancel();
        let finished = async {
            while !lock(&self.agents).is_empty() || self.gauges().worker_pending_frames > 0 {
                tokio::time::sleep(FINISH_POLL).await;
            }
        };
        if tokio::time::timeout(FINISH_TIMEOUT, finished).await.is_err() {
            warn!("workers have not left in time");
        }
    }

    fn handle_notice(self: &Arc<Self>, from: NodeId, payload: &Payload) {
        let Some(notice) = Notice::decode(payload) else {
            let peer_name = self.peer_name(from);
            return warn!(peer = from, peer_name, "cannot read a message for the gateway");
        };
        if let NoticeContent::Ack { socket, ack } = notice.content {
            let answer = Payload { json: notice.text, attachments: notice.attachments };
            return self.router().answer(socket, ack, &answer);
        }
        // A channel's id has the node of its agent. A notice from another node is from a router.
        if notice.channel.node == from {
            return self.handle_agent_notice(notice);
        }
        let agent = lock(&self.agents).get(&notice.channel.agent).cloned();
        match agent {
            // If the queue is full, the other node sends its frames again.
            Some(agent) => drop(agent.try_send((from, notice))),
            None => self.refuse_notice(from, &notice),
        }
    }

    /// Tells the other end that this node does not have the channel of `notice`.
    fn refuse_notice(&self, from: NodeId, notice: &Notice) {
        if !matches!(notice.content, NoticeContent::Closed) {
            self.notify(from, notice.channel, 0, NoticeContent::Closed);
        }
    }

    /// Sends a notice that has no frames and may get lost.
    fn notify(&self, to: NodeId, channel: ChannelId, received: u64, content: NoticeContent) {
        let cluster = self.io.cluster();
        if cluster.is_connected_to(to) {
            cluster.send_notice(
                to,
                None,
                Notice::new(channel, received, content).encode(self.level()),
            );
        }
    }

    fn level(&self) -> FeatureLevel {
        self.io.cluster().raft().feature_level()
    }

    /// The name of another node, for log lines.
    fn peer_name(&self, node: NodeId) -> Option<String> {
        let members = self.io.cluster().raft().members();
        members.into_iter().find(|member| member.node == node).map(|member| member.name)
    }

    fn router(&self) -> MutexGuard<'_, Router> {
        lock(&self.router)
    }
}

fn lock<T>(state: &Mutex<T>) -> MutexGuard<'_, T> {
    state.lock().expect("nothing panics while it holds a lock of the gateway")
}

/// Timeouts are counted in ticks, and missed ticks do not count. So a node that was suspended does
/// not declare its workers and channels lost when it resumes.
fn ticks(period: Duration) -> Interval {
    let mut ticks = tokio::time::interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}
