//! Answers receipts with the closed types of outcomes and errors.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use super::effects::Outcome;
use crate::errors::ErrorKind;
use crate::raft::{ProposeError, Receipt, Waiter, open};

/// The outcome of a proposed change.
pub type ChangeResult = Result<Outcome, ProposeError>;

fn of_open(result: open::ChangeResult) -> ChangeResult {
    result.map(Outcome::of_open).map_err(ProposeError::of_kind)
}

fn into_open(result: ChangeResult) -> open::ChangeResult {
    result.map(Outcome::into_open).map_err(|error| match error {
        ProposeError::NoQuorum => ErrorKind::NoQuorum,
        ProposeError::Timeout => ErrorKind::Timeout,
        ProposeError::Draining => ErrorKind::Draining,
        ProposeError::Overloaded => ErrorKind::QueueFull,
    })
}

impl Future for Receipt {
    type Output = ChangeResult;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<ChangeResult> {
        self.poll_result(context).map(of_open)
    }
}

impl Receipt {
    pub fn refused(error: ProposeError) -> Self {
        Self::resolved(into_open(Err(error)))
    }

    /// Calls `callback` with the answer, instead of awaiting it. The callback must not block.
    pub fn on_answer(self, callback: impl FnOnce(ChangeResult) + Send + 'static) {
        self.on_result(|result| callback(of_open(result)));
    }
}

impl Waiter {
    /// Calls `on_outcome` with the answer, before the receipt is answered. A second call replaces
    /// the first.
    pub fn before_answer(self, on_outcome: impl FnOnce(&ChangeResult) + Send + 'static) -> Self {
        self.before_result(|result| on_outcome(&of_open(result.clone())))
    }

    pub fn answer(self, answer: ChangeResult) {
        self.resolve(into_open(answer));
    }
}
