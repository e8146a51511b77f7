//! The gateway: passes clients on to *workers*, the processes of an application in any language.
//!
//! ```text
//! client -- router ----- channel ---- agent == WebSocket == worker
//!           (the client's node)        (the worker's node, often the same one)
//! ```
//!
//! - `protocol`: the frames of `workers/PROTOCOL.md`, and the messages of channels. No I/O.
//! - `router`: the *router* gives each connection of this node to a worker. It keeps each event
//!   until the worker has handled it, so that another worker can take over.
//! - `agent`: an *agent* serves one worker. It carries out the worker's *actions* (emits, joins,
//!   disconnects) for clients of all nodes, so that they have one order. It passes the worker's
//!   *replies* (acks, *verdicts* that accept or refuse a client, `data`, `done`) to the router of
//!   the client.
//! - `barrier`: lets a call of the HTTP API wait for the joins and leaves that workers have sent.
//! - `single`: the rules for the active worker and the standbys of the placement `single`.
//!
//! An agent calls the router of its own node directly. It has a *channel* to each other router. A
//! message on a channel is a *notice*.
//!
//! A *link* is the WebSocket of a worker. A worker sends *requests*, and a node sends *questions*.
//! The worker protocol calls actions "effects", which are another thing in `state/`.
//!
//! A socket is *served* once a worker has run its `connection` handlers. Its *end* is the item that
//! makes the worker run `disconnect`. A recovered socket *inherits* the events of its old connection
//! that no worker has got. A worker with a *kept adapter* also sends its clients packets from outside
//! the cluster.
//!
//! | To follow | In `router/` | In `agent/` |
//! | --- | --- | --- |
//! | an event and its ack | `core/` | `worker_commands.rs`, `routers/replies.rs` |
//! | which worker gets a client | `core/worker_pool.rs`, `core/choice.rs`, `core/kept_requests.rs`, `placing.rs` | |
//! | the options of a new worker | | `link/option_check.rs`, and `../trial_options.rs` |
//! | a handshake or a preflight | `handshake_check.rs`, `checking_worker.rs` | |
//! | a worker that stops or dies | `core/lost_workers.rs` | `task.rs` |
//! | a node that dies | `remote_workers.rs` | `routers/channels.rs`, `moves/death_checks.rs` |
//! | a worker that moves to another node | | `moves/move_requests.rs`, `moves/link_moves.rs` |
//! | `disconnect` before `connection` | `hooks.rs` starts the wait, `core/end_order.rs` decides, `awaited_ends.rs` asks | `routers/end_queries.rs`, `routers/agent_claims.rs` |
//! | the order of a worker's emits | | `calls/order.rs` decides, `calls/execute.rs` acts |
//! | calls that outlive their link | | `calls/session.rs` |
//! | a takeover with the placement `single` | | `listing/`, and `../single/` |
//! | a worker of another program | | `listing/`, and `state/programs.rs` |
//! | calls and acks without a quorum | | `cores/outage.rs`, `cores/waiting_calls.rs`, and `../gaps.rs` |
//! | the copy of `socket.data` that outlives a node | | `calls/data_with_rooms.rs` |
//! | why an event was dropped | `dropped_events.rs` | |
//!
//! Outside the gateway, `server/connection/connect.rs` and `adapter/recovery/recover_socket.rs` write
//! a socket's first copy of `socket.data`. The latter also restores the copy at a recovery.
//! `server/socket/data_copies.rs` keeps it current.
//!
//! `report.rs` says why events wait.

mod agent;
mod barrier;
mod config;
mod fast_map;
mod gaps;
mod placement;
#[cfg(feature = "planted-bugs")]
mod planted;
mod protocol;
mod report;
mod room_limits;
mod router;
#[cfg(feature = "planted-bugs")]
pub(crate) mod simulated;
mod single;
mod trial_options;
mod worker_report;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use serde_json::Value;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::metrics::DROPS_EVENT_WORKER;
use crate::net::ClientTls;
use crate::protocol::socketio::Payload;
use crate::raft::{Persistence, Receipt};
use crate::server::{Io, ParentNamespace};
use crate::state::{Incarnation, NodeId};
use crate::transport::Pace;
use crate::util::lock::Lock as _;
use crate::util::ticks::every;
use barrier::LocalLinks;
use fast_map::FastMap;
use protocol::{ChannelId, Notice, NoticeContent};
use router::{
    EndOrder, Facts, RemoteWorkers, ReturningClients, Router, RouterShell, Signals, WorkerChoice,
};

