//! Answers to proposed changes.
//!
//! A receipt is answered after the delivery task has acted on the change. So an ack that a handler
//! sends after awaiting the receipt of a packet arrives after that packet.
//!
//! There are two exceptions: a change without an effect in this process, and a change that fails.
//! Their receipts do not pass a delivery task, so they can be answered before the receipts of
//! earlier changes. If a change has effects in several namespaces, its receipt waits for all these
//! namespaces.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker, ready};
use std::{fmt, mem};

use tokio::task::coop;
use tracing::error;

use crate::state::Outcome;
use crate::util::errors::ErrorKind;
use crate::util::lock::Lock as _;

/// Why a change was not applied, or may not have been. The log has the exact cause: for a
/// proposal in flight as a warning, and otherwise at level `debug`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProposeError {
    /// The change will never be applied. The causes:
    ///
    /// - No leader accepted it within `raft.propose_timeout`.
    /// - This node has no lease: it is starting, is fenced, or was declared dead.
    /// - The caller withdrew it.
    #[error("no quorum")]
    NoQuorum,
    /// The outcome is unknown: the change is applied once or never. The node still proposes it,
    /// with the same sequence number, unless the node stops or registers again.
    #[error("timeout")]
    Timeout,
    /// The change will never be applied: the node is stopping.
    #[error("draining")]
    Draining,
    /// The change will never be applied: the queue has reached `raft.max_queued_changes` or
    /// `raft.max_queued_bytes`.
    #[error("overloaded")]
    Overloaded,
}

impl ProposeError {
    /// Whether the change will certainly never be applied.
    pub fn is_final(self) -> bool {
        self != Self::Timeout
    }

    /// The name of the error, as clients and operators see it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::NoQuorum => "NoQuorum",
            Self::Timeout => "Timeout",
            Self::Draining => "Draining",
            Self::Overloaded => "Overloaded",
        }
    }

    pub(crate) fn of_kind(kind: ErrorKind) -> Option<Self> {
        let all = [Self::NoQuorum, Self::Timeout, Self::Draining, Self::Overloaded];
        all.into_iter().find(|error| error.kind() == kind)
    }

    pub(crate) fn kind(self) -> ErrorKind {
        match self {
            Self::NoQuorum => ErrorKind::NoQuorum,
            Self::Timeout => ErrorKind::Timeout,
            Self::Draining => ErrorKind::Draining,
            Self::Overloaded => ErrorKind::QueueFull,
        }
    }
}

/// The pending answer to a proposed change. Dropping it does not withdraw the change.
#[derive(Debug)]
pub struct Receipt(ReceiptState);

#[derive(Debug)]
enum ReceiptState {
    Answered(ChangeResult),
    /// Complete, but awaiting it may yield: see [`Receipt::done_yielding`].
    DoneYielding,
    Pending(Arc<AnswerSlot>),
}

impl Receipt {
    pub(crate) fn resolved(result: ChangeResult) -> Self {
        Self(ReceiptState::Answered(result))
    }

    /// For an operation that needed no consensus.
    pub(crate) fn done() -> Self {
        Self(ReceiptState::Answered(Ok(Outcome::Applied)))
    }

    /// For an operation that needed no consensus, and queued packets for clients. Awaiting it
    /// uses tokio's cooperative budget. So a task that awaits many of these yields now and then,
    /// and the tasks that write to the clients can run.
    pub(crate) fn done_yielding() -> Self {
        Self(ReceiptState::DoneYielding)
    }

    /// A receipt, and the waiter that answers it.
    pub(crate) fn pending() -> (Waiter, Self) {
        let slot = Arc::new(AnswerSlot::default());
        (
            Waiter {
                sender: AnswerSender(Some(slot.clone())),
                on_outcome: None,
                is_persistent: false,
            },
            Self(ReceiptState::Pending(slot)),
        )
    }

    /// Whether there is no answer yet.
    pub(crate) fn is_pending(&self) -> bool {
        matches!(&self.0, ReceiptState::Pending(slot) if !matches!(*slot.0.locked(), SlotState::Answered(_)))
    }

    /// For a receipt of `ProposalQueue::enqueue_as`: whether the queue has accepted the change.
    /// `None` if the operation has proposed nothing.
    pub(crate) fn admission(&self) -> Option<Result<(), ErrorKind>> {
        match &self.0 {
            ReceiptState::Pending(_) => Some(Ok(())),
            ReceiptState::Answered(Err(error)) => Some(Err(*error)),
            ReceiptState::Answered(Ok(_)) | ReceiptState::DoneYielding => None,
        }
    }

