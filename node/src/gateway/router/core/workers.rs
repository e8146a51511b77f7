//! Adds workers, sends them questions, and handles their replies: verdicts, acks, `done` and closes.

use std::time::Duration;

use bytestring::ByteString;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::router::Router;
use super::worker_pool::Worker;
use super::worker_queue::WorkerQueue;
use super::{
    Action, AdmissionKind, ConnectPhase, CrashCounts, Facts, Item, SocketStep, Suspension,
    WorkerId, WorkerQuestion,
};
use crate::gateway::protocol::{
    Abilities, AgentCommand, AgentUpdate, ConnectionNumber, LONGEST_CLOSE_DELAY, RouterSlot,
    SocketNumber, UNWANTED_ACK, Verdict, WorkerCommand, WorkerReply, without_slot,
};
use crate::metrics::waits::LONG_WAIT;
use crate::metrics::worker_metrics::{ACKS_WITHHELD, DELAY};
use crate::protocol::engineio::ServerCause;
use crate::protocol::socketio::Payload;
use crate::server::ConnectError;

impl Router {
    pub(crate) fn add_worker(
        &mut self,
        agent: u64,
        slot: RouterSlot,
        abilities: Abilities,
        facts: &dyn Facts,
    ) -> WorkerId {
        let id = WorkerId(self.next_number());
        let queue = WorkerQueue::new(slot);
        let mut worker = Worker { id, agent, queue, abilities, ..Worker::default() };
        if abilities.only_emits {
            worker.keep_from_clients();
        }
        self.workers.insert(worker);
        self.assign_waiting(facts);
        self.actions.push(Action::WakePlacement);
        self.report_workers();
        id
    }

    /// Wakes the agents of this node, so that they tell their workers the new number of workers.
    pub(super) fn report_workers(&mut self) {
        self.actions.extend(self.workers.iter().map(|worker| Action::WakeWorker(worker.id)));
    }

    pub(crate) fn set_reachable(&mut self, id: WorkerId, is_reachable: bool, facts: &dyn Facts) {
        if self.workers.get_mut(id).is_some_and(|it| it.queue.set_reachable(is_reachable)) {
            self.assign_waiting(facts);
        }
    }

    /// Keeps the items of a worker for its next agent: see `agent/moves/link_moves.rs`.
    pub(crate) fn suspend_worker(&mut self, id: WorkerId) {
        let Some(worker) = self.workers.get_mut(id) else { return };
        worker.suspension = Suspension::Unconfirmed;
        worker.queue.is_leaving = true;
        self.actions.push(Action::WakeWorker(id));
    }

    /// Returns `None` if this router has given the worker up, or has not suspended it.
    pub(crate) fn resume(
        &mut self,
        agent: u64,
        slot: RouterSlot,
        is_own: bool,
    ) -> Option<WorkerId> {
        let mut suspended =
            self.workers.iter_mut().filter(|it| it.suspension == Suspension::Confirmed);
        let worker = suspended.find(|worker| worker.agent == agent && worker.queue.slot == slot);
        let worker = worker.filter(|worker| !worker.queue.is_draining())?;
        worker.suspension = Suspension::None;
        worker.queue.is_leaving = false;
        worker.queue.is_remote = !is_own;
        self.actions.push(Action::WakeWorker(worker.id));
        Some(worker.id)
    }

    /// Returns false if the worker is gone or its queue takes no more questions. `answer` is
    /// dropped in this case, and if the worker is lost later.
    pub(crate) fn send_question(
        &mut self,
        id: WorkerId,
        question: WorkerQuestion,
        answer: Option<oneshot::Sender<ByteString>>,
    ) -> bool {
        let number = answer.is_some().then(|| self.next_number());
        let is_request = question.is_http_request();
        let worker = self.workers.get_mut(id).filter(|it| {
            it.queue.takes_questions(&self.config) && (!is_request || it.has_room_for_request())
        });
        let Some(worker) = worker else { return false };
        // Before the map grows, drop the questions that have timed out.
        if worker.questions.len() == worker.questions.capacity() {
            worker.questions.retain(|_, sender| !sender.is_closed());
        }
        worker.questions.extend(number.zip(answer));
        if let Some(number) = number.filter(|_| is_request) {
            let handshakes = &mut worker.admissions[AdmissionKind::Handshake as usize];
            let is_handshake = matches!(question, WorkerQuestion::Handshake(_));
            if is_handshake {
                handshakes.begin(number);
            } else {
                handshakes.begin_probe(number);
            }
            // Preflights must not use up the turns of a worker that has only refused clients.
            if is_handshake || handshakes.has_failed() {
                self.workers.note_choice(id, AdmissionKind::Handshake);
            }
        }
        self.push_to(id, Item::Question { number, question });
        true
    }

