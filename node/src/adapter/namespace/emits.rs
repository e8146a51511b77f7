//! Sends the packet of an emit through the log, or directly to other nodes.
//!
//! A direct emit goes to the local outboxes at once. It also goes to the nodes that may have a
//! matching socket: see `direct_routes.rs`. The message carries the sender's applied index,
//! and the receiver delivers it after it has applied everything up to there. `delivery.rs` limits
//! this wait.
//!
//! # Without the log
//!
//! Delivers replicated packets without the log while this node is the only one in its cluster.
//!
//! A single node needs no agreement on the order of packets. Without the log, a message to one
//! client takes about half the time (45 instead of 90 microseconds), because it does not pass
//! through the proposal queue, the log and the apply task. The packet is delivered in the
//! emitter's thread, even if it has many recipients.
//!
//! The guarantees are those of the log:
//!
//! - **Order.** The packet follows all changes that this node has proposed. The proposal queue is
//!   empty, no proposal is in flight, and the delivery task has handled everything.
//! - **One state.** The [delivery lock](Adapter::delivery_lock) is held, so that no change is
//!   applied to local sockets during the delivery.
//! - **No other recipients.** The raft group has no other member, not even a learner, and no other
//!   node is registered. As soon as this process begins to admit a second node, all packets go
//!   through the log until the process ends.
//!
//! In a larger cluster, only a packet for one socket can skip the log: see `local_replies.rs`.
//!
//! # Acks of handlers
//!
//! Sends the acks of handlers, and tracks the proposed changes that they must follow.
//!
//! `acks/pending_packets.rs` does the work: it puts an ack into the outbox, at once or after the
//! pending packets for the same socket.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use super::Adapter;
use super::direct_routes::Route;
use super::fan_out::Outgoing;
use crate::adapter::acks::AckReport;
use crate::adapter::acks::Requester;
use crate::adapter::acks::ack_collectors::AnswersFuture;
use crate::adapter::local::recipient::Recipient;
use crate::adapter::local::room_membership::Plane;
use crate::adapter::observer::{Activity, DirectEmit, EmitOutcome, FinishEmit};
use crate::adapter::packets::emit_flags::{DeliveryMode, EmitFlags};
use crate::adapter::packets::encoded::Encoded;
use crate::adapter::peers::{Broadcast, Message};
use crate::protocol::socketio::Payload;
use crate::raft::{Persistence, Receipt};
use crate::state::{Change, Packet, Target};
use crate::util::errors::ErrorKind;

impl Adapter {
    /// Checks an event against the node's limits, before [`emit`](Self::emit) or
    /// [`emit_with_ack`](Self::emit_with_ack). Only an event without an ack gets an offset.
    pub(crate) fn check_limits(&self, event: &Payload, wants_ack: bool) -> Result<(), ErrorKind> {
        let limits = self.cluster.packet_limits();
        let gets_offset = self.recovery.is_some() && !wants_ack;
        Ok(if gets_offset { limits.before_offset() } else { limits }.check(event)?)
    }

    /// Sends an event to all sockets that match `target`.
    pub fn emit(self: &Arc<Self>, target: Target, payload: Payload, flags: EmitFlags) -> Receipt {
        self.emit_as(target, payload, flags, None)
    }

    /// Like [`emit`](Self::emit). The emit of a worker has a `persistence`.
    pub(crate) fn emit_as(
        self: &Arc<Self>,
        target: Target,
        payload: Payload,
        flags: EmitFlags,
        persistence: Option<Persistence>,
    ) -> Receipt {
        if self.is_direct(flags) {
            self.emit_direct(target, payload, flags, None);
            return Receipt::done_yielding();
        }
        self.send_packet(self.packet(target, payload, flags, None), persistence)
    }

    /// Sends an event that each recipient answers with an ack.
    pub(crate) fn emit_with_ack(
        self: &Arc<Self>,
        target: Target,
        payload: Payload,
        flags: EmitFlags,
    ) -> (Receipt, AnswersFuture) {
        self.emit_with_ack_as(target, payload, flags, None)
    }

