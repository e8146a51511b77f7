//! Hands the results of applied changes to this process: effects to its namespaces, answers to its
//! proposals, and its own registration.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::{fmt, mem};

use bytestring::ByteString;
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use tokio::sync::{mpsc, watch};

use super::call_waiters::CallWaiters;
use super::delivery_batch::{Delivery, DeliveryBatch, DeliveryEvent, UnhandledBatches};
use super::in_flight_waiters::InFlightWaiters;
use super::log_history::LogHistory;
use super::own_packets::OwnPackets;
use super::own_registration::RegistrationCell;
use super::packet_states::PacketStates;
use super::recent_reconnects::RecentReconnects;
use crate::raft::base::failure_cause::FailureCause;
use crate::raft::base::markers::AwaitedMarkers;
use crate::raft::base::planted::Planted;
use crate::raft::base::receipt::Receipt;
use crate::state::{
    Change, Effect, Incarnation, LogPosition, Namespace, NodeId, NodeStatus, Owner, State,
};
use crate::util::lock::Lock as _;

/// How many batches may wait for the delivery task of a namespace. If there are more, the apply
/// task waits. A delivery task never waits for a client, so only a slow listener or projector of
/// the application can make this take long.
const QUEUED_BATCHES: usize = 256;

/// Whether the delivery task of a namespace may have something to do for an effect, if it has
/// handled everything before.
pub(crate) type PacketFilter = Arc<dyn Fn(&Effect) -> bool + Send + Sync>;

/// Gets the sender and the key of each packet with an ack whose namespace this process lacks.
pub(crate) struct UnheardAckHandler(pub(crate) Box<dyn Fn(NodeId, u64) + Send + Sync>);

impl fmt::Debug for UnheardAckHandler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UnheardAckHandler").finish_non_exhaustive()
    }
}

/// The queue to the delivery task of a namespace.
#[derive(Clone)]
pub(super) struct NamespaceQueue {
    sender: mpsc::Sender<DeliveryBatch>,
    unhandled: UnhandledBatches,
    /// `None` if the task needs every packet, because the namespace has recovery.
    filter: Option<PacketFilter>,
}

impl fmt::Debug for NamespaceQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NamespaceQueue").finish_non_exhaustive()
    }
}

impl NamespaceQueue {
    /// Whether the task would do nothing for this batch but answer its waiters. To wake the task
    /// for it would cost far more than this check.
    pub(super) fn can_skip(&self, batch: &[Delivery]) -> bool {
        let Some(filter) = self.filter.as_ref().filter(|_| self.unhandled.is_none()) else {
            return false;
        };
        batch.iter().all(|delivery| match &delivery.news {
            DeliveryEvent::Applied(_, Effect::SocketGone { .. }) => true,
            DeliveryEvent::Applied(
                _,
                effect @ (Effect::Packet(..)
                | Effect::Packets(..)
                | Effect::Notice { .. }
                | Effect::Ticket(..)),
            ) => !filter(effect),
            _ => false,
        })
    }

    /// Waits while the queue is full. Returns the batch if the delivery task has ended.
    pub(super) async fn send(&self, batch: Vec<Delivery>) -> Result<(), Vec<Delivery>> {
        self.sender.send(self.counted_batch(batch)).await.map_err(|unsent| unsent.0.batch)
    }

    fn counted_batch(&self, batch: Vec<Delivery>) -> DeliveryBatch {
        DeliveryBatch { batch, handled: self.unhandled.begin() }
    }
}

/// A node of the cluster, as the replicated state has it.
#[derive(Clone, Debug, PartialEq)]
pub struct Peer {
    pub owner: Owner,
    pub name: ByteString,
    /// `host:port` of its gRPC services.
    pub address: ByteString,
    pub status: NodeStatus,
}

