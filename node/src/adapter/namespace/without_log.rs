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

use std::sync::atomic::Ordering;

use super::Adapter;
use super::fan_out::Outgoing;
use crate::adapter::acks::Requester;
use crate::adapter::local::room_membership::Plane;
use crate::adapter::packets::emit_flags::EmitFlags;
use crate::state::Change;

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
        if !is_in_use || !raft.may_skip_log(change) || !self.unhandled.is_none() {
            return false;
        }
        let me = self.node_id();
        let requester = packet.ack.map(|key| Requester { node: me, key });
        if let Some(key) = packet.ack {
            self.cluster.ack_collectors.feed(key, |collector| collector.handle_asked([me]));
        }
        // There were no outgoing listeners before the delivery. One that was added since does not
        // see this packet.
        let _events = self.deliver(Outgoing {
            position: None,
            target: &packet.target,
            payload: &packet.payload,
            plane: Plane::Replicated,
            flags: EmitFlags { uncompressed: packet.uncompressed, ..EmitFlags::default() },
            requester,
        });
        drop(delivery_lock);
        true
    }
}
