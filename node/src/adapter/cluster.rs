//! Creates the adapters of this node, and passes them the messages of other nodes.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, RwLock};

use foldhash::fast::FixedState;
use futures_util::FutureExt as _;
use hashbrown::HashMap;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{error, warn};

use super::acks::ack_budget::AckBudget;
use super::acks::ack_collectors::AckCollectors;
use super::acks::diversions::Diversions;
use super::acks::{AckReport, Requester};
use super::delivery;
use super::local::ended_sockets::EndedSockets;
use super::local::recipient::Recipient;
use super::namespace::Adapter;
use super::node_messages::inbound_budget::{InboundBudget, report_dropped};
use super::node_messages::questions::{CallHandlers, Questions};
use super::observer::ObserverSlot;
use super::packets::emit_flags::DeliveryMode;
use super::packets::encoder::Encoder;
use super::packets::list_cache::ListCache;
use super::peer_lags::PeerLags;
use super::recovery::{RecoveryConfig, WindowLimit};
use super::socket_ends::SocketEnds;
use super::unconfirmed_packets::UnconfirmedPackets;
use crate::adapter::peers::{Broadcast, Inbound, Message, Peers, SendError};
use crate::metrics::events::EventMonitor;
use crate::metrics::waits::HandlerWaits;
use crate::protocol::socketio::{PacketLimits, Payload};
use crate::raft::{Raft, UnhandledBatches};
use crate::state::{Namespace, NodeId, PresenceRooms, SessionFilter, State, Target};
use crate::util::fairness::step_size;
use crate::util::limits::WarningLimit;
use crate::util::lock::Lock as _;

/// The settings that the adapters of a node share.
#[derive(Default)]
pub struct AdapterSettings {
    pub(crate) encoder: Encoder,
    pub(crate) packet_limits: PacketLimits,
    pub(crate) presence_rooms: PresenceRooms,
    /// The setting `metrics.events`.
    pub(crate) listed_events: Vec<String>,
}

/// All adapters of this node, and what they share.
pub struct Cluster {
    pub(super) raft: Arc<Raft>,
    pub(super) peers: Peers,
    pub(super) ack_collectors: Arc<AckCollectors>,
    pub(super) ack_budget: AckBudget,
    pub(super) diversions: Diversions,
    pub(super) questions: Questions,
    pub(super) notice_handler: OnceLock<NoticeHandler>,
    pub(super) call_handlers: CallHandlers,
    pub(super) close_listener: OnceLock<CloseListener>,
    /// Whether this node serves the HTTP API.
    pub(crate) has_http_api: AtomicBool,
    /// `None` if no room has presence.
    presence_rooms: Option<PresenceRooms>,
    pub(super) member_lists: ListCache,
    pub(crate) observer: ObserverSlot,
    pub(crate) handler_waits: HandlerWaits,
    pub(crate) events: EventMonitor,
    pub(crate) ended_sockets: Arc<EndedSockets>,
    adapters: RwLock<HashMap<Namespace, Arc<Adapter>, FixedState>>,
    /// Shared by the broadcasts of other nodes that wait for the delivery task of any namespace.
    broadcast_budget: InboundBudget,
    pub(crate) ends: Arc<SocketEnds>,
    unconfirmed: Mutex<UnconfirmedPackets>,
    lags: Mutex<PeerLags>,
    /// The number of the last marker from each peer.
    pub(super) arrived_markers: watch::Sender<BTreeMap<NodeId, u64>>,
    encoder: Encoder,
    packet_limits: PacketLimits,
    tasks: TaskTracker,
    /// The handlers and the middleware of the application that wait for something.
    pub(crate) handlers: TaskTracker,
    pub(super) shutdown: CancellationToken,
    /// Cancelled when a delivery task panics.
    failed: CancellationToken,
    /// The number of shards for the sockets of each namespace.
    pub(super) shards: usize,
}

/// A call of a worker or of the HTTP API that visits more sockets is applied in slices.
const MAX_WHOLE_CALL: usize = 20_000;

