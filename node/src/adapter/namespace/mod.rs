//! The adapter of one namespace on one node: emits, joins, leaves and disconnects.
//!
//! A direct emit goes to the local outboxes at once. It also goes to the nodes on which the
//! replicated state has a matching socket, or to all live nodes while this node cannot prove that
//! its view is fresh. The message carries the sender's applied index, and the receiver delivers it
//! only after it has applied everything up to there.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use arc_swap::ArcSwap;
use tokio::sync::mpsc;

use super::acks::Requester;
use super::acks::ack_collectors::AnswersFuture;
use super::acks::ack_order::PendingPackets;
use super::cluster::{AckReport, Cluster};
use super::local::phase::Phase;
use super::local::recipient::Recipient;
use super::local::room_events::{RoomEvent, RoomEventWatcher};
use super::local::{Local, Plane};
use super::new_sockets::ConnectingMap;
use super::packets::encoded::Encoded;
use super::packets::encoder::Encoder;
use super::packets::projection::{Outgoing, Projection};
use super::recovery::{Recovery, RecoveryConfig};
use crate::peers::{Broadcast, Message};
use crate::raft::{Receipt, UnhandledBatches};
use crate::socketio::Payload;
use crate::socketio::codec::Kind;
use crate::state::{Change, Namespace, NodeId, Packet, Rooms, SocketId, State, Target};

/// How packets of a namespace travel, unless the flags of an emit say otherwise.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DeliveryMode {
    /// Through the raft log: all clients see one order, and no committed packet is lost.
    #[default]
    Replicated,
    /// Directly to the nodes that have a matching socket: at most once, and in order for each
    /// sender.
    Direct,
}

/// How one emit travels.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EmitFlags {
    /// Use direct delivery, also in a replicated namespace.
    pub direct: bool,
    /// Drop the packet for clients that cannot take it now. Implies direct delivery.
    pub volatile: bool,
    /// Send only to sockets of this node. Implies direct delivery.
    pub local: bool,
    /// This packet alone is no reason to compress the HTTP response that contains it.
    pub uncompressed: bool,
}

/// The adapter of one namespace on this node.
pub struct Adapter {
    pub(super) name: Namespace,
    pub(super) mode: DeliveryMode,
    pub(super) local: Local,
    /// Sockets whose `SocketUp` or `SocketClaim` is not committed yet. The delivery task removes
    /// them.
    connecting: Mutex<ConnectingMap>,
    pub(super) recovery: Option<Recovery>,
    next_ack_id: AtomicU64,
    pub(super) pending_packets: PendingPackets,
    /// How many sockets have listeners for outgoing events. Usually 0.
    sockets_with_listeners: AtomicUsize,
    /// Projectors, which replace packets to certain rooms by other packets. Usually none.
    pub(super) projections: ArcSwap<Vec<Arc<Projection>>>,
    pub(super) is_retired: AtomicBool,
    pub(super) inbound: mpsc::Sender<(NodeId, Broadcast)>,
    pub(super) unhandled: UnhandledBatches,
    /// Held by the thread that acts on a committed change or packet, so that these are handled one
    /// after the other. See [`without_log`](super::without_log).
    pub(super) delivery_lock: Mutex<()>,
    pub(super) cluster: Arc<Cluster>,
}

impl Adapter {
    /// `inbound` is the queue in which broadcasts of other nodes wait for the delivery task.
    pub(super) fn new(
        cluster: Arc<Cluster>,
        name: Namespace,
        mode: DeliveryMode,
        recovery: Option<RecoveryConfig>,
        inbound: mpsc::Sender<(NodeId, Broadcast)>,
        unhandled: UnhandledBatches,
    ) -> Arc<Self> {
        let local =
            Local::new(cluster.shards).with_session_keys(cluster.raft.view().session_keys());
        Arc::new(Self {
            name,
            mode,
            local,
            connecting: Mutex::default(),
            recovery: recovery.map(Recovery::new),
            next_ack_id: AtomicU64::new(0),
            pending_packets: PendingPackets::default(),
            sockets_with_listeners: AtomicUsize::new(0),
            projections: ArcSwap::default(),
            is_retired: AtomicBool::new(false),
            inbound,
            unhandled,
            delivery_lock: Mutex::default(),
            cluster,
        })
    }

