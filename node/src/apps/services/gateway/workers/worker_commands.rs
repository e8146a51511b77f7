//! Carries out the frames of a worker in their order, and passes its replies to the routers.

use std::time::Duration;

use bytestring::ByteString;
use tokio::time::Instant;

use super::WorkerAgent;
use super::agent_claims::accept_frame;
use super::channels::{flush, send_now};
use super::cores::action_order::Mark;
use super::cores::link_phase::LinkStep;
use super::pending_changes::{PendingStep, StepOutcome};
use super::warnings::{Refused, code};
use super::worker_load::count_dropped;
use crate::adapter::{Adapter, EmitFlags, OutboxSize};
#[cfg(feature = "planted-bugs")]
use crate::apps::services::gateway::planted::GatewayBug;
use crate::apps::services::gateway::protocol::{
    Frames, Notice, NoticeContent, SocketAction, SocketNumber, UNWANTED_ACK, WorkerCommand,
    WorkerFrame, WorkerReply, push_outbox_report, slot_of,
};
use crate::compatibility::Behaviour;
use crate::metrics::{CLIENT_LIMITS, DROPS_VOLATILE};
use crate::server::ErrorKind;
use crate::socketio::Payload;
use crate::state::{FeatureLevel, MANY_SOCKETS, SocketId, State, Target};

/// After its last close, a worker gets this long to see the connection end, and to hand over.
const TIME_AFTER_CLOSE: Duration = Duration::from_secs(5);

/// How much of an invalid frame a warning quotes.
const QUOTED_CHARS: usize = 80;

impl WorkerAgent {
    /// Carries out the incoming frames, up to one that must wait for pending changes.
    pub(super) fn run_incoming(&mut self) {
        if self.incoming.front().is_none_or(|frame| self.must_wait(frame)) {
            return;
        }
        if self.has_node_ended() {
            return self.incoming.clear();
        }
        // The changes and the `done` of a message share one log entry: see `router_channel.rs`.
        self.persistently(|agent| {
            while agent.incoming.front().is_some_and(|frame| !agent.must_wait(frame))
                && let Some(frame) = agent.incoming.pop_front()
            {
                agent.run_frame(frame);
            }
            agent.flush_message();
        });
        self.settle_claims();
        self.retry_unlisting();
    }

    /// Sends the replies of the frames that were carried out.
    pub(super) fn flush_message(&mut self) {
        self.flush_replies();
        if self.incoming.is_empty() && self.outage.has_message_failed() {
            self.outage.set_message_failed(false);
            self.routers.set_failed(false);
            self.pending.push(None, PendingStep::Failure);
            self.pending.order.mark(Mark::OwnReply);
        }
    }

    /// Whether a frame would overtake pending changes, because it does not go through the log,
    /// because the agent selects its recipients, or because a change has slices.
    fn must_wait(&self, frame: &WorkerFrame) -> bool {
        match &frame.command {
            _ if self.awaits_sliced_call() => true,
            Some(WorkerCommand::Socket(
                _,
                SocketAction::Rooms { .. } | SocketAction::Disconnect { .. },
            )) => self.must_pace_message(),
            Some(WorkerCommand::Release | WorkerCommand::Reply(_, WorkerReply::Close { .. })) => {
                !self.pending.is_empty()
            }
            Some(WorkerCommand::Moved(Some(target))) => {
                self.open_steps() > 0 || self.must_delay_move(*target)
            }
            Some(WorkerCommand::Selected(
                selection,
                SocketAction::Emit { own_sockets: true, .. },
            )) if self.pending.order.awaits(Mark::RoomChange)
                && self.must_list_sockets(
                    &self.gateway.use_namespace(&selection.namespace).adapter,
                ) =>
            {
                true
            }
            Some(WorkerCommand::Socket(number, SocketAction::Emit { flags, .. }))
                if flags.direct && self.has_logged_packet_for(*number) =>
            {
                true
            }
            Some(WorkerCommand::Selected(selection, SocketAction::Emit { flags, .. }))
                if flags.direct
                    && self.has_logged_packet_in(&selection.namespace, &selection.rooms) =>
            {
                true
            }
            Some(WorkerCommand::Reply(number, WorkerReply::CheckEmit(_))) => {
                slot_of(*number) == self.routers.own_slot()
                    && self.has_logged_packet_for(SocketNumber(*number))
            }
            _ if !self.pending.order.awaits(Mark::BeforeDirect) => false,
            Some(WorkerCommand::Socket(number, SocketAction::Emit { flags, .. })) => self
                .sockets
                .get(*number)
                .is_some_and(|socket| self.waits_as_direct(&socket.namespace.adapter, *flags)),
            Some(WorkerCommand::Selected(selection, SocketAction::Emit { flags, .. })) => self
                .waits_as_direct(&self.gateway.use_namespace(&selection.namespace).adapter, *flags),
            _ => false,
        }
    }

