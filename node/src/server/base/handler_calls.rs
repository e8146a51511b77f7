//! Follows the calls that a handler does not await, so that its ack cannot confirm a lost change.
//!
//! A call cannot name its handler, so a thread-local value has the calls of the code that runs now.
//! The node swaps it around each poll of an event's handler. In any other task, it lasts until
//! another task makes a call on this thread, and it forgets a failure after a moment.

use std::cell::Cell;
use std::mem::take;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tokio::task;
use tokio::time::Instant;
use tracing::{debug, warn};

use super::error::Error;
use super::rejection::Verdict;
use crate::adapter::Recipient;
use crate::protocol::engineio::ServerCause;
use crate::util::errors::{ErrorKind, WithCauses};
use crate::util::limits::WarningLimit;
use crate::util::lock::Lock as _;

/// In a task that is no handler, an older failure belongs to other work, as in a loop that emits
/// ticks and also sends acks.
const FAILURE_MEMORY: Duration = Duration::from_secs(1);

/// The calls of one handler since its last ack. Most handlers have none, and then each swap moves
/// only a pointer. Without the box, the swaps cost 2% of an event with an ack.
#[derive(Clone, Default)]
pub(in crate::server) struct HandlerCalls(Option<Box<Calls>>);

#[derive(Clone, Default)]
struct Calls {
    unawaited: Option<Unawaited>,
    /// An awaited call has failed for a temporary cause.
    has_met_outage: bool,
    /// The socket whose connect handlers run now, until they first wait.
    connecting: Weak<Recipient>,
    /// The rejections that the handler has created or formatted, the newest last.
    rejections: Vec<Weak<Verdict>>,
}

#[derive(Clone, Default)]
pub(in crate::server) struct Unawaited(Arc<Mutex<Outcomes>>);

#[derive(Default)]
struct Outcomes {
    pending: usize,
    first_failure: Option<ErrorKind>,
    last_failure_at: Option<Instant>,
    acks: Vec<Box<dyn FnOnce(Option<ErrorKind>) + Send>>,
}

#[derive(Default)]
struct Current {
    is_handler: bool,
    task: Option<task::Id>,
    calls: HandlerCalls,
}

thread_local! {
    static CURRENT: Cell<Current> = Cell::default();
}

/// Returns the default while the thread ends.
fn with_slot<R: Default>(change: impl FnOnce(&mut HandlerCalls) -> R) -> R {
    let result = CURRENT.try_with(|cell| {
        let mut current = cell.take();
        if !current.is_handler && current.task != task::try_id() {
            current = Current { task: task::try_id(), ..Current::default() };
        }
        if let Some(calls) = current.calls.0.as_ref().filter(|_| !current.is_handler) {
            calls.unawaited.iter().for_each(Unawaited::forget_old_failure);
        }
        let result = change(&mut current.calls);
        cell.set(current);
        result
    });
    result.unwrap_or_default()
}

fn with_current<R: Default>(change: impl FnOnce(&mut Calls) -> R) -> R {
    with_slot(|slot| change(slot.0.get_or_insert_default()))
}

/// Returns the default if the running code has made no call.
fn with_existing<R: Default>(change: impl FnOnce(&mut Calls) -> R) -> R {
    with_slot(|slot| slot.0.as_deref_mut().map(change).unwrap_or_default())
}

impl HandlerCalls {
    /// A copy for work that continues elsewhere.
    pub(in crate::server) fn current() -> Self {
        with_slot(|calls| calls.clone())
    }

    /// Adds the calls that `run` makes.
    pub(in crate::server) fn follow<R>(&mut self, run: impl FnOnce() -> R) -> R {
        /// Also restores the outer value after a panic.
        struct Swapped<'a>(&'a mut HandlerCalls, Current);

        impl Drop for Swapped<'_> {
            fn drop(&mut self) {
                *self.0 = CURRENT.replace(take(&mut self.1)).calls;
            }
        }

        let outer = CURRENT.replace(Current { is_handler: true, task: None, calls: take(self) });
        let _swapped = Swapped(self, outer);
        run()
    }
}

/// Counts a call that the running code has dropped. The result must get the call's failure, if any.
pub(in crate::server) fn begin_unawaited() -> impl FnOnce(Option<ErrorKind>) + Send {
    let unawaited = with_current(|calls| calls.unawaited.get_or_insert_default().clone());
    unawaited.0.locked().pending += 1;
    move |failure| {
        let mut outcomes = unawaited.0.locked();
        outcomes.pending -= 1;
        let loss = failure.filter(|kind| is_loss(*kind));
        outcomes.first_failure = outcomes.first_failure.or(loss);
        if loss.is_some() {
            outcomes.last_failure_at = Some(Instant::now());
        }
        if outcomes.pending == 0 {
            let (acks, failure) = (take(&mut outcomes.acks), outcomes.first_failure);
            drop(outcomes);
            acks.into_iter().for_each(|send| send(failure));
        }
    }
}

/// Runs the connect handlers of a socket. Its CONNECT waits for their joins and session writes.
pub(in crate::server) fn while_connecting(recipient: &Arc<Recipient>, run: impl FnOnce()) {
    with_current(|calls| calls.connecting = Arc::downgrade(recipient));
    run();
    with_current(|calls| calls.connecting = Weak::new());
}

