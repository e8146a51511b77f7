//! Replicates the state of the cluster with raft, and gives all broadcasts one order.
//!
//! A change takes this path:
//!
//! 1. `proposals` queues it ([`ProposalQueue`]), and sends it to the leader together with others.
//! 2. The leader writes it to the log, and replicates it (`network`, `storage`).
//! 3. `apply` applies it to the [`State`] of every node, in the order of the log, and gives its
//!    effects to the delivery tasks of the namespaces.
//!
//! Read the modules in this order. Each builds on the earlier ones:
//!
//! 1. `config`, `base`: settings, receipts, the cluster's time, and the types for openraft.
//! 2. `network`: the messages, and the clients that call other nodes.
//! 3. `storage`: the log, the snapshots, and the node's identity.
//! 4. `apply`: the state machine.
//! 5. `parcels`: packets that travel beside the log.
//! 6. `proposals`: the queue and its task.
//! 7. `membership`: which nodes belong to the cluster, which vote, and which are alive.
//! 8. `lifecycle`: starts everything, serves the calls of other nodes, and drains.
//!
//! Only this module uses openraft's types.

mod apply;
mod base;
pub(crate) mod config;
mod lifecycle;
mod membership;
pub(crate) mod network;
mod parcels;
mod proposals;
mod storage;

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::service::Routes;
use tracing::{error, warn};

use crate::state::{Change, FeatureLevel, Incarnation, Namespace, NodeId, State};
use crate::util::lock::Lock as _;
use crate::util::ticks::sleep_about;
use apply::apply_outputs::PacketFilter;
use base::failure_cause::FailureCause;
pub(crate) use base::threads::OwnThreads;
use lifecycle::service::RaftService;
use membership::raft_shared::RaftShared;
use network::transfers::RECENT;
use parcels::Parcels;
use storage::Storage;

pub use apply::apply_outputs::Peer;
pub(crate) use apply::delivery_batch::UnhandledBatches;
pub(crate) use apply::delivery_batch::{Delivery, DeliveryBatch, DeliveryEvent};
pub(crate) use apply::log_history::{LogHistory, UnheardEmit};
pub(crate) use apply::packet_states::PacketState;
pub(crate) use apply::recent_reconnects::{NewSocket, RecentReconnects, ShownToken};
pub(crate) use base::cluster_clock::Clock;
pub(crate) use base::cluster_clock::system_clock;
pub(crate) use base::markers::{AwaitedMarker, AwaitedMarkers, Marker};
pub use base::planted::{ParcelBug, PlantedBug};
pub use base::receipt::{ChangeResult, ProposeError, Receipt, Waiter};
pub(crate) use lifecycle::inspect::inspect;
pub(crate) use lifecycle::inspect::last_entry;
pub(crate) use lifecycle::recover::RecoveredCluster;
pub(crate) use lifecycle::recover::recover;
pub use lifecycle::start::start_options::{Options, RaftStartError, Threads};
pub use lifecycle::stats::RaftStats;
pub use membership::SessionLimit;
pub(crate) use membership::health::{LinkState, OutOfService, PeerLinks, Sickness};
pub(crate) use membership::leader_watch::LeaderWatch;
pub use membership::member::role::Role;
pub use membership::member::status::Status;
pub use membership::operator_commands::GroupMember;
#[cfg(test)]
pub(crate) use membership::operator_commands::RemoveError;
pub(crate) use network::transfers::{CatchUp, MAX_EXTENSION};
pub(crate) use parcels::WantedPackets;
pub use parcels::{ParcelSettings, ParcelStats};
pub(crate) use proposals::Persistence;
pub use proposals::ProposalQueue;
pub use storage::MemoryDisk;

/// How often [`Raft::failed`] checks whether consensus still runs.
const FAILURE_POLL: Duration = Duration::from_millis(250);
/// A node that stops waits no longer for a write or a sync.
const HUNG_AT_STOP: Duration = Duration::from_secs(10);

const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// This node's part in the cluster.
#[derive(Debug)]
pub struct Raft {
    shared: Arc<RaftShared>,
    tasks: TaskTracker,
    stop: CancellationToken,
    handle: Handle,
    /// None if consensus shares the caller's threads.
    own_threads: Mutex<Option<OwnThreads>>,
}

impl Raft {
    /// The gRPC services of consensus. Serve them at the address of the node, on
    /// [`handle`](Self::handle).
    pub(crate) fn routes(&self) -> Routes {
        RaftService { shared: self.shared.clone(), stop: self.stop.clone() }.routes()
    }