    fn waits_as_direct(&self, adapter: &Adapter, flags: EmitFlags) -> bool {
        adapter.is_direct(flags) && !self.may_log_volatile(adapter, flags)
    }

    /// Whether this is a volatile emit that never waits: see `cores/volatile_order.rs`.
    pub(super) fn may_log_volatile(&self, adapter: &Adapter, flags: EmitFlags) -> bool {
        flags.volatile
            && !adapter.is_direct(EmitFlags { volatile: false, ..flags })
            && adapter.cluster().has(Behaviour::VolatileKeepsOrder)
            && self.gateway.level() >= FeatureLevel::EIGHTH
    }

    pub(super) fn has_logged_packet_for(&self, number: SocketNumber) -> bool {
        let Some(socket) = self.sockets.get(number) else { return false };
        let raft = self.gateway.io.cluster().raft();
        // The agent knows of pending joins, and the state of those that others have made.
        self.pending.order.has_packets()
            && (socket.rooms.all().iter().any(|room| self.pending.order.has_packet_for(room))
                || raft.read_state(|state| self.is_recipient(state, socket.id)))
    }

    pub(super) fn has_logged_packet_in(&self, namespace: &str, rooms: &[ByteString]) -> bool {
        if !self.pending.order.has_packets() {
            return false;
        }
        // A pending join of a socket of this node is not in the state yet.
        if rooms.is_empty()
            || self.pending.order.awaits(Mark::RoomChange)
            || rooms.iter().any(|room| self.pending.order.has_packet_for(room))
        {
            return true;
        }
        let target = Target { rooms: rooms.iter().cloned().collect(), ..Target::default() };
        self.gateway.io.cluster().raft().read_state(|state| {
            let members = || state.selected(namespace, &target).into_iter();
            state.selection_cost(namespace, &target) >= MANY_SOCKETS
                || members().any(|socket| self.is_recipient(state, socket.id()))
        })
    }

    /// Whether a logged packet names the socket or one of its committed rooms.
    fn is_recipient(&self, state: &State, socket: SocketId) -> bool {
        let is_named = |room: &str| self.pending.order.has_packet_for(room);
        is_named(socket.as_str())
            || state.socket(socket).is_some_and(|row| row.rooms().any(is_named))
    }