    pub(crate) fn needs_no_consensus(&self) -> bool {
        matches!(self.0, ReceiptState::DoneYielding | ReceiptState::Answered(Ok(Outcome::Applied)))
    }

    /// Whether the answer is there, and is an error.
    pub(crate) fn has_failed(&self) -> bool {
        match &self.0 {
            ReceiptState::Answered(answer) => answer.is_err(),
            ReceiptState::DoneYielding => false,
            ReceiptState::Pending(slot) => matches!(*slot.0.locked(), SlotState::Answered(Err(_))),
        }
    }

    /// Calls `callback` with the answer, instead of awaiting it: at once if the answer is there,
    /// otherwise on the task that gives the answer. The callback must not block that task.
    pub(crate) fn on_result(self, callback: impl FnOnce(ChangeResult) + Send + 'static) {
        let answer = match self.0 {
            ReceiptState::Answered(answer) => answer,
            ReceiptState::DoneYielding => Ok(Outcome::Applied),
            ReceiptState::Pending(slot) => {
                let mut content = slot.0.locked();
                match &*content {
                    SlotState::Answered(answer) => answer.clone(),
                    SlotState::Awaited(_) | SlotState::Open | SlotState::Callback(_) => {
                        *content = SlotState::Callback(Box::new(callback));
                        return;
                    }
                }
            }
        };
        callback(answer);
    }
}

/// Shared by a receipt and its waiter.
#[derive(Default)]
struct AnswerSlot(Mutex<SlotState>);

#[derive(Default)]
enum SlotState {
    #[default]
    Open,
    Awaited(Waker),
    Callback(Callback),
    Answered(ChangeResult),
}

type Callback = Box<dyn FnOnce(ChangeResult) + Send>;

impl AnswerSlot {
    fn answer(&self, answer: ChangeResult) {
        let before = mem::replace(&mut *self.0.locked(), SlotState::Answered(answer.clone()));
        match before {
            SlotState::Awaited(waker) => waker.wake(),
            // The callback belongs to one caller. Its panic must not stop the task that answers.
            SlotState::Callback(callback) => {
                if catch_unwind(AssertUnwindSafe(|| callback(answer))).is_err() {
                    error!("the callback of a receipt panicked");
                }
            }
            // Nobody awaits the receipt yet, or it was dropped.
            SlotState::Open | SlotState::Answered(_) => {}
        }
    }
}

impl fmt::Debug for AnswerSlot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AnswerSlot").finish_non_exhaustive()
    }
}

/// Answers a slot once. Dropping this answers with `Timeout`.
struct AnswerSender(Option<Arc<AnswerSlot>>);

impl AnswerSender {
    fn answer(mut self, answer: ChangeResult) {
        if let Some(slot) = self.0.take() {
            slot.answer(answer);
        }
    }
}

impl Drop for AnswerSender {
    /// While a caller holds the receipt, its waiter is dropped unanswered only if the node stops.
    fn drop(&mut self) {
        if let Some(slot) = self.0.take() {
            slot.answer(Err(ErrorKind::Timeout));
        }
    }
}

impl Future for Receipt {
    type Output = ChangeResult;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<ChangeResult> {
        self.poll_result(context)
    }
}

impl Receipt {
    pub(crate) fn poll_result(&self, context: &mut Context<'_>) -> Poll<ChangeResult> {
        match &self.0 {
            ReceiptState::Answered(answer) => Poll::Ready(answer.clone()),
            ReceiptState::DoneYielding => coop::poll_proceed(context).map(|budget| {
                budget.made_progress();
                Ok(Outcome::Applied)
            }),
            ReceiptState::Pending(slot) => {
                let budget = ready!(coop::poll_proceed(context));
                let mut content = slot.0.locked();
                match &*content {
                    SlotState::Answered(answer) => {
                        budget.made_progress();
                        return Poll::Ready(answer.clone());
                    }
                    SlotState::Awaited(waker) if waker.will_wake(context.waker()) => {}
                    SlotState::Awaited(_) | SlotState::Open | SlotState::Callback(_) => {
                        *content = SlotState::Awaited(context.waker().clone());
                    }
                }
                Poll::Pending
            }
        }
    }
}

/// The outcome of a proposed change.
pub type ChangeResult = Result<Outcome, ErrorKind>;

