//! Gives a program without a logger a log, and still lets it set its own logger later.
//!
//! `tracing` accepts one global subscriber, once, and `init()` panics if there is one. So the
//! node's subscriber begins as the default of single threads: the one that starts the node, and
//! the workers of the node's runtimes. One of two things ends this interim:
//!
//! - The program sets its own subscriber, and the threads give up their default.
//! - The program has shown that it sets none, and [`make_global`] covers all other threads.

use std::cell::RefCell;
use std::sync::{Arc, Condvar, Mutex, OnceLock};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tracing::dispatcher::{self, DefaultGuard};
use tracing::level_filters::LevelFilter;
use tracing::subscriber::NoSubscriber;
use tracing::{Dispatch, Subscriber};
use tracing_subscriber::Layer;

use crate::util::lock::Lock as _;

/// How long a worker waits for the others, so that none of them takes two of the tasks.
const MEETING_TIMEOUT: Duration = Duration::from_millis(100);

/// The pauses before the workers look for a new global subscriber. A program creates its
/// subscriber before it sets it, so the first look may be too early.
const LOOK_AFTER_MS: [u64; 4] = [0, 10, 100, 1000];

struct Interim {
    log: Dispatch,
    /// Changes when the program creates a subscriber.
    created: watch::Sender<()>,
    /// Never a default. With a second subscriber, `tracing` also asks `log` about a line that
    /// first occurs on a thread without a default. Otherwise it would disable this line for all
    /// threads.
    _observer: Dispatch,
    /// Whether `log` is the global subscriber, once that has been tried.
    is_global: OnceLock<bool>,
}

static INTERIM: OnceLock<Interim> = OnceLock::new();

thread_local! {
    static THREAD_DEFAULT: RefCell<Option<DefaultGuard>> = const { RefCell::new(None) };
}

pub(crate) fn thread_has_logger() -> bool {
    dispatcher::get_default(|logger| !logger.is::<NoSubscriber>())
}

/// Sets the subscriber that threads use from now on, if they are asked to and have none.
pub(crate) fn start(subscriber: impl Subscriber + Send + Sync) {
    INTERIM.get_or_init(|| Interim {
        log: Dispatch::new(Marker.with_subscriber(subscriber)),
        created: watch::Sender::new(()),
        _observer: Dispatch::new(Observer.with_subscriber(NoSubscriber::new())),
        is_global: OnceLock::new(),
    });
}

/// Makes the interim log the global one, unless there is one. Returns whether it is global.
pub(crate) fn make_global() -> bool {
    INTERIM.get().is_some_and(|interim| {
        let set = || dispatcher::set_global_default(interim.log.clone()).is_ok();
        *interim.is_global.get_or_init(set)
    })
}

/// Makes the interim log the default of this thread exactly if the thread has no other logger.
pub(crate) fn use_on_this_thread() {
    let Some(interim) = INTERIM.get() else { return };
    leave_this_thread();
    if !thread_has_logger() {
        THREAD_DEFAULT.set(Some(dispatcher::set_default(&interim.log)));
    }
}

fn leave_this_thread() {
    // Defaults are a stack. Ours stays while the program has put another one on top of it.
    if dispatcher::get_default(Dispatch::is::<Marker>) {
        // If the thread is ending, it drops the guard by itself.
        let _ = THREAD_DEFAULT.try_with(RefCell::take);
    }
}

/// Calls [`use_on_this_thread`] on all workers of a runtime: now, and whenever the program has
/// created a subscriber. The task for that ends with the runtime.
pub(crate) async fn use_on_runtime(runtime: &Handle) {
    let Some(interim) = INTERIM.get().filter(|interim| interim.is_global.get().is_none()) else {
        return;
    };
    let mut created = interim.created.subscribe();
    visit_workers(runtime).await;
    runtime.spawn(async move {
        while created.changed().await.is_ok() {
            for pause in LOOK_AFTER_MS {
                tokio::time::sleep(Duration::from_millis(pause)).await;
                visit_workers(&Handle::current()).await;
            }
        }
    });
}

async fn visit_workers(runtime: &Handle) {
    let workers = runtime.metrics().num_workers();
    let meeting = Arc::new((Mutex::new(0), Condvar::new()));
    let visits = (0..workers).map(|_| {
        let meeting = meeting.clone();
        runtime.spawn(async move {
            use_on_this_thread();
            let (arrived, changed) = &*meeting;
            let mut arrived = arrived.locked_despite_panics();
            *arrived += 1;
            changed.notify_all();
            drop(changed.wait_timeout_while(arrived, MEETING_TIMEOUT, |count| *count < workers));
        })
    });
    join_all(visits).await;
}

/// Marks the interim log, so that it can be told from the program's subscribers.
struct Marker;

impl<S: Subscriber> Layer<S> for Marker {}

/// Notices new subscribers: `tracing` then asks all subscribers for their highest level.
struct Observer;

impl<S: Subscriber> Layer<S> for Observer {
    fn max_level_hint(&self) -> Option<LevelFilter> {
        if let Some(interim) = INTERIM.get() {
            // This is the thread that creates the subscriber. No task can visit it later.
            leave_this_thread();
            interim.created.send_replace(());
        }
        Some(LevelFilter::OFF)
    }
}