impl Cluster {
    pub(crate) fn new(
        raft: Arc<Raft>,
        peers: Peers,
        settings: AdapterSettings,
        tasks: TaskTracker,
        shutdown: CancellationToken,
    ) -> Arc<Self> {
        let shards = std::thread::available_parallelism().map_or(2, std::num::NonZero::get).min(16);
        let cluster = Arc::new(Self {
            ends: Arc::new(SocketEnds::new(raft.clone(), tasks.clone(), shutdown.clone())),
            raft,
            peers,
            ack_collectors: Arc::default(),
            ack_budget: AckBudget::default(),
            diversions: Diversions::default(),
            questions: Questions::default(),
            notice_handler: OnceLock::new(),
            call_handlers: CallHandlers::default(),
            close_listener: OnceLock::new(),
            has_http_api: AtomicBool::new(false),
            presence_rooms: Some(settings.presence_rooms).filter(|rooms| !rooms.is_empty()),
            member_lists: ListCache::default(),
            observer: ObserverSlot::default(),
            handler_waits: HandlerWaits::default(),
            events: EventMonitor::new(settings.listed_events),
            ended_sockets: Arc::new(EndedSockets::new()),
            adapters: RwLock::default(),
            broadcast_budget: InboundBudget::default(),
            unconfirmed: Mutex::default(),
            lags: Mutex::default(),
            arrived_markers: watch::Sender::default(),
            encoder: settings.encoder,
            packet_limits: settings.packet_limits,
            tasks,
            handlers: TaskTracker::new(),
            shutdown,
            failed: CancellationToken::new(),
            shards,
        });
        // The sender expects a report if a socket has connected here just after its packet.
        let weak = Arc::downgrade(&cluster);
        cluster.raft.on_unheard_ack(move |node, key| {
            if let Some(cluster) = weak.upgrade() {
                cluster.report_ack(Requester { node, key }, AckReport::Count(0));
            }
        });
        cluster
    }

    /// The adapter of a namespace. The first call creates it and starts its delivery task.
    #[cfg(feature = "planted-bugs")]
    pub fn adapter(self: &Arc<Self>, name: &Namespace, mode: DeliveryMode) -> Arc<Adapter> {
        self.recoverable_adapter(name, mode, None)
    }

    /// The same as [`adapter`](Self::adapter). With `recovery`, clients that lost their connection
    /// can recover their sockets.
    #[cfg(feature = "planted-bugs")]
    pub fn recoverable_adapter(
        self: &Arc<Self>,
        name: &Namespace,
        mode: DeliveryMode,
        recovery: Option<RecoveryConfig>,
    ) -> Arc<Adapter> {
        self.adapter_with_window(name, mode, recovery.map(|config| (config, WindowLimit::Own)))
    }

    /// The same, for a window that may share its limit.
    pub(crate) fn adapter_with_window(
        self: &Arc<Self>,
        name: &Namespace,
        mode: DeliveryMode,
        recovery: Option<(RecoveryConfig, WindowLimit)>,
    ) -> Arc<Adapter> {
        let mut adapters =
            self.adapters.write().expect("nothing panics while it holds the adapters");
        if let Some(adapter) = adapters.get(name) {
            return adapter.clone();
        }
        let (inbound, from_peers) = mpsc::channel(InboundBudget::MAX_MESSAGES);
        let (applied, unhandled) = self.raft.deliveries(name.clone());
        let adapter = Adapter::new(self.clone(), name.clone(), mode, recovery, inbound, unhandled);
        if recovery.is_none() {
            let adapter = Arc::downgrade(&adapter);
            let filter = move |effect: &_| {
                adapter.upgrade().is_some_and(|it| it.redeemer().is_concerned_by(effect))
            };
            self.raft.filter_packets(name, Arc::new(filter));
        }
        let delivery = delivery::run(adapter.clone(), applied, from_peers, self.shutdown.clone());
        let (failed, namespace) = (self.failed.clone(), name.clone());
        self.tasks.spawn(async move {
            if AssertUnwindSafe(delivery).catch_unwind().await.is_err() {
                error!(?namespace, "a namespace's delivery task panicked");
                failed.cancel();
            }
        });
        adapters.insert(name.clone(), adapter.clone());
        adapter
    }

    /// An adapter for a namespace that this node does not have. It has no delivery task, and
    /// serves only for direct packets to other nodes.
    pub(crate) fn adapter_without_sockets(self: &Arc<Self>, name: Namespace) -> Arc<Adapter> {
        let (inbound, unhandled) = (mpsc::channel(1).0, UnhandledBatches::default());
        Adapter::new(self.clone(), name, DeliveryMode::Direct, None, inbound, unhandled)
    }

    /// An adapter that acts as if it had been [retired](Self::retire).
    pub(crate) fn retired_adapter(
        self: &Arc<Self>,
        name: Namespace,
        mode: DeliveryMode,
        recovery: Option<(RecoveryConfig, WindowLimit)>,
    ) -> Arc<Adapter> {
        let (inbound, unhandled) = (mpsc::channel(1).0, UnhandledBatches::default());
        let adapter = Adapter::new(self.clone(), name, mode, recovery, inbound, unhandled);
        adapter.is_retired.store(true, Ordering::Release);
        adapter
    }

