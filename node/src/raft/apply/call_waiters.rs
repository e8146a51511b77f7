//! The waiters of this node's sliced calls, from the beginning of a call until its last slice.

use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;
use tracing::warn;

use crate::raft::base::receipt::Waiter;
use crate::state::{LogPosition, Outcome};
use crate::util::errors::ErrorKind;
use crate::util::lock::Lock as _;

#[derive(Debug, Default)]
pub(crate) struct CallWaiters {
    waiting: Mutex<Vec<CallWaiter>>,
    /// Wakes the task that proposes the slices.
    pub(crate) call_begun: Notify,
}

#[derive(Debug)]
struct CallWaiter {
    began: LogPosition,
    waiter: Waiter,
    /// The outcome of the waiter's own change, or its failed joins so far. That of a retry is
    /// `KnownKey`.
    outcome: Outcome,
    last_progress: Instant,
}

impl CallWaiters {
    pub(super) fn add(&self, began: LogPosition, waiter: Waiter, outcome: Outcome, now: Instant) {
        self.waiting.locked().push(CallWaiter { began, waiter, outcome, last_progress: now });
    }

    /// A slice is progress for all calls, because they run one after the other.
    pub(super) fn note_progress(&self, now: Instant) {
        self.waiting.locked().iter_mut().for_each(|it| it.last_progress = now);
    }

    /// Adds the failed joins of one slice to the outcome of its call.
    pub(super) fn add_failed_joins(&self, began: LogPosition, failed: usize) {
        for it in self.waiting.locked().iter_mut().filter(|it| it.began == began) {
            match &mut it.outcome {
                Outcome::Applied => it.outcome = Outcome::JoinsFailed { sockets: failed },
                Outcome::JoinsFailed { sockets } => *sockets += failed,
                _ => {}
            }
        }
    }

    /// Takes the waiters of a call that has ended with `result`, each with its answer.
    pub(super) fn take(&self, began: LogPosition, result: &Outcome) -> Vec<(Waiter, Outcome)> {
        let answer = |it: CallWaiter| match it.outcome {
            Outcome::Applied => (it.waiter, result.clone()),
            own => (it.waiter, own),
        };
        self.waiting.locked().extract_if(.., |it| it.began == began).map(answer).collect()
    }

    /// Fails the waiters that have seen no progress for `timeout`, except persistent ones.
    pub(crate) fn time_out(&self, timeout: Duration, now: Instant) {
        self.fail(|it| !it.waiter.is_persistent && now >= it.last_progress + timeout);
    }

    /// This node may not see the ends of the calls.
    pub(crate) fn fail_all(&self) {
        self.fail(|_| true);
    }

    /// The error is always `Timeout`, because the cluster still finishes the call.
    fn fail(&self, must_fail: impl FnMut(&mut CallWaiter) -> bool) {
        // A waiter may run code of its caller at once, so the lock is released first.
        let failed: Vec<_> = self.waiting.locked().extract_if(.., must_fail).collect();
        if !failed.is_empty() {
            let calls = failed.len();
            warn!(calls, "stopped waiting for calls for many sockets; the cluster finishes them");
        }
        failed.into_iter().for_each(|it| it.waiter.resolve(Err(ErrorKind::Timeout)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::base::receipt::Receipt;

    const TIMEOUT: Duration = Duration::from_secs(5);
    const FIRST: LogPosition = LogPosition { index: 1, position: 0 };
    const SECOND: LogPosition = LogPosition { index: 2, position: 0 };
    const RETRY: Outcome = Outcome::KnownKey { digest: 7 };

    fn two_calls_and_a_retry() -> CallWaiters {
        let waiters = CallWaiters::default();
        let calls = [(FIRST, Outcome::Applied), (SECOND, Outcome::Applied), (FIRST, RETRY)];
        for (began, outcome) in calls {
            waiters.add(began, Receipt::pending().0, outcome, Instant::now());
        }
        waiters
    }

    #[test]
    fn caller_gets_the_result_and_a_retry_learns_that_it_is_one() {
        let waiters = two_calls_and_a_retry();
        let answers = waiters.take(FIRST, &Outcome::SessionsFull).into_iter().map(|it| it.1);
        assert_eq!(answers.collect::<Vec<_>>(), [Outcome::SessionsFull, RETRY]);
    }

    #[test]
    fn caller_gets_the_failed_joins_of_all_slices_of_its_call() {
        let waiters = two_calls_and_a_retry();
        waiters.add_failed_joins(FIRST, 2);
        waiters.add_failed_joins(FIRST, 3);
        let answers = |began| {
            waiters.take(began, &Outcome::Applied).into_iter().map(|it| it.1).collect::<Vec<_>>()
        };
        assert_eq!(answers(FIRST), [Outcome::JoinsFailed { sockets: 5 }, RETRY]);
        assert_eq!(answers(SECOND), [Outcome::Applied]);
    }

    #[test]
    fn call_times_out_only_without_progress_and_never_for_a_worker() {
        let waiters = CallWaiters::default();
        let start = Instant::now();
        let receipts = [false, true].map(|is_persistent| {
            let (mut waiter, receipt) = Receipt::pending();
            waiter.is_persistent = is_persistent;
            waiters.add(FIRST, waiter, Outcome::Applied, start);
            receipt
        });
        let failed = || receipts.each_ref().map(Receipt::has_failed);
        waiters.note_progress(start + TIMEOUT);
        waiters.time_out(TIMEOUT, start + TIMEOUT);
        assert_eq!(failed(), [false, false]);
        waiters.time_out(TIMEOUT, start + 2 * TIMEOUT);
        assert_eq!(failed(), [true, false]);
        waiters.fail_all();
        assert_eq!(failed(), [true, true]);
    }
}
