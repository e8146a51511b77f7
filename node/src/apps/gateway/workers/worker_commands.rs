//! Carries out the frames of a worker in their order, and passes its replies to the routers.

use std::collections::BTreeSet;

use tokio::time::Instant;

use super::pending_changes::PendingStep;
use super::{AgentPhase, WorkerAgent};
use crate::apps::gateway::protocol::{
    Notice, NoticeContent, OWN_SLOT, RouterSlot, SocketAction, SocketNumber, WorkerCommand,
    WorkerFrame, WorkerReply, slot_of,
};
use crate::server::EmitError;
use crate::socketio::Payload;

/// How much of an invalid frame a warning quotes.
const QUOTED_CHARS: usize = 80;

impl WorkerAgent {
    /// Carries out the incoming frames, up to one that must wait for pending changes.
    pub(super) fn run_incoming(&mut self) {
        if self.incoming.front().is_none_or(|frame| self.must_wait(frame)) {
            return;
        }
        let cluster = self.gateway.io.cluster().clone();
        let has_remote_clients =
            self.channels.values().any(|channel| !channel.connections.is_empty());
        let mut run = || {
            while self.incoming.front().is_some_and(|frame| !self.must_wait(frame))
                && let Some(frame) = self.incoming.pop_front()
            {
                self.run_frame(frame);
            }
            self.flush_replies();
        };
        // The changes and the `done` of a message must share one log entry: see `channels.rs`.
        if has_remote_clients { cluster.raft().proposals().in_one_entry(run) } else { run() }
    }

    /// Whether a frame would overtake pending changes, because it does not go through the log.
    fn must_wait(&self, frame: &WorkerFrame) -> bool {
        match &frame.command {
            Some(WorkerCommand::Release | WorkerCommand::Reply(_, WorkerReply::Close)) => {
                !self.pending.is_empty()
            }
            _ if !self.pending.has(self.pending.last_before_direct) => false,
            Some(WorkerCommand::Socket(number, SocketAction::Emit { flags, .. })) => self
                .sockets
                .get(number)
                .is_some_and(|socket| socket.namespace.adapter.is_direct(*flags)),
            Some(WorkerCommand::Selected(selection, SocketAction::Emit { flags, .. })) => {
                self.gateway.use_namespace(&selection.namespace).adapter.is_direct(*flags)
            }
            _ => false,
        }
    }

    fn run_frame(&mut self, mut frame: WorkerFrame) {
        // The agent keeps the names of a socket's rooms, too.
        if let Some(WorkerCommand::Socket(number, SocketAction::Rooms { rooms, joins })) =
            &mut frame.command
            && let Some(socket) = self.sockets.get(number)
        {
            if *joins && !socket.namespace.adapter.admits_room_names(rooms) {
                return self.warn("a join has failed, because the name of a room is too long");
            }
            rooms.retain(|room| socket.namespace.adapter.may_have_members(room));
        }
        let max_data_bytes = self.gateway.config.max_data_bytes;
        match frame.command {
            Some(WorkerCommand::Reply(socket, WorkerReply::Ack(answer, ack)))
                if slot_of(socket) == OWN_SLOT =>
            {
                self.ack_local_client(SocketNumber(socket), ack, answer)
            }
            Some(WorkerCommand::Reply(_, WorkerReply::Data(text)))
                if text.len() > max_data_bytes =>
            {
                self.warn("socket.data exceeds gateway.max_data_bytes, and is not kept")
            }
            Some(WorkerCommand::Reply(number, _)) => self.pass_on(number, frame),
            Some(WorkerCommand::Socket(number, ref action))
                if self.record_if_early(number, action) =>
            {
                self.pass_on(number.0, frame)
            }
            Some(WorkerCommand::Socket(number, action)) => self.act_on_socket(number, action),
            Some(WorkerCommand::Selected(selection, action)) => {
                self.act_on_selection(selection, action)
            }
            Some(WorkerCommand::Fetch(selection, ask)) => {
                let confirmed = self.confirm_replies();
                self.pending.push(None, PendingStep::Fetch(selection, ask, confirmed));
            }
            Some(WorkerCommand::ServerEmit { namespace, args, ask }) => {
                self.server_emit(&namespace, &args, ask)
            }
            Some(WorkerCommand::Done(count)) => self.pass_done(count),
            Some(WorkerCommand::Drain) => {
                self.phase = AgentPhase::Draining(self.pass_to_all(frame))
            }
            Some(WorkerCommand::Release) => {
                self.phase = AgentPhase::Releasing(self.pass_to_all(frame))
            }
            None => {
                let start: String = frame.text.chars().take(QUOTED_CHARS).collect();
                self.warn(&format!("unknown or invalid frame: {start}"));
            }
        }
    }