/// The channels from the apply task to the rest of this process.
#[derive(Debug)]
pub(crate) struct ApplyOutputs {
    pub(super) me: NodeId,
    /// The boot number of this process's last registration. Each registration draws a new number,
    /// so another number belongs to an earlier registration or process.
    boot: AtomicU64,
    pub(crate) waiters: InFlightWaiters,
    pub(crate) call_waiters: CallWaiters,
    pub(crate) awaited_markers: AwaitedMarkers,
    pub(crate) history: LogHistory,
    pub(crate) own_packets: OwnPackets,
    pub(crate) packet_states: PacketStates,
    pub(crate) registration: RegistrationCell,
    peers: watch::Sender<Arc<[Peer]>>,
    /// All effects up to this log index are in the queues of the namespaces.
    handed_over: watch::Sender<u64>,
    /// The hasher has a fixed seed, because a simulation must repeat the order in which the
    /// namespaces are told.
    queues: Mutex<HashMap<Namespace, NamespaceQueue, FixedState>>,
    pub(crate) unheard_ack_handler: OnceLock<UnheardAckHandler>,
    /// How many departed sockets the state has ever listed.
    departures: watch::Sender<u64>,
    /// Why an entry could not be applied. This ends consensus, and openraft may only report a
    /// consequence of it.
    failure: OnceLock<String>,
    recent_reconnects: Mutex<RecentReconnects>,
    pub(crate) planted: Planted,
}

impl ApplyOutputs {
    pub(crate) fn new(me: NodeId) -> Self {
        Self {
            me,
            boot: AtomicU64::new(0),
            waiters: InFlightWaiters::default(),
            call_waiters: CallWaiters::default(),
            awaited_markers: AwaitedMarkers::default(),
            history: LogHistory::default(),
            own_packets: OwnPackets::default(),
            packet_states: PacketStates::default(),
            registration: RegistrationCell::default(),
            peers: watch::Sender::new(Arc::new([])),
            handed_over: watch::Sender::new(0),
            queues: Mutex::default(),
            unheard_ack_handler: OnceLock::new(),
            departures: watch::Sender::new(0),
            failure: OnceLock::new(),
            recent_reconnects: Mutex::default(),
            planted: Planted::default(),
        }
    }

    pub(crate) fn with_planted_bug(self, planted: Planted) -> Self {
        Self { planted, ..self }
    }

    /// Notes why consensus ends. Only the first cause counts.
    pub(crate) fn set_failure(&self, cause: String) {
        self.failure.get_or_init(|| cause);
    }

    /// Why consensus has ended. `otherwise` is the reason that openraft gives.
    pub(crate) fn failure(&self, otherwise: &impl ToString) -> String {
        self.failure.get().cloned().unwrap_or_else(|| otherwise.to_string())
    }