pub(crate) use barrier::{Barrier, Passage, UnfinishedCall};
pub use config::GatewayConfig;
pub use placement::Placement;
pub(crate) use report::GatewayReport;
pub(crate) use router::WorkerNamespaces;
pub(crate) use trial_options::TrialOptions;
pub(crate) use worker_report::WorkerReport;

/// How often a node that stops checks whether its workers have left.
const FINISH_POLL: Duration = Duration::from_millis(10);

/// How long a node that stops waits for its workers, after its clients have left. A move and
/// paced closes extend it.
const FINISH_TIMEOUT: Duration = Duration::from_secs(2);

/// The seconds between two checks of adoptions. In an *adoption*, a worker takes over a socket that
/// is already connected. The third check ends it, so the worker has 30 to 45 seconds to accept.
const ADOPTION_CHECK: u32 = 15;

/// How many emits of one worker may wait for acks of clients.
const MAX_AWAITED_ACKS: usize = 200_000;

/// The gateway of one node.
pub(crate) struct Gateway {
    io: Io,
    config: Arc<GatewayConfig>,
    /// The settings at the last reload. Only their keys are used.
    reloaded: ArcSwap<GatewayConfig>,
    node: NodeDetails,
    /// The parent of all namespaces that workers serve, except `/`.
    parent: ParentNamespace,
    router: Mutex<RouterShell>,
    signals: Arc<Signals>,
    /// Locked before `router`, if both are needed.
    remote_workers: Mutex<RemoteWorkers>,
    /// The agents of this node by their ids.
    agents: Mutex<FastMap<u64, AgentEntry>>,
    /// How far these agents have come with the barriers of the HTTP API.
    local_links: Arc<LocalLinks>,
    /// The links of workers that are moving to this node. Locked before `router`.
    arrivals: Mutex<FastMap<u64, Arrival>>,
    /// Has one permit, for the worker that is asked to move to a node with fewer workers.
    spreading_permit: Arc<Semaphore>,
    /// See `agent/moves/steady_time.rs`.
    healthy_since: Mutex<Option<(Incarnation, Instant)>>,
    /// For how long no worker has had a link to this node.
    seconds_without_worker: AtomicU32,
    returning_clients: ReturningClients,
    /// Whether a client has found no worker in time, since a handshake last found one.
    has_waited_in_vain: AtomicBool,
    waited_in_vain_at: Mutex<Option<Instant>>,
    /// The time, name and agent of the workers that this node has lost, the newest first.
    worker_losses: Mutex<Vec<(Instant, String, u64)>>,
    /// See [`GatewayReport::replaced_agents`].
    replaced_agents: Mutex<Vec<u64>>,
    /// See [`GatewayReport::last_loss`].
    last_loss: Mutex<Option<(Instant, String)>>,
    /// Cancelled when the workers must leave this node, because it stops.
    stopping: CancellationToken,
    /// Until when a node that stops waits for its workers.
    workers_deadline: Mutex<Instant>,
}

struct AgentEntry {
    /// Its queue of notices from other nodes.
    notices: mpsc::Sender<(NodeId, Notice)>,
    /// Cancelled once it carries out no further frame.
    has_stopped: CancellationToken,
    /// `None` once its link has ended.
    report: Option<WorkerReport>,
    /// The worker's emits that waited for acks at the last tick.
    awaited_acks: usize,
    /// The sizes of its tables at the last tick.
    #[cfg(feature = "planted-bugs")]
    leftovers: Vec<(&'static str, usize)>,
}

/// A link that waits for the state of the worker's old agent.
struct Arrival {
    state: Vec<u8>,
    complete: oneshot::Sender<Vec<u8>>,
}

/// The facts about its node that the gateway needs.
pub(crate) struct NodeDetails {
    pub(crate) name: String,
    /// Where workers connect.
    pub(crate) address: SocketAddr,
    pub(crate) client_port: u16,
    pub(crate) client_path: String,
    /// See [`GatewayConfig::proxy_secret`].
    pub(crate) proxy_secret: String,
    pub(crate) tls: Option<ClientTls>,
    /// The setting `cluster.lease`.
    pub(crate) lease: Duration,
    /// How fast the clients of a node that stops may reconnect.
    pub(crate) drain_pace: Pace,
    /// Whether the admin UI has taken its namespace.
    pub(crate) has_admin_ui: bool,
    /// Whether the node belongs to `flotilla dev` or `flotilla try`.
    pub(crate) is_for_development: bool,
    /// Set if the node belongs to `flotilla try`.
    pub(crate) trial: Option<TrialOptions>,
    /// Whether `presence.notify` is `application`.
    pub(crate) notifies_workers: bool,
    /// The settings that workers compare with their own options.
    pub(crate) settings: Value,
    /// The keys of those settings that the user has chosen.
    pub(crate) written_settings: Vec<String>,
}

impl NodeDetails {
    /// Whether `flotilla try` has started the node for one test process.
    pub(crate) fn is_for_tests(&self) -> bool {
        self.trial.as_ref().is_some_and(|trial| trial.is_for_tests)
    }
}

impl Gateway {
    /// The setting `cluster.stall_grace`.
    fn stall_grace(&self) -> Duration {
        self.io.cluster().raft().stall_grace()
    }

