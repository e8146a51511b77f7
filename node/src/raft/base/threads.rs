//! Runs consensus on separate threads, beside those that serve clients.

use std::thread::JoinHandle;
use std::time::Duration;
use std::{io, thread};

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::oneshot;

/// A runtime that serves no clients. With one thread, it also ends when it is dropped.
#[derive(Debug)]
pub(crate) struct OwnThreads {
    handle: Handle,
    kind: RuntimeKind,
}

#[derive(Debug)]
enum RuntimeKind {
    /// One thread with a single-threaded runtime, which is cheaper than one for several threads.
    One {
        /// Ends the runtime. The value says how long tasks that block may continue.
        end: oneshot::Sender<Duration>,
        thread: JoinHandle<()>,
    },
    Several(Runtime),
}

impl OwnThreads {
    pub(crate) fn start(name: &str, threads: usize) -> io::Result<Self> {
        if threads > 1 {
            let runtime = Builder::new_multi_thread()
                .worker_threads(threads)
                .thread_name(name)
                .enable_all()
                .build()?;
            return Ok(Self {
                handle: runtime.handle().clone(),
                kind: RuntimeKind::Several(runtime),
            });
        }
        let runtime = Builder::new_current_thread().thread_name(name).enable_all().build()?;
        let handle = runtime.handle().clone();
        let (end, ended) = oneshot::channel();
        let thread = thread::Builder::new().name(name.to_owned()).spawn(move || {
            // If the sender was dropped, do not wait for any task.
            let timeout = runtime.block_on(ended).unwrap_or_default();
            runtime.shutdown_timeout(timeout);
        })?;
        Ok(Self { handle, kind: RuntimeKind::One { end, thread } })
    }

    pub(crate) fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Ends the tasks, and waits at most `timeout` for blocking tasks. This blocks, so do not
    /// call it on an async runtime.
    pub(crate) fn shutdown(self, timeout: Duration) {
        match self.kind {
            RuntimeKind::Several(runtime) => runtime.shutdown_timeout(timeout),
            RuntimeKind::One { end, thread } => {
                // The thread runs until it gets this message, so the receiver still exists.
                let _ = end.send(timeout);
                let _ = thread.join();
            }
        }
    }

    /// Ends the tasks without waiting for them.
    pub(crate) fn shutdown_background(self) {
        if let RuntimeKind::Several(runtime) = self.kind {
            runtime.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio_util::task::TaskTracker;

    use super::*;

    #[test]
    fn shutdown_ends_the_tasks() {
        for threads in [1, 2] {
            let own = OwnThreads::start("raft", threads).unwrap();
            let (sender, receiver) = oneshot::channel();
            let (_held, never) = oneshot::channel::<()>();
            let task = async move {
                let name = thread::current().name().map(str::to_owned);
                sender.send(name).unwrap();
                let _ = never.await;
            };
            let task = TaskTracker::new().spawn_on(task, own.handle());
            assert_eq!(receiver.blocking_recv().unwrap().as_deref(), Some("raft"));
            own.shutdown(Duration::from_secs(60));
            assert!(task.is_finished(), "{threads}");
        }
    }

    #[test]
    fn shutdown_in_the_background_drops_the_tasks() {
        let own = OwnThreads::start("raft", 1).unwrap();
        let (held, dropped) = oneshot::channel::<()>();
        let task = async move {
            let _held = held;
            std::future::pending::<()>().await;
        };
        TaskTracker::new().spawn_on(task, own.handle());
        own.shutdown_background();
        assert!(dropped.blocking_recv().is_err(), "its tasks are dropped");
    }
}
