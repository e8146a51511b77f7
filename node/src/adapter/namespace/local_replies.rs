//! Delivers a *local reply*, a packet for one socket of this node, without the log.
//!
//! A packet with one recipient needs no agreement on its order among recipients. But it must not
//! overtake these:
//!
//! - **The earlier changes of its sender.** The reply of a Rust handler uses the log unless this
//!   node's proposal queue is idle. A worker's reply waits: see `gateway/agent/calls/held_replies.rs`.
//! - **The entries that this node has received.** The sender may know that one of them is committed.
//!
//! A worker resends its unacknowledged calls on its next link, at any node, and they then go through
//! the log. So the client's node remembers the sequence number of each worker's last local reply,
//! and drops the resent packets up to that number.

use std::sync::atomic::Ordering;

use super::Adapter;
use crate::adapter::acks::ack_collectors::AnswersFuture;
use crate::adapter::local::phase::Phase;
use crate::adapter::observer::EmitOutcome;
use crate::adapter::packets::emit_flags::{DeliveryMode, EmitFlags};
use crate::protocol::socketio::Payload;
use crate::state::{CallerLink, Change, SocketId, Target};
use crate::util::lock::Lock as _;

impl Adapter {
    /// Whether the namespace and this node's state allow local replies now. Recovery needs a
    /// position in the log, and outgoing listeners must run in the order of the packets.
    pub(crate) fn allows_local_replies(&self) -> bool {
        let raft = &self.cluster.raft;
        self.mode != DeliveryMode::Direct
            && self.recovery.is_none()
            && !self.any_outgoing_listeners()
            && !self.is_retired.load(Ordering::Acquire)
            && !raft.is_single_node()
            && raft.is_fresh()
            && !raft.read_state(|state| state.keeps_packets_of(&self.name))
    }

    /// Whether a room is the id of a connected socket of this node, and has no projector.
    fn is_reply_room(&self, room: &str) -> bool {
        let recipient = room.parse::<SocketId>().ok().and_then(|id| self.local.get(&id));
        recipient.is_some_and(|it| it.phase() == Phase::Connected)
            && !self.projections.load().iter().any(|it| room.starts_with(&*it.prefix))
    }

    /// Whether the sockets of this node have got the packets up to this log index.
    pub(crate) fn has_delivered(&self, index: u64) -> bool {
        self.delivered_index.load(Ordering::Acquire) >= index
            || (self.cluster.raft.has_handed_over(index) && self.unhandled.is_none())
    }

    /// Delivers the packet of a Rust handler now, if it can be a local reply. Returns false if the
    /// caller must propose it.
    pub(super) fn deliver_handler_reply(&self, change: &Change) -> bool {
        let Change::Packet(packet) = change else { return false };
        let (raft, target) = (&self.cluster.raft, &packet.target);
        let is_reply = target.is_by_id()
            && target.rooms.len() == 1
            // The handler may have awaited an HTTP call that this follower has not received yet.
            && (!self.cluster.has_http_api.load(Ordering::Relaxed)
                || raft.leader() == Some(raft.node_id()))
            && raft.proposals().is_idle_and_accepts(change)
            && self.allows_local_replies()
            && self.is_reply_room(&target.rooms[0])
            // Read last, so that the index includes the changes that have left the queue.
            && self.has_delivered(raft.received_index());
        if is_reply {
            self.deliver_unlogged(packet);
        }
        is_reply
    }

    /// Delivers a worker's reply that has waited for its turn. `call` is its sequence number, or 0.
    /// Returns false if the worker has a newer link, on which it resends the call.
    pub(crate) fn deliver_worker_reply(
        &self,
        target: Target,
        payload: Payload,
        flags: EmitFlags,
        link: CallerLink,
        call: u64,
    ) -> bool {
        // A resent packet follows the new link in the log. So under this lock, either that link is
        // in the state, or the delivery of the resent packet finds this number.
        let mut last_replies = self.last_replies.locked();
        if call != 0 {
            let raft = &self.cluster.raft;
            if raft.read_state(|state| state.is_link_replaced(link)) {
                return false;
            }
            if !last_replies.contains_key(&link.process) {
                // No resent emit of a process without a row reaches the log.
                raft.read_state(|state| last_replies.retain(|id, _| state.caller(*id).is_some()));
            }
            last_replies.insert(link.process, call);
        }
        self.deliver_observed(self.packet(target, payload, flags, None));
        true
    }

    /// The same for a reply that the client answers with an ack. No worker resends it.
    pub(crate) fn deliver_worker_reply_with_ack(
        &self,
        target: Target,
        payload: Payload,
        flags: EmitFlags,
    ) -> AnswersFuture {
        let (key, answers) = self.cluster.ack_collectors.open();
        self.deliver_observed(self.packet(target, payload, flags, Some(key)));
        answers
    }

    fn deliver_observed(&self, change: Change) {
        let Change::Packet(it) = &change else { return };
        let finish =
            self.cluster.observer.begin_emit(&self.name, &it.target, &it.payload, Some(it));
        self.deliver_unlogged(it);
        if let Some(finish) = finish {
            finish(EmitOutcome::Committed);
        }
    }

    /// Whether a packet is a resent call that this node has already delivered as a local reply.
    pub(super) fn is_repeated_reply(&self, target: &Target) -> bool {
        target.resent_call().is_some_and(|(process, call)| {
            self.last_replies.locked().get(&process).is_some_and(|last| call <= *last)
        })
    }
}
