//! Lets other work pass: a task waits for the other ready tasks, and long work has steps.

use std::cell::Cell;
use std::future::poll_fn;
use std::task::Poll;

/// Continues after all tasks of this thread that are ready now have run.
///
/// Callers do this before they write or propose something, because the other tasks often add to
/// it. Measured without this yield: the load `rooms-max` of `make compare` costs 1.9 times
/// as much CPU, and `bcast-max` 1.1 times as much.
///
/// `tokio::task::yield_now` is not used, because it also checks sockets and timers, which is a
/// system call.
pub(crate) async fn yield_to_ready() {
    let mut must_yield = true;
    poll_fn(|context| {
        if !std::mem::take(&mut must_yield) {
            return Poll::Ready(());
        }
        // A task that wakes itself while it runs goes to the end of the queue.
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Continues after all tasks of the runtime that are ready now have run, also under overload.
///
/// A thread of tokio queues 256 tasks, and moves further ones to a queue that it rarely looks at.
/// A task that only yields stays in the first queue. If it makes work for others, the second queue
/// grows without a limit. A task that another thread spawns goes to the end of that queue.
pub(crate) async fn yield_to_all() {
    tokio::task::yield_now().await;
    let runtime = tokio::runtime::Handle::current();
    if runtime.metrics().global_queue_depth() > 0
        && let Ok(marker) = tokio::task::spawn_blocking(move || runtime.spawn(async {})).await
    {
        // This fails only if the runtime ends.
        let _ = marker.await;
    }
}

thread_local! {
    /// With this, a few clients are enough for slices and paced ends. Only the simulation sets it.
    pub(crate) static SIMULATED_STEP: Cell<Option<usize>> = const { Cell::new(None) };
}

/// The size of a step of work for many sockets, or the size above which work has steps.
pub(crate) fn step_size(usual: usize) -> usize {
    if cfg!(feature = "planted-bugs") { SIMULATED_STEP.get().unwrap_or(usual) } else { usual }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio_util::task::TaskTracker;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn task_that_makes_work_does_not_overtake_it() {
        let unfinished = Arc::new(AtomicUsize::new(0));
        let making = TaskTracker::new().spawn(async move {
            let (tasks, mut most) = (TaskTracker::new(), 0);
            for _ in 0..20 {
                for _ in 0..1000 {
                    let unfinished = unfinished.clone();
                    unfinished.fetch_add(1, Ordering::Relaxed);
                    tasks.spawn(async move { unfinished.fetch_sub(1, Ordering::Relaxed) });
                }
                yield_to_all().await;
                most = most.max(unfinished.load(Ordering::Relaxed));
            }
            most
        });
        assert!(making.await.unwrap() < 1000);
    }

    #[tokio::test]
    async fn ready_tasks_run_first_and_once() {
        let (sender, mut sent) = tokio::sync::mpsc::channel(4);
        let tasks = TaskTracker::new();
        for name in ["a", "b"] {
            let sender = sender.clone();
            tasks.spawn(async move {
                sender.try_send(name).unwrap();
                yield_to_ready().await;
                sender.try_send(name).unwrap();
            });
        }
        tasks.close();
        tasks.wait().await;
        let order: Vec<_> = std::iter::from_fn(|| sent.try_recv().ok()).collect();
        assert_eq!(order, ["a", "b", "a", "b"]);
    }
}