    /// Like [`adapter_with_window`](Self::adapter_with_window), but replaces an adapter with another
    /// delivery. That one must have no sockets.
    pub(crate) fn adapter_with_exactly(
        self: &Arc<Self>,
        name: &Namespace,
        mode: DeliveryMode,
        recovery: Option<(RecoveryConfig, WindowLimit)>,
    ) -> Arc<Adapter> {
        let old = self.find_adapter(name).filter(|old| !old.has_delivery(mode, recovery));
        let Some(old) = old else { return self.adapter_with_window(name, mode, recovery) };
        self.retire(&old);
        let adapter = self.adapter_with_exactly(name, mode, recovery);
        old.local.watchers().into_iter().for_each(|watcher| adapter.local.watch(watcher));
        adapter.projections.store(old.projections.load_full());
        adapter
    }

    pub(super) fn find_adapter(&self, name: &Namespace) -> Option<Arc<Adapter>> {
        self.adapters.read().expect("nothing panics while it holds the adapters").get(name).cloned()
    }

    /// Counts the sockets that are connected to this node, whatever the replicated state has.
    pub(crate) fn local_socket_count(&self) -> usize {
        let adapters =
            self.adapters.read().expect("nothing panics while it holds the adapters").clone();
        adapters.values().map(|adapter| adapter.local_count()).sum()
    }

    /// The first in the order of their names.
    pub(super) fn first_direct_namespace(&self) -> Option<Namespace> {
        let adapters = self.adapters.read().expect("nothing panics while it holds the adapters");
        let direct = adapters.values().filter(|adapter| adapter.mode == DeliveryMode::Direct);
        direct.map(|adapter| &adapter.name).min().cloned()
    }

    /// Removes the adapter of a namespace that has no sockets on this node. Its delivery task
    /// ends. Code that still holds the adapter gets the new one from
    /// [`Adapter::current_or_create`].
    pub(crate) fn retire(&self, adapter: &Arc<Adapter>) {
        let mut adapters =
            self.adapters.write().expect("nothing panics while it holds the adapters");
        if adapters.get(&adapter.name).is_some_and(|used| Arc::ptr_eq(used, adapter)) {
            adapters.remove(&adapter.name);
            adapter.is_retired.store(true, Ordering::Release);
            self.raft.unsubscribe(&adapter.name);
        }
    }

    /// Resolves if a delivery task has panicked. The node must stop then, because the namespace
    /// gets no more packets.
    pub(crate) async fn failed(&self) {
        self.failed.cancelled().await;
    }

    /// The replicated state, as far as this node has applied it.
    pub(crate) fn view(&self) -> Arc<State> {
        self.raft.view()
    }

    pub(crate) fn raft(&self) -> &Raft {
        &self.raft
    }

    pub(crate) fn presence_rooms(&self) -> Option<&PresenceRooms> {
        self.presence_rooms.as_ref()
    }

    /// Only the first call counts.
    pub(crate) fn set_close_listener(&self, listener: impl Fn(&Recipient) + Send + Sync + 'static) {
        self.close_listener.get_or_init(|| Box::new(listener));
    }

    /// Whether a join, leave, session write or disconnect of a worker or of the HTTP API must be
    /// applied in slices.
    pub(crate) fn needs_slices(&self, namespace: &str, target: &Target) -> bool {
        let most = step_size(MAX_WHOLE_CALL);
        // The exact count takes too long for the lock of `read_state`.
        self.raft.read_state(|state| state.may_visit_more_than(most, namespace, target))
            && self.view().visits_more_than(most, namespace, target)
    }

    /// Lets all nodes accept both forms of a numeric user in a caller's filter, and compare its
    /// large numbers exactly. Warns of the large numbers.
    pub(crate) fn prepare_filter(&self, filter: SessionFilter) -> SessionFilter {
        static WARNINGS: WarningLimit = WarningLimit::new();
        let filter = filter.with_user_twin(true);
        let Some(hint) = filter.rounding_hint() else { return filter };
        if WARNINGS.admit("filter") {
            warn!(%hint, "a session filter has a number that JavaScript may have rounded");
        }
        filter.exact(true)
    }

    /// Whether the sockets in `room` see the members of a room with presence.
    pub(crate) fn is_room_of_watchers(&self, room: &str) -> bool {
        self.presence_rooms().is_some_and(|rooms| rooms.watched_by(room).is_some())
    }

    /// Whether `node` is this one, or has an open stream from it.
    pub(crate) fn reaches(&self, node: NodeId) -> bool {
        node == self.raft.node_id() || self.peers.is_up(node)
    }

    /// Encodes packets with the parser of this server.
    pub(crate) fn encoder(&self) -> &Encoder {
        &self.encoder
    }

    /// The limits that the settings of this node put on a packet.
    pub(crate) fn packet_limits(&self) -> PacketLimits {
        self.packet_limits
    }

