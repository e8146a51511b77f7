//! The adapter of one namespace on one node. This file has its state. Its operations are in:
//!
//! - `sockets`: proposes new sockets, joins and leaves, and the ends of sockets.
//! - `early_rooms`: lets a worker's join or leave count before its commit.
//! - `matching_joins`: remembers the joins of many sockets until they are applied.
//! - `emits`: sends a packet through the log or directly, and queues the ack of a handler behind it.
//! - `local_replies`: delivers a packet for one socket of this node without the log.
//! - `direct_routes`: chooses the nodes that get a direct packet.
//! - `direct_order`: holds changes back until earlier direct packets have arrived.
//! - `lag_checks`: finds out which end of a link delays direct packets.
//! - `fan_out`: puts a packet into the outboxes of this node.
//! - `probes`: waits until the other nodes have applied this node's changes.
//! - `watchers`: sends the list of a room's members to a new watcher.

mod direct_order;
mod direct_routes;
pub(super) mod early_rooms;
pub(super) mod emits;
pub(super) mod fan_out;
mod lag_checks;
mod local_replies;
mod matching_joins;
pub(super) mod probes;
pub(super) mod sockets;
mod watchers;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use arc_swap::ArcSwap;
use bytestring::ByteString;
use tokio::sync::mpsc;

use super::acks::pending_packets::PendingPackets;
use super::cluster::Cluster;
use super::delivery_queues::InboundBroadcast;
use super::local::Local;
use super::local::connecting::ConnectingMap;
use super::local::phase::Phase;
use super::local::recipient::Recipient;
use super::local::room_membership::Plane;
use super::observer::SocketChange;
use super::packets::emit_flags::DeliveryMode;
use super::packets::encoded::Encoded;
use super::packets::encoder::Encoder;
use super::packets::projection::Projection;
use super::recovery::offsets::Stamper;
use super::recovery::{Recovery, RecoveryConfig, WindowLimit};
use super::tickets::Redeemer;
use crate::protocol::socketio::Payload;
use crate::protocol::socketio::codec::Kind;
use crate::raft::{Receipt, UnhandledBatches};
use crate::state::{Change, Namespace, NodeId, SocketId, State, Target};
use crate::util::lock::Lock as _;
use matching_joins::MatchingJoins;

type LastRoomsListener = Box<dyn Fn(SocketId, Vec<ByteString>) + Send + Sync>;

/// The adapter of one namespace on this node.
///
/// A thread that needs several locks takes them in this order:
///
/// 1. `group` of the proposal queue, which `ProposalQueue::together` holds
/// 2. `delivery_lock`, and then `last_replies`
/// 3. `delivered` of the recovery
/// 4. `connecting`
/// 5. `pending_packets`
/// 6. a shard of `local`
/// 7. the member counts of a room watcher (`RoomEventWatcher` or `Projection`), and then the locks
///    of a projector
/// 8. an outbox, the hashes of `local`, the pending acks of a socket, the ack collectors, the postponed ends, the replay
///    cache, the contents of the proposal queue, or `own` of a socket in `server/`, which
///    [`restore`](super::SocketHandler::restore) takes
///
/// The callback of a refused change runs at once. So if a change is proposed under `connecting`,
/// its callback must not take locks 1 to 4.
pub struct Adapter {
    pub(super) name: Namespace,
    pub(super) mode: DeliveryMode,
    pub(super) local: Local,
    /// Sockets whose `SocketUp` or `SocketClaim` is not committed yet. This lock also orders the
    /// connect, the reclaim and the end of a socket.
    connecting: Mutex<ConnectingMap>,
    pub(super) recovery: Option<Recovery>,
    next_ack_id: AtomicU64,
    /// The log index of the last ticket whose wanted packets the delivery task has chosen.
    pub(super) fetched_index: AtomicU64,
    /// The highest log index for which `Cluster::wait_until_delivered` has succeeded.
    delivered_index: AtomicU64,
    /// See `SocketUp::parent`.
    parent_key: AtomicU64,
    pub(super) pending_packets: PendingPackets,
    matching_joins: Arc<MatchingJoins>,
    /// How many sockets have listeners for outgoing events. Usually 0.
    sockets_with_listeners: AtomicUsize,
    /// Projectors, which replace packets to certain rooms by other packets. Usually none.
    pub(super) projections: ArcSwap<Vec<Arc<Projection>>>,
    /// Called in the delivery task with each local socket whose session has changed.
    pub(super) session_listener: OnceLock<Box<dyn Fn(SocketId) + Send + Sync>>,
    /// Called in the delivery task with a local socket and its rooms, just before its disconnect.
    pub(super) last_rooms_listener: OnceLock<LastRoomsListener>,
    /// The log index that the other nodes have confirmed. Held while a probe is on its way.
    confirmed_index: tokio::sync::Mutex<u64>,
    pub(super) is_retired: AtomicBool,
    pub(super) inbound: mpsc::Sender<InboundBroadcast>,
    pub(super) unhandled: UnhandledBatches,
    /// Held by the thread that acts on a committed change or packet, so that these are handled one
    /// after the other. See "Without the log" in [`emits`].
    pub(super) delivery_lock: Mutex<()>,
    /// The sequence number of the last local reply, by the id of the worker's process.
    last_replies: Mutex<BTreeMap<u64, u64>>,
    pub(super) cluster: Arc<Cluster>,
}

