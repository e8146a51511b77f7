//! The batching stage: delays proposals so that they share a replication round.
//!
//! Every node has one `Batcher`. The node's own changes pass it, and on the leader also the
//! proposals of the other nodes. It holds no data: it lets all callers continue at the same
//! moment, so that openraft finds their proposals together. `batch_timing.rs` decides on that
//! moment.

use std::pin::pin;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use super::batch_timing::{Destination, NextBatch, Proposer};
use super::queue::ChangeQueue;
use crate::util::fairness::yield_to_ready;
use crate::util::lock::Lock as _;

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
            let expected = self.next.locked().expected_of(Proposer::OWN);
            queue.wait_for_changes(expected as usize).await;
        };
        self.wait(Proposer::OWN, destination, burst).await;
        let changes = u32::try_from(queue.size().0).unwrap_or(u32::MAX);
        self.next.locked().note_sent(Proposer::OWN, changes, Instant::now());
    }

    /// Waits until another node's proposal may be written to this node's log.
    pub(crate) async fn wait_for_remote_batch(&self, proposer: Proposer, changes: u32) {
        self.wait(proposer, Destination::ReplicatedLog, std::future::ready(())).await;
        self.next.locked().note_sent(proposer, changes, Instant::now());
    }

    /// Notes that this node's clients got the answers to a proposal. Their next burst is expected
    /// from now on, however long the commit took.
    pub(super) fn note_answered(&self, changes: u32) {
        self.next.locked().expect_again(Proposer::OWN, changes, Instant::now());
    }

    /// Waits until the batch leaves. `arrived` resolves when all changes of the proposer are
    /// there. Each caller can release the batch, so none depends on another that has stopped
    /// waiting.
    async fn wait(&self, proposer: Proposer, to: Destination, arrived: impl Future<Output = ()>) {
        let (window, released) = {
            let mut next = self.next.locked();
            (next.open(to, Instant::now()), self.released.notified())
        };
        let mut released = pin!(released);
        let complete = async {
            arrived.await;
            if !self.next.locked().add(proposer) {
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
        if to == Destination::ReplicatedLog {
            // Proposals that have reached this node are still a few tasks away from here. If they
            // missed this batch, they would wait a whole interval. Unlike `yield_to_ready`, this
            // lets those tasks finish. It saves a seventh of the median latency of `dm`.
            tokio::task::yield_now().await;
        }
        let mut next = self.next.locked();
        // Another caller may have been faster.
        if released.now_or_never().is_none() {
            next.release(Instant::now());
            self.released.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio_util::task::TaskTracker;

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
        let start = Instant::now();
        c.await;
        assert!([a, b].into_iter().all(|passing| passing.now_or_never().is_some()));
        assert_eq!(start.elapsed(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn proposal_that_passes_other_tasks_when_the_interval_ends_joins_the_batch() {
        let interval = Duration::from_millis(5);
        let batcher = Arc::new(Batcher::new(interval));
        batcher.wait_for_remote_batch(batcher.new_proposer(), 1).await;
        let end = Instant::now() + interval;
        let propose = |arrival, hops| {
            let batcher = batcher.clone();
            TaskTracker::new().spawn(async move {
                sleep_until(arrival).await;
                for _ in 0..hops {
                    yield_to_ready().await;
                }
                batcher.wait_for_remote_batch(batcher.new_proposer(), 1).await;
                Instant::now()
            })
        };
        let (early, late) = (propose(Instant::now(), 0), propose(end, 3));
        assert_eq!((early.await.unwrap(), late.await.unwrap()), (end, end));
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
