//! The agent's end of a channel: passes the worker's replies to the router of another node.
//!
//! | Situation | The replies go | Reason |
//! | --- | --- | --- |
//! | no change of the worker is pending | over the stream | they can overtake nothing |
//! | changes are pending | through the log, in their entry | see below |
//! | the same, with direct delivery | over the stream, after them | direct emits use it too |
//! | a replicated emit or a disconnect follows | through the log | it must not overtake them |
//!
//! Replies in the log have two results:
//!
//! - An ack reaches its client exactly between the emits before and after it.
//! - If this node dies, the other node has the `done` of an event if and only if the cluster has
//!   its changes. So the next worker gets exactly the events whose changes were not committed.

use std::collections::BTreeSet;
use std::mem::{replace, take};

use tokio::sync::oneshot;
use tracing::warn;

use super::WorkerAgent;
use super::cores::action_order::Mark;
use super::cores::link_phase::LinkStep;
use super::pending_changes::{Confirmation, PendingChanges, PendingStep};
use crate::adapter::{Adapter, Cluster, EmitFlags};
use crate::apps::services::gateway::Gateway;
use crate::apps::services::gateway::protocol::{
    ChannelId, ChannelLoss, ConnectionNumber, FrameBatch, Frames, InOrder, Liveness, Notice,
    NoticeContent, ReceivedParts, RouterSlot, SLOTS, Unconfirmed,
};
use crate::state::{Incarnation, Namespace, NodeId};

/// How long the frames of a worker that has moved here wait for a router to resume it.
const RESUME_TICKS: u32 = 16;

pub(super) struct RouterChannel {
    id: ChannelId,
    /// The node of the router.
    pub(super) node: NodeId,
    liveness: Liveness,
    /// Whether the router has answered the offer.
    pub(super) is_open: bool,
    /// If the router holds the worker after a move: the ticks that are left for its answer.
    resume_ticks: Option<u32>,
    /// The router's connections that the worker serves.
    pub(super) connections: BTreeSet<ConnectionNumber>,
    frames: InOrder<Notice>,
    parts: ReceivedParts,
    /// The replies for the next notice.
    pub(super) replies: Frames,
    /// The namespace of the acks in `replies`, and whether its delivery is direct.
    namespace: Option<(Namespace, bool)>,
    /// The notices with replies, kept until the router confirms them.
    notices: Unconfirmed<(Namespace, Notice)>,
    /// Whether the next notice says that actions have failed.
    pub(super) has_failed: bool,
    /// The notices before this number were proposed to the log, or are confirmed.
    logged: u64,
    /// The notices before this number may be sent directly: no earlier change is pending.
    sendable: u64,
    /// Each sender is dropped when the notice with this number is confirmed.
    confirmations: Vec<(u64, oneshot::Sender<()>)>,
}

impl RouterChannel {
    fn new(id: ChannelId, node: NodeId, incarnation: Incarnation) -> Self {
        Self {
            id,
            node,
            liveness: Liveness::of_router(incarnation),
            is_open: false,
            resume_ticks: None,
            connections: BTreeSet::new(),
            frames: InOrder::new(),
            parts: ReceivedParts::default(),
            replies: Frames::default(),
            namespace: None,
            notices: Unconfirmed::new(),
            has_failed: false,
            logged: 0,
            sendable: 0,
            confirmations: Vec::new(),
        }
    }

    /// For a router that has known the worker through its previous agent.
    pub(super) fn resumed(
        id: ChannelId,
        node: NodeId,
        incarnation: Incarnation,
        connections: BTreeSet<ConnectionNumber>,
    ) -> Self {
        Self { resume_ticks: Some(RESUME_TICKS), connections, ..Self::new(id, node, incarnation) }
    }

    pub(super) fn awaits_resume(&self) -> bool {
        self.resume_ticks.is_some()
    }

    pub(super) fn incarnation(&self) -> Incarnation {
        self.liveness.incarnation()
    }