impl Adapter {
    /// `inbound` is the queue in which broadcasts of other nodes wait for the delivery task.
    pub(super) fn new(
        cluster: Arc<Cluster>,
        name: Namespace,
        mode: DeliveryMode,
        recovery: Option<(RecoveryConfig, WindowLimit)>,
        inbound: mpsc::Sender<InboundBroadcast>,
        unhandled: UnhandledBatches,
    ) -> Arc<Self> {
        let local = Local::new(cluster.shards)
            .with_session_keys(cluster.raft.view().session_keys())
            .with_history(name.clone(), cluster.ended_sockets.clone());
        Arc::new(Self {
            name,
            mode,
            local,
            connecting: Mutex::default(),
            recovery: recovery.map(|(config, limit)| Recovery::new(config, limit)),
            next_ack_id: AtomicU64::new(0),
            fetched_index: AtomicU64::new(0),
            delivered_index: AtomicU64::new(0),
            parent_key: AtomicU64::new(0),
            pending_packets: PendingPackets::default(),
            matching_joins: Arc::default(),
            sockets_with_listeners: AtomicUsize::new(0),
            projections: ArcSwap::default(),
            session_listener: OnceLock::new(),
            last_rooms_listener: OnceLock::new(),
            confirmed_index: tokio::sync::Mutex::new(0),
            is_retired: AtomicBool::new(false),
            inbound,
            unhandled,
            delivery_lock: Mutex::default(),
            last_replies: Mutex::default(),
            cluster,
        })
    }

    pub(crate) fn name(&self) -> &Namespace {
        &self.name
    }

    pub(crate) fn view(&self) -> Arc<State> {
        self.cluster.view()
    }

    pub(crate) fn cluster(&self) -> &Arc<Cluster> {
        &self.cluster
    }

    pub(crate) fn encoder(&self) -> &Encoder {
        self.cluster.encoder()
    }

    /// The settings of the namespace's recovery, if it has one.
    pub(crate) fn recovery(&self) -> Option<&RecoveryConfig> {
        self.recovery.as_ref().map(|recovery| &recovery.config)
    }

    pub(crate) fn has_delivery(
        &self,
        mode: DeliveryMode,
        recovery: Option<(RecoveryConfig, WindowLimit)>,
    ) -> bool {
        self.mode == mode && self.recovery.as_ref().map(|it| (it.config, it.limit)) == recovery
    }

    /// Call this before the first socket.
    pub(crate) fn set_parent_key(&self, key: u64) {
        self.parent_key.store(key, Ordering::Relaxed);
    }

    /// `None` without recovery.
    pub(crate) fn window_limit(&self) -> Option<WindowLimit> {
        self.recovery.as_ref().map(|recovery| recovery.limit)
    }

    /// This adapter, or the one that replaced it after it was [retired](Cluster::retire).
    /// Creates the replacement if there is none, for calls that need a delivery task.
    pub(crate) fn current_or_create(self: &Arc<Self>) -> Arc<Self> {
        if self.is_retired.load(Ordering::Acquire) {
            let recovery = self.recovery.as_ref().map(|it| (it.config, it.limit));
            self.cluster.adapter_with_window(&self.name, self.mode, recovery)
        } else {
            self.clone()
        }
    }

