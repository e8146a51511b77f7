//! Lets a task wait until the other ready tasks of its thread have run.

use std::future::poll_fn;
use std::task::Poll;

/// Continues after all tasks of this thread that are ready now have run.
///
/// Callers do this before they write or propose something, because the other tasks often add to
/// it. Measured without this yield: the load `rooms-max` of `docs/performance.md` costs 1.9 times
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

#[cfg(test)]
mod tests {
    use tokio_util::task::TaskTracker;

    use super::*;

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