    fn run_frame(&mut self, mut frame: WorkerFrame) {
        // The agent keeps the names of a socket's rooms, too.
        if let Some(WorkerCommand::Socket(number, SocketAction::Rooms { rooms, joins, ask })) =
            &mut frame.command
            && let Some(socket) = self.sockets.get(*number)
        {
            if *joins && !socket.namespace.adapter.admits_room_names(rooms) {
                let problem = "a join has failed, because the name of a room is too long";
                self.warn(Refused::Ask(*ask), ErrorKind::RoomNameTooLong.as_str(), problem);
                self.pending.order.fail_rooms(ErrorKind::RoomNameTooLong, *ask != 0);
                return self.outgoing.answer(*ask, false);
            }
            rooms.retain(|room| socket.namespace.adapter.may_have_members(room));
        }
        let max_data_bytes = self.gateway.config.max_data_bytes;
        match frame.command {
            Some(WorkerCommand::Reply(_, WorkerReply::Ack(_, UNWANTED_ACK))) => {}
            Some(WorkerCommand::Reply(socket, WorkerReply::Ack(answer, ack)))
                if slot_of(socket) == self.routers.own_slot() =>
            {
                self.ack_local_client(SocketNumber(socket), ack, answer)
            }
            Some(WorkerCommand::Reply(_, WorkerReply::Data(text)))
                if text.len() > max_data_bytes =>
            {
                let problem = "socket.data exceeds gateway.max_data_bytes, and is not kept";
                self.warn(Refused::Frame, code::DATA_TOO_LARGE, problem)
            }
            Some(data @ WorkerCommand::Reply(socket, WorkerReply::Data(_)))
                if slot_of(socket) == self.routers.own_slot() =>
            {
                self.pass_local_data(SocketNumber(socket), data)
            }
            Some(WorkerCommand::Reply(number, WorkerReply::CheckEmit(_))) => {
                self.pending.order.start_recording();
                self.pass_on(number, frame)
            }
            Some(WorkerCommand::Socket(number, SocketAction::SetSession(ref edit)))
                if edit.set_text().len() > self.gateway.io.max_session_bytes() =>
            {
                self.warn_of_session(number, ErrorKind::SessionTooLarge)
            }
            Some(WorkerCommand::Reply(number, WorkerReply::Accept)) => {
                self.sockets.handle_accept(SocketNumber(number));
                self.pass_on(number, frame)
            }
            // A worker refuses the socket that it replaces. Its client must not take that as final.
            Some(WorkerCommand::Reply(number, WorkerReply::Refuse(_)))
                if self.sockets.is_displaced(SocketNumber(number)) =>
            {
                self.pass_on(number, accept_frame(SocketNumber(number)))
            }
            Some(WorkerCommand::Reply(number, WorkerReply::Close { planned_in })) => {
                self.pass_close(number, planned_in.is_some(), frame)
            }
            Some(WorkerCommand::Reply(number, WorkerReply::Dropped(ref event))) => {
                count_dropped(event.cause);
                self.pass_on(number, frame)
            }
            Some(WorkerCommand::Reply(number, WorkerReply::WatchOutbox(mark))) => {
                self.watch_outbox(SocketNumber(number), mark, frame)
            }
            // A `verdict` is an answer too, but no array.
            Some(
                WorkerCommand::ServerEmit { ref args, .. }
                | WorkerCommand::Reply(_, WorkerReply::Answer(ref args)),
            ) if args.starts_with('[') && self.must_hold_server_event(args) => {
                self.pending.push(None, PendingStep::ServerEvent(Box::new(frame)));
                self.pending.order.mark(Mark::ServerEvent);
            }
            Some(WorkerCommand::Reply(number, _)) => self.pass_on(number, frame),
            Some(WorkerCommand::Socket(number, ref action))
                if self.sockets.record_if_early(number, action) =>
            {
                self.confirm_early_rooms(number, action);
                self.pass_on(number.0, frame)
            }
            Some(WorkerCommand::Socket(number, action)) => self.act_on_socket(number, action),
            Some(WorkerCommand::Selected(
                selection,
                SocketAction::Rooms { rooms, ask: ask @ 1.., .. },
            )) if rooms.is_empty() => self.confirm_earlier_changes(&selection.namespace, ask),
            Some(WorkerCommand::Selected(selection, action)) => {
                self.act_on_selection(selection, action)
            }
            Some(WorkerCommand::Fetch(selection, ask)) => {
                let confirmed = self.confirm_replies();
                self.pending.push(None, PendingStep::Fetch(selection, ask, confirmed));
            }
            Some(WorkerCommand::Members { namespace, rooms, ask }) => {
                self.members(&namespace, &rooms, ask)
            }
            Some(WorkerCommand::ServerEmit { namespace, args, ask }) => {
                self.server_emit(&namespace, &args, ask)
            }
            Some(WorkerCommand::Namespaces(ref names)) => {
                self.hello.namespaces.clone_from(names);
                self.pass_to_all(frame)
            }
            Some(WorkerCommand::Done(count)) => self.pass_done(count),
            Some(WorkerCommand::Drain) => {
                self.list_as_draining();
                self.pass_to_all(frame);
                #[cfg(feature = "planted-bugs")]
                if GatewayBug::DrainSkipsOtherNodes.is_planted() {
                    return self.link.begin(LinkStep::Draining, [self.routers.own_slot()]);
                }
                self.link.begin(LinkStep::Draining, self.routers.withdraw_offers())
            }
            Some(WorkerCommand::Release) => {
                self.unlist(true);
                self.pass_to_all(frame);
                self.link.begin(LinkStep::Releasing, self.routers.withdraw_offers())
            }
            Some(WorkerCommand::Backlog(backlog)) => self.handle_backlog(backlog),
            Some(WorkerCommand::Moved(target)) if target.is_none() || self.link.stays() => {
                self.handle_moved(target)
            }
            Some(WorkerCommand::Moved(_) | WorkerCommand::OfAgent(_)) | None => {
                let start: String = frame.text.chars().take(QUOTED_CHARS).collect();
                let problem = format!("unknown or invalid frame: {start}");
                self.warn(Refused::Frame, code::INVALID_FRAME, &problem);
            }
        }
    }

