//! Sends the packet of an emit through the log, or directly to other nodes.
//!
//! A direct emit goes to the local outboxes at once. It also goes to the nodes that [may have a
//! matching socket](Adapter::interested_peers). The message carries the sender's applied index,
//! and the receiver delivers it after it has applied everything up to there. `delivery.rs` limits
//! this wait.

use std::sync::Arc;

use super::Adapter;
use super::fan_out::Outgoing;
use crate::adapter::acks::Requester;
use crate::adapter::acks::ack_collectors::AnswersFuture;
use crate::adapter::cluster::AckReport;
use crate::adapter::local::recipient::Recipient;
use crate::adapter::local::room_membership::Plane;
use crate::adapter::packets::emit_flags::{DeliveryMode, EmitFlags};
use crate::peers::{Broadcast, Message};
use crate::raft::Receipt;
use crate::socketio::Payload;
use crate::state::{Change, NodeId, Packet, Target};

impl Adapter {
    /// Sends an event to all sockets that match `target`.
    pub fn emit(self: &Arc<Self>, target: Target, payload: Payload, flags: EmitFlags) -> Receipt {
        if self.is_direct(flags) {
            self.emit_direct(target, payload, flags, None);
            return Receipt::done_yielding();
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
        let (key, answers) = self.cluster.ack_collectors.open();
        if self.is_direct(flags) {
            self.emit_direct(target, payload, flags, Some(key));
            return (Receipt::done_yielding(), answers);
        }
        (self.send_packet(self.packet(target, payload, flags, Some(key))), answers)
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

    fn send_packet(self: &Arc<Self>, packet: Change) -> Receipt {
        if self.deliver_without_log(&packet) {
            Receipt::done_yielding()
        } else {
            self.propose_packet(packet)
        }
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
            position: None,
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
    /// The emit does not wait for a socket that matched at this position but has ended since, or
    /// is no longer on one of these nodes.
    pub(in crate::adapter) fn expect_acks(&self, target: &Target, key: u64) {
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

    /// The other nodes on which the replicated state has a matching socket. Returns all other live
    /// nodes if this node cannot prove that its view is fresh, or if the packet may be for a
    /// provisional socket.
    pub(in crate::adapter) fn interested_peers(&self, target: &Target) -> Vec<NodeId> {
        let raft = &self.cluster.raft;
        // The order matters: a view that is loaded after the check is at least as new as the one
        // that was checked.
        let is_fresh = raft.is_fresh();
        let view = raft.view();
        let me = raft.node_id();
        if is_fresh && !self.may_match_uncommitted(&view, target) {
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
}