    /// Handles messages of other nodes until their queue closes.
    pub(crate) async fn run_inbound(self: Arc<Self>, mut inbound: mpsc::Receiver<Vec<Inbound>>) {
        while let Some(batch) = inbound.recv().await {
            for Inbound { from, message } in batch {
                match message {
                    Message::Broadcast(broadcast) => self.handle_broadcast(from, broadcast),
                    Message::AckCount { request, sockets } => {
                        self.ack_collectors
                            .feed(request, |collector| collector.handle_sent(from, sockets));
                    }
                    Message::Ack { request, socket, payload } => {
                        self.ack_collectors.feed(request, |collector| match payload {
                            Some(payload) => collector.handle_ack(from, socket, payload),
                            None => collector.handle_answer(from, None),
                        });
                    }
                    Message::Ask { request, namespace, question } => {
                        self.handle_question(from, request, namespace, question);
                    }
                    Message::Answer { request, payload } => {
                        self.ack_collectors
                            .feed(request, |collector| collector.handle_reply(from, payload));
                    }
                }
            }
        }
    }

    pub(super) fn handle_broadcast(&self, from: NodeId, broadcast: Broadcast) {
        let Some(adapter) = self.find_adapter(&broadcast.namespace) else {
            if let Some(to) = broadcast.target.notice_receiver(&broadcast.payload) {
                self.handle_notice(from, to, &broadcast.payload);
            }
            self.note_if_marker(from, &broadcast);
            return self.report_no_sockets(from, &broadcast);
        };
        let reservation = self.broadcast_budget.reserve(broadcast.bytes());
        match (adapter.inbound.try_reserve(), reservation) {
            (Ok(slot), Some(reservation)) => slot.send((from, broadcast, reservation)),
            _ => report_dropped(from, &broadcast.namespace),
        }
    }

    /// Stops waiting for acks of a node that was declared dead.
    pub(crate) fn handle_node_down(&self, node: NodeId) {
        self.ack_collectors.handle_node_down(node);
    }

    /// Runs a background task until it ends or the node stops.
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(self.shutdown.clone().run_until_cancelled_owned(work));
    }

    /// Like [`spawn`](Self::spawn), for code of the application. A drain can wait for it.
    pub(crate) fn spawn_handler(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.handlers.spawn(self.shutdown.clone().run_until_cancelled_owned(work));
    }

    /// Like [`spawn`](Self::spawn), but also works outside of a tokio runtime.
    pub(super) fn spawn_anywhere(&self, work: impl Future<Output = ()> + Send + 'static) {
        let work = self.shutdown.clone().run_until_cancelled_owned(work);
        self.tasks.spawn_on(work, self.raft.handle());
    }

    pub(super) fn unconfirmed(&self) -> MutexGuard<'_, UnconfirmedPackets> {
        self.unconfirmed.locked()
    }

    pub(super) fn lags(&self) -> MutexGuard<'_, PeerLags> {
        self.lags.locked()
    }

    /// Only for [`report_ack`](Self::report_ack), which knows whether the wait has moved.
    pub(super) fn send_ack_report(&self, requester: Requester, report: AckReport) {
        let me = self.raft.node_id();
        if requester.node == me {
            self.ack_collectors.feed(requester.key, |collector| match report {
                AckReport::Count(sockets) => collector.handle_sent(me, sockets),
                AckReport::Answer(socket, payload) => {
                    collector.handle_ack(me, Some(socket), payload)
                }
                AckReport::Ended => collector.handle_answer(me, None),
                AckReport::Dropped => collector.handle_reply(me, None),
            });
            return;
        }
        let message = match report {
            AckReport::Count(sockets) => Message::AckCount { request: requester.key, sockets },
            AckReport::Answer(socket, payload) => Message::Ack {
                request: requester.key,
                socket: Some(socket),
                payload: Some(payload),
            },
            AckReport::Ended => {
                Message::Ack { request: requester.key, socket: None, payload: None }
            }
            // An empty `Ack` would count as a success. An empty `Answer` counts as missing.
            AckReport::Dropped => Message::Answer { request: requester.key, payload: None },
        };
        // If this fails, that node stops waiting at its timeout, and returns the answers that it
        // has.
        if self.peers.send(requester.node, message) == Err(SendError::TooLarge) {
            warn!("dropped a client's ack, because it exceeds 32 MiB and is for another node");
            self.send_ack_report(requester, AckReport::Dropped);
        }
    }
}

/// Handles a notice. Must not wait, because it runs in the tasks that deliver packets.
pub(super) type NoticeHandler = Box<dyn Fn(NodeId, &Payload) + Send + Sync>;

/// Runs in a delivery task, just before a committed change disconnects a socket or closes its
/// connection.
pub(super) type CloseListener = Box<dyn Fn(&Recipient) + Send + Sync>;