    pub fn name(&self) -> &Namespace {
        &self.name
    }

    pub fn view(&self) -> Arc<State> {
        self.cluster.view()
    }

    pub fn cluster(&self) -> &Arc<Cluster> {
        &self.cluster
    }

    pub fn encoder(&self) -> &Encoder {
        self.cluster.encoder()
    }

    /// This adapter, or the one that replaced it after it was [retired](Cluster::retire).
    pub fn current(self: &Arc<Self>) -> Arc<Self> {
        if self.is_retired.load(Ordering::Acquire) {
            self.cluster.adapter(&self.name, self.mode)
        } else {
            self.clone()
        }
    }

    /// Sets whether the socket's [handler](super::SocketHandler) is called for each event that is
    /// queued for the socket.
    pub fn set_outgoing_listeners(&self, recipient: &Recipient, has_listeners: bool) {
        // A socket that has ended must not be counted, because nothing would subtract it again.
        let has_listeners = has_listeners && recipient.phase() != Phase::Gone;
        match (recipient.set_has_outgoing_listeners(has_listeners), has_listeners) {
            (false, true) => self.sockets_with_listeners.fetch_add(1, Ordering::Relaxed),
            (true, false) => self.sockets_with_listeners.fetch_sub(1, Ordering::Relaxed),
            (false, false) | (true, true) => return,
        };
    }

    pub fn node_id(&self) -> NodeId {
        self.cluster.raft.node_id()
    }

    /// Ends a socket of this node. Its client cannot recover it.
    pub fn leave_namespace(&self, recipient: &Recipient) {
        let socket = recipient.id;
        self.end(recipient, Change::SocketGone { socket, claim: recipient.claim });
    }

    /// Removes a socket from this node, and proposes `end`, the change that ends or detaches it.
    pub(super) fn end(&self, recipient: &Recipient, end: Change) {
        let mut connecting = self.connecting();
        let was_connecting = connecting.remove(&(recipient.id, recipient.claim)).is_some();
        let was_connected = (Phase::Connected..Phase::Rejected).contains(&recipient.phase());
        recipient.advance(Phase::Gone);
        // The end is urgent only if clients can recover sockets: then the cluster must know at once
        // that this socket has ended or is free.
        let is_deferrable = self.recovery.is_none();
        if was_connecting {
            // If its `SocketUp` is still deferred, the cluster never learns of the socket.
            if !(self.accepts_early() && self.cluster.raft.proposals().withdraw(recipient.id)) {
                self.cluster.end_socket(end, is_deferrable);
            }
        } else if was_connected {
            self.cluster.end_socket(end, is_deferrable);
        }
        drop(connecting);
        self.local.remove_recipient(recipient);
        self.set_outgoing_listeners(recipient, false);
        for requester in recipient.take_pending_acks() {
            self.cluster.report_ack(requester, AckReport::Answer(None));
        }
    }

    pub fn join(self: &Arc<Self>, socket: SocketId, rooms: Rooms) -> Receipt {
        self.propose_rooms(socket, rooms, true)
    }

    pub fn leave(self: &Arc<Self>, socket: SocketId, rooms: Rooms) -> Receipt {
        self.propose_rooms(socket, rooms, false)
    }

    fn propose_rooms(self: &Arc<Self>, socket: SocketId, rooms: Rooms, joins: bool) -> Receipt {
        self.local.begin_call(&socket, &rooms, joins);
        let (waiter, receipt) = Receipt::pending();
        let called = (self.clone(), rooms.clone());
        let waiter = waiter.then(move |_answer| called.0.local.end_call(&socket, &called.1));
        let change =
            if joins { Change::Join { socket, rooms } } else { Change::Leave { socket, rooms } };
        self.cluster.raft.proposals().propose_with(change, waiter);
        receipt
    }