    /// Like [`emit_with_ack`](Self::emit_with_ack). The emit of a worker has a `persistence`.
    pub(crate) fn emit_with_ack_as(
        self: &Arc<Self>,
        target: Target,
        payload: Payload,
        flags: EmitFlags,
        persistence: Option<Persistence>,
    ) -> (Receipt, AnswersFuture) {
        let (key, answers) = self.cluster.ack_collectors.open();
        if self.is_direct(flags) {
            self.emit_direct(target, payload, flags, Some(key));
            return (Receipt::done_yielding(), answers);
        }
        (self.send_packet(self.packet(target, payload, flags, Some(key)), persistence), answers)
    }

    /// Passes a client's ack to the node that waits for it.
    pub(crate) fn handle_ack(&self, recipient: &Recipient, id: u64, payload: Payload) {
        self.cluster.observer.tell(|observer| {
            let activity = Activity::ClientAck(id, &payload);
            observer.handle_activity(Some(&self.name), recipient.id, activity);
        });
        if let Some(requester) = recipient.take_pending_ack(id) {
            self.cluster.report_ack(requester, AckReport::Answer(recipient.id, payload));
        }
    }

    pub(crate) fn is_direct(&self, flags: EmitFlags) -> bool {
        self.mode == DeliveryMode::Direct || flags.direct || flags.volatile || flags.local
    }

    pub(super) fn packet(
        &self,
        target: Target,
        payload: Payload,
        flags: EmitFlags,
        ack: Option<u64>,
    ) -> Change {
        let (namespace, uncompressed) = (self.name.clone(), flags.uncompressed);
        Change::Packet(Box::new(Packet { namespace, target, payload, ack, uncompressed }))
    }

    fn send_packet(self: &Arc<Self>, packet: Change, persistence: Option<Persistence>) -> Receipt {
        if let Change::Packet(it) = &packet
            && let Some(finish) =
                self.cluster.observer.begin_emit(&self.name, &it.target, &it.payload, Some(it))
        {
            return self.send_observed(it.target.clone(), packet, finish, persistence);
        }
        if self.skip_log(&packet, persistence) {
            Receipt::done_yielding()
        } else {
            self.propose_packet(packet, persistence)
        }
    }

    /// Delivers a packet now if it can. The agent of a worker chooses its local replies itself.
    fn skip_log(&self, packet: &Change, persistence: Option<Persistence>) -> bool {
        self.deliver_without_log(packet)
            || (persistence.is_none() && self.deliver_handler_reply(packet))
    }

    /// Like `send_packet`, and reports the outcome.
    #[cold]
    fn send_observed(
        self: &Arc<Self>,
        target: Target,
        packet: Change,
        finish: FinishEmit,
        persistence: Option<Persistence>,
    ) -> Receipt {
        if self.skip_log(&packet, persistence) {
            finish(EmitOutcome::Committed);
            return Receipt::done_yielding();
        }
        self.note_ack_nodes(&packet);
        let pending = PendingPacketGuard {
            adapter: self.clone(),
            number: self.pending_packets.begin(target),
        };
        let (waiter, receipt) = Receipt::pending();
        let waiter = waiter.before_result(move |answer| {
            drop(pending);
            finish(match answer {
                Ok(_) => EmitOutcome::Committed,
                Err(error) => EmitOutcome::Failed(error.to_string()),
            });
        });
        self.cluster.raft.proposals().enqueue_as(packet, (waiter, receipt), persistence)
    }

