//! Passes each frame of a worker to the part that carries it out, and finishes the pending steps.

use std::task::{Context, Poll};

use super::WorkerAgent;
use super::calls::data_with_rooms::write_named_data;
use super::calls::entry::Admission;
use super::calls::packet_check::admit_packet;
use super::calls::pending_changes::{PendingStep, StepOutcome};
use super::calls::room_changes::{confirm_earlier_changes, finish_barrier, finish_rooms};
use super::cores::action_order::Mark;
use super::cores::link_phase::LinkStep;
use super::link::worker_stream::StreamEnd;
use super::routers::agent_claims::{disconnect_at_router, settle_claims};
use super::routers::channels::send_now;
use super::routers::early_rooms::wait_for_next_message;
use super::warnings::{Refused, code};
#[cfg(feature = "planted-bugs")]
use crate::gateway::planted::GatewayBug;
use crate::gateway::protocol::{
    SocketAction, SocketNumber, UNWANTED_ACK, WorkerCommand, WorkerFrame, WorkerReply, slot_of,
};
use crate::metrics::{CLIENT_LIMITS, DROPS_VOLATILE};
use crate::server::ErrorKind;

/// How much of an invalid frame a warning quotes.
const QUOTED_CHARS: usize = 80;

/// Volatile emits and emits with an ack have no guarantee of delivery.
fn may_be_lost(command: &WorkerCommand) -> bool {
    let (WorkerCommand::Socket(_, action) | WorkerCommand::Selected(_, action)) = command else {
        return false;
    };
    matches!(action, SocketAction::Emit { flags, request, .. } if flags.volatile || *request != 0)
}

impl WorkerAgent {
    /// Carries out a message of the worker, or holds it if it has only local replies.
    pub(super) fn handle_message(&mut self, frames: Vec<WorkerFrame>, context: &mut Context<'_>) {
        match self.held.hold(&self.link, self.channels.routers.own_slot(), frames) {
            Some(frames) => {
                self.incoming.frames.extend(frames);
                self.run_incoming();
            }
            None => _ = self.release_replies(context),
        }
    }

    /// Carries out the held messages whose turn has come. Returns whether there were any.
    pub(super) fn release_replies(&mut self, context: &mut Context<'_>) -> bool {
        let own_slot = self.channels.routers.own_slot();
        let mut has_released = false;
        while self.incoming.frames.is_empty() {
            // A deferred join waits for this message, so that both share a log entry.
            let must_log = self.incoming.is_deferred
                || self.incoming.is_held(&self.link)
                || self.history.must_log_next_emit;
            let Poll::Ready(released) =
                self.held.poll_next(&self.link, own_slot, must_log, context)
            else {
                break;
            };
            self.incoming.frames.extend(released.frames);
            self.history.is_replying = released.skips_log;
            self.run_incoming();
            self.history.is_replying = false;
            has_released = true;
        }
        has_released
    }

    /// Called at the end of the link, so that no message that was read gets lost.
    pub(super) fn log_held_replies(&mut self) {
        let frames = self.held.take_all();
        if !frames.is_empty() {
            self.incoming.frames.extend(frames);
            self.run_incoming();
        }
    }

    /// Carries out the incoming frames, up to one that must wait for pending changes.
    pub(super) fn run_incoming(&mut self) {
        if !self.has_ready_frame() {
            if !self.incoming.frames.is_empty() {
                self.end_deferral();
            }
            return;
        }
        if self.link.has_node_ended() {
            return self.incoming.frames.clear();
        }
        // The changes and the `done` of a message share one log entry: see `router_channel.rs`.
        let deferral = wait_for_next_message(&self.link, &self.incoming.frames);
        self.link.queue().together(|| {
            if let Some(limit) = deferral {
                self.incoming.is_deferred = true;
                self.link.cluster.raft().proposals().defer_group(limit);
            }
            while self.has_ready_frame()
                && let Some(frame) = self.incoming.frames.pop_front()
            {
                self.run_call(frame);
                self.link.park_calls();
            }
            self.data.finish_entry(&self.link, &self.incoming.frames);
            self.flush_message();
        });
        if deferral.is_none() || !self.incoming.frames.is_empty() {
            self.end_deferral();
        }
        settle_claims(&mut self.link, &mut self.channels);
        self.listing.retry_unlisting(&mut self.link);
    }