    /// This node's sockets that match `target` for direct packets.
    pub fn local_sockets(&self, target: &Target) -> Vec<SocketId> {
        self.local.matching(target, Plane::Direct)
    }

    /// The same as [`local_sockets`](Self::local_sockets), as recipients.
    pub fn local_recipients(&self, target: &Target) -> Vec<Arc<Recipient>> {
        let mut recipients = Vec::new();
        self.local.visit(target, Plane::Direct, |recipient| recipients.push(recipient.clone()));
        recipients
    }

    pub(crate) fn local_count(&self) -> usize {
        self.local.count()
    }

    pub fn local_recipient(&self, id: &SocketId) -> Option<Arc<Recipient>> {
        self.local.get(id)
    }

    /// Calls `listener` for each change in this node's rooms from now on, in order, in a task of
    /// its own.
    pub fn watch_rooms(&self, listener: impl Fn(RoomEvent) + Send + Sync + 'static) {
        self.watch_rooms_and_drops(listener, || {});
    }

    /// The same. If the listener was so slow that events were dropped, calls `on_dropped` once it
    /// has caught up.
    pub(crate) fn watch_rooms_and_drops(
        &self,
        listener: impl Fn(RoomEvent) + Send + Sync + 'static,
        on_dropped: impl Fn() + Send + 'static,
    ) {
        let (watcher, run_listener) = RoomEventWatcher::new(Box::new(listener), on_dropped);
        self.local.watch(watcher);
        self.cluster.spawn(run_listener);
    }

    pub fn join_matching(self: &Arc<Self>, target: Target, rooms: Rooms) -> Receipt {
        self.propose_joins(Change::JoinMatching {
            namespace: self.name.clone(),
            target: target.into(),
            rooms,
        })
    }

    pub fn leave_matching(&self, target: Target, rooms: Rooms) -> Receipt {
        self.propose(Change::LeaveMatching {
            namespace: self.name.clone(),
            target: target.into(),
            rooms,
        })
    }

    /// Disconnects all sockets that match `target`, in order with the packets. If the change is
    /// refused, this node still disconnects its own sockets.
    pub fn disconnect_matching(self: &Arc<Self>, target: Target, close: bool) -> Receipt {
        let (waiter, receipt) = Receipt::pending();
        let (adapter, mine) = (self.clone(), target.clone());
        // Only sockets that exist now are disconnected, not those that connect before the change is
        // committed.
        let unknown = self.unknown_sockets(&target);
        let waiter = waiter.then(move |answer| {
            if matches!(answer, Err(error) if error.is_final()) {
                for id in adapter.local.matching(&mine, Plane::Direct) {
                    adapter.disconnect_local(&id, close);
                }
                return;
            }
            for id in unknown {
                if adapter.connecting().contains_key(&(id, 0)) {
                    adapter.disconnect_local(&id, close);
                }
            }
        });
        let change = Change::DisconnectMatching {
            namespace: self.name.clone(),
            target: target.into(),
            close,
        };
        self.cluster.raft.proposals().propose_with(change, waiter);
        receipt
    }

    /// Sends an event to all sockets that match `target`.
    pub fn emit(self: &Arc<Self>, target: Target, payload: Payload, flags: EmitFlags) -> Receipt {
        if self.is_direct(flags) {
            self.emit_direct(target, payload, flags, None);
            return Receipt::at_once();
        }
        self.send_packet(self.packet(target, payload, flags, None))
    }

