//! Passes a barrier (`../barrier/`) once the joins and leaves that had arrived are committed.

use std::collections::VecDeque;
use std::task::Context;

use super::WorkerAgent;
use super::cores::action_order::{Mark, StepNumber};
use super::link::Link;
use super::link::worker_stream::WorkerStream;
use crate::gateway::barrier::RegisteredLink;
#[cfg(feature = "planted-bugs")]
use crate::gateway::planted::GatewayBug;
use crate::state::NodeId;

/// How far one link has come with the barriers of its node.
pub(super) struct BarrierProgress {
    registered: RegisteredLink,
    /// The last barrier for which the stream was marked. The agent reads up to one mark at a time.
    marked: u64,
    /// The last barrier whose bytes are read and carried out.
    read: u64,
    /// The barriers that are read, each with the last join or leave before it. No step occurs twice.
    committing: VecDeque<(u64, StepNumber)>,
    passed: u64,
    /// The last join or leave whose log index the node has been told.
    reported_step: StepNumber,
}

impl BarrierProgress {
    pub(super) fn register(link: &Link) -> Self {
        let (registered, passed) = link.gateway.local_links.register();
        let committing = VecDeque::new();
        Self { registered, marked: passed, read: passed, committing, passed, reported_step: 0 }
    }

    fn note_read(&mut self, last_room_change: StepNumber) {
        self.read = self.marked;
        self.committing.pop_back_if(|(_, step)| *step == last_room_change);
        self.committing.push_back((self.read, last_room_change));
    }

    fn pass_committed(&mut self, link: &Link) {
        let is_committed = |step| {
            #[cfg(feature = "planted-bugs")]
            if GatewayBug::BarrierSkipsCommit.is_planted() {
                return true;
            }
            !link.pending.order.has(step)
        };
        while let Some((number, step)) = self.committing.pop_front_if(|it| is_committed(it.1)) {
            // Without a new change, the index stays, and other nodes have usually applied it.
            let is_new = std::mem::replace(&mut self.reported_step, step) < step;
            let index = if is_new { link.cluster.raft().applied_index() } else { 0 };
            self.passed = number;
            self.registered.pass(number, index);
        }
    }

    fn pass_without_waiting(&mut self, link: &Link, number: u64) {
        self.committing.clear();
        self.marked = number;
        self.read = number;
        self.passed = number;
        self.registered.pass(number, link.cluster.raft().applied_index());
    }
}

impl WorkerAgent {
    /// Advances the barriers. Returns true if the stream has a new mark, and must be polled again.
    pub(super) fn advance_barriers(
        &mut self,
        context: &Context<'_>,
        stream: &mut WorkerStream,
    ) -> bool {
        let Self { link, incoming, barriers: Some(barriers), .. } = self else { return false };
        let newest = barriers.registered.newest_barrier(context);
        if newest == barriers.passed {
            return false;
        }
        // A call for many sockets and a lost quorum can both last for seconds.
        if incoming.is_held(link) || link.cluster.raft().proposals().is_fenced() {
            barriers.pass_without_waiting(link, newest);
            return false;
        }
        // The stream is only read after all earlier frames have been carried out.
        let has_read = barriers.read < barriers.marked && stream.has_reached_mark();
        if has_read {
            barriers.note_read(link.pending.order.last_with(Mark::RoomChange));
        }
        barriers.pass_committed(link);
        let needs_mark = barriers.read == barriers.marked && barriers.marked < newest;
        if needs_mark {
            barriers.marked = newest;
            stream.mark_arrived_bytes();
        }
        if has_read && !barriers.committing.is_empty() {
            self.end_deferral();
        }
        needs_mark
    }

    /// Called when the link has ended and no change is pending. `next_node` has the worker's new link.
    pub(super) fn leave_barriers(&mut self, next_node: Option<NodeId>) {
        let Some(BarrierProgress { registered, .. }) = self.barriers.take() else { return };
        if let Some(node) = next_node {
            registered.note_move(node);
        }
        registered.pass(u64::MAX, self.link.cluster.raft().applied_index());
    }
}