    /// Counts a tick. Returns the cause if the router is lost.
    fn check(&mut self, cluster: &Cluster) -> Option<ChannelLoss> {
        let raft = cluster.raft();
        let alive = raft.read_state(|state| state.alive(self.node));
        self.resume_ticks = self.resume_ticks.map(|ticks| ticks.saturating_sub(1));
        if let Some(loss) = self.liveness.handle_tick(alive) {
            Some(loss)
        } else if raft.is_peer_taken_out(self.node) {
            Some(ChannelLoss::TakenOut)
        } else if self.resume_ticks == Some(0) {
            Some(ChannelLoss::NotResumed)
        } else {
            // Without a quorum, the router may wait for log entries that the replies follow.
            (self.notices.is_stuck() && !raft.lease_left().is_zero()).then_some(ChannelLoss::Stuck)
        }
    }

    /// Takes the next frames in order. Confirms each part of a large notice at once.
    fn next_batch(&mut self, gateway: &Gateway) -> Option<FrameBatch> {
        loop {
            let mut notice = self.frames.pop()?;
            if let NoticeContent::Part { is_last, .. } = notice.content {
                notice.attachments.iter().for_each(|part| self.parts.push(part));
                gateway.notify(
                    self.node,
                    self.id,
                    self.frames.received(),
                    NoticeContent::Heartbeat,
                );
                let Some(whole) = is_last.then(|| self.parts.take()).flatten() else { continue };
                notice = whole;
            }
            if let NoticeContent::Frames { count, updates, losses, .. } = notice.content {
                let mut frames = Frames::default();
                frames.append_parts(&notice.text, count, &notice.attachments);
                return Some(FrameBatch { frames, updates, losses });
            }
        }
    }

    /// Orders the next reply behind the packets of a namespace. A notice has only one namespace,
    /// so the replies for another namespace are sent first.
    pub(super) fn set_namespace(&mut self, adapter: &Adapter, pending: &mut PendingChanges) {
        if self.namespace.as_ref().is_some_and(|(name, _)| name != adapter.name()) {
            self.flush(adapter.cluster(), pending);
        }
        self.namespace.get_or_insert_with(|| {
            (adapter.name().clone(), adapter.is_direct(EmitFlags::default()))
        });
    }

    /// Sends the replies, behind the pending changes.
    pub(super) fn flush(&mut self, cluster: &Cluster, pending: &mut PendingChanges) {
        let is_idle = self.replies.count == 0 && !self.needs_confirmation() && !self.has_failed;
        if is_idle || !self.is_open {
            return;
        }
        let is_direct = self.has_direct_acks();
        let number = self.seal(false);
        if !pending.order.awaits(Mark::Action) {
            self.send_now(cluster, number);
        } else if is_direct {
            // In the log, the acks could overtake direct emits.
            let step = PendingStep::Replies { slot: self.id.slot, number, is_logged: false };
            pending.push(None, step);
            pending.order.mark(Mark::BeforeDirect);
        } else {
            self.log(cluster, pending);
        }
    }

    /// Puts all unconfirmed replies into the log, so that the next change cannot overtake them.
    pub(super) fn flush_to_log(&mut self, cluster: &Cluster, pending: &mut PendingChanges) {
        if self.replies.count > 0 && self.is_open {
            self.seal(false);
        }
        self.log(cluster, pending);
    }

    /// Tells the router that the worker is gone. No change may be pending.
    pub(super) fn finish(&mut self, cluster: &Cluster, pending: &mut PendingChanges) {
        let number = self.seal(true);
        self.send_now(cluster, number);
        // The stream to the router may be what is broken.
        if self.is_open && cluster.raft().is_out_of_service() {
            self.log(cluster, pending);
        }
    }

    /// Whether a `fetch` waits for the confirmation of the next notice.
    fn needs_confirmation(&self) -> bool {
        self.confirmations.last().is_some_and(|(number, _)| *number == self.notices.next_number())
    }

    fn has_direct_acks(&self) -> bool {
        matches!(self.namespace, Some((_, true)))
    }

