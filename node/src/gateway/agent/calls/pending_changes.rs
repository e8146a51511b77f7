//! Tracks the changes that an agent has proposed, and holds the steps that must come after them.

use std::collections::VecDeque;
use std::mem::{replace, take};
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytestring::ByteString;
use tokio::sync::oneshot;

use super::used_namespace::UsedNamespace;
use crate::adapter::AnswersFuture;
use crate::gateway::Gateway;
use crate::gateway::agent::cores::action_order::{ActionOrder, Mark, StepNumber};
use crate::gateway::agent::cores::waiting_calls::WaitingCalls;
use crate::gateway::protocol::{RouterSlot, Selection, SocketNumber, WorkerCommand, WorkerFrame};
use crate::metrics::worker_metrics::ACKS_WITHHELD;
use crate::protocol::socketio::Payload;
use crate::server::{Agreed, ErrorKind};
use crate::state::{Namespace, Rooms, Target};
use crate::util::lock::Lock as _;

/// Work that the agent does once the change of the step, and all earlier changes, are committed or
/// have failed.
pub(crate) enum PendingStep {
    /// An emit. If it fails, the worker gets a warning, except for [`ErrorKind::Gone`].
    Action,
    /// A volatile emit in the log. If it fails, it only counts as dropped.
    Volatile,
    /// An action that joins or leaves rooms.
    Rooms(RoomChange),
    /// A request that waits for the earlier changes. The steps behind `after` were pending.
    Barrier { request: u64, namespace: Arc<UsedNamespace>, after: StepNumber },
    /// An action that ends one socket, and its connection too if the flag is set.
    Disconnect(SocketNumber, bool),
    /// Such an action waits for the quorum, so the socket's own node must end the socket.
    DisconnectAtRouter(SocketNumber, bool),
    /// An action that ends the sockets of a selection in this namespace.
    DisconnectAll(Namespace),
    /// An action that changes a session.
    Session(SocketNumber),
    /// An emit with an ack. If it has succeeded, the agent starts to pass its answers to the
    /// worker.
    AckRequest(Box<AckRequest>),
    /// A notice with replies for the router of another node. The agent sends it directly if it was
    /// not proposed to the log (`is_logged`), or if the queue has refused it.
    Replies { slot: RouterSlot, number: u64, is_logged: bool },
    /// An ack for a client of this node that was proposed to the log. If the queue has refused it,
    /// the agent sends the ack directly.
    Ack { socket: SocketNumber, ack: u64, answer: Payload },
    /// An ack for the socket with this number, which has waited for the quorum.
    ParkedAck(u64, Box<WorkerFrame>),
    /// A `data`, `done` or `watch_outbox` for the router of this node.
    OwnReply(Box<WorkerCommand>),
    /// Tells the router of this node that actions before this step have failed.
    Failure,
    /// A `server_emit` or a `server_answer` that waits for earlier joins and leaves.
    ServerEvent(Box<WorkerFrame>),
    /// A `fetch` with its request and its deadline. It waits so that it sees the earlier joins.
    Fetch(Selection, u64, Vec<Confirmation>, Option<tokio::time::Instant>),
}

/// An emit whose recipients answer.
pub(crate) struct AckRequest {
    pub(crate) request: u64,
    pub(crate) answers: AnswersFuture,
    pub(crate) timeout: Duration,
    pub(crate) namespace: Arc<UsedNamespace>,
    pub(crate) target: ActionTarget,
}

/// A join or a leave.
pub(crate) struct RoomChange {
    /// 0 if the worker does not await its end.
    pub(crate) request: u64,
    pub(crate) namespace: Arc<UsedNamespace>,
    pub(crate) target: ActionTarget,
    /// The rooms of a leave.
    pub(crate) left: Rooms,
    /// The rooms of a join for [`ActionTarget::Selection`].
    pub(crate) joined: Box<[ByteString]>,
    /// The target of such a join.
    pub(crate) selected: Option<Box<Target>>,
}