    /// Handles a command that the worker's agent has passed on.
    pub(crate) fn handle_command(
        &mut self,
        id: WorkerId,
        command: WorkerCommand,
        facts: &dyn Facts,
    ) {
        match command {
            WorkerCommand::Reply(to, reply) => {
                self.handle_reply(id, without_slot(to), reply, facts)
            }
            // The cluster does not know the socket yet, or could not commit its disconnect.
            WorkerCommand::Socket(number, action) if self.serves(id, number.without_slot()) => {
                self.act(number.without_slot(), SocketStep::Act(action.into()))
            }
            WorkerCommand::Done(count) => self.handle_done(id, count, facts),
            WorkerCommand::Namespaces(names) => self.workers.set_namespaces(id, names),
            WorkerCommand::Drain => self.drain_after_closes(id),
            WorkerCommand::Release => self.release_worker(id, facts),
            WorkerCommand::OfAgent(AgentCommand::PatchData { socket, base, patch })
                if self.serves(id, socket.without_slot()) =>
            {
                self.actions.push(Action::PatchData(socket.without_slot(), base, patch))
            }
            WorkerCommand::OfAgent(AgentCommand::Uncommitted) => {
                self.fail_connects(id, ServerCause::SocketNotCommitted)
            }
            WorkerCommand::OfAgent(command) => self.handle_loss_report(id, &command, facts),
            // The agent carries out all other commands.
            _ => {}
        }
    }

    fn serves(&self, worker: WorkerId, socket: SocketNumber) -> bool {
        self.table.worker_of(socket) == Some(worker)
    }

    /// The kind of reply tells whether `number` is that of a socket, a question or a connection.
    fn handle_reply(&mut self, id: WorkerId, number: u64, reply: WorkerReply, facts: &dyn Facts) {
        if self.note_admission(id, number, &reply, facts) && self.waiting.oldest(None).is_some() {
            self.assign_waiting(facts);
        }
        let socket = SocketNumber(number);
        let connection = ConnectionNumber(number);
        match reply {
            WorkerReply::Ack(payload, ack) => self.send_ack(socket, ack, payload),
            WorkerReply::Answer(text) => {
                let sender = self.workers.get_mut(id).and_then(|it| it.questions.remove(&number));
                self.actions.extend(sender.map(|sender| Action::Answer(sender, text)));
            }
            WorkerReply::WatchOutbox(mark) => self.watch_outbox(id, socket, mark),
            WorkerReply::Dropped(event) => self.act(socket, SocketStep::ReportUnhandled(event)),
            WorkerReply::Close { planned_in: Some(delay) } => {
                self.plan_close(id, connection, delay)
            }
            WorkerReply::Close { planned_in: None } => self.close_for_worker(id, connection),
            WorkerReply::CheckEmit(emit) if !self.serves(id, socket) => {
                self.finish_check_emit(id, emit.request, None)
            }
            _ if !self.serves(id, socket) => {}
            WorkerReply::CheckEmit(it) => self.actions.push(Action::EmitFromCheck(id, socket, it)),
            WorkerReply::Accept => self.handle_verdict(socket, Ok(()), facts),
            WorkerReply::Refuse(error) => self.handle_verdict(socket, Err(error), facts),
            WorkerReply::Admit => {
                self.act(socket, SocketStep::HoldConnect);
                self.act(socket, SocketStep::Admit);
                // The `done` of `connect` may be older than the handlers, even if it arrives later.
                if let Some(routed) = self.table.socket_mut(socket) {
                    routed.admitted_by = Some(id);
                }
                self.push_to(id, Item::Admitted(socket));
                self.announce_held(socket, facts);
            }
            WorkerReply::Data(text) => self.actions.push(Action::SetData(socket, Some(text))),
            WorkerReply::DataUnsaved => self.actions.push(Action::SetData(socket, None)),
        }
    }