type OnOutcome = Box<dyn FnOnce(&ChangeResult) + Send>;

/// Answers one [`Receipt`].
pub struct Waiter {
    sender: AnswerSender,
    on_outcome: Option<OnOutcome>,
    /// The waiter gets no `Timeout` while its change is still proposed.
    pub(in crate::raft) is_persistent: bool,
}

impl Waiter {
    /// Calls `on_outcome` with the answer, before the receipt is answered. A waiter has only one
    /// such callback: a second call replaces the first, which then never runs.
    pub(crate) fn before_result(
        self,
        on_outcome: impl FnOnce(&ChangeResult) + Send + 'static,
    ) -> Self {
        Self { on_outcome: Some(Box::new(on_outcome)), ..self }
    }

    /// Splits the waiter into `count` parts. The waiter is answered when the last part is
    /// answered.
    pub(crate) fn split(self, count: usize) -> impl Iterator<Item = Self> {
        std::iter::repeat_n(Arc::new(Mutex::new(self)), count).map(|whole| {
            Receipt::pending().0.before_result(move |answer| {
                if let Some(whole) = Arc::into_inner(whole) {
                    whole.into_inner().expect("it is never locked").resolve(answer.clone());
                }
            })
        })
    }

    pub(crate) fn resolve(self, answer: ChangeResult) {
        if let Some(on_outcome) = self.on_outcome {
            on_outcome(&answer);
        }
        self.sender.answer(answer);
    }
}

impl fmt::Debug for Waiter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Waiter").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    #[tokio::test]
    async fn receipt_gives_its_answer_when_awaited() {
        let (waiter, receipt) = Receipt::pending();
        assert!(receipt.is_pending());
        let mut result = poll_fn(|context| receipt.poll_result(context));
        assert!(futures_util::poll!(&mut result).is_pending());
        let sender = async { waiter.resolve(Err(ErrorKind::Draining)) };
        let (answer, ()) = tokio::join!(result, sender);
        assert_eq!(answer, Err(ErrorKind::Draining));
        assert!(!receipt.is_pending());
        let (dropped, receipt) = Receipt::pending();
        drop(dropped);
        assert_eq!(receipt.await, Err(ErrorKind::Timeout), "the node goes down");
    }

    #[test]
    fn callback_is_called_whether_the_answer_comes_before_or_after_it() {
        let done = Arc::new(Mutex::new(Vec::new()));
        let note = |name: &'static str| {
            let done = done.clone();
            move |answer: ChangeResult| done.lock().unwrap().push((name, answer))
        };
        let (waiter, receipt) = Receipt::pending();
        receipt.on_result(note("before"));
        assert!(done.lock().unwrap().is_empty());
        let settled = note("settled");
        waiter.before_result(move |answer| settled(answer.clone())).resolve(Ok(Outcome::Applied));
        let (waiter, receipt) = Receipt::pending();
        waiter.resolve(Ok(Outcome::UnknownSocket));
        receipt.on_result(note("after"));
        Receipt::resolved(Err(ErrorKind::QueueFull)).on_result(note("refused"));
        Receipt::done_yielding().on_result(note("at once"));
        let (dropped, receipt) = Receipt::pending();
        receipt.on_result(note("dropped"));
        drop(dropped);
        let expected = [
            ("settled", Ok(Outcome::Applied)),
            ("before", Ok(Outcome::Applied)),
            ("after", Ok(Outcome::UnknownSocket)),
            ("refused", Err(ErrorKind::QueueFull)),
            ("at once", Ok(Outcome::Applied)),
            ("dropped", Err(ErrorKind::Timeout)),
        ];
        assert_eq!(*done.lock().unwrap(), expected);
    }

    #[test]
    fn panic_in_callback_does_not_reach_the_waiter() {
        let (waiter, receipt) = Receipt::pending();
        receipt.on_result(|_answer| panic!("the application's"));
        waiter.resolve(Ok(Outcome::Applied));
    }

    #[tokio::test]
    async fn receipts_without_consensus_use_the_cooperative_budget() {
        let ready = poll_fn(|context| {
            let mut poll = || Receipt::done_yielding().poll_result(context).is_ready();
            Poll::Ready((0..1_000).take_while(|_| poll()).count())
        });
        let ready = ready.await;
        assert!((1..1_000).contains(&ready), "{ready} in one go");
        assert_eq!(Receipt::done_yielding().await, Ok(Outcome::Applied));
    }
}
