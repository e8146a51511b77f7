//! Proposes the queued changes, and repeats each proposal until its outcome is known.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::ProposalQueue;
use super::batcher::Batcher;
use super::leader_client::{AttemptError, Propose};
use super::queue::ChangeQueue;
use super::queue_contents::QueuedChange;
use super::send_progress::{AfterFailure, SendProgress};
use crate::metrics;
use crate::raft::apply::apply_outputs::ApplyOutputs;
use crate::raft::apply::own_registration::OwnRegistration;
use crate::raft::base::cluster_clock::Clock;
use crate::raft::base::failure_cause::FailureCause;
use crate::raft::base::planted::PlantedBug;
use crate::raft::base::types::ProposalResult;
use crate::raft::network::wire::encode_proposal;
use crate::state::{Incarnation, NodeId, Owner, Proposal};

/// After this time without an answer, the task proposes the same bytes again, perhaps to another
/// leader.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

/// Takes changes from the queue and proposes them. One proposal is in flight at a time.
pub(crate) struct ProposeTask<P> {
    me: NodeId,
    queue: Arc<ChangeQueue>,
    outputs: Arc<ApplyOutputs>,
    registration: watch::Receiver<OwnRegistration>,
    batcher: Arc<Batcher>,
    leader: P,
    /// Returns milliseconds since the Unix epoch.
    clock: Clock,
    /// The incarnation to which `next_seq` belongs.
    incarnation: Incarnation,
    next_seq: u64,
}

/// A proposal that has its sequence numbers, and whose outcome is not known yet.
struct InFlight {
    incarnation: Incarnation,
    last_seq: u64,
    bytes: Bytes,
    changes: u32,
    /// The latest deadline of its changes.
    deadline: Instant,
    started: Instant,
}

/// How a proposal in flight ended.
#[derive(Debug, PartialEq, Eq)]
enum ProposalEnd {
    Applied,
    /// No log has the proposal, so it will never be applied. Its sequence numbers are used again.
    NotSent,
    /// The incarnation that made the proposal has ended.
    IncarnationEnded,
}

impl<P: Propose> ProposeTask<P> {
    pub(crate) fn new(
        me: NodeId,
        proposals: &ProposalQueue,
        outputs: Arc<ApplyOutputs>,
        batcher: Arc<Batcher>,
        leader: P,
        clock: Clock,
    ) -> Self {
        let registration = outputs.registration.subscribe();
        let queue = proposals.queue.clone();
        Self {
            me,
            queue,
            outputs,
            registration,
            batcher,
            leader,
            clock,
            incarnation: 0,
            next_seq: 1,
        }
    }

    pub(crate) async fn run(mut self, stop: CancellationToken) {
        let stopped = stop.cancelled_owned();
        tokio::pin!(stopped);
        loop {
            let batch = tokio::select! {
                batch = self.next_batch() => batch,
                () = &mut stopped => break,
            };
            tokio::select! {
                () = self.propose_batch(batch) => {}
                () = &mut stopped => break,
            }
        }
        self.outputs.waiters.fail_all(FailureCause::ConsensusStopped);
    }

    /// Waits until this node is registered and changes are queued. Returns these as a numbered
    /// proposal.
    async fn next_batch(&mut self) -> InFlight {
        loop {
            let next_expiry = self.queue.expire(Instant::now());
            let deferred_until = self.queue.deferred_until(Instant::now());
            if deferred_until.is_none() {
                if !self.queue.is_empty() {
                    self.batcher.wait_for_own_batch(&self.queue, self.leader.destination()).await;
                }
                let live = self.registration.borrow_and_update().live;
                if let Some(incarnation) = live {
                    let batch = self.queue.take();
                    if !batch.is_empty() {
                        return self.number_batch(incarnation, batch);
                    }
                } else {
                    self.queue.mark_idle_if_empty();
                }
            }
            tokio::select! {
                () = self.queue.filled.notified() => {}
                _ = self.registration.changed() => {}
                () = sleep_until(earlier(next_expiry, deferred_until)) => {}
            }
        }
    }

    /// Gives the changes their sequence numbers, registers their waiters, and encodes the
    /// proposal.
    fn number_batch(&mut self, incarnation: Incarnation, batch: Vec<QueuedChange>) -> InFlight {
        if self.incarnation != incarnation {
            self.incarnation = incarnation;
            self.next_seq = 1;
        }
        let first_seq = self.next_seq;
        let last_seq = first_seq + batch.len() as u64 - 1;
        let deadline = batch.last().expect("a batch has changes").deadline;
        let (changes, waiters): (Vec<_>, Vec<_>) =
            batch.into_iter().map(|queued| (queued.change, queued.waiter)).unzip();
        self.outputs.waiters.set(incarnation, first_seq, waiters);
        if self.outputs.planted.has(PlantedBug::DeliveryBeforeCommit) {
            self.outputs.deliver_before_commit(Owner { node: self.me, incarnation }, &changes);
        }
        let proposal =
            Proposal { node: self.me, incarnation, first_seq, stamp_ms: (self.clock)(), changes };
        let bytes = encode_proposal(&proposal);
        let changes = proposal.changes.len() as u32;
        let started = Instant::now();
        InFlight { incarnation, last_seq, bytes, changes, deadline, started }
    }