    /// Updates the worker's circuit breakers. Returns whether the reply concerns them.
    fn note_admission(
        &mut self,
        id: WorkerId,
        of: u64,
        reply: &WorkerReply,
        facts: &dyn Facts,
    ) -> bool {
        let Some(worker) = self.workers.get_mut(id) else { return false };
        let [sockets, handshakes] = &mut worker.admissions;
        match reply {
            WorkerReply::Accept | WorkerReply::Admit => sockets.handle_verdict(of, true),
            WorkerReply::Refuse(_) => sockets.handle_verdict(of, false),
            WorkerReply::Answer(text) => {
                let verdict = Verdict::parse(text);
                let is_kept = verdict == Some(Verdict::KeepsRequest);
                if is_kept {
                    worker.pending.add();
                }
                handshakes.handle_verdict(of, is_kept || verdict == Some(Verdict::Accepted))
            }
            WorkerReply::Close { planned_in: None } => {
                for (socket, routed) in self.table.sockets_in([&ConnectionNumber(of)]) {
                    let is_taken_over = routed.progress.is_decided() && !facts.is_held(socket);
                    // With the handover `reconnect`, a healthy worker closes these connections.
                    // Each healthy worker closes those whose request it lacks.
                    if (is_taken_over && worker.abilities.reconnects) || routed.lacks_request_at(id)
                    {
                        sockets.forget(socket.0);
                    } else {
                        sockets.handle_failure(socket.0);
                    }
                }
            }
            _ => return false,
        }
        true
    }

    fn handle_verdict(
        &mut self,
        number: SocketNumber,
        verdict: Result<(), Box<ConnectError>>,
        facts: &dyn Facts,
    ) {
        let sent_at = self.table.socket_mut(number).and_then(|it| it.connect_sent_at.take());
        self.note_delay(number, sent_at);
        let Some(socket) = self.table.socket_mut(number) else { return };
        match socket.progress.handle_verdict() {
            ConnectPhase::Admitting => return self.act(number, SocketStep::Decide(verdict)),
            ConnectPhase::Decided => return,
            ConnectPhase::Connected | ConnectPhase::Served => {}
        }
        let owner = socket.connection();
        let is_open = !socket.progress.has_ended();
        if is_open {
            socket.crashes = CrashCounts::default();
        }
        let refusal = verdict.err().filter(|_| !facts.is_superseded(number));
        if facts.is_held(number) {
            self.act(number, SocketStep::FailCheck(refusal));
        } else if let Some(error) = refusal.filter(|_| is_open) {
            self.act(number, SocketStep::Refuse(error));
        }
        let Some(connection) = self.table.connection_mut(owner) else { return };
        connection.queue.handle_verdict(number);
        self.forward(owner);
    }