impl RoomChange {
    pub(crate) fn new(request: u64, namespace: Arc<UsedNamespace>, target: ActionTarget) -> Self {
        let left = Rooms::new();
        Self { request, namespace, target, left, joined: Box::default(), selected: None }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ActionTarget {
    /// One socket, as in the frame `send`.
    Socket(SocketNumber),
    /// The sockets of a namespace or of rooms, as in the frame `emit`.
    Selection,
}

/// Resolves when a router has handled the replies that came before a `fetch`, or is lost.
pub(crate) type Confirmation = oneshot::Receiver<()>;

/// What has become of the change of a step.
#[derive(Debug)]
pub(crate) enum StepOutcome {
    Done,
    /// The change was invalid, or the queue has refused it.
    Failed(ErrorKind),
    /// The incarnation of the node has ended, or the worker has another link. If `is_certain`, the
    /// change was not committed.
    Lost {
        is_certain: bool,
    },
}

struct Step {
    change: Option<Agreed>,
    /// The queue has accepted the change. It is persistent, so it fails only with the node.
    is_accepted: bool,
    step: PendingStep,
}

/// Acks for clients of this node that wait for a packet.
enum BufferedAcks {
    Waiting(Vec<(SocketNumber, u64, Payload)>),
    Committed,
    Lost,
}

impl BufferedAcks {
    fn release(&mut self, gateway: &Gateway, is_committed: bool) {
        let outcome = if is_committed { Self::Committed } else { Self::Lost };
        if let Self::Waiting(acks) = replace(self, outcome)
            && is_committed
        {
            gateway.route(|router, _| {
                acks.into_iter().for_each(|(socket, ack, args)| router.send_ack(socket, ack, args))
            });
        }
    }
}

/// The last action, if it is a replicated emit.
struct LastPacket {
    namespace: Namespace,
    acks: Option<Arc<Mutex<BufferedAcks>>>,
}

#[derive(Default)]
pub(crate) struct PendingChanges {
    steps: VecDeque<Step>,
    last_packet: Option<LastPacket>,
    /// Alive until the sliced call of the worker has ended, also while it is parked.
    sliced_call: Weak<()>,
    pub(crate) order: ActionOrder,
    /// The steps that wait for a lost quorum outside of `steps`, so that later ones can pass.
    parked: Vec<Step>,
    /// The last step that `park` has seen.
    parked_until: StepNumber,
}

impl PendingChanges {
    pub(crate) fn push(&mut self, change: Option<Agreed>, step: PendingStep) {
        let is_accepted = change.as_ref().is_some_and(Agreed::is_pending);
        self.steps.push_back(Step { change, is_accepted, step });
        self.order.push();
    }

    /// Adds an action. `packet_of` is its namespace, if it is an emit.
    pub(crate) fn push_action(
        &mut self,
        action: Agreed,
        step: PendingStep,
        packet_of: Option<&Namespace>,
    ) {
        self.push(Some(action), step);
        if self.steps.back().is_some_and(|step| step.is_accepted) {
            self.order.mark(Mark::Action);
            self.last_packet =
                packet_of.map(|name| LastPacket { namespace: name.clone(), acks: None });
        }
    }

    /// Notes an action that later changes could overtake, because it has slices.
    pub(crate) fn begin_sliced_call(&mut self, action: Agreed) -> Agreed {
        let running = Arc::default();
        self.sliced_call = Arc::downgrade(&running);
        action.inspect(move |_| drop(running))
    }

    pub(crate) fn has_sliced_call(&self) -> bool {
        self.sliced_call.strong_count() > 0
    }

    /// Whether an ack in this namespace can [wait for the last action](Self::buffer_ack).
    pub(crate) fn can_buffer_ack(&self, namespace: &Namespace) -> bool {
        self.order.awaits(Mark::Action)
            && self.last_packet.as_ref().is_some_and(|packet| packet.namespace == *namespace)
    }

    /// Lets the delivery task send an ack directly behind the last action. This keeps the ack
    /// before later packets, without a change of its own in the log.
    pub(crate) fn buffer_ack(
        &mut self,
        gateway: &Arc<Gateway>,
        socket: SocketNumber,
        ack: u64,
        answer: Payload,
    ) {
        let index = self.order.last_with(Mark::Action) - self.order.finished() - 1;
        let step = &mut self.steps[index as usize];
        let Some(packet) = &mut self.last_packet else { return };
        let buffer = packet.acks.get_or_insert_with(|| {
            let buffer = Arc::new(Mutex::new(BufferedAcks::Waiting(Vec::new())));
            let (acks, gateway) = (buffer.clone(), gateway.clone());
            let release = move |is_committed| acks.locked().release(&gateway, is_committed);
            step.change = step.change.take().map(|change| change.inspect(release));
            buffer
        });
        match &mut *buffer.locked() {
            BufferedAcks::Waiting(acks) => acks.push((socket, ack, answer)),
            BufferedAcks::Committed => gateway.route(|it, _| it.send_ack(socket, ack, answer)),
            BufferedAcks::Lost => {}
        }
    }

    /// Sets the steps aside whose changes wait for the quorum. These changes stay in the queue, and
    /// replies for other nodes go directly.
    pub(crate) fn park(&mut self, waiting: &mut WaitingCalls) {
        self.last_packet = None;
        let seen = replace(&mut self.parked_until, self.order.last());
        for step in self.steps.range_mut(seen.saturating_sub(self.order.finished()) as usize..) {
            let mut substitute = PendingStep::Action;
            match &step.step {
                PendingStep::Barrier { .. }
                | PendingStep::Fetch(..)
                | PendingStep::ParkedAck(..)
                    if !self.parked.is_empty() => {}
                _ if !step.is_accepted => continue,
                PendingStep::Replies { .. } => {
                    step.is_accepted = false;
                    step.change = Some(Agreed::refused(ErrorKind::NoQuorum));
                    continue;
                }
                PendingStep::Rooms(it) if !it.left.is_empty() => {
                    waiting.note_removal(it.namespace.adapter.name(), &it.left);
                }
                PendingStep::DisconnectAll(namespace) => waiting.note_removal(namespace, &[]),
                &PendingStep::Disconnect(socket, close) => {
                    substitute = PendingStep::DisconnectAtRouter(socket, close);
                }
                _ => {}
            }
            waiting.note_call();
            self.parked
                .push(replace(step, Step { change: None, is_accepted: false, step: substitute }));
        }
    }

    /// Lets an ack wait behind the parked steps.
    pub(crate) fn park_ack(&mut self, waiting: &mut WaitingCalls, socket: u64, ack: WorkerFrame) {
        if !waiting.admit_ack(ack.bytes()) {
            return ACKS_WITHHELD.add(1);
        }
        let step = PendingStep::ParkedAck(socket, Box::new(ack));
        self.parked.push(Step { change: None, is_accepted: false, step });
    }

    pub(crate) fn parked_steps(&self) -> usize {
        self.parked.len()
    }

    pub(crate) fn has_parked(&self) -> bool {
        !self.parked.is_empty()
    }

    /// Whether a replicated emit of the worker may be uncommitted. `order` omits the parked steps.
    pub(crate) fn may_have_packet(&self) -> bool {
        self.order.awaits_packet() || self.has_parked()
    }

    /// Called when the quorum is back. All later frames then wait for the parked steps again.
    pub(crate) fn unpark(&mut self) {
        self.last_packet = None;
        for step in take(&mut self.parked) {
            self.steps.push_back(step);
            self.order.push();
            self.order.note_packet(&[], self.order.last());
            [Mark::Action, Mark::RoomChange, Mark::BeforeDirect]
                .into_iter()
                .for_each(|it| self.order.mark(it));
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.steps.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// Takes the oldest step once its change is committed or has failed.
    pub(crate) fn poll_next(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<(PendingStep, StepOutcome)> {
        let result = match self.steps.front_mut() {
            Some(Step { change: Some(change), .. }) => ready!(change.poll_detailed(context)),
            Some(_) => Ok(()),
            None => return Poll::Pending,
        };
        self.order.pop();
        let Step { is_accepted, step, .. } = self.steps.pop_front().expect("the first step exists");
        let outcome = match result.map_err(|error| error.kind()) {
            Ok(()) => StepOutcome::Done,
            Err(ErrorKind::Timeout) if is_accepted => StepOutcome::Lost { is_certain: false },
            Err(ErrorKind::NoQuorum | ErrorKind::Draining) if is_accepted => {
                StepOutcome::Lost { is_certain: true }
            }
            Err(error) => StepOutcome::Failed(error),
        };
        Poll::Ready((step, outcome))
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;
    use crate::raft::Receipt;

    #[test]
    fn later_step_passes_a_parked_one_which_still_gets_its_outcome() {
        let context = &mut Context::from_waker(Waker::noop());
        let (mut pending, (waiter, receipt)) = (PendingChanges::default(), Receipt::pending());
        pending.push_action(receipt.into(), PendingStep::Volatile, None);
        pending.push(None, PendingStep::Failure);
        pending.park(&mut WaitingCalls::default());
        while pending.poll_next(context).is_ready() {}
        assert!(pending.is_empty() && pending.has_parked());
        let ack = WorkerFrame::accept(SocketNumber(1));
        pending.park_ack(&mut WaitingCalls::default(), 1, ack);
        pending.unpark();
        // The quorum is lost again before the commit.
        pending.park(&mut WaitingCalls::default());
        while pending.poll_next(context).is_ready() {}
        assert_eq!(pending.parked_steps(), 2);
        pending.unpark();
        assert!(pending.poll_next(context).is_pending() && pending.order.awaits(Mark::Action));
        waiter.resolve(Ok(crate::state::Outcome::Applied));
        assert!(matches!(
            pending.poll_next(context),
            Poll::Ready((PendingStep::Volatile, StepOutcome::Done))
        ));
    }

    #[test]
    fn emit_counts_as_uncommitted_while_it_waits_for_the_quorum_and_after_that() {
        let context = &mut Context::from_waker(Waker::noop());
        let (mut pending, (waiter, receipt)) = (PendingChanges::default(), Receipt::pending());
        pending.order.note_packet(&[], 1);
        pending.push_action(receipt.into(), PendingStep::Action, None);
        pending.park(&mut WaitingCalls::default());
        while pending.poll_next(context).is_ready() {}
        assert!(pending.may_have_packet());
        pending.unpark();
        assert!(pending.may_have_packet());
        waiter.resolve(Ok(crate::state::Outcome::Applied));
        assert!(pending.poll_next(context).is_ready() && !pending.may_have_packet());
    }

    #[test]
    fn step_waits_for_all_earlier_changes_even_if_they_fail() {
        let context = &mut Context::from_waker(Waker::noop());
        let (mut pending, (waiter, receipt)) = (PendingChanges::default(), Receipt::pending());
        pending.push(Some(receipt.into()), PendingStep::Action);
        pending.push(None, PendingStep::Action);
        pending.push(Some(Receipt::resolved(Err(ErrorKind::NoQuorum)).into()), PendingStep::Action);
        assert!(pending.poll_next(context).is_pending() && pending.order.has(1));
        waiter.resolve(Err(ErrorKind::NoQuorum));
        assert!(matches!(
            pending.poll_next(context),
            Poll::Ready((_, StepOutcome::Lost { is_certain: true }))
        ));
        assert!(!pending.order.has(1) && pending.order.has(2));
        assert!(matches!(pending.poll_next(context), Poll::Ready((_, StepOutcome::Done))));
        assert!(matches!(pending.poll_next(context), Poll::Ready((_, StepOutcome::Failed(_)))));
    }
}