    async fn propose_batch(&mut self, batch: InFlight) {
        match self.propose_until_known(&batch).await {
            ProposalEnd::Applied => {
                self.next_seq = batch.last_seq + 1;
                self.batcher.note_answered(batch.changes);
                metrics::PROPOSAL_DURATION.record_all([batch.started.elapsed()].into_iter());
            }
            ProposalEnd::NotSent => self.outputs.waiters.fail_all(FailureCause::NoLeader),
            ProposalEnd::IncarnationEnded => {
                debug!(incarnation = batch.incarnation, "the proposal's incarnation has ended");
                // The apply task fails the waiters when the incarnation ends. If this task stored
                // them just after that, they are still there.
                self.outputs.waiters.fail_all(FailureCause::RegistersAgain);
            }
        }
    }

    /// Proposes the same bytes until the outcome is known.
    async fn propose_until_known(&mut self, batch: &InFlight) -> ProposalEnd {
        let mut progress = SendProgress::Unsent;
        loop {
            let result = match self.attempt(batch, progress).await {
                ControlFlow::Break(end) => return end,
                ControlFlow::Continue(result) => result,
            };
            let error = match result {
                Ok(result) => return self.wait_for_own_log(batch, result).await,
                Err(error) => error,
            };
            match progress.note_failure(error, Instant::now() >= batch.deadline) {
                AfterFailure::Repeat => {}
                AfterFailure::TimeOutAndRepeat => {
                    self.outputs.waiters.fail_all(FailureCause::NotAppliedInTime);
                }
                AfterFailure::Abandon => return ProposalEnd::NotSent,
            }
        }
    }

    /// Makes one attempt. It ends early if this node's own log already shows the outcome.
    async fn attempt(
        &mut self,
        batch: &InFlight,
        progress: SendProgress,
    ) -> ControlFlow<ProposalEnd, Result<ProposalResult, AttemptError>> {
        let latest = Instant::now() + ATTEMPT_TIMEOUT;
        let until =
            if progress == SendProgress::Overdue { latest } else { latest.min(batch.deadline) };
        let is_repeat = progress != SendProgress::Unsent;
        let attempt = self.leader.propose(batch.bytes.clone(), batch.changes, is_repeat, until);
        tokio::pin!(attempt);
        loop {
            let next_expiry = self.queue.expire(Instant::now());
            tokio::select! {
                biased;
                end = outcome_in_log(&mut self.registration, batch) => {
                    return ControlFlow::Break(end);
                }
                result = &mut attempt => return ControlFlow::Continue(result),
                () = sleep_until(next_expiry) => {}
                // Only such an attempt can last beyond the deadline of a change that comes now.
                () = self.queue.filled.notified(), if progress == SendProgress::Overdue => {}
            }
        }
    }

    /// Waits until this node's own log shows the outcome that the leader has reported.
    ///
    /// The state refuses a proposal if its incarnation has ended, or if its sequence numbers leave
    /// a gap. After a gap, the log shows no outcome, and this node registers again.
    async fn wait_for_own_log(&mut self, batch: &InFlight, result: ProposalResult) -> ProposalEnd {
        if result.refused {
            warn!(incarnation = batch.incarnation, "the cluster refused a proposal of this node");
        }
        let until = batch.deadline.max(Instant::now() + ATTEMPT_TIMEOUT);
        match tokio::time::timeout_at(until, outcome_in_log(&mut self.registration, batch)).await {
            Ok(end) => end,
            Err(_elapsed) => {
                self.outputs.register_again();
                ProposalEnd::IncarnationEnded
            }
        }
    }
}

/// Resolves once this node's own log shows the outcome of the proposal.
async fn outcome_in_log(
    registration: &mut watch::Receiver<OwnRegistration>,
    batch: &InFlight,
) -> ProposalEnd {
    let known = |registration: &OwnRegistration| {
        registration.live != Some(batch.incarnation) || registration.last_seq >= batch.last_seq
    };
    match registration.wait_for(known).await {
        Ok(registration) if registration.live == Some(batch.incarnation) => ProposalEnd::Applied,
        // An error is impossible: the `ProposeTask` holds the sender.
        Ok(_) | Err(_) => ProposalEnd::IncarnationEnded,
    }
}

fn earlier(a: Option<Instant>, b: Option<Instant>) -> Option<Instant> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        (one, other) => one.or(other),
    }
}

/// Sleeps forever if there is no deadline.
async fn sleep_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}