    /// Delivers to this node's sockets at once, and sends the packet to the other nodes that may
    /// have a matching socket.
    fn emit_direct(&self, target: Target, payload: Payload, flags: EmitFlags, ack: Option<u64>) {
        let raft = &self.cluster.raft;
        let me = raft.node_id();
        let requester = ack.map(|key| Requester { node: me, key });
        let Route { mut peers, optional } = self.route(&target, flags, ack.is_some());
        if let Some(finish) = self.cluster.observer.begin_emit(&self.name, &target, &payload, None)
        {
            let local = self.local_sockets(&target);
            finish(EmitOutcome::Direct(DirectEmit { local, peers: peers.clone(), flags }));
        }
        if let Some(key) = ack {
            let asked = peers.iter().copied().chain([me]);
            self.cluster.ack_collectors.feed(key, |collector| collector.handle_asked(asked));
        }
        let events = self.deliver(Outgoing {
            position: None,
            origin: None,
            target: &target,
            payload: &payload,
            plane: Plane::Direct,
            flags,
            requester,
        });
        events.notify();
        if peers.is_empty() && optional.is_empty() {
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
        for &peer in &peers {
            if self.cluster.peers.send(peer, Message::Broadcast(broadcast.clone())).is_err()
                && let Some(key) = ack
            {
                self.cluster.ack_collectors.feed(key, |collector| collector.handle_unreached(peer));
            }
        }
        peers.extend(optional.into_iter().filter(|peer| {
            self.cluster.peers.send_optional(*peer, Message::Broadcast(broadcast.clone()))
        }));
        // After the packet is queued, so that a probe follows it.
        if !flags.volatile {
            let now = Instant::now();
            let mut unconfirmed = self.cluster.unconfirmed();
            unconfirmed.note_sent(&self.name, &peers, now);
            if broadcast.target.filter.is_some() {
                unconfirmed.note_filter(now);
            }
        }
    }

    /// Notes the nodes that have recipients when a packet with an ack is proposed. By the time of
    /// [`expect_acks`](Self::expect_acks), the view may already include their later leaves.
    fn note_ack_nodes(&self, packet: &Change) {
        if let Change::Packet(packet) = packet
            && let Some(key) = packet.ack
        {
            let raft = &self.cluster.raft;
            let nodes = raft.read_state(|state| state.nodes_of_target(&self.name, &packet.target));
            self.cluster.ack_collectors.feed(key, |collector| collector.add_nodes(nodes));
        }
    }

    /// Completes the list of nodes that must report acks for a packet of this node. Called at the
    /// packet's position in the log, whose entry has this `index`.
    pub(in crate::adapter) fn expect_acks(&self, target: &Target, key: u64, index: u64) {
        let (me, collectors) = (self.node_id(), &self.cluster.ack_collectors);
        // The view includes the packet's entry, so it is new enough even without a lease.
        let asked = self.view().nodes_of_target(&self.name, target).into_iter().chain([me]);
        let mut nodes = Vec::new();
        collectors.feed(key, |collector| {
            collector.handle_asked(asked);
            nodes.extend(collector.nodes().filter(|node| *node != me));
        });
        // A peer that was lost before `handle_asked` will not report. Neither will a peer that has
        // registered after the packet, because it does not get the packet.
        let view = self.view();
        let will_report = |peer| {
            view.alive(peer).is_some_and(|incarnation| incarnation < index)
                && !self.cluster.raft.is_peer_taken_out(peer)
        };
        for peer in nodes.into_iter().filter(|peer| !will_report(*peer)) {
            collectors.feed(key, |collector| collector.handle_node_down(peer));
        }
    }
}

impl Adapter {
    /// Delivers a packet now, if it does not need the log. Returns false if the caller must
    /// propose it.
    ///
    /// Some packets always need the log, because they need a position in it or must be handled by
    /// the delivery task:
    ///
    /// - packets of a namespace with recovery, which are kept for clients that come back;
    /// - packets of a namespace in which a socket has outgoing listeners, because listeners run in
    ///   the order of the packets;
    /// - packets of a namespace with a projector, because a projector can take long and must not
    ///   block the emitter.
    pub(in crate::adapter) fn deliver_without_log(&self, change: &Change) -> bool {
        let Change::Packet(packet) = change else { return false };
        let raft = &self.cluster.raft;
        if !raft.is_single_node() || self.recovery.is_some() {
            return false;
        }
        if self.any_outgoing_listeners() || !self.projections.load().is_empty() {
            return false;
        }
        // If the lock is taken, the packet goes through the log instead of waiting. If the lock is
        // poisoned, the delivery task will fail too, and the node will stop.
        let Ok(delivery_lock) = self.delivery_lock.try_lock() else { return false };
        // If this adapter is retired, `unhandled` no longer counts the batches of the namespace.
        let is_in_use = !self.is_retired.load(Ordering::Acquire);
        if !is_in_use || !raft.can_skip_log(change) || !self.unhandled.is_none() {
            return false;
        }
        self.deliver_unlogged(packet);
        drop(delivery_lock);
        true
    }