    /// Serves `/` and all namespaces that nobody has registered. The caller must run
    /// [`accept_workers`](Self::accept_workers).
    pub(crate) fn start(io: &Io, config: GatewayConfig, node: NodeDetails) -> Arc<Self> {
        io.prefix_id_rooms();
        let config = Arc::new(config);
        let cluster = io.cluster().clone();
        let choice = WorkerChoice::of(config.prefer_own_workers);
        let ends = EndOrder::new(node.lease, cluster.raft().stall_grace());
        let router = Router::new(config.clone(), choice, ends, Instant::now());
        let signals = Arc::<Signals>::default();
        let gateway = Arc::new_cyclic(|gateway: &Weak<Self>| Self {
            io: io.clone(),
            parent: router::add_parent(io, gateway.clone()),
            router: RouterShell::new(router, gateway.clone(), cluster, signals.clone()).into(),
            signals,
            reloaded: ArcSwap::new(config.clone()),
            config,
            node,
            remote_workers: Mutex::default(),
            agents: Mutex::default(),
            local_links: LocalLinks::start(io.cluster()),
            arrivals: Mutex::default(),
            spreading_permit: Arc::new(Semaphore::new(1)),
            healthy_since: Mutex::default(),
            seconds_without_worker: AtomicU32::new(0),
            returning_clients: ReturningClients::default(),
            has_waited_in_vain: AtomicBool::new(false),
            waited_in_vain_at: Mutex::default(),
            worker_losses: Mutex::default(),
            replaced_agents: Mutex::default(),
            last_loss: Mutex::default(),
            stopping: CancellationToken::new(),
            workers_deadline: Mutex::new(Instant::now()),
        });
        gateway.add_hooks();
        let weak = Arc::downgrade(&gateway);
        io.cluster().on_notice(move |from, payload| {
            if let Some(gateway) = weak.upgrade() {
                gateway.handle_notice(from, payload);
            }
        });
        if gateway.config.placement.is_some() {
            io.cluster().spawn(gateway.clone().place_connections());
        }
        io.cluster().spawn(gateway.clone().query_ends());
        io.cluster().spawn(gateway.clone().watch_workers());
        io.cluster().spawn(gateway.clone().watch_broken_channels());
        io.cluster().spawn(gateway.clone().report_outboxes());
        io.cluster().spawn(gateway.clone().watch_unreached_workers());
        gateway
    }

    async fn watch_workers(self: Arc<Self>) {
        let mut checks = every(Duration::from_secs(1));
        for second in (0..ADOPTION_CHECK).cycle() {
            checks.tick().await;
            self.route(Router::handle_second);
            self.check_steady();
            self.count_seconds_without_worker();
            if second == 0 {
                self.route(|router, _| router.end_late_adoptions());
            }
        }
    }