    /// Proposes the changes that have waited for this message. Its frames may wait for them.
    fn end_deferral(&mut self) {
        if std::mem::take(&mut self.incoming.is_deferred) {
            self.link.cluster.raft().proposals().flush();
        }
    }

    fn has_ready_frame(&self) -> bool {
        let Self { link, channels, incoming, moves, requests, .. } = self;
        incoming.frames.front().is_some_and(|frame| match &frame.command {
            _ if incoming.is_held(link) || link.end.is_some() => false,
            Some(WorkerCommand::Moved(Some(target))) => {
                self.open_steps() == 0
                    && !link.has_uncommitted_calls()
                    && !link.pending.has_parked()
                    && !moves.must_delay_move(channels, requests, *target)
            }
            Some(command) => !incoming.must_wait(link, command, channels.routers.own_slot()),
            None => true,
        })
    }

    /// Sends the replies of the frames that were carried out.
    pub(super) fn flush_message(&mut self) {
        let Self { link, channels, incoming, .. } = self;
        channels.announce_checkpoint(link);
        channels.flush_replies(link);
        if link.park_calls() && incoming.frames.is_empty() {
            link.waiting.finish_message(link.outgoing.handled());
        }
        if incoming.frames.is_empty() && link.outage.has_message_failed() {
            link.outage.set_message_failed(false);
            channels.routers.set_failed(false);
            link.pending.push(None, PendingStep::Failure);
            link.pending.order.mark(Mark::OwnReply);
        }
    }

    /// Ends the link if the queue refuses a call that must not fail. The worker then resends it.
    fn run_call(&mut self, frame: WorkerFrame) {
        let is_removal = frame.command.as_ref().is_some_and(WorkerCommand::is_removal);
        let (number, bytes) = (frame.call, frame.bytes());
        let needs_no_checkpoint = number != 0 || frame.command.as_ref().is_some_and(may_be_lost);
        let last_action = self.link.pending.order.last_with(Mark::Action);
        let admission = self.run_frame(frame);
        if !needs_no_checkpoint && self.link.pending.order.last_with(Mark::Action) != last_action {
            self.link.pending.order.mark(Mark::Unnumbered);
        }
        let is_refused = matches!(admission, Some(Err(ErrorKind::Draining | ErrorKind::QueueFull)));
        if is_refused && (is_removal || number != 0 || self.link.queue().is_fenced()) {
            self.link.end = Some(StreamEnd::CallRefused);
        } else if number != 0 {
            self.link.session.note_run(number, bytes, admission == Some(Ok(())));
        }
    }

