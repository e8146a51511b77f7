//! Runs a task of the application on one node of the cluster. `raft/lifecycle/alone.rs` chooses it.

use std::convert::Infallible;
use std::error::Error;
use std::future::pending;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tracing::{debug, info, warn};

use super::objects::server_object::Io;
use crate::util::errors::WithCauses;
use crate::util::limits::WarningLimit;

const RESTART_DELAY: Duration = Duration::from_secs(1);

type TaskResult = Result<(), Box<dyn Error + Send + Sync>>;
type Task = Box<dyn Fn(Io, u64) -> BoxFuture<'static, TaskResult> + Send + Sync>;

impl Io {
    /// Runs `task` on exactly one node of the cluster. Call this on every node, at the start.
    /// `name` is for the log.
    ///
    /// If its node stops or loses its lease, the task is dropped before another node starts it.
    /// Without a quorum, it runs nowhere. After an error or a panic, it starts again a second later.
    /// After `Ok`, it starts again only with the next turn of a node.
    ///
    /// A paused process still runs the task up to its next `await`, and a request that it has sent
    /// can arrive late. So the task gets an *epoch*, which grows with each change of the node. Store
    /// it with your writes, and refuse a write with a lower one.
    pub fn run_on_one_node<F, Fut>(&self, name: &str, task: F)
    where
        F: Fn(Self, u64) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), Box<dyn Error + Send + Sync>>> + Send + 'static,
    {
        self.spawn_single_task(name.to_owned(), Box::new(move |io, epoch| task(io, epoch).boxed()));
    }

    fn spawn_single_task(&self, name: String, task: Task) {
        let io = self.clone();
        let run = async move {
            io.0.has_started.cancelled().await;
            io.cluster().raft().run_alone(|epoch| keep_running(&io, &name, &task, epoch)).await
        };
        let (tasks, stop) = &self.0.single_tasks;
        self.cluster()
            .spawn(tasks.track_future(stop.clone().run_until_cancelled_owned(run)).map(drop));
    }

    /// Must end before the node announces its drain, at which the next node starts these tasks.
    pub(crate) async fn stop_single_tasks(&self) {
        let (tasks, stop) = &self.0.single_tasks;
        stop.cancel();
        tasks.close();
        tasks.wait().await;
    }
}

async fn keep_running(io: &Io, name: &str, task: &Task, epoch: u64) -> Infallible {
    static WARNINGS: WarningLimit = WarningLimit::new();
    info!(task = name, epoch, "task runs on this node");
    loop {
        let result = AssertUnwindSafe(async { task(io.clone(), epoch).await }).catch_unwind().await;
        let error = match result {
            Ok(Ok(())) => break,
            Ok(Err(error)) => WithCauses(&*error).to_string(),
            Err(_panic) => "it has panicked".to_owned(),
        };
        if WARNINGS.admit(name) {
            warn!(task = name, error, "task has failed, and starts again");
        } else {
            debug!(task = name, error, "task has failed, and starts again");
        }
        tokio::time::sleep(RESTART_DELAY).await;
    }
    pending().await
}
