//! The outcome of calls such as `emit`, `join` and `leave`: a future that the application can
//! await or drop.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use crate::raft::{ChangeResult, ProposeError, Receipt};
use crate::server::base::error::{Cause, Error};
use crate::server::base::handler_calls::{self, HandlerCalls};
use crate::state::Outcome;
use crate::util::errors::ErrorKind;
use crate::util::lock::Lock as _;

/// Why an emit, a join or a similar call failed.
///
/// After [`Timeout`](Self::Timeout), the cluster may still apply the change. After any other
/// error, it never does.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum EmitError {
    /// There is no majority of voting nodes, or this node cannot reach it.
    /// [`ProposeError::NoQuorum`] lists the causes.
    #[error("no quorum")]
    NoQuorum,
    /// The outcome is unknown. The change takes effect once or not at all, possibly later. If you
    /// repeat the call, it can take effect twice.
    #[error("timeout")]
    Timeout,
    /// This node is shutting down.
    #[error("draining")]
    Draining,
    /// Too many changes wait on this node (`raft.max_queued_changes`, `raft.max_queued_bytes`).
    #[error("overloaded")]
    Overloaded,
    /// The socket has disconnected.
    #[error("socket is gone")]
    Gone,
    /// The socket would be in more than 16,384 rooms, or their names would exceed 16 MiB.
    #[error("too many rooms")]
    TooManyRooms,
    /// The name of the event is reserved, for example `connect` or `disconnect`.
    ///
    /// The others are `connect_error`, `disconnecting`, `newListener` and `removeListener`.
    /// Server-side events cannot be named `connect`, `connection` or `new_namespace`.
    #[error("reserved event name")]
    Reserved,
    /// The arguments cannot be written as JSON.
    #[error("arguments cannot be encoded")]
    Encode(#[source] serde_json::Error),
    /// The session filter is empty, or is not an object of strings, numbers, booleans and `null`.
    #[error("invalid session filter")]
    Filter(#[source] crate::state::FilterError),
    /// A cause without a variant of its own, such as [`ErrorKind::ChangeTooLarge`].
    #[error(transparent)]
    Other(ErrorKind),
}

impl EmitError {
    /// Returns the name of the error. The relay application sends it to clients.
    pub fn as_str(&self) -> &'static str {
        match self {
            Self::Overloaded => ProposeError::Overloaded.as_str(),
            _ => self.kind().as_str(),
        }
    }

    pub(crate) fn kind(&self) -> ErrorKind {
        match self {
            Self::NoQuorum => ErrorKind::NoQuorum,
            Self::Timeout => ErrorKind::Timeout,
            Self::Draining => ErrorKind::Draining,
            Self::Overloaded => ErrorKind::QueueFull,
            Self::Gone => ErrorKind::Gone,
            Self::TooManyRooms => ErrorKind::TooManyRooms,
            Self::Reserved => ErrorKind::Reserved,
            Self::Encode(_) => ErrorKind::Encode,
            Self::Filter(_) => ErrorKind::Filter,
            Self::Other(kind) => *kind,
        }
    }

    pub(in crate::server) fn of(error: Error) -> Self {
        match error.0 {
            Cause::Encode(error) => Self::Encode(error),
            Cause::Filter(error) => Self::Filter(error),
            Cause::Kind(ErrorKind::Gone) => Self::Gone,
            Cause::Kind(ErrorKind::TooManyRooms) => Self::TooManyRooms,
            Cause::Kind(ErrorKind::Reserved) => Self::Reserved,
            _ => ProposeError::of_kind(error.kind())
                .map_or_else(|| Self::Other(error.kind()), Self::from),
        }
    }
}

impl From<ProposeError> for EmitError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NoQuorum => Self::NoQuorum,
            ProposeError::Timeout => Self::Timeout,
            ProposeError::Draining => Self::Draining,
            ProposeError::Overloaded => Self::Overloaded,
        }
    }
}

