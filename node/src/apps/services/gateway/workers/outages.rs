//! Decides what becomes of a worker's actions and acks while its node is out of touch.
//!
//! A worker cannot await its actions. So they are persistent: they wait for the cluster, and all
//! later replies wait for them.
//!
//! - If the node gets its lease back, the agent goes on. Nothing has failed.
//! - If the node is declared dead, the agent ends the worker's stream. The routers give the events
//!   without `done` to the next worker.
//! - If the node has no lease for longer than that would take, no quorum is left. Actions then
//!   fail, and their events get no ack. Events without actions go on.

use super::WorkerAgent;
use super::cores::action_order::Mark;
use super::pending_changes::PendingStep;
use crate::apps::services::gateway::protocol::TICK;
use crate::raft::{Persistence, Status};

/// After a lease, routers need two ticks to give a worker up.
const EXTRA_TICKS: u128 = 2;

impl WorkerAgent {
    /// Runs `propose` so that its changes are persistent and share a log entry.
    pub(super) fn persistently<R>(&mut self, propose: impl FnOnce(&mut Self) -> R) -> R {
        let proposals = self.gateway.io.cluster().raft().proposals().clone();
        let passes_fence = self.waits_for_quorum();
        let persistence = Persistence { incarnation: self.outage.incarnation, passes_fence };
        proposals.in_one_entry(persistence, || propose(self))
    }

    fn waits_for_quorum(&self) -> bool {
        self.outage.fenced_ticks
            <= self.gateway.node.lease.as_millis() / TICK.as_millis() + EXTRA_TICKS
    }

    /// Whether the incarnation has ended. The worker's further frames then have no effect, because
    /// other workers may have got their events.
    pub(super) fn has_node_ended(&mut self) -> bool {
        let incarnation = self.gateway.io.cluster().raft().incarnation();
        self.outage.has_node_ended |= incarnation != Some(self.outage.incarnation);
        self.outage.has_node_ended
    }

    /// With placement, a node without a lease gives its workers no events. Their keys may belong
    /// to other workers already.
    pub(super) fn may_write(&self) -> bool {
        let status = || self.gateway.io.cluster().raft().current_status();
        self.gateway.node.placement.is_none() || !matches!(status(), Status::Fenced | Status::Down)
    }

    /// Counts a tick. Gives the pending changes up if the quorum is gone.
    pub(super) fn check_quorum(&mut self) {
        let is_fenced = self.gateway.io.cluster().raft().proposals().is_fenced();
        self.outage.fenced_ticks = if is_fenced { self.outage.fenced_ticks + 1 } else { 0 };
        if self.waits_for_quorum() || self.pending.is_empty() {
            return;
        }
        // Without the incarnation, the routers give the events to the next worker.
        if self.has_node_ended() {
            self.outage.lost_action = Some(true);
        }
        self.pending.give_up();
        self.channels.values_mut().for_each(|channel| channel.fail_unsent());
        self.pending.push(None, PendingStep::Failure);
    }

    /// The queue has refused an action. The acks from here to the end of the message are withheld.
    pub(super) fn fail_message(&mut self) {
        self.outage.has_message_failed = true;
        let used = self.channels.values_mut().filter(|channel| !channel.connections.is_empty());
        used.for_each(|channel| channel.has_failed = true);
    }

    /// Called after the last replies of a message are flushed.
    pub(super) fn finish_message(&mut self) {
        if std::mem::take(&mut self.outage.has_message_failed) {
            self.channels.values_mut().for_each(|channel| channel.has_failed = false);
            self.pending.push(None, PendingStep::Failure);
            self.pending.order.mark(Mark::OwnReply);
        }
    }
}
