//! The batching stage: delays proposals so that they share a replication round.
//!
//! Every node has one `Batcher`. The node's own changes pass it, and on the leader also the
//! proposals of the other nodes. It holds no data: it lets all callers continue at the same
//! moment, so that openraft finds their proposals together. `batch_timing.rs` decides on that
//! moment.

use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use super::batch_timing::{Destination, NextBatch, Proposer};
use super::queue::ChangeQueue;
use crate::fairness::yield_to_ready;

#[derive(Debug)]
pub(crate) struct Batcher {
    next: Mutex<NextBatch>,
    /// Wakes all callers when their batch leaves.
    released: Notify,
    next_proposer: AtomicU64,
}

impl Batcher {
    pub(crate) fn new(interval: Duration) -> Self {
        Self {
            next: Mutex::new(NextBatch::new(interval)),
            released: Notify::new(),
            next_proposer: AtomicU64::new(Proposer::OWN.0 + 1),
        }
    }

    /// Identifies a new stream of proposals from another node.
    pub(crate) fn new_proposer(&self) -> Proposer {
        Proposer(self.next_proposer.fetch_add(1, Ordering::Relaxed))
    }

    /// Waits until this node's queued changes may be proposed.
    pub(super) async fn wait_for_own_batch(&self, queue: &ChangeQueue, destination: Destination) {
        if destination == Destination::SingleLog {
            // No other node takes part, so a round is cheap. Wait only for tasks that are about to
            // propose too.
            return yield_to_ready().await;
        }
        let burst = async {
            let expected = self.lock().expected_of(Proposer::OWN);
            queue.wait_for_changes(expected as usize).await;
        };
        self.wait(Proposer::OWN, destination, burst).await;
        let changes = u32::try_from(queue.size().0).unwrap_or(u32::MAX);
        self.lock().note_sent(Proposer::OWN, changes, Instant::now());
    }

    /// Waits until another node's proposal may be written to this node's log.
    pub(crate) async fn wait_for_remote_batch(&self, proposer: Proposer, changes: u32) {
        self.wait(proposer, Destination::ReplicatedLog, std::future::ready(())).await;
        self.lock().note_sent(proposer, changes, Instant::now());
    }

    /// Notes that this node's clients got the answers to a proposal. Their next burst is expected
    /// from now on, however long the commit took.
    pub(super) fn note_answered(&self, changes: u32) {
        self.lock().expect_again(Proposer::OWN, changes, Instant::now());
    }

    /// Waits until the batch leaves. `arrived` resolves when all changes of the proposer are
    /// there. Each caller can release the batch, so none depends on another that has stopped
    /// waiting.
    async fn wait(&self, proposer: Proposer, to: Destination, arrived: impl Future<Output = ()>) {
        let (window, released) = {
            let mut next = self.lock();
            (next.open(to, Instant::now()), self.released.notified())
        };
        let mut released = pin!(released);
        let complete = async {
            arrived.await;
            if !self.lock().add(proposer) {
                std::future::pending().await
            } else if window.earliest > Instant::now() {
                sleep_until(window.earliest).await;
            }
        };
        tokio::select! {
            biased;
            () = &mut released => return,
            () = complete => {}
            () = sleep_until(window.latest) => {}
        }
        let mut next = self.lock();
        // A caller on another thread may have been faster.
        if released.now_or_never().is_none() {
            next.release(Instant::now());
            self.released.notify_waiters();
        }
    }

    fn lock(&self) -> MutexGuard<'_, NextBatch> {
        self.next.lock().expect("nothing panics while it holds the next batch")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A batcher that expects bursts of three other nodes.
    async fn expecting_three() -> (Batcher, [Proposer; 3]) {
        let batcher = Batcher::new(Duration::from_millis(1));
        let proposers = std::array::from_fn(|_| batcher.new_proposer());
        for proposer in proposers {
            batcher.wait_for_remote_batch(proposer, 20).await;
        }
        (batcher, proposers)
    }

    #[tokio::test(start_paused = true)]
    async fn last_expected_burst_releases_all() {
        let (batcher, proposers) = expecting_three().await;
        let [mut a, mut b, c] =
            proposers.map(|proposer| batcher.wait_for_remote_batch(proposer, 20).boxed());
        assert!((&mut a).now_or_never().is_none() && (&mut b).now_or_never().is_none());
        assert!([c, a, b].into_iter().all(|passing| passing.now_or_never().is_some()));
    }

    #[tokio::test(start_paused = true)]
    async fn batch_leaves_although_its_first_proposer_has_given_up() {
        let (batcher, [a, b, _missing]) = expecting_three().await;
        assert!(batcher.wait_for_remote_batch(a, 20).now_or_never().is_none());
        tokio::time::timeout(Duration::from_secs(1), batcher.wait_for_remote_batch(b, 20))
            .await
            .unwrap();
    }
}
