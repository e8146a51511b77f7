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
use super::call_markers::with_call_markers;
use super::deadlines::Deadlines;
use super::leader_client::{AttemptError, Propose};
use super::queue::{ChangeQueue, refuse};
use super::queue_contents::QueuedChange;
use super::send_progress::{AfterFailure, SendProgress};
use crate::metrics;
use crate::net::Progress;
use crate::raft::apply::apply_outputs::ApplyOutputs;
use crate::raft::apply::own_registration::OwnRegistration;
use crate::raft::base::cluster_clock::Clock;
use crate::raft::base::failure_cause::FailureCause;
use crate::raft::base::markers::Marker;
use crate::raft::base::planted::PlantedBug;
use crate::raft::base::types::ProposalResult;
use crate::raft::network::wire::encode_with_markers;
use crate::raft::parcels::Parcels;
use crate::state::{Incarnation, NodeId, Owner, Proposal};

/// How long an attempt may take to reach the leader. Once it has sent the proposal, it lasts as long
/// as that leader and the stream to it: a repeat would only add to the load.
const SEND_TIMEOUT: Duration = Duration::from_secs(2);

/// An attempt that has sent nothing ends at most this long after its time.
const SEND_GRACE: Duration = Duration::from_millis(100);

/// How long this node's log may take to show an outcome that the leader has reported, at least.
const OWN_LOG_TIMEOUT: Duration = Duration::from_secs(2);