    /// Delivers a replicated packet that skips the log. All its recipients are on this node.
    pub(super) fn deliver_unlogged(&self, packet: &Packet) {
        let me = self.node_id();
        let requester = packet.ack.map(|key| Requester { node: me, key });
        if let Some(key) = packet.ack {
            self.cluster.ack_collectors.feed(key, |collector| collector.handle_asked([me]));
        }
        // There were no outgoing listeners before the delivery. One that was added since does not
        // see this packet.
        let _events = self.deliver(Outgoing {
            position: None,
            origin: None,
            target: &packet.target,
            payload: &packet.payload,
            plane: Plane::Replicated,
            flags: EmitFlags::of_packet(packet),
            requester,
        });
        self.cluster.raft.note_unlogged_packet(packet);
    }
}

/// How often the node looks for acks that have waited too long.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Releases the acks that wait for a packet. The packet's waiter drops this guard when the packet
/// is delivered or has failed, or when the node stops.
struct PendingPacketGuard {
    adapter: Arc<Adapter>,
    number: u64,
}

impl Drop for PendingPacketGuard {
    fn drop(&mut self) {
        self.adapter.pending_packets.end(&self.adapter.local, self.number);
    }
}

/// Ends a pending join of matching sockets when it is dropped.
struct PendingJoinGuard(Arc<Adapter>);

impl Drop for PendingJoinGuard {
    fn drop(&mut self) {
        self.0.pending_packets.end_join();
    }
}

impl Adapter {
    /// Proposes a packet. Acks for its recipients wait until it is delivered.
    pub(in crate::adapter) fn propose_packet(
        self: &Arc<Self>,
        packet: Change,
        persistence: Option<Persistence>,
    ) -> Receipt {
        let Change::Packet(content) = &packet else { return self.propose(packet) };
        self.note_ack_nodes(&packet);
        let number = self.pending_packets.begin(content.target.clone());
        let pending = PendingPacketGuard { adapter: self.clone(), number };
        self.propose_until_done(packet, pending, persistence)
    }

    /// Proposes a change that may add any socket to rooms. Until it is applied or has failed, an
    /// ack waits for pending packets whatever their rooms are.
    /// `pending` is dropped then.
    pub(in crate::adapter) fn propose_join_matching(
        self: &Arc<Self>,
        joins: Change,
        pending: impl Send + 'static,
        persistence: Option<Persistence>,
    ) -> Receipt {
        self.pending_packets.begin_join();
        self.propose_until_done(joins, (PendingJoinGuard(self.clone()), pending), persistence)
    }

    /// Proposes a change, and drops `pending` once the change is done or has failed.
    fn propose_until_done(
        &self,
        change: Change,
        pending: impl Send + 'static,
        persistence: Option<Persistence>,
    ) -> Receipt {
        let (waiter, receipt) = Receipt::pending();
        let waiter = waiter.before_result(move |_answer| drop(pending));
        self.cluster.raft.proposals().enqueue_as(change, (waiter, receipt), persistence)
    }

    /// Sends the ack of a handler, after the packets for the same socket that this node emitted
    /// before. `acks/ack_order.rs` limits this wait. `guard` is dropped once the ack is queued.
    /// Without a `packet`, that drop sends it.
    pub(crate) fn push_ack(
        self: &Arc<Self>,
        recipient: &Arc<Recipient>,
        packet: Option<Arc<Encoded>>,
        guard: impl Any + Send,
    ) {
        if self.pending_packets.push_ack(&self.local, recipient, packet, guard) {
            self.cluster.spawn_anywhere(self.clone().send_late_acks());
        }
    }

    async fn send_late_acks(self: Arc<Self>) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            // Behind large entries, a packet is late although there is a quorum. Its own timeout
            // then ends the wait.
            let must_wait = self.cluster.raft.is_transferring();
            if !must_wait && !self.pending_packets.send_late(Instant::now()) {
                return;
            }
        }
    }
}