    /// Sends an event that each recipient answers with an ack.
    pub fn emit_with_ack(
        self: &Arc<Self>,
        target: Target,
        payload: Payload,
        flags: EmitFlags,
    ) -> (Receipt, AnswersFuture) {
        let (key, collector) = self.cluster.ack_collectors.open();
        if self.is_direct(flags) {
            self.emit_direct(target, payload, flags, Some(key));
            return (Receipt::at_once(), collector);
        }
        (self.send_packet(self.packet(target, payload, flags, Some(key))), collector)
    }

    /// Passes a client's ack to the node that waits for it.
    pub fn handle_ack(&self, recipient: &Recipient, id: u64, payload: Payload) {
        if let Some(requester) = recipient.take_pending_ack(id) {
            self.cluster.report_ack(requester, AckReport::Answer(Some(payload)));
        }
    }

    pub(crate) fn is_direct(&self, flags: EmitFlags) -> bool {
        self.mode == DeliveryMode::Direct || flags.direct || flags.volatile || flags.local
    }

    fn packet(
        &self,
        target: Target,
        payload: Payload,
        flags: EmitFlags,
        ack: Option<u64>,
    ) -> Change {
        let (namespace, uncompressed) = (self.name.clone(), flags.uncompressed);
        Change::Packet(Box::new(Packet { namespace, target, payload, ack, uncompressed }))
    }

    fn send_packet(self: &Arc<Self>, packet: Change) -> Receipt {
        if self.deliver_without_log(&packet) {
            Receipt::at_once()
        } else {
            self.propose_packet(packet)
        }
    }