    pub(crate) fn recent_reconnects(&self) -> MutexGuard<'_, RecentReconnects> {
        self.recent_reconnects.locked()
    }

    pub(crate) fn set_boot(&self, boot: u64) {
        self.boot.store(boot, Ordering::Release);
    }

    /// Returns the deliveries of a namespace from now on. A second subscription replaces the
    /// first.
    pub(crate) fn subscribe(
        &self,
        namespace: Namespace,
    ) -> (mpsc::Receiver<DeliveryBatch>, UnhandledBatches) {
        // If the queue is full, the apply task waits, so that no delivery is lost.
        let (sender, receiver) = mpsc::channel(QUEUED_BATCHES);
        let unhandled = UnhandledBatches::default();
        let queue = NamespaceQueue { sender, unhandled: unhandled.clone(), filter: None };
        self.queues.locked().insert(namespace, queue);
        (receiver, unhandled)
    }

    /// Declares that a subscribed namespace needs only some packets.
    pub(crate) fn filter_packets(&self, namespace: &Namespace, filter: PacketFilter) {
        let mut queues = self.queues.locked();
        if let Some(queue) = queues.get_mut(namespace) {
            queue.filter = Some(filter);
        }
    }

    pub(crate) fn has_packet_filter(&self, namespace: &Namespace) -> bool {
        self.queue(namespace).is_some_and(|queue| queue.filter.is_some())
    }

    pub(crate) fn unsubscribe(&self, namespace: &Namespace) {
        self.queues.locked().remove(namespace);
    }

    pub(super) fn queues(&self) -> Vec<(Namespace, NamespaceQueue)> {
        let queues = self.queues.locked();
        queues.iter().map(|(name, queue)| (name.clone(), queue.clone())).collect()
    }

    pub(super) fn queue(&self, namespace: &Namespace) -> Option<NamespaceQueue> {
        let queues = self.queues.locked();
        queues.get(namespace).cloned()
    }

    /// The live incarnation of this node in `state`, if this process has registered it.
    pub(super) fn own_incarnation(&self, state: &State) -> Option<Incarnation> {
        let node = state.node(self.me)?;
        (node.up.boot == self.boot.load(Ordering::Acquire)).then(|| state.alive(self.me))?
    }

    pub(crate) fn watch_peers(&self) -> watch::Receiver<Arc<[Peer]>> {
        self.peers.subscribe()
    }

    pub(crate) fn watch_departures(&self) -> watch::Receiver<u64> {
        self.departures.subscribe()
    }

    /// Whether another node is registered and not declared dead.
    pub(crate) fn has_live_peer(&self) -> bool {
        let is_live = |peer: &Peer| peer.owner.node != self.me && peer.status != NodeStatus::Down;
        self.peers.borrow().iter().any(is_live)
    }

    pub(crate) fn count_live_nodes(&self) -> usize {
        self.peers.borrow().iter().filter(|peer| peer.status != NodeStatus::Down).count()
    }

    pub(crate) fn has_handed_over(&self, index: u64) -> bool {
        *self.handed_over.borrow() >= index
    }

    pub(crate) async fn wait_handed_over(&self, index: u64) {
        if !self.has_handed_over(index) {
            // `self` holds the sender, so the channel stays open.
            let _ = self.handed_over.subscribe().wait_for(|reached| *reached >= index).await;
        }
    }

    pub(super) fn publish_handed_over(&self, index: u64) {
        self.handed_over.send_replace(index);
    }

    pub(super) fn publish_peers(&self, state: &State) {
        let peers = state.nodes().map(|(node, row)| Peer {
            owner: Owner { node, incarnation: row.incarnation },
            name: row.up.name.clone(),
            address: row.up.address.clone(),
            status: row.status,
        });
        self.peers.send_replace(peers.collect());
    }

    pub(super) fn publish_departures(&self, end: u64) {
        self.departures.send_if_modified(|known| mem::replace(known, end) != end);
    }

    /// Only for `PlantedBug::DeliveryBeforeCommit`.
    pub(crate) fn deliver_before_commit(&self, origin: Owner, changes: &[Change]) {
        for change in changes {
            let Change::Packet(packet) = change else { continue };
            let Some(queue) = self.queue(&packet.namespace) else { continue };
            let effect = Effect::Packet(packet.clone(), origin);
            // A full queue drops the packet, which is acceptable for a planted bug.
            let event = DeliveryEvent::Applied(LogPosition::default(), effect);
            let _ = queue.sender.try_send(queue.counted_batch(vec![Delivery::of(event)]));
        }
    }

    /// Clears the registration, so that this process registers again. Called when it cannot tell
    /// whether its incarnation is still alive.
    pub(crate) fn register_again(&self) {
        self.registration.clear();
        self.fail_waiters(FailureCause::RegistersAgain);
    }

    /// Fails all callers that wait for the log, because this incarnation has ended.
    pub(crate) fn fail_waiters(&self, cause: FailureCause) {
        self.waiters.fail_all(cause);
        self.call_waiters.fail_all();
    }

    /// Sends [`DeliveryEvent::Opening`] to all namespaces, and waits until all have acted on it.
    /// Each namespace then proposes to reclaim its orphaned sockets, and proposes the sockets that
    /// the cluster does not know.
    pub(crate) async fn reclaim_sockets(&self) {
        let mut asked = Vec::new();
        for (_, queue) in self.queues() {
            let (waiter, receipt) = Receipt::pending();
            // A task that has ended has no sockets.
            if queue.send(vec![Delivery::awaited(DeliveryEvent::Opening, waiter)]).await.is_ok() {
                asked.push(receipt);
            }
        }
        for receipt in asked {
            // Without an answer, the task has ended meanwhile.
            let _ = receipt.await;
        }
    }

    /// Must be called after a snapshot has replaced the state. The effects of the skipped entries
    /// were not delivered.
    pub(crate) async fn snapshot_installed(&self, state: &State) {
        self.history.note_snapshot();
        self.publish_peers(state);
        self.publish_departures(state.departures_end());
        self.publish_handed_over(state.index());
        let live = self.own_incarnation(state);
        if self.registration.clear().is_some() {
            // This process has missed packets, so it must register again, under a new incarnation.
            self.fail_waiters(FailureCause::SkippedBySnapshot);
        } else if let Some(incarnation) = live {
            // The snapshot has this process's registration. Nothing was delivered to the process
            // before, so it has missed nothing.
            for (_, queue) in self.queues() {
                // A task that has ended has no sockets.
                let _ = queue.send(vec![Delivery::of(DeliveryEvent::Registered)]).await;
            }
            self.registration.begin(incarnation);
        }
    }
}