    fn run_frame(&mut self, frame: WorkerFrame) -> Admission {
        self.data.handle_frame(&mut self.link, &frame);
        if !admit_packet(&mut self.link, &frame) {
            return None;
        }
        let Self { link, channels, requests, listing, server_events, load, .. } = self;
        match frame.command {
            Some(WorkerCommand::Gap) => return self.execution(frame.call).run_gap(),
            Some(command) if (1..=link.hello.calls.sent).contains(&frame.call) => {
                return self.execution(frame.call).run_resent(command);
            }
            Some(WorkerCommand::Reply(_, WorkerReply::Ack(_, UNWANTED_ACK))) => {}
            Some(WorkerCommand::Reply(socket, WorkerReply::Ack(_, ack)))
                if !link.outage.waits_for_quorum()
                    && !link.waiting.take_independent(socket, ack)
                    && link.pending.has_parked() =>
            {
                link.pending.park_ack(&mut link.waiting, socket, frame)
            }
            Some(WorkerCommand::NamedData(id, claim, text)) => {
                write_named_data(link, id, claim, text)
            }
            Some(WorkerCommand::Reply(socket, WorkerReply::Ack(answer, ack)))
                if slot_of(socket) == channels.routers.own_slot() =>
            {
                channels.ack_local_client(link, SocketNumber(socket), ack, answer)
            }
            // A `verdict` is an answer too, but no array.
            Some(
                WorkerCommand::ServerEmit { ref args, .. }
                | WorkerCommand::Reply(_, WorkerReply::Answer(ref args)),
            ) if args.starts_with('[') && server_events.must_delay_event(link, args) => {
                link.pending.push(None, PendingStep::ServerEvent(Box::new(frame)));
                link.pending.order.mark(Mark::ServerEvent);
            }
            Some(WorkerCommand::Reply(number, _)) => channels.handle_reply(link, number, frame),
            Some(WorkerCommand::Socket(number, action)) => {
                return self.execution(frame.call).check_for_socket(number, action, frame.text);
            }
            Some(WorkerCommand::Selected(
                selection,
                SocketAction::Rooms { rooms, request: request @ 1.., .. },
            )) if rooms.is_empty() => confirm_earlier_changes(link, &selection.namespace, request),
            Some(WorkerCommand::Selected(selection, action)) => {
                return self.execution(frame.call).run_for_selection(selection, action);
            }
            Some(WorkerCommand::Fetch(selection, request, timeout)) => {
                let confirmed = channels.confirm_replies(link);
                let deadline = timeout.and_then(|it| tokio::time::Instant::now().checked_add(it));
                link.pending
                    .push(None, PendingStep::Fetch(selection, request, confirmed, deadline));
            }
            Some(WorkerCommand::Members { namespace, rooms, request }) => {
                requests.members(link, &namespace, &rooms, request)
            }
            Some(WorkerCommand::ServerEmit { namespace, args, request }) => {
                requests.server_emit(link, &namespace, &args, request)
            }
            Some(WorkerCommand::Namespaces(ref names)) => {
                let before = std::mem::replace(&mut link.hello.namespaces, names.clone());
                link.warn_of_hidden_namespace(&before);
                channels.pass_to_all(link, frame)
            }
            Some(WorkerCommand::Handlers) => listing.handle_first_handler(link),
            Some(WorkerCommand::Confirm(number)) => listing.confirm_lease(link, number),
            // With a sequence number, the worker's next `welcome` shows whether the `done` has counted.
            Some(WorkerCommand::Done(count)) => {
                let admission = link.log_number(frame.call);
                if !matches!(admission, Some(Err(_))) {
                    channels.pass_done(link, count, admission.is_some());
                }
                return admission;
            }
            Some(WorkerCommand::Drain) => {
                listing.list_as_draining(link);
                channels.pass_to_all(link, frame);
                #[cfg(feature = "planted-bugs")]
                if GatewayBug::DrainSkipsOtherNodes.is_planted() {
                    link.phase.begin(LinkStep::Draining, [channels.routers.own_slot()]);
                    return None;
                }
                link.phase.begin(LinkStep::Draining, channels.routers.withdraw_offers())
            }
            Some(WorkerCommand::Release) => {
                listing.handle_release(link);
                channels.pass_to_all(link, frame);
                link.phase.begin(LinkStep::Releasing, channels.routers.withdraw_offers())
            }
            Some(WorkerCommand::Backlog(backlog)) => load.note_backlog(backlog),
            Some(WorkerCommand::Moved(target)) if target.is_none() || link.phase.stays() => {
                self.handle_moved(target)
            }
            Some(WorkerCommand::Moved(_) | WorkerCommand::OfAgent(_)) | None => {
                let start: String = frame.text.chars().take(QUOTED_CHARS).collect();
                let problem = format!("unknown or invalid frame: {start}");
                link.warn(Refused::Frame, code::INVALID_FRAME, &problem);
            }
        }
        None
    }