    /// To be held while acting on a committed change or packet.
    pub(super) fn delivery_lock(&self) -> MutexGuard<'_, ()> {
        self.delivery_lock.lock().expect("nothing panics during a delivery")
    }

    pub(super) fn propose(&self, change: Change) -> Receipt {
        self.cluster.raft.proposals().propose(change)
    }

    /// Delivers to this node's sockets at once, and sends the packet to the other nodes that may
    /// have a matching socket.
    fn emit_direct(&self, target: Target, payload: Payload, flags: EmitFlags, ack: Option<u64>) {
        let raft = &self.cluster.raft;
        let me = raft.node_id();
        let requester = ack.map(|key| Requester { node: me, key });
        let peers = if flags.local { Vec::new() } else { self.interested_peers(&target) };
        if let Some(key) = ack {
            let asked = peers.iter().copied().chain([me]);
            self.cluster.ack_collectors.feed(key, |collector| collector.handle_asked(asked));
        }
        let events = self.deliver(Outgoing {
            place: None,
            target: &target,
            payload: &payload,
            plane: Plane::Direct,
            flags,
            requester,
        });
        events.notify();
        if peers.is_empty() {
            return;
        }
        let broadcast = Broadcast {
            namespace: self.name.clone(),
            applied: raft.applied_index(),
            target,
            payload,
            volatile: flags.volatile,
            ack,
            uncompressed: flags.uncompressed,
        };
        for peer in peers {
            if self.cluster.peers.send(peer, Message::Broadcast(broadcast.clone())).is_err()
                && let Some(key) = ack
            {
                self.cluster.ack_collectors.feed(key, |collector| collector.handle_unreached(peer));
            }
        }
    }

    /// Determines which nodes must report acks for a packet of this node. Called at the packet's
    /// position in the log.
    ///
    /// The emit does not wait for a socket that matched at this position but has ended since, or is
    /// no longer on one of these nodes.
    pub(super) fn expect_acks(&self, target: &Target, key: u64) {
        let peers = self.interested_peers(target);
        let asked = peers.iter().copied().chain([self.node_id()]);
        self.cluster.ack_collectors.feed(key, |collector| collector.handle_asked(asked));
        // If a peer died before `handle_asked`, its `handle_node_down` came too early to have an
        // effect.
        let view = self.view();
        for peer in peers.into_iter().filter(|peer| view.alive(*peer).is_none()) {
            self.cluster.ack_collectors.feed(key, |collector| collector.handle_node_down(peer));
        }
    }

    /// The other nodes that have a matching socket. While this node cannot prove that its view is
    /// fresh, or if the packet may be for a provisional socket, all other live nodes.
    pub(super) fn interested_peers(&self, target: &Target) -> Vec<NodeId> {
        let raft = &self.cluster.raft;
        // The order matters: a view that is loaded after the check is at least as new as the one
        // that was checked.
        let is_fresh = raft.is_fresh();
        let view = raft.view();
        let me = raft.node_id();
        if is_fresh && !self.may_be_unknown(&view, target) {
            view.nodes_of_target(&self.name, target)
                .into_iter()
                .filter(|node| *node != me)
                .collect()
        } else {
            view.nodes()
                .map(|(node, _)| node)
                .filter(|node| *node != me && view.alive(*node).is_some())
                .collect()
        }
    }

    /// Pushes a packet to this node's sockets that match `target`. It is encoded once for all of
    /// them. Returns the recipients that have outgoing listeners.
    pub(super) fn push_to_sockets(
        &self,
        target: &Target,
        payload: &Payload,
        plane: Plane,
        flags: EmitFlags,
        requester: Option<Requester>,
    ) -> Vec<Arc<Recipient>> {
        let volatile = flags.volatile;
        let ack_id = requester.map(|_| self.next_ack_id.fetch_add(1, Ordering::Relaxed));
        let mut encoded = None;
        let mut sent = 0;
        let mut forgotten = Vec::new();
        let any_outgoing_listeners = self.any_outgoing_listeners();
        let mut listening = Vec::new();
        self.local.visit(target, plane, |recipient| {
            let packet = encoded.get_or_insert_with(|| self.encode_event(ack_id, payload, flags));
            if let (Some(requester), Some(id)) = (requester, ack_id) {
                forgotten.extend(recipient.add_pending_ack(id, requester));
                sent += 1;
            }
            if volatile {
                recipient.outbox.push_volatile(packet.clone());
            } else {
                recipient.outbox.push(packet.clone());
            }
            if any_outgoing_listeners && recipient.has_outgoing_listeners() {
                listening.push(recipient.clone());
            }
        });
        for requester in forgotten {
            self.cluster.report_ack(requester, AckReport::Answer(None));
        }
        if let Some(requester) = requester {
            self.cluster.report_ack(requester, AckReport::Count(sent));
        }
        listening
    }

    /// Whether any socket has listeners for outgoing events.
    pub(super) fn any_outgoing_listeners(&self) -> bool {
        self.sockets_with_listeners.load(Ordering::Relaxed) > 0
    }

    /// Disconnects a socket of this node. Its connection's task does the rest when it wakes up.
    pub fn disconnect_local(&self, id: &SocketId, close: bool) {
        let Some(recipient) = self.local.remove(id) else { return };
        // The phase first: the client may connect again as soon as it gets the packet.
        if recipient.advance(if close { Phase::Closed } else { Phase::Disconnected }) {
            let packet = self.encode(Kind::Disconnect, None, &Payload::default());
            recipient.outbox.push_and_nudge(packet);
        }
    }

    pub(super) fn encode_event(
        &self,
        ack_id: Option<u64>,
        payload: &Payload,
        flags: EmitFlags,
    ) -> Arc<Encoded> {
        let packet = self.encode(Kind::Event, ack_id, payload);
        let packet = if flags.uncompressed { packet.into_uncompressed() } else { packet };
        if flags.volatile { packet.into_volatile() } else { packet }
    }

    pub(super) fn encode(&self, kind: Kind, id: Option<u64>, payload: &Payload) -> Arc<Encoded> {
        self.encoder().packet(kind, &self.name, id, payload)
    }

    pub(super) fn connecting(&self) -> MutexGuard<'_, ConnectingMap> {
        self.connecting.lock().expect("nothing panics while it holds the connecting sockets")
    }
}

#[cfg(test)]
mod tests;
