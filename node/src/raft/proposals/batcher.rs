//! Batches proposals on the leader before they are written to the log.
//!
//! This file waits and writes. `batching.rs` decides how long a proposal waits.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use flotilla_proto::raft as proto;
use openraft::alias::OneshotReceiverOf;
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;
use proto::ProposeRequest;
use tokio::time::Instant;

use super::batching::{JoinedRound, NextRound, Proposer};
use crate::raft::types::{Applied, Consensus, Data, TypeConfig};

type Written = ClientWriteResult<TypeConfig>;
type Responder = ProgressResponder<TypeConfig, Written>;
type Answer = OneshotReceiverOf<TypeConfig, Written>;

/// Holds proposals until their replication round begins.
#[derive(Debug)]
pub(crate) struct Batcher {
    interval: Duration,
    next: Mutex<NextRound<Pending>>,
    next_proposer: AtomicU64,
}

struct Pending {
    request: ProposeRequest,
    responder: Responder,
}

impl fmt::Debug for Pending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pending").field("changes", &self.request.changes).finish_non_exhaustive()
    }
}

/// Withdraws a proposal when its caller stops waiting for the answer, unless the round has begun.
/// The proposer then treats the outcome as unknown. An old proposal must not be written later: it
/// may concern a process that has ended since.
struct WithdrawOnDrop<'a> {
    batcher: &'a Batcher,
    ticket: u64,
}

impl Drop for WithdrawOnDrop<'_> {
    fn drop(&mut self) {
        self.batcher.lock().withdraw(self.ticket);
    }
}

/// Why a proposal has no result.
#[derive(Debug)]
pub(crate) enum WriteError {
    Refused(ClientWriteError<TypeConfig>),
    /// Consensus has ended on this node.
    Ended,
}

impl Batcher {
    pub(crate) fn new(interval: Duration) -> Self {
        let next = Mutex::new(NextRound::new(Instant::now()));
        Self { interval, next, next_proposer: AtomicU64::new(Proposer::OWN.0 + 1) }
    }

    /// Identifies a new stream of proposals from another node.
    pub(crate) fn new_proposer(&self) -> Proposer {
        Proposer(self.next_proposer.fetch_add(1, Ordering::Relaxed))
    }

    /// Waits until the next round may begin.
    pub(crate) async fn wait_for_round(&self) {
        let earliest = self.lock().earliest;
        if earliest > Instant::now() {
            tokio::time::sleep_until(earliest).await;
        }
    }

    /// Whether proposals may wait for others: `raft.gather_interval` is not 0.
    pub(crate) fn is_enabled(&self) -> bool {
        !self.interval.is_zero()
    }

    /// Writes another node's proposal to the log, in the next round.
    pub(crate) async fn write(
        &self,
        proposer: Proposer,
        consensus: &Consensus,
        request: ProposeRequest,
    ) -> Result<Applied, WriteError> {
        let (answer, round) = self.enqueue(proposer, request);
        let begins = round.wait_until.max(Some(round.earliest));
        self.write_in(round, begins, answer, consensus).await
    }

    /// Writes this node's own proposal to the log, together with all that wait. The caller has
    /// already waited for the round (`wait_for_round`), so this waits only for expected bursts.
    pub(crate) async fn write_own(
        &self,
        consensus: &Consensus,
        request: ProposeRequest,
    ) -> Result<Applied, WriteError> {
        let (answer, round) = self.enqueue(Proposer::OWN, request);
        let begins = round.wait_until;
        self.write_in(round, begins, answer, consensus).await
    }

    async fn write_in(
        &self,
        round: JoinedRound,
        begins: Option<Instant>,
        mut answer: Answer,
        consensus: &Consensus,
    ) -> Result<Applied, WriteError> {
        let _withdrawal = WithdrawOnDrop { batcher: self, ticket: round.ticket };
        if let Some(begins) = begins.filter(|begins| *begins > Instant::now()) {
            tokio::select! {
                biased;
                // Another caller has begun the round.
                result = &mut answer => return written(result),
                () = tokio::time::sleep_until(begins) => {}
            }
            // This node's own `ProposeTask` may wait for the same moment. Let it add its changes
            // first.
            tokio::task::yield_now().await;
        }
        self.write_round(consensus, round.number).await?;
        written(answer.await)
    }

    fn enqueue(&self, proposer: Proposer, request: ProposeRequest) -> (Answer, JoinedRound) {
        let (responder, answer) = Responder::complete_only();
        let changes = request.changes;
        let waiting = Pending { request, responder };
        let mut round = self.lock().add(proposer, changes, waiting, Instant::now());
        round.wait_until = round.wait_until.filter(|_| self.is_enabled());
        (answer, round)
    }

    /// Begins round `number`, if no other caller has, and hands all its proposals to openraft at
    /// once, so that openraft replicates them together.
    ///
    /// Each caller hands over every proposal that is left. So none depends on another caller, which
    /// may have stopped waiting.
    async fn write_round(&self, consensus: &Consensus, number: u64) -> Result<(), WriteError> {
        let next_unwritten = || self.lock().unwritten.pop_front();
        {
            let mut next = self.lock();
            if next.number == number {
                next.begin(Instant::now(), self.interval);
            }
        }
        while let Some(Pending { request, responder }) = next_unwritten() {
            let data = Data(request.proposal);
            let handed_over = consensus.client_write_ff(data, Some(responder)).await;
            handed_over.map_err(|_fatal| WriteError::Ended)?;
        }
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, NextRound<Pending>> {
        self.next.lock().expect("nothing panics while it holds the waiting proposals")
    }
}

fn written<E>(answer: Result<Written, E>) -> Result<Applied, WriteError> {
    match answer {
        Ok(Ok(written)) => Ok(written.data),
        Ok(Err(error)) => Err(WriteError::Refused(error)),
        Err(_dropped) => Err(WriteError::Ended),
    }
}