    /// Runs a step after all earlier changes are committed or have failed.
    pub(super) fn finish_step(&mut self, step: PendingStep, outcome: StepOutcome) {
        let Self { link, channels, requests, history, server_events, .. } = self;
        let is_reply = || matches!(step, PendingStep::Replies { .. } | PendingStep::Ack { .. });
        let result = match outcome {
            StepOutcome::Done => Ok(()),
            StepOutcome::Failed(error) => Err(error),
            StepOutcome::Lost { is_certain: true } if link.is_replaced() => {
                link.end = Some(StreamEnd::Replaced);
                // A reply goes directly, unless it follows a skipped action.
                if !is_reply() && link.outage.lost_action().is_none() {
                    channels.routers.iter_mut().for_each(|channel| channel.discard_unsent());
                    link.outage.handle_skip();
                }
                Err(ErrorKind::NoQuorum)
            }
            StepOutcome::Lost { is_certain } => {
                return link.outage.handle_loss((!is_reply()).then_some(is_certain));
            }
        };
        match (step, result) {
            // An event that may have had its effects does not go to the next worker.
            (PendingStep::OwnReply(reply), _) if link.outage.lost_action() != Some(true) => {
                link.tell_own_router(*reply)
            }
            _ if link.outage.lost_action().is_some() => {}
            (PendingStep::ServerEvent(frame), _) => {
                server_events.release_server_event(link, channels, requests, *frame)
            }
            (PendingStep::Failure, _) => {
                link.gateway.route(|router, _| router.handle_failure(link.worker))
            }
            (
                PendingStep::Action
                | PendingStep::Disconnect(..)
                | PendingStep::DisconnectAll(_)
                | PendingStep::Session(_),
                Ok(()) | Err(ErrorKind::Gone),
            )
            | (PendingStep::Ack { .. } | PendingStep::Volatile, Ok(()))
            | (PendingStep::OwnReply(_), _) => {}
            (PendingStep::Volatile, Err(_)) => DROPS_VOLATILE.add(1),
            (PendingStep::Session(socket), Err(error)) => {
                if matches!(error, ErrorKind::SessionTooLarge | ErrorKind::SessionsFull) {
                    CLIENT_LIMITS.large_sessions.add(1);
                }
                link.warn_of_session(socket, error)
            }
            (PendingStep::Action | PendingStep::DisconnectAll(_), Err(error)) => {
                link.warn_of_action(Refused::Frame, error)
            }
            (
                PendingStep::Disconnect(socket, close)
                | PendingStep::DisconnectAtRouter(socket, close),
                result,
            ) => {
                result.unwrap_or_else(|error| link.warn_of_action(Refused::Frame, error));
                disconnect_at_router(link, channels, socket, close);
            }
            (PendingStep::ParkedAck(socket, ack), _) => {
                channels.reply_for_worker(link, socket, *ack)
            }
            (PendingStep::Ack { socket, ack, answer }, Err(_)) => {
                link.gateway.route(|router, _| router.send_ack(socket, ack, answer))
            }
            (PendingStep::Replies { slot, number, is_logged }, outcome) => {
                if let Some(channel) = channels.routers.get(slot) {
                    if is_logged && outcome.is_ok() {
                        channel.mark_sendable(number);
                    } else {
                        send_now(channel, &link.cluster, number);
                    }
                }
            }
            (PendingStep::Rooms(change), result) => {
                if result.is_ok() {
                    server_events.note_room_change(&change.namespace.adapter);
                }
                finish_rooms(link, requests, change, result)
            }
            (PendingStep::Barrier { request, namespace, after }, _) => {
                finish_barrier(link, requests, request, namespace, after)
            }
            (PendingStep::AckRequest(open), Ok(())) => requests.await_acks(link, *open),
            (PendingStep::AckRequest(open), Err(error)) => {
                let problem = format!("an emit has failed: {error}");
                link.warn(Refused::Request(open.request), error.as_str(), &problem);
                link.outgoing.end_request(open.request, false);
            }
            (PendingStep::Fetch(selection, request, confirmed, deadline), _) => {
                let selected = history.select(link, selection);
                requests.fetch(link, selected, request, confirmed, deadline)
            }
        }
    }
}
