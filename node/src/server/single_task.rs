//! Runs a task of the application on one node of the cluster. `raft/lifecycle/alone.rs` chooses it.

use std::any::type_name;
use std::convert::Infallible;
use std::error::Error;
use std::fmt::Display;
use std::future::{pending, ready};
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::sync::Mutex;
use tokio::time::MissedTickBehavior;
use tracing::{debug, error, info, warn};

use super::base::event_values::ExtractError;
use super::broadcast::receipts::Agreed;
use super::handlers::handler::HandlerFn;
use super::handlers::stored_values::State;
use super::objects::server_object::Io;
use crate::util::errors::WithCauses;
use crate::util::limits::WarningLimit;

const RESTART_DELAY: Duration = Duration::from_secs(1);

/// One run of a task. Its error is the text for the log.
type Run = BoxFuture<'static, Result<(), String>>;

struct Task {
    name: String,
    start: Box<dyn Fn(Io, u64) -> Run + Send + Sync>,
    /// `None` for a task of `run_on_one_node`.
    period: Option<Duration>,
    /// Held during a run of a periodic task, so that a drain can wait for the run.
    running: Mutex<()>,
}

impl Io {
    /// Runs `task` every `period` on exactly one node of the cluster. Call this on every node, at
    /// startup. `name` is for the log.
    ///
    /// The task is an async function that takes [`Io`], [`State`] and [`Epoch`], in any order. It
    /// may return a `Result` with any error, which the node logs.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use flotilla::prelude::*;
    ///
    /// fn register(io: &Io) {
    ///     io.run_periodically("clock", Duration::from_secs(1), async |io: Io| io.emit("tick", ()));
    /// }
    /// ```
    ///
    /// A node starts the first run as soon as it takes over the task, so two runs can be less than
    /// `period` apart. Runs never overlap. During a graceful shutdown, the current run may finish
    /// for up to half of `drain_timeout`. After that time, or if the node loses its lease, the node
    /// drops the run and logs a warning.
    ///
    /// # Panics
    ///
    /// Panics if `period` is zero.
    #[track_caller]
    pub fn run_periodically<F, Args>(&self, name: &str, period: Duration, task: F)
    where
        F: HandlerFn<Args> + Send + Sync + 'static,
        F::Returned: Future<Output: TaskResult> + Send + 'static,
        Args: TaskArgument,
    {
        assert!(!period.is_zero(), "the period of the task {name:?} must not be zero");
        let start = move |io: Self, epoch| match Args::from_task(&io, Epoch(epoch)) {
            Ok(args) => task.call_with(args).then(TaskResult::into_outcome).boxed(),
            Err(error) => ready(Err(error.to_string())).boxed(),
        };
        self.spawn_single_task(name, Some(period), Box::new(start));
    }

    /// Runs a long-lived `task`, such as the consumer of a queue, on exactly one node of the
    /// cluster. Call this on every node, at startup. A later call is logged as an error, because
    /// the task runs only if the chosen node has registered it. `name` is for the log.
    ///
    /// ```
    /// use flotilla::prelude::*;
    /// # #[derive(Clone)] struct Feed;
    /// # impl Feed { async fn next_price(&self) -> std::io::Result<f64> { Ok(1.0) } }
    ///
    /// fn register(io: &Io) {
    ///     io.run_on_one_node("prices", async |io: Io, _epoch| {
    ///         let feed = io.state::<Feed>();
    ///         loop {
    ///             io.emit("price", feed.next_price().await?).await?;
    ///         }
    ///     });
    /// }
    /// ```
    ///
    /// If its node stops or loses its lease, the task is dropped with a warning, before another
    /// node starts it. For work that should finish first, use
    /// [`run_periodically`](Self::run_periodically). Without a quorum, the task runs nowhere. After
    /// an error or a panic, it starts again a second later. After `Ok`, it starts again whenever it
    /// moves to another node.
    ///
    /// The second argument of the task is its [`Epoch`].
    pub fn run_on_one_node<F, Fut>(&self, name: &str, task: F)
    where
        F: Fn(Self, u64) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), Box<dyn Error + Send + Sync>>> + Send + 'static,
    {
        let describe = |error: Box<dyn Error + Send + Sync>| WithCauses(&*error).to_string();
        let start = move |io, epoch| task(io, epoch).map(move |it| it.map_err(describe)).boxed();
        self.spawn_single_task(name, None, Box::new(start));
    }

    fn spawn_single_task(
        &self,
        name: &str,
        period: Option<Duration>,
        start: Box<dyn Fn(Self, u64) -> Run + Send + Sync>,
    ) {
        if self.0.has_started.is_cancelled() {
            error!(
                task = name,
                "a task for one node was registered after startup, and may never run; call \
                 run_on_one_node and run_periodically in the function that registers your handlers"
            );
        }
        let task = Task { name: name.to_owned(), start, period, running: Mutex::new(()) };
        let io = self.clone();
        let run = async move {
            let tasks = &io.0.single_tasks;
            let stopped = async {
                let stop = if task.period.is_some() { &tasks.stop } else { &tasks.abandon };
                stop.cancelled().await;
                // The lock is fair, so no new run can start before this gets it.
                tasks.abandon.run_until_cancelled(task.running.lock()).await
            };
            let running = async {
                io.0.has_started.cancelled().await;
                io.cluster().raft().run_alone(|epoch| task.keep_running(&io, epoch)).await
            };
            tokio::select! {
                biased;
                _lock = stopped => {}
                _never = running => {}
            }
        };
        let tasks = &self.0.single_tasks;
        let tracker = if period.is_some() { &tasks.periodic } else { &tasks.long_lived };
        self.cluster().spawn(tracker.track_future(run));
    }

    /// Gives the current runs of periodic tasks the time `grace` to finish. Must end before the
    /// node announces its drain, at which the next node starts these tasks.
    pub(crate) async fn stop_single_tasks(&self, grace: Duration) {
        let tasks = &self.0.single_tasks;
        tasks.stop.cancel();
        tasks.periodic.close();
        tasks.long_lived.close();
        // The long-lived tasks continue meanwhile, because no other node can start them yet.
        let _ = tokio::time::timeout(grace, tasks.periodic.wait()).await;
        tasks.abandon.cancel();
        let dropped = async { tokio::join!(tasks.periodic.wait(), tasks.long_lived.wait()) };
        if tokio::time::timeout(grace / 4, dropped).await.is_err() {
            warn!("a task for one node blocks its thread, so the drain continues without it");
        }
    }
}