    /// Like [`current_or_create`](Self::current_or_create), but returns the retired adapter if it
    /// has no replacement. Such an adapter has no sockets, and can still propose changes and send
    /// to other nodes.
    pub(crate) fn current_or_retired<'a>(self: &'a Arc<Self>) -> Cow<'a, Arc<Self>> {
        if self.is_retired.load(Ordering::Acquire)
            && let Some(replacement) = self.cluster.find_adapter(&self.name)
        {
            return Cow::Owned(replacement);
        }
        Cow::Borrowed(self)
    }

    /// Sets whether the socket's [handler](super::SocketHandler) is called for each event that is
    /// queued for the socket.
    pub(crate) fn set_outgoing_listeners(&self, recipient: &Recipient, has_listeners: bool) {
        // A socket that has ended must not be counted, because nothing would subtract it again.
        let has_listeners = has_listeners && recipient.phase() != Phase::Gone;
        match (recipient.set_has_outgoing_listeners(has_listeners), has_listeners) {
            (false, true) => self.sockets_with_listeners.fetch_add(1, Ordering::Relaxed),
            (true, false) => self.sockets_with_listeners.fetch_sub(1, Ordering::Relaxed),
            (false, false) | (true, true) => return,
        };
    }

    /// Sets the function that learns which sockets have a changed session. It must not wait. Only
    /// the first call has an effect.
    pub(crate) fn on_session_change(&self, listener: impl Fn(SocketId) + Send + Sync + 'static) {
        self.session_listener.get_or_init(|| Box::new(listener));
    }

    /// The same for the rooms that a socket has when a change disconnects it.
    pub(crate) fn on_last_rooms(
        &self,
        listener: impl Fn(SocketId, Vec<ByteString>) + Send + Sync + 'static,
    ) {
        self.last_rooms_listener.get_or_init(|| Box::new(listener));
    }

    pub(crate) fn node_id(&self) -> NodeId {
        self.cluster.raft.node_id()
    }

    /// This node's sockets that match `target` for direct packets.
    pub(crate) fn local_sockets(&self, target: &Target) -> Vec<SocketId> {
        self.local.matching(target, Plane::Direct)
    }

    /// The same as [`local_sockets`](Self::local_sockets), as recipients.
    pub(crate) fn local_recipients(&self, target: &Target) -> Vec<Arc<Recipient>> {
        let mut recipients = Vec::new();
        self.local.visit(target, Plane::Direct, |recipient| recipients.push(recipient.clone()));
        recipients
    }

    pub(crate) fn local_count(&self) -> usize {
        self.local.count()
    }

    pub(crate) fn local_recipient(&self, id: &SocketId) -> Option<Arc<Recipient>> {
        self.local.get(id)
    }

    /// To be held while acting on a committed change or packet.
    pub(super) fn delivery_lock(&self) -> MutexGuard<'_, ()> {
        self.delivery_lock.locked()
    }

    pub(super) fn stamper(&self) -> Stamper<'_> {
        Stamper::new(self.recovery.as_ref(), &self.local, &self.cluster.raft)
    }

    pub(super) fn redeemer(&self) -> Redeemer<'_> {
        let has_projector = !self.projections.load().is_empty();
        Redeemer {
            namespace: &self.name,
            local: &self.local,
            raft: &self.cluster.raft,
            has_projector,
        }
    }

    pub(super) fn propose(&self, change: Change) -> Receipt {
        self.cluster.raft.proposals().enqueue(change)
    }

    pub(super) fn report_change(&self, socket: &SocketId, change: SocketChange<'_>) {
        self.cluster.observer.tell(|observer| {
            if let Some(recipient) = self.local.get(socket) {
                observer.handle_change(&self.name, &recipient, change);
            }
        });
    }

    /// Whether any socket has listeners for outgoing events.
    pub(super) fn any_outgoing_listeners(&self) -> bool {
        self.sockets_with_listeners.load(Ordering::Relaxed) > 0
    }

    pub(super) fn encode(&self, kind: Kind, id: Option<u64>, payload: &Payload) -> Arc<Encoded> {
        self.encoder().packet(kind, &self.name, id, payload)
    }

    pub(super) fn connecting(&self) -> MutexGuard<'_, ConnectingMap> {
        self.connecting.locked()
    }
}

#[cfg(test)]
mod tests;
