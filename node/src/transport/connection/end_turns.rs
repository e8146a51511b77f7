//! Lets other tasks run between the ends of connections, when thousands of them end together.
//!
//! An end takes about 50 µs, and tokio runs ready tasks in order. So a message would wait half a
//! second behind 10,000 ends. An end waits here only for other work of the threads, never for the
//! cluster or a timer.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::util::fairness::yield_to_all;

const MIN_TURNS: usize = 16;

/// Each such time of other work earns the ends a turn, so that they go on under overload.
const TURN: Duration = Duration::from_millis(1);

/// Limits the ends that run in a row after a long pause.
const MAX_TURNS: usize = 1024;

pub(super) struct EndTurns {
    turns: Semaphore,
    /// The turns of this round that have not begun.
    left: AtomicUsize,
}

impl EndTurns {
    pub(super) fn new() -> Self {
        Self { turns: Semaphore::new(MIN_TURNS), left: AtomicUsize::new(MIN_TURNS) }
    }

    /// Must not be cancelled, because the last caller of a round begins the next one.
    pub(super) async fn take(&self) {
        self.turns.acquire().await.expect("the semaphore is never closed").forget();
        if self.left.fetch_sub(1, Ordering::AcqRel) > 1 {
            return;
        }
        let paused = Instant::now();
        yield_to_all().await;
        let earned = (paused.elapsed().div_duration_f64(TURN) as usize).clamp(MIN_TURNS, MAX_TURNS);
        let turns = earned * Handle::current().metrics().num_workers();
        self.left.store(turns, Ordering::Release);
        self.turns.add_permits(turns);
    }

    pub(super) fn has_queue(&self) -> bool {
        self.turns.available_permits() == 0
    }

    /// Keeps a new connection behind the ends that wait, because one may be that of its client.
    pub(super) async fn follow(&self) {
        drop(self.turns.acquire().await);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio_util::task::TaskTracker;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn message_passes_a_flood_of_ends_and_a_new_connection_does_not() {
        const ENDS: usize = 100 * MIN_TURNS + 1;
        let shared = Arc::new((EndTurns::new(), AtomicUsize::new(0)));
        let tasks = TaskTracker::new();
        for shared in std::iter::repeat_n(shared.clone(), ENDS) {
            tasks.spawn(async move {
                shared.0.take().await;
                shared.1.fetch_add(1, Ordering::Relaxed);
            });
        }
        let later = tasks.spawn(async move {
            let (turns, ended) = &*shared;
            assert!(ended.load(Ordering::Relaxed) <= MIN_TURNS && turns.has_queue());
            turns.follow().await;
            assert_eq!(ended.load(Ordering::Relaxed), ENDS);
        });
        later.await.unwrap();
    }
}
