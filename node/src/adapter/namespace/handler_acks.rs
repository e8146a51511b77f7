//! Sends the acks of handlers, and tracks the proposed changes that they must follow.
//!
//! `acks/pending_packets.rs` does the work: it puts an ack into the outbox, at once or after the
//! pending packets for the same socket.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::Adapter;
use crate::adapter::local::recipient::Recipient;
use crate::adapter::packets::encoded::Encoded;
use crate::raft::Receipt;
use crate::state::Change;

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
    pub(in crate::adapter) fn propose_packet(self: &Arc<Self>, packet: Change) -> Receipt {
        let Change::Packet(content) = &packet else { return self.propose(packet) };
        let number = self.pending_packets.begin(content.target.clone());
        self.propose_until_done(packet, PendingPacketGuard { adapter: self.clone(), number })
    }

    /// Proposes a change that may add any socket to rooms. Until it is applied or has failed, an
    /// ack waits for pending packets whatever their rooms are.
    pub(in crate::adapter) fn propose_join_matching(self: &Arc<Self>, joins: Change) -> Receipt {
        self.pending_packets.begin_join();
        self.propose_until_done(joins, PendingJoinGuard(self.clone()))
    }

    /// Proposes a change, and drops `pending` once the change is done or has failed.
    fn propose_until_done(&self, change: Change, pending: impl Send + 'static) -> Receipt {
        let (waiter, receipt) = Receipt::pending();
        let waiter = waiter.before_answer(move |_answer| drop(pending));
        self.cluster.raft.proposals().propose_with(change, waiter);
        receipt
    }

    /// Sends the ack of a handler, after the packets for the same socket that this node emitted
    /// before. `acks/ack_order.rs` limits this wait. `guard` is dropped once the ack is queued.
    pub fn push_ack(
        self: &Arc<Self>,
        recipient: &Arc<Recipient>,
        packet: Arc<Encoded>,
        guard: impl Any + Send,
    ) {
        if self.pending_packets.push_ack(&self.local, recipient, packet, guard) {
            self.cluster.spawn_anywhere(self.clone().send_late_acks());
        }
    }

    async fn send_late_acks(self: Arc<Self>) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if !self.pending_packets.send_late(Instant::now()) {
                return;
            }
        }
    }
}
