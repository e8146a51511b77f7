//! Makes rounds fewer and larger while many calls wait for their commit.
//!
//! A node proposes one log entry at a time. So a call that passed the barrier now would have to wait
//! for the earlier calls anyway, and each extra round costs a message to every node with workers.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// The next round waits while at least this many calls are unfinished.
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

    /// Resolves when the next round may start. The previous round has ended at `pause_start`.
    pub(super) async fn pause(&self, pause_start: Instant) {
        let end = pause_start + MAX_PAUSE;
        while self.unfinished.load(Ordering::SeqCst) >= MANY_CALLS && Instant::now() < end {
            let _elapsed = timeout_at(end, self.few_are_left.notified()).await;
        }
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

    #[tokio::test(start_paused = true)]
    async fn round_waits_only_while_many_calls_are_unfinished() {
        let pacing = Arc::<Pacing>::default();
        let _few: Vec<_> = (1..MANY_CALLS).map(|_| pacing.begin_call()).collect();
        assert!(pacing.pause(Instant::now()).now_or_never().is_some());
        let last = pacing.begin_call();
        let mut pause = pin!(pacing.pause(Instant::now()));
        assert!(pause.as_mut().now_or_never().is_none());
        drop(last);
        assert!(pause.now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn calls_that_never_finish_do_not_stop_the_rounds() {
        let pacing = Arc::<Pacing>::default();
        let _stuck: Vec<_> = (0..MANY_CALLS).map(|_| pacing.begin_call()).collect();
        let start = Instant::now();
        pacing.pause(start).await;
        assert!((MAX_PAUSE..2 * MAX_PAUSE).contains(&start.elapsed()));
        assert!(pacing.pause(start).now_or_never().is_some());
    }
}