/// Takes changes from the queue and proposes them. One proposal is in flight at a time.
pub(crate) struct ProposeTask<P> {
    me: NodeId,
    queue: Arc<ChangeQueue>,
    deadlines: Deadlines,
    outputs: Arc<ApplyOutputs>,
    registration: watch::Receiver<OwnRegistration>,
    batcher: Arc<Batcher>,
    leader: P,
    parcels: Option<Arc<Parcels>>,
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
    /// Whether any of its changes is persistent. Such a proposal is never abandoned.
    persists: bool,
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
            deadlines: Deadlines { timeout: queue.timeout(), transfers: Progress::default() },
            queue,
            outputs,
            registration,
            batcher,
            leader,
            parcels: None,
            clock,
            incarnation: 0,
            next_seq: 1,
        }
    }

    /// Lets packets travel beside the log.
    pub(crate) fn with_parcels(self, parcels: Arc<Parcels>) -> Self {
        Self { parcels: Some(parcels), ..self }
    }

    /// Lets changes wait while these transfers move.
    pub(crate) fn waiting_for(mut self, transfers: Progress) -> Self {
        self.deadlines.transfers = transfers;
        self
    }

    pub(crate) async fn run(mut self, stop: CancellationToken) {
        let stopped = stop.cancelled_owned();
        tokio::pin!(stopped);
        loop {
            let proposal = tokio::select! {
                proposal = self.next_proposal() => proposal,
                () = &mut stopped => break,
            };
            tokio::select! {
                () = self.propose_and_finish(proposal) => {}
                () = &mut stopped => break,
            }
        }
        self.outputs.waiters.fail_all(FailureCause::ConsensusStopped);
    }

    /// Waits until this node is registered and changes are queued. Returns these as a numbered
    /// proposal.
    async fn next_proposal(&mut self) -> InFlight {
        loop {
            let next_expiry = self.deadlines.expire(&self.queue);
            let deferred_until = self.queue.deferred_until(Instant::now());
            if deferred_until.is_none() {
                if !self.queue.is_empty() {
                    self.batcher.wait_for_own_batch(&self.queue, self.leader.destination()).await;
                    self.queue.wait_for_group().await;
                }
                let live = self.registration.borrow_and_update().live;
                if let Some(incarnation) = live {
                    let mut queued = self.queue.take();
                    let has_taken = !queued.is_empty();
                    let has_ended = |queued: &mut QueuedChange| {
                        queued.persists_for.is_some_and(|own| own != incarnation)
                    };
                    for ended in queued.extract_if(.., has_ended) {
                        refuse(ended, FailureCause::DeclaredDead);
                    }
                    if !queued.is_empty() {
                        let extend = |deadline| self.deadlines.extend(deadline, &self.queue);
                        let timeout = self.queue.timeout();
                        let markers = match self.queue.gate.wait(&queued, timeout, extend) {
                            Some(wait) => wait.await,
                            None => Vec::new(),
                        };
                        return self.number_changes(incarnation, queued, &markers).await;
                    }
                    if has_taken {
                        continue;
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

    /// Gives the changes their sequence numbers, registers their waiters, sends a parcel if that
    /// pays, and encodes the proposal.
    async fn number_changes(
        &mut self,
        incarnation: Incarnation,
        queued: Vec<QueuedChange>,
        markers: &[Marker],
    ) -> InFlight {
        if self.incarnation != incarnation {
            self.incarnation = incarnation;
            self.next_seq = 1;
        }
        let first_seq = self.next_seq;
        // The batcher compares this number with the size of the queue, which has no markers.
        let count = queued.len() as u32;
        let deadline = queued.last().expect("a proposal has changes").deadline;
        let persists = queued.iter().any(|queued| queued.persists_for.is_some());
        let (changes, waiters) = with_call_markers(queued);
        let last_seq = first_seq + changes.len() as u64 - 1;
        self.outputs.waiters.set(incarnation, first_seq, waiters);
        let proposer = Owner { node: self.me, incarnation };
        if self.outputs.planted.has(PlantedBug::DeliveryBeforeCommit) {
            self.outputs.deliver_before_commit(proposer, &changes);
        }
        let mut proposal =
            Proposal { node: self.me, incarnation, first_seq, stamp_ms: (self.clock)(), changes };
        let started = Instant::now();
        if let Some(parcels) = &self.parcels {
            self.outputs.own_packets.set(proposer, parcels.pack(&mut proposal).await);
        }
        let bytes = encode_with_markers(&proposal, markers);
        InFlight { incarnation, last_seq, bytes, changes: count, deadline, started, persists }
    }

    async fn propose_and_finish(&mut self, proposal: InFlight) {
        match self.propose_until_known(&proposal).await {
            ProposalEnd::Applied => {
                self.next_seq = proposal.last_seq + 1;
                self.batcher.note_answered(proposal.changes);
                metrics::PROPOSAL_DURATION.record_all([proposal.started.elapsed()].into_iter());
            }
            ProposalEnd::NotSent => self.outputs.waiters.fail_all(FailureCause::NoLeader),
            ProposalEnd::IncarnationEnded => {
                debug!(incarnation = proposal.incarnation, "the proposal's incarnation has ended");
                // The apply task fails the waiters when the incarnation ends. If this task stored
                // them just after that, they are still there.
                self.outputs.waiters.fail_all(FailureCause::RegistersAgain);
            }
        }
    }

    /// Proposes the same bytes until the outcome is known.
    async fn propose_until_known(&mut self, proposal: &InFlight) -> ProposalEnd {
        let mut progress = SendProgress::Unsent;
        loop {
            let result = match self.attempt(proposal, &mut progress).await {
                ControlFlow::Break(end) => return end,
                ControlFlow::Continue(result) => result,
            };
            let error = match result {
                Ok(result) => return self.wait_for_own_log(proposal, result).await,
                Err(error) => error,
            };
            let is_late = Instant::now() >= self.deadlines.extend(proposal.deadline, &self.queue);
            match progress.note_failure(error, is_late) {
                AfterFailure::Repeat => {}
                AfterFailure::TimeOutAndRepeat => self.outputs.waiters.time_out(),
                AfterFailure::Abandon if proposal.persists => {
                    progress = SendProgress::Overdue;
                    self.outputs.waiters.time_out();
                }
                AfterFailure::Abandon => return ProposalEnd::NotSent,
            }
        }
    }

    /// Makes one attempt. It ends early if this node's own log already shows the outcome.
    async fn attempt(
        &mut self,
        proposal: &InFlight,
        progress: &mut SendProgress,
    ) -> ControlFlow<ProposalEnd, Result<ProposalResult, AttemptError>> {
        let mut until = Instant::now() + SEND_TIMEOUT;
        if *progress != SendProgress::Overdue {
            until = until.min(self.deadlines.extend(proposal.deadline, &self.queue));
        }
        let is_repeat = *progress != SendProgress::Unsent;
        let due = || self.deadlines.extend(proposal.deadline, &self.queue).max(until + SEND_GRACE);
        let attempt =
            self.leader.propose(proposal.bytes.clone(), proposal.changes, is_repeat, until);
        tokio::pin!(attempt);
        loop {
            let next_expiry = self.deadlines.expire(&self.queue);
            let is_overdue = *progress == SendProgress::Overdue;
            tokio::select! {
                biased;
                end = outcome_in_log(&mut self.registration, proposal) => {
                    return ControlFlow::Break(end);
                }
                result = &mut attempt => return ControlFlow::Continue(result),
                () = sleep_until(earlier(next_expiry, (!is_overdue).then(due))) => {
                    if !is_overdue && Instant::now() >= due() {
                        *progress = SendProgress::Overdue;
                        self.outputs.waiters.time_out();
                    }
                }
                // Only such an attempt can last beyond the deadline of a change that comes now.
                () = self.queue.filled.notified(), if is_overdue => {}
            }
        }
    }

    /// Waits until this node's own log shows the outcome that the leader has reported.
    ///
    /// The state refuses a proposal if its incarnation has ended, or if its sequence numbers leave
    /// a gap. After a gap, the log shows no outcome, and this node registers again.
    async fn wait_for_own_log(
        &mut self,
        proposal: &InFlight,
        result: ProposalResult,
    ) -> ProposalEnd {
        if result.refused {
            warn!(
                incarnation = proposal.incarnation,
                "the cluster rejected a proposal from this node"
            );
        }
        let until = proposal.deadline.max(Instant::now() + OWN_LOG_TIMEOUT);
        match tokio::time::timeout_at(until, outcome_in_log(&mut self.registration, proposal)).await
        {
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
    proposal: &InFlight,
) -> ProposalEnd {
    let known = |registration: &OwnRegistration| {
        registration.live != Some(proposal.incarnation)
            || registration.last_seq >= proposal.last_seq
    };
    match registration.wait_for(known).await {
        Ok(registration) if registration.live == Some(proposal.incarnation) => ProposalEnd::Applied,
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