/// The outcome of an emit, a join or a similar call. The call takes effect even if you drop this
/// value.
///
/// Resolves when the cluster has committed the change and this node has applied it. An emitted
/// packet is then in the queue of each recipient on this node. For a direct emit, and for a
/// reply that skips the log, resolves at once.
///
/// If you drop this value without awaiting it, the node logs a failure, and the next
/// [`Ack`](crate::server::Ack) of your handler depends on the outcome.
///
/// ```
/// # use flotilla::prelude::*;
/// # async fn example(socket: Socket) -> anyhow::Result<()> {
/// socket.join("staff"); // takes effect without an await
/// socket.emit("promoted", ()).await?; // returns the outcome
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Agreed {
    state: AgreedState,
    reader: Reader,
}

/// Who has polled an [`Agreed`].
#[derive(Clone, Copy, Debug, PartialEq)]
enum Reader {
    Nobody,
    /// The application may give up before the outcome.
    Application,
    /// The outcome was taken, or is the business of the node's own code.
    Finished,
}

impl Drop for Agreed {
    fn drop(&mut self) {
        let has_succeeded =
            matches!(&self.state, AgreedState::Proposed(receipt) if receipt.needs_no_consensus());
        if self.reader == Reader::Finished || has_succeeded {
            return;
        }
        let finish = (self.reader == Reader::Nobody).then(handler_calls::begin_unawaited);
        self.on_outcome(move |result| {
            let failure = result.inspect_err(handler_calls::log_unawaited).err();
            if let Some(finish) = finish {
                finish(failure.map(|error| error.kind()));
            }
        });
    }
}

#[derive(Debug)]
enum AgreedState {
    Refused(Option<Error>),
    Proposed(Receipt),
    /// Several calls, and the first error of those that have ended.
    Several(Vec<Agreed>, Option<Error>),
}

impl Agreed {
    fn new(state: AgreedState) -> Self {
        Self { state, reader: Reader::Nobody }
    }

    pub(crate) fn refused(error: impl Into<Error>) -> Self {
        Self::new(AgreedState::Refused(Some(error.into())))
    }

    /// Resolves like this value, but a failure has its exact cause.
    ///
    /// ```
    /// # use flotilla::{ErrorKind, server::Io};
    /// async fn must_retry(io: Io) -> bool {
    ///     let sent = io.emit("news", "hello").detailed().await;
    ///     sent.is_err_and(|error| error.kind() == ErrorKind::QueueFull)
    /// }
    /// ```
    pub fn detailed(mut self) -> impl Future<Output = Result<(), Error>> + Send + Unpin {
        poll_fn(move |context| self.poll_for_application(context))
    }

    /// Calls `act` with the outcome. This costs less than an `await` in a handler, for which the
    /// node must start a task.
    ///
    /// If the outcome is known already, `act` runs at once. Otherwise it runs in a task of the
    /// node, usually the one that delivers the packets of the namespace, and delays this task. So
    /// `act` must be short and must not block. It may send an ack.
    ///
    /// ```
    /// # use flotilla::server::{Ack, Data, Socket};
    /// async fn join(socket: Socket, Data(room): Data<String>, ack: Ack) {
    ///     socket.join(room).then(|joined| {
    ///         let error = joined.err().map(|error| error.to_string());
    ///         ack.send(&error).expect("a text is JSON");
    ///     });
    /// }
    /// ```
    pub fn then(self, act: impl FnOnce(Result<(), EmitError>) + Send + 'static) {
        self.then_detailed(|result| act(result.map_err(EmitError::of)));
    }

    /// Like [`then`](Self::then), but a failure has its exact cause.
    pub fn then_detailed(mut self, act: impl FnOnce(Result<(), Error>) + Send + 'static) {
        let mut calls = HandlerCalls::current();
        self.on_outcome(move |result| calls.follow(|| act(result)));
    }

    fn take_state(&mut self) -> AgreedState {
        self.reader = Reader::Finished;
        std::mem::replace(&mut self.state, AgreedState::Refused(None))
    }