    /// Makes a notice of the replies, and returns its number.
    fn seal(&mut self, is_last: bool) -> u64 {
        let number = self.notices.next_number();
        let (text, attachments) = take(&mut self.replies).into_message();
        let notice = Notice::new(
            self.id,
            self.frames.received(),
            NoticeContent::Replies {
                number,
                is_last,
                needs_confirmation: self.needs_confirmation(),
                has_failed: self.has_failed,
            },
        );
        let namespace =
            self.namespace.take().map_or_else(|| Namespace::from_static("/"), |(name, _)| name);
        self.notices.push((namespace, notice.with(text, attachments)));
        number
    }

    /// Proposes the unconfirmed notices that were not proposed yet.
    fn log(&mut self, cluster: &Cluster, pending: &mut PendingChanges) {
        for (number, (namespace, notice)) in self.notices.since(self.logged) {
            let payload = notice.encode(cluster.raft().feature_level());
            let receipt = cluster.propose_notice(self.node, namespace.clone(), payload);
            pending.push(
                Some(receipt.into()),
                PendingStep::Replies { slot: self.id.slot, number, is_logged: true },
            );
        }
        self.logged = self.notices.next_number();
    }

    /// The actions before the notices that still wait count as failed.
    pub(super) fn fail_unsent(&mut self) {
        for (_, notice) in self.notices.since_mut(self.sendable) {
            if let NoticeContent::Replies { has_failed, .. } = &mut notice.content {
                *has_failed = true;
            }
        }
    }

    /// Allows a notice to be repeated directly. All earlier changes must be committed or have
    /// failed.
    pub(super) fn mark_sendable(&mut self, number: u64) {
        self.sendable = self.sendable.max(number + 1);
    }

    /// Marks a notice as sendable, and sends it directly.
    pub(super) fn send_now(&mut self, cluster: &Cluster, number: u64) {
        self.mark_sendable(number);
        self.send(cluster, number, number + 1);
    }

    fn send(&self, cluster: &Cluster, start: u64, end: u64) {
        for (_, (namespace, notice)) in
            self.notices.since(start).take_while(|(number, _)| *number < end)
        {
            let payload = notice.encode(cluster.raft().feature_level());
            cluster.send_notice(self.node, Some(namespace.clone()), payload);
        }
    }
}

impl WorkerAgent {
    /// Sends the replies so far, and asks their routers to confirm them at once.
    pub(super) fn confirm_replies(&mut self) -> Vec<Confirmation> {
        let used = self.channels.values_mut().filter(|channel| !channel.connections.is_empty());
        let ask = |channel: &mut RouterChannel| {
            let (sender, confirmation) = oneshot::channel();
            channel.confirmations.push((channel.notices.next_number(), sender));
            channel.flush(self.gateway.io.cluster(), &mut self.pending);
            confirmation
        };
        used.map(ask).collect()
    }

    pub(super) fn handle_notice(&mut self, from: NodeId, notice: Notice) {
        if notice.content == NoticeContent::Replaced {
            self.is_replaced = true;
            return;
        }
        let slot = notice.channel.slot;
        let Some(channel) = self.channels.get_mut(&slot).filter(|channel| channel.node == from)
        else {
            return match self.given_up.get(&slot) {
                Some(&(node, received))
                    if node == from && notice.content != NoticeContent::Closed =>
                {
                    self.gateway.notify(from, notice.channel, received, NoticeContent::Closed)
                }
                _ => self.gateway.refuse_notice(from, &notice),
            };
        };
        let was_open = replace(&mut channel.is_open, true);
        // A frame `namespaces` has waited until the router knows the channel.
        let must_flush = !was_open && channel.replies.count > 0;
        channel.resume_ticks = None;
        channel.liveness.handle_notice();
        channel.notices.confirm(notice.received);
        channel.confirmations.retain(|(number, _)| *number >= notice.received);
        match notice.content {
            NoticeContent::Frames { number, .. } | NoticeContent::Part { number, .. } => {
                channel.frames.insert(number, notice)
            }
            NoticeContent::Closed => self.close_channel(slot),
            _ => {}
        }
        if must_flush {
            self.persistently(Self::flush_replies);
        }
        while let Some(batch) =
            self.channels.get_mut(&slot).and_then(|channel| channel.next_batch(&self.gateway))
        {
            self.handle_batch(slot, batch);
        }
        if !was_open {
            // A `moved` may have waited for this channel.
            self.run_incoming();
        }
    }

