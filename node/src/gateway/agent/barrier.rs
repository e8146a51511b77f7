//! Passes a barrier (`../barrier/`) once the joins and leaves that had arrived are committed.

use std::collections::VecDeque;
use std::task::Context;

use super::calls::incoming::Incoming;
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

    /// Returns true if the stream has a new mark, and must be polled again.
    pub(super) fn advance(
        &mut self,
        link: &Link,
        incoming: &Incoming,
        stream: &mut WorkerStream,
        context: &Context<'_>,
    ) -> bool {
        let newest = self.registered.newest_barrier(context);
        if newest == self.passed {
            return false;
        }
        let proposals = link.cluster.raft().proposals();
        // A call for many sockets and a lost quorum can both last for seconds.
        if incoming.is_held(link) || proposals.is_fenced() {
            self.pass_without_waiting(link, newest);
            return false;
        }
        // The stream is only read after all earlier frames have been carried out.
        let has_read = self.read < self.marked && stream.has_reached_mark();
        if has_read {
            self.note_read(link.pending.order.last_with(Mark::RoomChange));
        }
        self.pass_committed(link);
        if has_read && incoming.is_deferred && !self.committing.is_empty() {
            proposals.flush();
        }
        let needs_mark = self.read == self.marked && self.marked < newest;
        if needs_mark {
            self.marked = newest;
            stream.mark_arrived_bytes();
        }
        needs_mark
    }

    /// Called when the link has ended and no change is pending. `next_node` has the worker's new link.
    pub(super) fn finish(self, link: &Link, next_node: Option<NodeId>) {
        if let Some(node) = next_node {
            self.registered.note_move(node);
        }
        self.registered.pass(u64::MAX, link.cluster.raft().applied_index());
    }
}