    fn on_outcome(&mut self, act: impl FnOnce(Result<(), Error>) + Send + 'static) {
        match self.take_state() {
            AgreedState::Refused(error) => act(Err(error.expect("not used after completion"))),
            AgreedState::Proposed(receipt) => receipt.on_result(|answer| act(result(answer))),
            AgreedState::Several(pending, first_error) => {
                act_after_all(pending, first_error, Box::new(act))
            }
        }
    }
}

type Act = Box<dyn FnOnce(Result<(), Error>) + Send>;

/// Waits for the outcomes of several calls, and then calls `act` once.
struct CombinedOutcome {
    /// The number of outcomes that are not known yet.
    pending: usize,
    first_error: Option<Error>,
    act: Option<Act>,
}

impl CombinedOutcome {
    /// Records one outcome. If it is the last one, calls `act`.
    fn record(combined: &Mutex<Self>, result: Result<(), Error>) {
        let mut all = combined.locked();
        all.pending -= 1;
        all.first_error = all.first_error.take().or_else(|| result.err());
        if all.pending > 0 {
            return;
        }
        let last = (all.act.take(), all.first_error.take());
        drop(all);
        if let (Some(act), first_error) = last {
            act(first_error.map_or(Ok(()), Err));
        }
    }
}

fn act_after_all(calls: Vec<Agreed>, first_error: Option<Error>, act: Act) {
    // One more than there are calls, so that `act` cannot run before this function has seen all
    // calls.
    let pending = calls.len() + 1;
    let combined = Arc::new(Mutex::new(CombinedOutcome { pending, first_error, act: Some(act) }));
    for mut agreed in calls {
        let combined = combined.clone();
        agreed.on_outcome(move |result| CombinedOutcome::record(&combined, result));
    }
    CombinedOutcome::record(&combined, Ok(()));
}

fn result(answer: ChangeResult) -> Result<(), Error> {
    let kind = match answer? {
        Outcome::UnknownSocket => ErrorKind::Gone,
        Outcome::TooManyRooms | Outcome::JoinsFailed { .. } => ErrorKind::TooManyRooms,
        Outcome::RoomNameTooLong => ErrorKind::RoomNameTooLong,
        Outcome::SessionTooLarge => ErrorKind::SessionTooLarge,
        Outcome::SessionsFull => ErrorKind::SessionsFull,
        Outcome::LinkReplaced => ErrorKind::NoQuorum,
        Outcome::Applied | Outcome::Skipped => return Ok(()),
        // The changes with these outcomes have callers of their own.
        Outcome::Registered { .. }
        | Outcome::Written { .. }
        | Outcome::Conflict { .. }
        | Outcome::UnreadableSession { .. }
        | Outcome::SocketExists
        | Outcome::UnknownSession
        | Outcome::Refused(_)
        | Outcome::KnownKey { .. }
        | Outcome::TooManyKeys
        | Outcome::Revoked
        | Outcome::OtherApplication(_)
        | Outcome::OtherProgram(_)
        | Outcome::OtherChannel(_) => return Ok(()),
    };
    Err(kind.into())
}

impl From<Receipt> for Agreed {
    fn from(receipt: Receipt) -> Self {
        Self::new(AgreedState::Proposed(receipt))
    }
}

/// Resolves when all calls have ended. If any call failed, the result is the first error.
impl FromIterator<Self> for Agreed {
    fn from_iter<I: IntoIterator<Item = Self>>(several: I) -> Self {
        Self::new(AgreedState::Several(several.into_iter().collect(), None))
    }
}

impl Agreed {
    /// Whether the call has failed before its change was proposed.
    pub(crate) fn is_refused(&self) -> bool {
        matches!(self.state, AgreedState::Refused(Some(_)))
    }

    /// Whether it is known that the cluster has not taken the change.
    pub(crate) fn has_failed(&self) -> bool {
        matches!(&self.state, AgreedState::Proposed(receipt) if receipt.has_failed())
    }