    /// Passes `close` on, with its delay.
    fn pass_close(&mut self, number: u64, is_marked: bool, frame: WorkerFrame) {
        // Packages before 0.1.5 mark no close as planned.
        let is_planned = is_marked || (self.link.paces_closes() && self.hello.package.is_none());
        if !is_planned {
            return self.pass_on(number, frame);
        }
        let now = Instant::now();
        let awaits_client = self.gateway.io.cluster().has(Behaviour::HandoverAwaitsClients);
        let delay = self.link.plan_close(awaits_client, now);
        if self.link.paces_closes() {
            self.gateway.wait_for_workers_until(now + delay + TIME_AFTER_CLOSE);
        }
        let text = format!(r#"["close",{number},true,{}]"#, delay.as_millis());
        let command = WorkerCommand::Reply(number, WorkerReply::Close { planned_in: Some(delay) });
        self.pass_on(number, WorkerFrame { text: text.into(), command: Some(command) });
    }

    /// Passes `watch_outbox` to the client's router, behind the worker's earlier packets.
    fn watch_outbox(&mut self, socket: SocketNumber, mark: u64, frame: WorkerFrame) {
        if socket.slot() == self.routers.own_slot() {
            self.reply_behind_actions(WorkerCommand::Reply(
                socket.0,
                WorkerReply::WatchOutbox(mark),
            ))
        } else if self.gateway.level() >= FeatureLevel::SIXTH {
            self.pass_on(socket.0, frame)
        } else if mark != 0 {
            self.pending.push(None, PendingStep::UnwatchedOutbox(socket, mark));
        }
    }

    /// Passes a frame to the router that `number` belongs to.
    pub(super) fn pass_on(&mut self, number: u64, frame: WorkerFrame) {
        if let Some(channel) = self.routers.get(slot_of(number)) {
            // These replies must follow the earlier packets of their socket. For `close`, the
            // lookup finds the connection's first socket, which has the same number.
            if let Some(WorkerCommand::Reply(_, reply)) = &frame.command
                && let WorkerReply::Ack(..)
                | WorkerReply::CheckEmit(_)
                | WorkerReply::Close { .. }
                | WorkerReply::WatchOutbox(_) = reply
                && let Some(socket) = self.sockets.get(SocketNumber(number))
            {
                let adapter = &socket.namespace.adapter;
                let is_direct = adapter.is_direct(EmitFlags::default());
                if channel.has_other_namespace(adapter.name()) {
                    flush(channel, adapter.cluster(), &mut self.pending);
                }
                channel.set_namespace(adapter.name(), is_direct);
                if matches!(reply, WorkerReply::Ack(..)) && !is_direct {
                    self.pending.order.note_unsent_ack(socket.id);
                }
            }
            channel.replies().push_text(&frame.text);
            channel.replies().attach(frame.attachments());
        } else if slot_of(number) == self.routers.own_slot()
            && let Some(command) = frame.command
        {
            self.gateway.router().handle_command(self.worker, command, Instant::now);
        }
    }

    pub(super) fn pass_to_all(&mut self, frame: WorkerFrame) {
        self.routers.iter_mut().for_each(|channel| channel.replies().push_text(&frame.text));
        self.pass_on(self.routers.own_slot(), frame);
    }

    /// Splits a `done` for `left` frames among the routers that have sent these frames.
    fn pass_done(&mut self, mut left: usize) {
        while let Some((slot, done)) = self.outgoing.pop_done(&mut left) {
            if slot == self.routers.own_slot() {
                self.reply_behind_actions(WorkerCommand::Done(done));
            } else if let Some(channel) = self.routers.get(slot) {
                channel.replies().push("done", format_args!("{done}"));
            }
        }
    }

    /// The data of a check must not wait, because its `admit` does not, and lets fetches list the
    /// socket.
    fn pass_local_data(&mut self, socket: SocketNumber, data: WorkerCommand) {
        let is_accepted = self.sockets.get(socket).is_some_and(|it| it.phase().is_accepted());
        if !is_accepted && self.gateway.router().is_in_check(socket.without_slot()) {
            self.gateway.router().handle_command(self.worker, data, Instant::now);
        } else {
            self.reply_behind_actions(data);
        }
    }

    /// Passes a reply such as `done` to this node's router, once the earlier actions are committed.
    /// If they are lost, the next worker then gets the event, and the data from before it.
    fn reply_behind_actions(&mut self, reply: WorkerCommand) {
        if self.pending.order.awaits(Mark::Action) || self.pending.order.awaits(Mark::OwnReply) {
            self.pending.push(None, PendingStep::OwnReply(Box::new(reply)));
            self.pending.order.mark(Mark::OwnReply);
        } else {
            self.gateway.router().handle_command(self.worker, reply, Instant::now);
        }
    }

    /// Answers a client of this node, once the earlier actions are committed. The ack must still
    /// come before later packets, so the delivery task sends it.
    fn ack_local_client(&mut self, socket: SocketNumber, ack: u64, answer: Payload) {
        let channel = self.channel_id();
        let Some(known) = self.sockets.get_mut(socket) else { return };
        let socket = socket.without_slot();
        let adapter = &known.namespace.adapter;
        let last_action = self.pending.order.last_with(Mark::Action);
        if self.outage.has_message_failed() {
            return self.gateway.router().withhold_ack(socket, ack);
        }
        if !self.pending.order.has(last_action.max(known.last_ack)) {
            return self.gateway.router().answer(socket, ack, &answer);
        }
        if last_action > known.last_ack && self.pending.can_hold_ack(adapter.name()) {
            self.pending.order.note_ack(known.id);
            return self.pending.hold_ack(&self.gateway, socket, ack, answer);
        }
        let notice = Notice::new(channel, 0, NoticeContent::Ack { socket, ack });
        let notice = notice.with(answer.json.clone(), answer.attachments.clone());
        let payload = notice.encode(self.gateway.level());
        let receipt =
            adapter.cluster().propose_notice(channel.node, adapter.name().clone(), payload);
        self.pending.push(Some(receipt.into()), PendingStep::Ack { socket, ack, answer });
        known.last_ack = self.pending.order.last();
        self.pending.order.mark(Mark::BeforeDirect);
    }

    /// Runs a step after all earlier changes are committed or have failed.
    pub(super) fn finish_step(&mut self, step: PendingStep, outcome: StepOutcome) {
        let result = match outcome {
            StepOutcome::Done => Ok(()),
            StepOutcome::Failed(error) => Err(error),
            StepOutcome::Lost { is_certain } => {
                let is_reply =
                    matches!(step, PendingStep::Replies { .. } | PendingStep::Ack { .. });
                return self.outage.handle_loss((!is_reply).then_some(is_certain));
            }
        };
        match (step, result) {
            // An event that may have had its effects does not go to the next worker.
            (PendingStep::OwnReply(reply), _) if self.outage.lost_action() != Some(true) => {
                self.gateway.router().handle_command(self.worker, *reply, Instant::now)
            }
            _ if self.outage.lost_action().is_some() => {}
            (PendingStep::ServerEvent(frame), _) => self.release_server_event(*frame),
            (PendingStep::Failure, _) => self.gateway.router().handle_failure(self.worker),
            (
                PendingStep::Action | PendingStep::Disconnect(..) | PendingStep::Session(_),
                Ok(()) | Err(ErrorKind::Gone),
            )
            | (PendingStep::Ack { .. } | PendingStep::Volatile, Ok(()))
            | (PendingStep::OwnReply(_), _) => {}
            (PendingStep::Volatile, Err(_)) => DROPS_VOLATILE.add(1),
            (PendingStep::Session(socket), Err(error)) => {
                if matches!(error, ErrorKind::SessionTooLarge | ErrorKind::SessionsFull) {
                    CLIENT_LIMITS.large_sessions.add(1);
                }
                self.warn_of_session(socket, error)
            }
            (step @ (PendingStep::Action | PendingStep::Disconnect(..)), Err(error)) => {
                self.warn_of_action(Refused::Frame, error, "");
                if let PendingStep::Disconnect(socket, close) = step {
                    self.disconnect_at_router(socket, close);
                }
            }
            (PendingStep::Ack { socket, ack, answer }, Err(_)) => {
                self.gateway.router().answer(socket, ack, &answer)
            }
            (PendingStep::Replies { slot, number, is_logged }, outcome) => {
                if let Some(channel) = self.routers.get(slot) {
                    if is_logged && outcome.is_ok() {
                        channel.mark_sendable(number);
                    } else {
                        send_now(channel, self.gateway.io.cluster(), number);
                    }
                }
            }
            (PendingStep::UnwatchedOutbox(socket, mark), _) => {
                let mut frames = Frames::default();
                push_outbox_report(&mut frames, socket, mark, Some(OutboxSize::default()));
                self.outgoing.queue(None, frames);
            }
            (PendingStep::Rooms(change), result) => self.finish_rooms(change, result),
            (PendingStep::Barrier { ask, namespace, after }, _) => {
                self.finish_barrier(ask, namespace, after)
            }
            (PendingStep::Ask(open), Ok(())) => self.stream_answers(*open),
            (PendingStep::Ask(open), Err(error)) => {
                let problem = format!("an emit has failed: {error}");
                self.warn(Refused::Ask(open.ask), error.as_str(), &problem);
                self.outgoing.answer(open.ask, false);
            }
            (PendingStep::Fetch(selection, ask, confirmed), _) => {
                self.fetch(selection, ask, confirmed)
            }
        }
    }
}
