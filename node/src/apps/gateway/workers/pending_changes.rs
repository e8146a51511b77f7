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

/// Work that the agent does once the change of the step, and all earlier changes, are committed or
/// have failed.
pub(super) enum PendingStep {
    /// An emit, a change of rooms or a disconnect. If it fails, the worker gets a warning, except
    /// for [`EmitError::Gone`].
    Action,
    /// An emit with an ack. If it has succeeded, the agent starts to pass its answers to the
    /// worker.
    Ask(Box<OpenAsk>),
    /// A notice with replies for the router of another node. The agent sends it directly if it was
    /// not proposed to the log (`is_logged`), or if the proposal has failed.
    Replies { slot: RouterSlot, number: u64, is_logged: bool },
    /// An ack for a client of this node that was proposed to the log. If the proposal has failed,
    /// the agent sends the ack directly.
    Ack { socket: SocketNumber, ack: u64, answer: Payload },
    /// A `fetch` with its ask. It waits so that it sees the earlier joins.
    Fetch(Selection, u64, Vec<Confirmation>),
}

/// An emit whose recipients answer.
pub(super) struct OpenAsk {
    pub(super) ask: u64,
    /// `None` if the emit was refused.
    pub(super) answers: Option<AnswersFuture>,
    pub(super) timeout: Duration,
    pub(super) namespace: Arc<UsedNamespace>,
    pub(super) target: ActionTarget,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ActionTarget {
    /// One socket, as in the frame `send`.
    Socket,
    /// The sockets of a namespace or of rooms, as in the frame `emit`.
    Selection,
}

/// Resolves when a router has handled the replies that came before a `fetch`, or is lost.
pub(super) type Confirmation = oneshot::Receiver<()>;

#[derive(Default)]
pub(super) struct PendingChanges {
    steps: VecDeque<(Option<Agreed>, PendingStep)>,
    /// The last step that has left the queue.
    finished: Ticket,
    /// The last action that had to wait for its commit. Replies for other nodes must follow it.
    pub(super) last_action: Ticket,
    /// The last join or leave. Acks for clients of this node must follow it.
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