    /// Whether the router must carry out an action, because the socket is not connected yet. If
    /// so, records its change of rooms.
    fn record_if_early(&mut self, number: SocketNumber, action: &SocketAction) -> bool {
        let Some(socket) = self.sockets.get_mut(&number).filter(|socket| !socket.is_connected)
        else {
            return false;
        };
        if let SocketAction::Rooms { rooms, joins } = action {
            for room in rooms {
                socket.rooms.set(room, *joins);
            }
        }
        !matches!(action, SocketAction::Emit { ask: 1.., .. })
    }

    /// Passes a frame to the router that `number` belongs to.
    fn pass_on(&mut self, number: u64, frame: WorkerFrame) {
        if let Some(channel) = self.channels.get_mut(&slot_of(number)) {
            // An ack or a `close` must follow the earlier packets of its socket. For `close`, the
            // lookup finds the connection's first socket, which has the same number.
            if let Some(WorkerCommand::Reply(_, WorkerReply::Ack(..) | WorkerReply::Close)) =
                frame.command
                && let Some(socket) = self.sockets.get(&SocketNumber(number))
            {
                channel.set_namespace(&socket.namespace.adapter, &mut self.pending);
            }
            channel.replies.push_text(&frame.text);
            channel.replies.attach(frame.attachments());
        } else if slot_of(number) == OWN_SLOT
            && let Some(command) = frame.command
        {
            self.gateway.router().handle_command(self.worker, command, Instant::now);
        }
    }

    /// Passes a frame to all routers that know the worker, and returns their slots.
    fn pass_to_all(&mut self, frame: WorkerFrame) -> BTreeSet<RouterSlot> {
        self.channels.retain(|_, channel| channel.is_open);
        self.channels.values_mut().for_each(|channel| channel.replies.push_text(&frame.text));
        self.pass_on(OWN_SLOT, frame);
        self.channels.keys().copied().chain([OWN_SLOT]).collect()
    }

    /// Splits a `done` for `left` frames among the routers that have sent these frames.
    fn pass_done(&mut self, mut left: usize) {
        while left > 0
            && let Some((origin, count)) = self.origins.pop_front()
        {
            let done = count.min(left);
            left -= done;
            if done < count {
                self.origins.push_front((origin, count - done));
            }
            if origin == Some(OWN_SLOT) {
                self.gateway.router().handle_done(self.worker, done, Instant::now());
            } else if let Some(channel) = origin.and_then(|slot| self.channels.get_mut(&slot)) {
                channel.replies.push("done", format_args!("{done}"));
            }
        }
    }

    /// Answers a client of this node. The adapter keeps an ack behind emits, but not behind
    /// changes of rooms. While such a change is pending, the ack follows it through the log.
    fn ack_local_client(&mut self, socket: SocketNumber, ack: u64, answer: Payload) {
        let channel = self.channel_id(OWN_SLOT);
        let Some(known) = self.sockets.get_mut(&socket) else { return };
        if !self.pending.has(self.pending.last_room_change.max(known.last_ack)) {
            return self.gateway.router().answer(socket, ack, &answer);
        }
        let notice = Notice::new(channel, 0, NoticeContent::Ack { socket, ack });
        let payload = notice.with(answer.json.clone(), answer.attachments.clone()).encode();
        let adapter = &known.namespace.adapter;
        let receipt =
            adapter.cluster().propose_notice(channel.node, adapter.name().clone(), payload);
        known.last_ack =
            self.pending.push(Some(receipt.into()), PendingStep::Ack { socket, ack, answer });
        self.pending.last_before_direct = known.last_ack;
    }

    /// Runs a step after all earlier changes are committed or have failed.
    pub(super) fn finish_step(&mut self, step: PendingStep, outcome: Result<(), EmitError>) {
        match (step, outcome) {
            (PendingStep::Action, Ok(()) | Err(EmitError::Gone))
            | (PendingStep::Ack { .. }, Ok(())) => {}
            (PendingStep::Action, Err(error)) => {
                self.warn(&format!("an emit, join, leave or disconnect has failed: {error}"))
            }
            (PendingStep::Ack { socket, ack, answer }, Err(_)) => {
                self.gateway.router().answer_now(socket, ack, &answer)
            }
            (PendingStep::Replies { slot, number, is_logged }, outcome) => {
                if let Some(channel) = self.channels.get_mut(&slot) {
                    if is_logged && outcome.is_ok() {
                        channel.mark_sendable(number);
                    } else {
                        channel.send_now(self.gateway.io.cluster(), number);
                    }
                }
            }
            (PendingStep::Ask(open), Ok(())) => self.stream_answers(*open),
            (PendingStep::Ask(open), Err(error)) => {
                self.warn(&format!("an emit has failed: {error}"));
                self.queue_frame("answered", format_args!("{},false", open.ask));
            }
            (PendingStep::Fetch(selection, ask, confirmed), _) => {
                self.fetch(selection, ask, confirmed)
            }
        }
    }
}