    /// Like [`then`](Self::then), but the outcome can still be awaited. `act` learns whether the
    /// cluster has committed the change.
    pub(crate) fn inspect(mut self, act: impl FnOnce(bool) + Send + 'static) -> Self {
        let receipt = match self.take_state() {
            AgreedState::Proposed(receipt) => receipt,
            state => {
                act(false);
                return Self::new(state);
            }
        };
        let (waiter, inspected) = Receipt::pending();
        receipt.on_result(move |answer| {
            act(answer.is_ok());
            waiter.resolve(answer);
        });
        inspected.into()
    }

    /// Whether the outcome is not known yet.
    pub(crate) fn is_pending(&self) -> bool {
        match &self.state {
            AgreedState::Refused(_) => false,
            AgreedState::Proposed(receipt) => receipt.is_pending(),
            AgreedState::Several(pending, _) => pending.iter().any(Self::is_pending),
        }
    }
}

impl Future for Agreed {
    type Output = Result<(), EmitError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.poll_for_application(context).map_err(EmitError::of)
    }
}

impl Agreed {
    fn poll_for_application(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        let polled = self.poll_detailed(context);
        match &polled {
            Poll::Ready(result) => handler_calls::note_awaited(result),
            Poll::Pending => self.reader = Reader::Application,
        }
        polled
    }

    pub(crate) fn poll_detailed(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.reader = Reader::Finished;
        match &mut self.state {
            AgreedState::Refused(error) => {
                Poll::Ready(Err(error.take().expect("not polled after completion")))
            }
            AgreedState::Several(pending, first_error) => {
                pending.retain_mut(|agreed| match agreed.poll_detailed(context) {
                    Poll::Pending => true,
                    Poll::Ready(result) => {
                        *first_error = first_error.take().or_else(|| result.err());
                        false
                    }
                });
                if !pending.is_empty() {
                    return Poll::Pending;
                }
                Poll::Ready(first_error.take().map_or(Ok(()), Err))
            }
            AgreedState::Proposed(receipt) => receipt.poll_result(context).map(result),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;
    use crate::raft::Waiter;

    fn proposed() -> (Waiter, Agreed) {
        let (waiter, receipt) = Receipt::pending();
        (waiter, receipt.into())
    }

    #[test]
    fn several_calls_are_followed_by_one_act_with_the_first_error() {
        let (sender, acts) = mpsc::channel();
        let (waiters, several): (Vec<_>, Vec<_>) = (0..3).map(|_| proposed()).unzip();
        let nested: Agreed =
            [several.into_iter().collect(), Receipt::done_yielding().into()].into_iter().collect();
        assert!(nested.is_pending());
        nested.then(move |result| sender.send(result.map_err(|error| error.as_str())).unwrap());
        let answers = [Ok(Outcome::Applied), Ok(Outcome::UnknownSocket), Err(ErrorKind::Timeout)];
        for (waiter, answer) in waiters.into_iter().zip(answers) {
            assert_eq!(acts.try_recv(), Err(mpsc::TryRecvError::Empty));
            waiter.resolve(answer);
        }
        assert_eq!(acts.try_recv(), Ok(Err("Gone")));
        assert_eq!(acts.try_recv(), Err(mpsc::TryRecvError::Disconnected), "once");
    }

    #[test]
    fn act_runs_at_once_if_the_outcome_is_known() {
        let (sender, acts) = mpsc::channel();
        let known = [
            Agreed::refused(ErrorKind::Reserved),
            Receipt::done_yielding().into(),
            Agreed::from_iter([]),
            Receipt::resolved(Err(ErrorKind::Draining)).into(),
        ];
        for agreed in known {
            assert!(!agreed.is_pending());
            let sender = sender.clone();
            agreed.then(move |result| sender.send(result.map_err(|error| error.as_str())).unwrap());
        }
        let acts: Vec<_> = acts.try_iter().collect();
        assert_eq!(acts, [Err("Reserved"), Ok(()), Ok(()), Err("Draining")]);
    }
}
