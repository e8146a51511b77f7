//! Makes rounds fewer and larger while many calls wait for their commit.
//!
//! A node proposes one log entry at a time. So a call that passed the barrier now would have to wait
//! for the earlier calls anyway, and each extra round costs a message to every node with workers.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, timeout_at};

/// With fewer unfinished calls than this, the next round never waits.
const MANY_CALLS: usize = 8;

/// The longest pause between two rounds. During a slower commit, the next round runs alongside.
const MAX_PAUSE: Duration = Duration::from_millis(5);

/// Counts the calls that have passed the barrier and have not finished.
#[derive(Default)]
pub(super) struct Pacing {
    unfinished: AtomicUsize,
    few_are_left: Notify,
}

impl Pacing {
    pub(super) fn begin_call(self: &Arc<Self>) -> UnfinishedCall {
        self.unfinished.fetch_add(1, Ordering::SeqCst);
        UnfinishedCall(self.clone())
    }

    /// Adds arriving calls to `calls`, until their round may start. The previous round has ended at
    /// `pause_start`. A call for which `can_wait` is false ends the pause.
    pub(super) async fn gather<Call>(
        &self,
        calls: &mut Vec<Call>,
        arrivals: &mut mpsc::Receiver<Call>,
        pause_start: Instant,
        can_wait: fn(&Call) -> bool,
    ) {
        let gathering = async {
            while calls.last().is_some_and(can_wait) && self.must_wait(calls.len()) {
                tokio::select! {
                    biased;
                    Some(call) = arrivals.recv() => calls.push(call),
                    () = self.few_are_left.notified() => {}
                }
            }
        };
        let end = pause_start + MAX_PAUSE;
        if Instant::now() < end {
            let _elapsed = timeout_at(end, gathering).await;
        }
    }

    /// A round that doubles the unfinished calls never waits. Their log entry may not have left
    /// yet, because it expects more calls (`raft/proposals/batch_timing.rs`).
    fn must_wait(&self, gathered: usize) -> bool {
        let unfinished = self.unfinished.load(Ordering::SeqCst);
        unfinished >= MANY_CALLS && gathered < unfinished
    }
}

/// A call counts as unfinished until this is dropped.
pub(crate) struct UnfinishedCall(Arc<Pacing>);

impl Drop for UnfinishedCall {
    fn drop(&mut self) {
        if self.0.unfinished.fetch_sub(1, Ordering::SeqCst) == MANY_CALLS {
            self.0.few_are_left.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;

    use super::*;

    fn with_unfinished_calls(count: usize) -> (Arc<Pacing>, Vec<UnfinishedCall>) {
        let pacing = Arc::<Pacing>::default();
        let unfinished = (0..count).map(|_| pacing.begin_call()).collect();
        (pacing, unfinished)
    }

    #[tokio::test(start_paused = true)]
    async fn round_waits_only_while_many_calls_are_unfinished() {
        let (pacing, mut unfinished) = with_unfinished_calls(MANY_CALLS);
        let (_sender, mut arrivals) = mpsc::channel(1);
        let mut calls = vec![0];
        let mut gathering =
            pin!(pacing.gather(&mut calls, &mut arrivals, Instant::now(), |_| true));
        assert!(gathering.as_mut().now_or_never().is_none());
        unfinished.pop();
        assert!(gathering.now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn round_starts_when_it_has_as_many_calls_as_are_unfinished() {
        let (pacing, _unfinished) = with_unfinished_calls(20);
        let (sender, mut arrivals) = mpsc::channel(30);
        (1..30).for_each(|call| sender.try_send(call).unwrap());
        let mut calls = vec![0];
        assert!(
            pacing
                .gather(&mut calls, &mut arrivals, Instant::now(), |_| true)
                .now_or_never()
                .is_some()
        );
        assert_eq!(calls, Vec::from_iter(0..20));
    }

    #[tokio::test(start_paused = true)]
    async fn call_that_does_not_use_the_log_ends_the_pause() {
        let (pacing, _unfinished) = with_unfinished_calls(20);
        let (sender, mut arrivals) = mpsc::channel(2);
        sender.try_send(true).unwrap();
        sender.try_send(false).unwrap();
        let mut calls = vec![true];
        let gathering = pacing.gather(&mut calls, &mut arrivals, Instant::now(), |it| *it);
        assert!(gathering.now_or_never().is_some());
        assert_eq!(calls, [true, true, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn calls_that_never_finish_do_not_stop_the_rounds() {
        let (pacing, _unfinished) = with_unfinished_calls(MANY_CALLS);
        let (_sender, mut arrivals) = mpsc::channel(1);
        let (mut calls, start) = (vec![0], Instant::now());
        pacing.gather(&mut calls, &mut arrivals, start, |_| true).await;
        assert!((MAX_PAUSE..2 * MAX_PAUSE).contains(&start.elapsed()));
        assert!(pacing.gather(&mut calls, &mut arrivals, start, |_| true).now_or_never().is_some());
    }
}