/// Lets a change delay the CONNECT, if the running code is a connect handler. The result must learn
/// whether the cluster has committed the change.
pub(in crate::server) fn delay_connect() -> Option<impl FnOnce(bool) + Send + 'static> {
    let recipient = with_existing(|calls| calls.connecting.upgrade())?;
    recipient.extend_connect_hold().then_some(move |is_committed| {
        if is_committed {
            recipient.release_connect();
        } else {
            recipient.fail_connect(ServerCause::SocketNotCommitted);
        }
    })
}

/// Lets the client of the running handler retry: the handler's next ack is not sent.
pub(crate) fn withhold_ack() {
    begin_unawaited()(Some(ErrorKind::Timeout));
}

/// The calls on which an ack depends. `None` if all have succeeded.
pub(in crate::server) fn take_unawaited() -> Option<Unawaited> {
    with_existing(|calls| calls.unawaited.take()).filter(|unawaited| {
        let outcomes = unawaited.0.locked();
        outcomes.pending > 0 || outcomes.first_failure.is_some()
    })
}

pub(in crate::server) fn note_awaited<T>(result: &Result<T, Error>) {
    if result.as_ref().is_err_and(|error| error.kind().is_temporary()) {
        with_current(|calls| calls.has_met_outage = true);
    }
}

/// Whether the running handler has awaited a call that failed for a temporary cause.
pub(in crate::server) fn has_met_outage() -> bool {
    with_existing(|calls| calls.has_met_outage)
}

pub(super) fn note_rejection(verdict: &Arc<Verdict>) {
    let verdict = Arc::downgrade(verdict);
    with_current(|calls| {
        calls.rejections.retain(|known| known.strong_count() > 0 && !known.ptr_eq(&verdict));
        calls.rejections.push(verdict);
    });
}

/// The newest rejection of the running handler that still exists. After the handler has returned an
/// error, its local values are dropped, so this rejection is inside that error.
pub(in crate::server) fn remaining_rejection() -> Option<Arc<Verdict>> {
    with_existing(|calls| calls.rejections.iter().rev().find_map(Weak::upgrade))
}

/// A socket that has left misses nothing.
fn is_loss(kind: ErrorKind) -> bool {
    kind != ErrorKind::Gone
}

/// Logs a warning once a minute for each kind of error, and otherwise a debug message.
pub(in crate::server) fn log_unawaited(error: &Error) {
    static WARNINGS: WarningLimit = WarningLimit::new();
    let (kind, error) = (error.kind(), WithCauses(error));
    if is_loss(kind) && WARNINGS.admit(kind.as_str()) {
        warn!(%error, "a call that nobody awaits has failed");
    } else {
        debug!(%error, "a call that nobody awaits has failed");
    }
}

impl Unawaited {
    fn forget_old_failure(&self) {
        let mut outcomes = self.0.locked();
        if outcomes.last_failure_at.take_if(|at| at.elapsed() > FAILURE_MEMORY).is_some() {
            outcomes.first_failure = None;
        }
    }

    /// Calls `send` with the first failure when all calls have ended.
    pub(in crate::server) fn then(self, send: impl FnOnce(Option<ErrorKind>) + Send + 'static) {
        let mut outcomes = self.0.locked();
        if outcomes.pending > 0 {
            return outcomes.acks.push(Box::new(send));
        }
        let failure = outcomes.first_failure;
        drop(outcomes);
        send(failure);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn ack_waits_for_the_calls_of_its_own_handler_and_gets_the_first_loss() {
        let (mut own, mut other) = (HandlerCalls::default(), HandlerCalls::default());
        let calls = own.follow(|| [(); 3].map(|()| begin_unawaited()));
        assert!(other.follow(take_unawaited).is_none() && take_unawaited().is_none());

        let (sender, acks) = mpsc::channel();
        own.follow(take_unawaited).unwrap().then(move |failure| sender.send(failure).unwrap());
        assert!(own.follow(take_unawaited).is_none(), "a later ack does not depend on them");
        let failures = [Some(ErrorKind::Gone), Some(ErrorKind::NoQuorum), None];
        for (finish, failure) in calls.into_iter().zip(failures) {
            assert!(acks.try_recv().is_err());
            finish(failure);
        }
        assert_eq!(acks.try_recv(), Ok(Some(ErrorKind::NoQuorum)));
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_handler_remembers_an_old_failure() {
        let mut handler = HandlerCalls::default();
        handler.follow(withhold_ack);
        withhold_ack();
        tokio::time::advance(2 * FAILURE_MEMORY).await;
        begin_unawaited()(None);
        assert!(take_unawaited().is_none());
        assert!(handler.follow(take_unawaited).is_some());
    }

    #[tokio::test]
    async fn task_does_not_see_the_calls_of_another_task_on_its_thread() {
        let tasks = tokio_util::task::TaskTracker::new();
        let in_task = |work: fn() -> bool| tasks.spawn(async move { work() });
        let fails_and_acks = || {
            withhold_ack();
            take_unawaited().is_some()
        };
        assert!(in_task(fails_and_acks).await.unwrap());
        tasks.spawn(async { withhold_ack() }).await.unwrap();
        assert!(in_task(|| take_unawaited().is_none()).await.unwrap());
    }
}
