//! Tracks the changes that an agent has proposed, and holds the steps that must come after them.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::sync::oneshot;

use super::agent_sockets::UsedNamespace;
use crate::adapter::AnswersFuture;
use crate::apps::gateway::protocol::{RouterSlot, Selection, SocketNumber};
use crate::server::{Agreed, EmitError};
use crate::socketio::Payload;

/// The sequence number of a step, counted from 1.
pub(super) type Ticket = u64;

pub(super) enum PendingStep {
    /// An emit, a change of rooms or a disconnect.
    Action,
    /// An emit whose answers are passed on from now.
    Ask(Box<OpenAsk>),
    /// A notice for another router. It is sent directly now, unless the log has carried it.
    Replies {
        slot: RouterSlot,
        number: u64,
        is_logged: bool,
    },
    /// An ack for this node in the log. It is sent directly now if the log has refused it.
    Ack {
        socket: SocketNumber,
        ack: u64,
        answer: Payload,
    },
    Fetch(Selection, u64, Vec<Confirmation>),
}

/// An emit whose recipients answer.
pub(super) struct OpenAsk {
    pub(super) ask: u64,
    /// `None` if the emit was refused.
    pub(super) answers: Option<AnswersFuture>,
    pub(super) timeout: Duration,
    pub(super) namespace: Arc<UsedNamespace>,
    /// Whether the emit is a `send`.
    pub(super) is_single: bool,
}

/// Resolves when a router has handled certain replies, or is lost.
pub(super) type Confirmation = oneshot::Receiver<()>;

#[derive(Default)]
pub(super) struct PendingChanges {
    steps: VecDeque<(Option<Agreed>, PendingStep)>,
    finished: Ticket,
    pub(super) last_action: Ticket,
    pub(super) last_room_change: Ticket,
    /// The last step that a direct emit must not overtake.
    pub(super) last_before_direct: Ticket,
}

impl PendingChanges {
    pub(super) fn push(&mut self, change: Option<Agreed>, step: PendingStep) -> Ticket {
        self.steps.push_back((change, step));
        self.finished + self.steps.len() as u64
    }

    /// Whether the step with this ticket is still pending.
    pub(super) fn has(&self, ticket: Ticket) -> bool {
        ticket > self.finished
    }

    pub(super) fn len(&self) -> usize {
        self.steps.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// Takes the oldest step once its change is committed or has failed.
    pub(super) fn poll_next(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<(PendingStep, Result<(), EmitError>)> {
        let outcome = match self.steps.front_mut() {
            Some((Some(change), _)) => ready!(Pin::new(change).poll(context)),
            Some((None, _)) => Ok(()),
            None => return Poll::Pending,
        };
        self.finished += 1;
        Poll::Ready((self.steps.pop_front().expect("the first step exists").1, outcome))
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;
    use crate::raft::{ProposeError, Receipt};

    #[test]
    fn step_waits_for_all_earlier_changes_even_if_they_fail() {
        let context = &mut Context::from_waker(Waker::noop());
        let (mut pending, (waiter, receipt)) = (PendingChanges::default(), Receipt::pending());
        let first = pending.push(Some(receipt.into()), PendingStep::Action);
        let second = pending.push(None, PendingStep::Action);
        assert!(pending.poll_next(context).is_pending() && pending.has(first));
        waiter.answer(Err(ProposeError::NoQuorum));
        assert!(matches!(pending.poll_next(context), Poll::Ready((_, Err(_)))));
        assert!(!pending.has(first) && pending.has(second));
        assert!(matches!(pending.poll_next(context), Poll::Ready((_, Ok(())))));
    }
}