impl Task {
    async fn keep_running(&self, io: &Io, epoch: u64) -> Infallible {
        info!(task = self.name, epoch, "task runs on this node");
        if let Some(period) = self.period {
            let mut ticks = tokio::time::interval(period);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                ticks.tick().await;
                let _running = self.running.lock().await;
                self.run_once(io, epoch).await;
            }
        }
        while !self.run_once(io, epoch).await {
            tokio::time::sleep(RESTART_DELAY).await;
        }
        pending().await
    }

    /// Returns whether the run has succeeded.
    async fn run_once(&self, io: &Io, epoch: u64) -> bool {
        static WARNINGS: WarningLimit = WarningLimit::new();
        let unfinished = UnfinishedRun(self);
        let run = io.run_hook(async { (self.start)(io.clone(), epoch).await });
        let result = AssertUnwindSafe(run).catch_unwind().await;
        std::mem::forget(unfinished);
        let error = match result {
            Ok(Ok(())) => return true,
            Ok(Err(error)) => error,
            Err(_panic) => "it has panicked".to_owned(),
        };
        if WARNINGS.admit(&self.name) {
            warn!(task = self.name, error, "task has failed, and is restarted");
        } else {
            debug!(task = self.name, error, "task has failed, and is restarted");
        }
        false
    }
}

/// Logs that a run was cancelled.
struct UnfinishedRun<'a>(&'a Task);

impl Drop for UnfinishedRun<'_> {
    fn drop(&mut self) {
        let fix = match self.0.period {
            Some(_) => "at shutdown, a run has half of drain_timeout to finish",
            None => "for work that must finish at shutdown, use run_periodically",
        };
        warn!(
            task = self.0.name,
            fix, "a running task was dropped, because this node is stopping or has lost its lease"
        );
    }
}

/// A number that grows each time that a task moves to another node: a *fencing token*.
///
/// A paused process still runs its task up to the next `await`, and a request that it has sent can
/// arrive late. Store the epoch with your writes, and refuse a write with a lower one.
///
/// ```
/// use flotilla::extractors::{Epoch, State};
/// # #[derive(Clone)] struct Database;
/// # impl Database { async fn pay_unless_newer(&self, _: u64) -> std::io::Result<()> { Ok(()) } }
///
/// async fn pay(State(database): State<Database>, Epoch(epoch): Epoch) -> std::io::Result<()> {
///     database.pay_unless_newer(epoch).await
/// }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Epoch(pub u64);

/// A parameter of a task of [`Io::run_periodically`], or a tuple of up to six of them.
#[diagnostic::on_unimplemented(
    message = "a periodic task cannot take `{Self}`",
    note = "a task has no socket: it can take `Io`, `State<T>` and `Epoch`"
)]
pub trait TaskArgument: Sized {
    fn from_task(io: &Io, epoch: Epoch) -> Result<Self, ExtractError>;
}

impl TaskArgument for Io {
    fn from_task(io: &Io, _epoch: Epoch) -> Result<Self, ExtractError> {
        Ok(io.clone())
    }
}

impl TaskArgument for Epoch {
    fn from_task(_io: &Io, epoch: Epoch) -> Result<Self, ExtractError> {
        Ok(epoch)
    }
}

impl<T: Clone + Send + Sync + 'static> TaskArgument for State<T> {
    fn from_task(io: &Io, _epoch: Epoch) -> Result<Self, ExtractError> {
        let value = io.get_state::<T>().as_deref().cloned();
        value.map(Self).ok_or_else(|| ExtractError::Absent(type_name::<Self>()))
    }
}

macro_rules! tuples_of_arguments {
    ($(($($argument:ident),*))*) => {
        $(impl<$($argument: TaskArgument),*> TaskArgument for ($($argument,)*) {
            fn from_task(_io: &Io, _epoch: Epoch) -> Result<Self, ExtractError> {
                Ok(($($argument::from_task(_io, _epoch)?,)*))
            }
        })*
    };
}

tuples_of_arguments! { () (A) (A, B) (A, B, C) (A, B, C, D) (A, B, C, D, E) (A, B, C, D, E, F) }

/// The return type of a task of [`Io::run_periodically`]: `()`, `Result<(), E>` with any error that
/// implements `Display`, or the result of a call such as `emit`, which the node awaits.
#[diagnostic::on_unimplemented(
    message = "a periodic task cannot return `{Self}`",
    note = "return nothing, or a `Result<(), E>`"
)]
pub trait TaskResult {
    /// The error is the text for the log.
    fn into_outcome(self) -> BoxFuture<'static, Result<(), String>>;
}

impl TaskResult for () {
    fn into_outcome(self) -> Run {
        ready(Ok(())).boxed()
    }
}

impl<E: Display> TaskResult for Result<(), E> {
    fn into_outcome(self) -> Run {
        ready(self.map_err(|error| format!("{error:#}"))).boxed()
    }
}

impl TaskResult for Agreed {
    fn into_outcome(self) -> Run {
        async { self.await.into_outcome().await }.boxed()
    }
}