    pub(crate) fn worker_namespaces(&self) -> WorkerNamespaces {
        self.router().workers.namespaces.clone()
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

    /// Whether this node has clients for workers, but no worker.
    pub(crate) fn lacks_workers(&self) -> bool {
        let router = self.router();
        router.workers.unreleased().count() == 0 && router.table.queues().next().is_some()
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
        let mut fewest = u64::MAX;
        while self.has_workers_or_events() {
            let pending = self.router().workers.pending_items();
            if pending < fewest {
                fewest = pending;
                self.wait_for_busy_workers();
            }
            if Instant::now() >= *self.workers_deadline.locked() {
                warn!("workers have not left in time");
                break;
            }
            tokio::time::sleep(FINISH_POLL).await;
        }
        let unsent = self.router().unsent_events();
        if unsent > 0 {
            DROPS_EVENT_WORKER.add(unsent as u64);
            warn!(
                events = unsent,
                "the node is stopping, and drops events that no worker has taken"
            );
        }
    }

    fn has_workers_or_events(&self) -> bool {
        // In this order, because an arrival is listed until its agent is.
        let has_arrivals = !self.arrivals.locked().is_empty();
        let has_agents = has_arrivals || !self.agents.locked().is_empty();
        let router = self.router();
        has_agents || router.workers.pending_items() > 0 || router.unsent_events() > 0
    }

    /// A worker makes progress, so only `drain_timeout` limits the wait for it.
    fn wait_for_busy_workers(&self) {
        self.wait_for_workers_until(Instant::now() + FINISH_TIMEOUT);
    }

    /// Lets [`finish`](Self::finish) wait at least until then.
    fn wait_for_workers_until(&self, time: Instant) {
        let mut deadline = self.workers_deadline.locked();
        *deadline = time.max(*deadline);
    }

    fn handle_notice(self: &Arc<Self>, from: NodeId, payload: &Payload) {
        let Some(notice) = Notice::decode(payload) else {
            let peer_name = self.peer_name(from);
            return warn!(peer = from, peer_name, "cannot read a message for the gateway");
        };
        if let NoticeContent::Ack { socket, ack } = notice.content {
            let answer = Payload { json: notice.text, attachments: notice.attachments };
            return self.route(|router, _| router.send_ack(socket, ack, answer));
        }
        if matches!(notice.content, NoticeContent::EndsQuery(_) | NoticeContent::EndsReply(_)) {
            return self.handle_about_ends(from, notice);
        }
        // A channel's id has the node of its agent. A notice from another node is from a router.
        if notice.channel.node == from {
            return self.handle_agent_notice(notice);
        }
        match self.agent_queue(notice.channel.agent) {
            // If the queue is full, the other node sends its frames again.
            Some(agent) => drop(agent.try_send((from, notice))),
            None => self.refuse_notice(from, &notice),
        }
    }

    fn agent_queue(&self, agent: u64) -> Option<mpsc::Sender<(NodeId, Notice)>> {
        self.agents.locked().get(&agent).map(|entry| entry.notices.clone())
    }

    /// Ends a link that its worker has given up. Waits for an agent of this node, whose last emits
    /// may have skipped the log. Another agent also learns of its end from the state, or times out.
    async fn replace_link(&self, agent: u64) {
        let own =
            self.agents.locked().get(&agent).map(|it| (it.notices.clone(), it.has_stopped.clone()));
        if let Some((queue, has_stopped)) = own {
            let channel = ChannelId { node: self.io.cluster().raft().node_id(), agent, slot: 0 };
            drop(
                queue.send((channel.node, Notice::new(channel, 0, NoticeContent::Replaced))).await,
            );
            has_stopped.cancelled().await;
        } else if let Some(channel) = self.channel_of(agent) {
            self.notify(channel.node, channel, 0, NoticeContent::Replaced);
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
            let notice = Notice::new(channel, received, content);
            cluster.send_notice(to, None, notice.encode());
        }
    }

    /// Closes a channel through the log.
    fn propose_closed(
        &self,
        to: NodeId,
        channel: ChannelId,
        received: u64,
        persistence: Option<Persistence>,
    ) -> Receipt {
        let notice = Notice::new(channel, received, NoticeContent::Closed).encode();
        self.io.cluster().propose_notice(to, "/".into(), notice, persistence)
    }

    /// The name of another node, for log lines.
    fn peer_name(&self, node: NodeId) -> Option<String> {
        let members = self.io.cluster().raft().members();
        members.into_iter().find(|member| member.node == node).map(|member| member.name)
    }

    /// Lets the router decide, and performs its actions.
    fn route<R>(&self, decide: impl FnOnce(&mut Router, &dyn Facts) -> R) -> R {
        self.router().run(decide)
    }

    fn router(&self) -> MutexGuard<'_, RouterShell> {
        self.router.locked()
    }
}