    /// Passes the client's ack for an emit of a recovery's check to the worker, if that wants one.
    pub(crate) fn finish_check_emit(&mut self, id: WorkerId, request: u64, ack: Option<Payload>) {
        if request != 0 {
            let end = Item::frame(format!(r#"["answered",{request},{}]"#, ack.is_some()));
            let ack = ack.map(|payload| Item::Answer { request, payload });
            ack.into_iter().chain([end]).for_each(|item| self.push_to(id, item));
        }
    }

    /// Sends an ack at once. The caller has ensured that the earlier actions are committed.
    pub(crate) fn send_ack(&mut self, socket: SocketNumber, ack: u64, payload: Payload) {
        let failed_until = || self.workers.get(self.table.worker_of(socket)?)?.failed_until;
        let failed_until = self.has_failures.then(failed_until).flatten();
        let id = ack.checked_sub(1).filter(|_| ack != UNWANTED_ACK);
        let Some((routed, id)) = self.table.socket_mut(socket).zip(id) else { return };
        // After a lost quorum, an ack can come both through the log and directly.
        if routed.acks.is_answered(ack) {
            return;
        }
        let read_at = routed.acks.remove(ack);
        let was_last = read_at.is_some() && routed.acks.is_empty();
        if read_at.is_some() && read_at <= failed_until {
            routed.acks.note_withheld();
            ACKS_WITHHELD.add(1);
        } else {
            self.act(socket, SocketStep::SendAck(id, payload));
            self.note_delay(socket, read_at);
        }
        if was_last {
            self.act(socket, SocketStep::ExpectAcks(false));
        }
    }

    /// Leaves an event without its ack, because actions of its worker have failed.
    pub(crate) fn withhold_ack(&mut self, socket: SocketNumber, ack: u64) {
        ACKS_WITHHELD.add(1);
        let Some(routed) = self.table.socket_mut(socket) else { return };
        routed.acks.note_withheld();
        if routed.acks.remove(ack).is_some() && routed.acks.is_empty() {
            self.act(socket, SocketStep::ExpectAcks(false));
        }
    }

    /// Records the delay of a late ack or verdict. A timely one costs no lookup.
    fn note_delay(&mut self, socket: SocketNumber, since: Option<Instant>) {
        if let Some(since) = since.filter(|since| *since < self.checked_at)
            && self.checked_at - since >= LONG_WAIT
            && let Some(worker) =
                self.table.worker_of(socket).and_then(|it| self.workers.get_mut(it))
        {
            worker.waits.answers.note(self.checked_at - since);
        }
    }

    /// Actions of a worker have failed. Any event that it has handled may have caused them.
    pub(crate) fn handle_failure(&mut self, id: WorkerId) {
        let Some(worker) = self.workers.get_mut(id) else { return };
        worker.failed_until = worker.handled_until;
        self.has_failures = true;
    }

    /// The sockets whose `connection` handlers the worker may have begun, and has not confirmed.
    fn unconfirmed_connects(&self, id: WorkerId) -> impl Iterator<Item = SocketNumber> {
        let sent = self.workers.get(id).into_iter().flat_map(|worker| worker.queue.sent());
        sent.filter_map(|(_, item)| item.releases_connect_of())
    }

    /// The changes of the worker's unconfirmed `connection` handlers may be lost. Clients never
    /// repeat a CONNECT, so this closes the connections of those that still wait for the answer.
    pub(crate) fn fail_connects(&mut self, id: WorkerId, cause: ServerCause) {
        for socket in self.unconfirmed_connects(id).collect::<Vec<_>>() {
            self.act(socket, SocketStep::FailConnect(cause));
        }
    }

    /// The worker has handled the oldest `count` frames of this router.
    pub(super) fn handle_done(&mut self, id: WorkerId, count: usize, facts: &dyn Facts) {
        let Some(worker) = self.workers.get_mut(id) else { return };
        let count = count.min(worker.queue.sent().len());
        worker.waits.sent.note_taken(count);
        let now = facts.now();
        let events = worker.queue.sent().iter().take(count).filter_map(|(_, item)| item.read_at());
        DELAY.record_all(events.map(|read_at| {
            worker.handled_until = worker.handled_until.max(Some(read_at));
            now - read_at
        }));
        if worker.queue.has_unsent() {
            self.actions.push(Action::WakeWorker(id));
        }
        for _ in 0..count {
            self.finish_oldest(id);
        }
        self.resume_clients(id, facts);
    }

    fn finish_oldest(&mut self, worker: WorkerId) -> Option<()> {
        let (connection, item) = self.workers.get_mut(worker)?.queue.pop_done()?;
        if let Some(socket) = item.releases_connect_of() {
            let admitted_by = self.table.socket(socket).and_then(|it| it.admitted_by);
            if admitted_by != Some(worker) || matches!(item, Item::Admitted(_)) {
                self.act(socket, SocketStep::ReleaseConnect);
            }
        }
        match item {
            Item::Event { socket, payload, ack, .. } if self.config.redeliver && ack != 0 => {
                let acks = &mut self.table.socket_mut(socket)?.acks;
                acks.keep(ack, payload, self.config.max_waiting_bytes);
                let step = SocketStep::ExpectAcks(!acks.is_empty());
                self.act(socket, step);
            }
            Item::Connected(socket) => self.table.socket_mut(socket)?.progress.handle_served(),
            Item::Admitted(socket) => self.table.socket_mut(socket)?.admitted_by = None,
            Item::Disconnected(socket, _) => _ = self.remove_socket(socket),
            Item::Closed(_) => self.remove_connection(connection?),
            _ => {}
        }
        Some(())
    }

    /// Handles `watch_outbox`. The worker's earlier packets must be in the outbox.
    fn watch_outbox(&mut self, id: WorkerId, socket: SocketNumber, mark: u64) {
        let Some(worker) = self.workers.get_mut(id) else { return };
        if mark == 0 {
            worker.outbox_watches.remove(socket);
        } else if let Some(end_of_watch) = worker.outbox_watches.set(socket, mark) {
            self.actions.push(Action::WatchOutbox(id, socket, end_of_watch));
        }
        self.report_outbox(id, socket);
    }

    pub(crate) fn report_outbox(&mut self, id: WorkerId, socket: SocketNumber) {
        if self.workers.get_mut(id).is_some_and(|worker| worker.outbox_watches.queue(socket)) {
            self.push_to(id, Item::Outbox(socket));
        }
    }

    /// Handles an unplanned `close`. A worker that lacks the connection's request has not run the
    /// `connection` handlers, and a recovered socket would skip their set-up.
    fn close_for_worker(&mut self, id: WorkerId, number: ConnectionNumber) {
        for (socket, routed) in self.table.sockets_in([&number]) {
            if routed.lacks_request_at(id) && routed.progress.awaits_handlers() {
                self.actions.push(Action::Socket(socket, SocketStep::SetRecoverable(false)));
            }
        }
        self.actions.push(Action::Close(number, ServerCause::WorkerClosed));
    }

    /// Closes a connection of a worker that stops. The worker still gets the client's last events.
    fn plan_close(&mut self, id: WorkerId, number: ConnectionNumber, delay: Duration) {
        let open = self.table.connection(number).filter(|_| self.table.is_open(number));
        let Some(connection) = open else { return };
        let sockets = self.table.sockets_of(number).to_vec();
        if connection.queue.worker() != Some(id) {
            // The worker has cancelled a handler after its release, so that ack will never come.
            sockets.iter().for_each(|socket| self.forget_acks(*socket));
        } else if let Some(worker) = self.workers.get_mut(id) {
            worker.queue.is_leaving = true;
            worker.closing.insert(number);
        }
        self.actions.push(if delay.is_zero() || sockets.is_empty() {
            Action::Close(number, ServerCause::WorkerHandover)
        } else {
            Action::CloseLater(number, delay.min(LONGEST_CLOSE_DELAY))
        });
    }

    /// Called when the last item of a connection is queued.
    pub(super) fn finish_planned_close(&mut self, number: ConnectionNumber) {
        if let Some(id) = self.table.connection(number).and_then(|it| it.queue.worker())
            && let Some(worker) = self.workers.get_mut(id)
            && worker.closing.remove(&number)
            && worker.awaits_closes
            && worker.closing.is_empty()
        {
            self.drain_after_closes(id);
        }
    }

    /// Handles the frame `drain`, once the connections that the worker has closed have ended.
    /// A second `drain` ends that wait.
    fn drain_after_closes(&mut self, id: WorkerId) {
        let Some(worker) = self.workers.get_mut(id) else { return };
        worker.awaits_closes = !worker.awaits_closes && !worker.closing.is_empty();
        if !worker.awaits_closes {
            self.drain_worker(id);
        }
    }

    /// Gives a worker no more clients and events.
    pub(crate) fn drain_worker(&mut self, id: WorkerId) {
        let Some(worker) = self.workers.get_mut(id) else { return };
        worker.queue.start_draining();
        worker.only_gets_server_events = false;
        self.push_to(id, Item::AgentUpdate(AgentUpdate::Drained.into()));
        self.report_workers();
    }
}