    /// Offers the worker to new nodes, sends heartbeats, and repeats lost notices.
    pub(super) fn check_channels(&mut self) {
        if self.link.stays() && !self.outage.has_node_ended() {
            self.add_channels();
        }
        let cluster = self.gateway.io.cluster();
        let mut lost = Vec::new();
        for (slot, channel) in &mut self.channels {
            if let Some(cause) = channel.check(cluster) {
                let (peer, connections) = (channel.node, channel.connections.len());
                if connections > 0 {
                    let peer_name = self.gateway.peer_name(peer);
                    warn!(peer, peer_name, connections, %cause, "a worker lost the clients of a node");
                }
                if !self.link.is(LinkStep::Releasing) {
                    self.given_up.insert(*slot, (peer, channel.frames.received()));
                }
                lost.push(*slot);
                continue;
            }
            let content = if channel.is_open {
                NoticeContent::Heartbeat
            } else {
                let incarnation = self.outage.incarnation();
                NoticeContent::Offer {
                    incarnation,
                    abilities: self.hello.abilities(),
                    namespaces: self.hello.namespaces.clone(),
                    resumes: channel.awaits_resume(),
                }
            };
            self.gateway.notify(channel.node, channel.id, channel.frames.received(), content);
            let is_late =
                cluster.may_have_backlog_from(channel.node) && channel.liveness.excuse_silence();
            let is_in_log =
                channel.notices.since(0).take(1).any(|(first, _)| first >= channel.sendable);
            if is_late || is_in_log || cluster.has_backlog_to(channel.node) {
                channel.notices.postpone_resend();
            }
            if channel.notices.handle_tick(cluster.is_connected_to(channel.node)) {
                channel.send(cluster, 0, channel.sendable);
            }
        }
        lost.into_iter().for_each(|slot| self.close_channel(slot));
    }

    fn add_channels(&mut self) {
        let cluster = self.gateway.io.cluster();
        for node in cluster.other_nodes() {
            if self.channels.values().any(|channel| channel.node == node) {
                continue;
            }
            let Some(incarnation) = cluster.raft().read_state(|state| state.alive(node)) else {
                continue;
            };
            // Slots are used in turn, because the worker may still name sockets of a lost router.
            let mut slots = (self.last_slot + 1..SLOTS).chain(1..self.last_slot);
            let is_free = |slot: &_| *slot != self.own_slot && !self.channels.contains_key(slot);
            let Some(slot) = slots.find(is_free) else { return };
            self.last_slot = slot;
            self.given_up.remove(&slot);
            let channel = RouterChannel::new(self.channel_id(slot), node, incarnation);
            self.channels.insert(slot, channel);
        }
    }

    /// Removes the channel to a lost router, and tells the worker that its clients there are gone.
    fn close_channel(&mut self, slot: RouterSlot) {
        let Some(channel) = self.channels.remove(&slot) else { return };
        let numbers = self.sockets.iter().map(|(number, _)| *number);
        let sockets: Vec<_> = numbers.filter(|number| number.slot() == slot).collect();
        sockets.iter().for_each(|number| self.sockets.remove(*number, &mut self.outgoing));
        if !self.link.is(LinkStep::Releasing) {
            for socket in sockets {
                self.outgoing
                    .queue_frame("disconnected", format_args!("{socket},\"transport close\""));
            }
            // The worker ignores the end of an ask that is answered already.
            let lost: Vec<_> = self.forwarded_asks.extract_if(.., |(at, _)| *at == slot).collect();
            lost.into_iter().for_each(|(_, ask)| self.outgoing.queue(None, ask.failure()));
            for connection in channel.connections {
                self.outgoing
                    .queue_frame("closed", format_args!("{connection},\"transport close\""));
            }
        }
        self.link.confirm(slot, &mut self.outgoing);
    }
}