    /// The runtime on which consensus runs.
    pub(crate) fn handle(&self) -> &Handle {
        &self.handle
    }

    pub fn proposals(&self) -> &ProposalQueue {
        &self.shared.proposals
    }

    /// The replicated state, as far as this node has applied it.
    ///
    /// If an entry is being applied, this waits for it, which never takes long. Drop the result
    /// soon: while anybody holds it, every row that changes must be copied.
    pub fn view(&self) -> Arc<State> {
        self.shared.view.load()
    }

    /// Reads the state without a copy of it. No entry can be applied while `read` runs.
    pub(crate) fn read_state<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        self.shared.view.read_state(read)
    }

    /// The last tenure whose end this node knows, and when the node has learnt of that end.
    pub(crate) fn ended_tenure(&self) -> Option<(u64, Instant)> {
        self.shared.view.ended_tenure()
    }

    pub(crate) fn note_ended_tenure(&self, number: u64) {
        self.shared.view.note_ended_tenure(number);
    }

    /// The cluster's feature level, as far as this node has applied the log. It never falls.
    pub(crate) fn feature_level(&self) -> FeatureLevel {
        self.shared.view.agreed_level().get()
    }

    /// The log index up to which changes are applied. A [`view`](Self::view) that is loaded later
    /// is at least as new.
    pub fn applied_index(&self) -> u64 {
        self.shared.view.index()
    }

    /// Subscribes to the changes that the delivery task of a namespace has to act on, in the order
    /// of the log.
    ///
    /// The queue is bounded: while it is full, no entry is applied. A second subscription replaces
    /// the first. The counter says how many batches the task has not finished.
    pub(crate) fn deliveries(
        &self,
        namespace: Namespace,
    ) -> (mpsc::Receiver<DeliveryBatch>, UnhandledBatches) {
        self.shared.outputs.subscribe(namespace)
    }

    /// Declares that a subscribed namespace needs only the packets that pass `filter`, and can
    /// redeem tickets. Only then this node puts packets of the namespace into parcels.
    pub(crate) fn filter_packets(&self, namespace: &Namespace, filter: PacketFilter) {
        self.shared.outputs.filter_packets(namespace, filter);
    }

    /// Calls `handler` with the sender and the key of each packet with an ack whose namespace has
    /// no delivery task here. Only the first call has an effect.
    pub(crate) fn on_unheard_ack(&self, handler: impl Fn(NodeId, u64) + Send + Sync + 'static) {
        let handler = apply::apply_outputs::UnheardAckHandler(Box::new(handler));
        self.shared.outputs.unheard_ack_handler.get_or_init(|| handler);
    }

    /// Whether large entries or parcels are on their way, for which changes have to wait. Without a
    /// lease, they are not the reason.
    pub(crate) fn is_transferring(&self) -> bool {
        self.shared.client_pool.transfers.log.has_moved_within(RECENT)
            && self.shared.member_state.lease().is_held(Instant::now())
    }

    /// Asks for the state at the log position of a packet that this node is about to propose.
    pub(crate) fn request_packet_state(&self, packet: &crate::state::Packet) -> PacketState {
        self.shared.outputs.packet_states.request(packet)
    }

    pub(crate) fn history(&self) -> &LogHistory {
        &self.shared.outputs.history
    }

    /// Tells the history of a packet that this node has delivered without the log.
    pub(crate) fn note_unlogged_packet(&self, packet: &crate::state::Packet) {
        self.history().add_unlogged(&self.shared.view, packet, || self.now_ms());
    }

    /// The calls of `reconnect` that this node has applied lately.
    pub(crate) fn recent_reconnects(&self) -> std::sync::MutexGuard<'_, RecentReconnects> {
        self.shared.outputs.recent_reconnects()
    }

    pub(crate) fn parcels(&self) -> &Parcels {
        &self.shared.parcels
    }

    /// How much later than its lease ends the leader declares a silent node dead.
    pub(crate) fn stall_grace(&self) -> Duration {
        self.shared.stall_grace()
    }

    pub fn parcel_stats(&self) -> ParcelStats {
        self.shared.parcels.stats()
    }

    /// Ends the subscription of a namespace.
    pub(crate) fn unsubscribe(&self, namespace: &Namespace) {
        self.shared.outputs.unsubscribe(namespace);
    }

    /// The status of this node in the cluster. A node can be declared dead and become ready again
    /// between two looks at the status. Compare its [`incarnation`](Self::incarnation) to notice
    /// this.
    pub fn status(&self) -> watch::Receiver<Status> {
        self.shared.member_state.watch_status()
    }

    /// All nodes that have ever registered, including dead ones.
    pub(crate) fn peers(&self) -> watch::Receiver<Arc<[Peer]>> {
        self.shared.outputs.watch_peers()
    }

    /// Changes when there are more [departed sockets](State::departed) that an application must be
    /// told of.
    pub(crate) fn departures(&self) -> watch::Receiver<u64> {
        self.shared.outputs.watch_departures()
    }

    pub fn node_id(&self) -> NodeId {
        self.shared.me
    }

    /// The cluster's time, by which changes are stamped. In milliseconds since the Unix epoch.
    pub(crate) fn now_ms(&self) -> u64 {
        self.shared.clock.now_ms()
    }

    /// Whether the cluster's time is certain enough to remove what has expired. It is not for a
    /// while after a jump forward.
    pub(crate) fn allows_expiry(&self) -> bool {
        self.shared.clock.allows_expiry()
    }

    /// Whether the cluster has a feature level at which nodes serve.
    pub(crate) fn has_floor_level(&self) -> bool {
        self.feature_level() >= FeatureLevel::FLOOR
    }

    /// The clock for times that other systems write or read, such as those in tokens.
    ///
    /// The cluster's time overrules this machine's clock only if most clocks stand behind it. Of
    /// two clocks, either may be wrong.
    pub(crate) fn calendar(&self) -> Clock {
        let (clock, shared) = (self.shared.clock.clone(), Arc::downgrade(&self.shared));
        let has_majority =
            move || shared.upgrade().is_some_and(|shared| shared.members().len() > 2);
        Arc::new(move || clock.calendar_ms(&has_majority))
    }

    /// The id of the cluster, the same on all its nodes. None until this node has a cluster.
    pub fn cluster_id(&self) -> Option<u64> {
        let cluster = self.shared.client_pool.cluster();
        (cluster != 0).then_some(cluster)
    }

    /// Ends consensus, as a failed disk does.
    #[cfg(test)]
    pub(crate) async fn fail(&self) {
        // `failed` returns the reason.
        let _ = self.shared.consensus.shutdown().await;
    }

    /// Makes this node register again, as if the cluster had declared it dead.
    #[cfg(test)]
    pub(crate) fn register_again(&self) {
        self.shared.outputs.register_again();
    }

    /// The number of this registration. None while the node is not registered.
    pub fn incarnation(&self) -> Option<Incarnation> {
        self.shared.outputs.registration.get().live
    }

    /// The [`status`](Self::status), but `Fenced` as soon as the lease has run out.
    pub(crate) fn current_status(&self) -> Status {
        self.shared.member_state.status_at(Instant::now())
    }

    /// For how much longer the leader will certainly not declare this node dead.
    pub(crate) fn lease_left(&self) -> Duration {
        self.shared.member_state.lease().until().saturating_duration_since(Instant::now())
    }

    /// Whether this node may choose the receivers of a direct packet by its [`view`](Self::view).
    /// Otherwise it must send the packet to every live node.
    ///
    /// True while the node holds its lease, and has applied everything that the leader's log had
    /// when the lease was renewed. The view may still lack changes that were committed since.
    pub(crate) fn is_fresh(&self) -> bool {
        let lease = self.shared.member_state.lease();
        lease.is_held(Instant::now()) && self.shared.view.index() >= lease.log_end()
    }

    /// Resolves once the effects of all entries up to `index` are in the queues of the namespaces,
    /// or were skipped by a snapshot.
    pub(crate) async fn handed_over(&self, index: u64) {
        self.shared.outputs.wait_handed_over(index).await;
    }

    pub(crate) fn awaited_markers(&self) -> &AwaitedMarkers {
        &self.shared.outputs.awaited_markers
    }

    /// Whether [`handed_over`](Self::handed_over) would resolve at once.
    pub(crate) fn has_handed_over(&self, index: u64) -> bool {
        self.shared.outputs.has_handed_over(index)
    }

    pub fn voters(&self) -> Vec<NodeId> {
        let membership =
            self.shared.consensus.server_metrics().borrow_watched().membership_config.clone();
        membership.voter_ids().collect()
    }

    /// The leader, as far as this node knows.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.shared.known_leader.borrow().id()
    }

    /// A watch that resolves when the [`leader`](Self::leader) changes.
    pub(crate) fn leader_watch(&self) -> LeaderWatch {
        LeaderWatch(self.shared.known_leader.clone())
    }

    /// Resolves with the reason when consensus cannot go on, for example because the disk has
    /// failed.
    ///
    /// This polls, because openraft's metrics change with every entry, and would wake a waiting
    /// task each time.
    pub(crate) async fn failed(&self) -> String {
        let metrics = self.shared.consensus.metrics();
        loop {
            let state = metrics.borrow_watched().running_state.clone();
            if let Err(error) = state {
                let reason = self.shared.storage.explain(self.shared.outputs.failure(&error));
                error!(reason, "consensus has failed");
                return reason;
            }
            sleep_about(FAILURE_POLL).await;
        }
    }

    /// Ends consensus on this node. Changes that [`drain`](Self::drain) has not waited for may or
    /// may not be committed.
    pub(crate) async fn stop(&self) {
        self.stop.cancel();
        self.tasks.close();
        let is_hung = self.shared.disk.hangs_for(HUNG_AT_STOP).await;
        if !is_hung {
            self.tasks.wait().await;
        }
        self.shared.proposals.abandon();
        self.shared.outputs.fail_waiters(FailureCause::ConsensusStopped);
        if is_hung {
            warn!("the disk hangs, so this node stops without closing its log");
            return self.abort();
        }
        if let Err(error) = self.shared.consensus.shutdown().await {
            warn!(%error, "could not shut down consensus");
        }
        self.shared.client_pool.senders.stop();
        if let Some(threads) = self.take_threads() {
            // The tasks that replicate the log end with these threads.
            let ended = tokio::task::spawn_blocking(|| threads.shutdown(STOP_TIMEOUT));
            if ended.await.is_err() {
                warn!("could not shut down the consensus threads");
            }
        }
        // The tasks of consensus end a moment later, and the last one closes the log.
        let released = self.shared.log_released.cancelled();
        if tokio::time::timeout(STOP_TIMEOUT, released).await.is_err() {
            warn!("the raft log was not closed in time");
        } else if let Err(error) = self.sync_closed_log().await {
            warn!(%error, "could not sync the raft log, so a reboot deletes the data of this node");
        }
    }

    /// Lets data that was written with `os` survive a reboot.
    async fn sync_closed_log(&self) -> io::Result<()> {
        let storage = self.shared.storage.clone();
        if !matches!(storage, Storage::Directory { durability: config::Durability::Os, .. }) {
            return Ok(());
        }
        // A late call of another node must not write the identity at the same time.
        let _identity = self.shared.identity.lock().await;
        let (sender, synced) = oneshot::channel();
        // The disk may hang, and a runtime that ends would wait for a thread of its pool.
        std::thread::Builder::new().spawn(move || sender.send(storage.mark_synced()))?;
        tokio::time::timeout(HUNG_AT_STOP, synced).await?.map_err(io::Error::other)?
    }

    /// Ends consensus at once, as a crash would.
    pub(crate) fn abort(&self) {
        self.stop.cancel();
        self.shared.client_pool.senders.stop();
        // This may run on an async runtime, where it must not block until the threads end.
        if let Some(threads) = self.take_threads() {
            threads.shutdown_background();
        }
    }

    fn take_threads(&self) -> Option<OwnThreads> {
        self.own_threads.locked().take()
    }
}

impl Drop for Raft {
    fn drop(&mut self) {
        self.abort();
    }
}

impl Raft {
    /// Whether no other node is a member of the cluster, and only this process can admit one. The
    /// check is cheap if the answer is no.
    pub(crate) fn is_single_node(&self) -> bool {
        self.shared.single_node.is_only_member() && !self.shared.outputs.has_live_peer()
    }

    /// Whether this node may deliver `change`, a packet, without the log. All of these must hold:
    ///
    /// - The node is a [single node](Self::is_single_node) and its proposal queue is open.
    /// - No change is queued or in flight, and the effects of earlier changes are in the queues of
    ///   the namespaces. The caller must check that the delivery task has handled them.
    /// - The state does not keep the packet for clients that recover their connection.
    pub(crate) fn can_skip_log(&self, change: &Change) -> bool {
        let is_kept = match change {
            Change::Packet(packet) => {
                self.shared.view.read_state(|state| state.keeps_packets_of(&packet.namespace))
            }
            _ => true,
        };
        !is_kept
            && self.is_single_node()
            && self.incarnation().is_some()
            && self.shared.proposals.is_idle_and_accepts(change)
    }
}

#[cfg(test)]
mod tests;
