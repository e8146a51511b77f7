//! The router's methods for workers: adds and removes them, moves connections from one to another,
//! takes their queued items in batches, acts on their replies, and asks them questions.

use std::collections::BTreeSet;
use std::mem::{replace, take};
use std::sync::Arc;
use std::time::Duration;

use bytestring::ByteString;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;
use tracing::{debug, warn};

use super::dropped_events::refuse_event;
use super::item_writer::ItemWriter;
use super::routing::{
    ConnectPhase, HandoverCause, Hold, Item, Login, Stage, Suspicion, WorkerQueue,
};
use super::suspects::{MAX_ATTEMPTS, losses_of};
use super::{RoutedSocket, Router, Worker, WorkerId, WorkerQuestion, is_superseded};
use crate::apps::services::gateway::protocol::{
    Abilities, AgentUpdate, ConnectionNumber, FrameBatch, RouterSlot, SocketAction, SocketNumber,
    UNWANTED_ACK, WorkerCommand, WorkerReply, without_slot,
};
use crate::apps::services::gateway::{Gateway, ticks};
use crate::compatibility::Behaviour;
use crate::engineio::ServerCause;
use crate::metrics::DROPS_EVENT_WORKER;
use crate::metrics::worker_metrics::{ACKS_WITHHELD, DELAY, MOVES_LOST, MOVES_RELEASED};
use crate::server::ConnectError;
use crate::socketio::Payload;

const CHECK: Duration = Duration::from_secs(1);

/// The seconds between two checks of adoptions. In an *adoption*, a worker takes over a socket that
/// is already connected. The third check ends it, so the worker has 30 to 45 seconds to accept.
const ADOPTION_CHECK: u32 = 15;

/// A batch takes no more items at this size.
const BATCH_BYTES: usize = 256 << 10;
const BATCH_UPDATES: usize = 1024;

impl Gateway {
    pub(crate) async fn watch_workers(self: Arc<Self>) {
        let mut checks = ticks(CHECK);
        for second in (0..ADOPTION_CHECK).cycle() {
            checks.tick().await;
            let mut router = self.router();
            router.check_doubts();
            router.check_waits(Instant::now());
            router.check_logins();
            if second == 0 {
                router.end_late_adoptions();
            }
        }
    }
}

impl Router {
    /// Stops holding items for an `accept` that does not come. Otherwise their connection could
    /// never be removed.
    fn end_late_adoptions(&mut self) {
        // The verdict of a worker that is behind is late, and not missing.
        let workers = self.workers.iter_mut();
        let checked: BTreeSet<_> =
            workers.filter_map(|(id, it)| (!it.waits.take_is_behind()).then_some(*id)).collect();
        let mut late = Vec::new();
        for (number, connection) in &mut self.connections {
            if connection.queue.worker().is_some_and(|id| checked.contains(&id)) {
                late.extend(connection.queue.check_adoption().map(|socket| (*number, socket)));
            }
        }
        // One line for all sockets, because a stuck worker may have thousands.
        if let Some(first) = late.iter().find_map(|(_, socket)| self.sockets.get(socket)) {
            let (socket, sockets) = (first.socket.id(), late.len());
            warn!(%socket, sockets, "no verdict of a worker in time; sending held events anyway");
        }
        late.into_iter().for_each(|(number, _)| self.forward(number));
    }

    /// The caller must call [`next_batch`](Self::next_batch) each time the `Notify` wakes it.
    pub(crate) fn add_worker(
        &mut self,
        agent: u64,
        slot: RouterSlot,
        abilities: Abilities,
    ) -> (WorkerId, Arc<Notify>) {
        let worker =
            Worker { agent, queue: WorkerQueue::new(slot), abilities, ..Worker::default() };
        let (id, wake) = (WorkerId(self.next_number()), worker.wake.clone());
        self.workers.insert(id, worker);
        self.assign_waiting();
        self.placement_due.notify_one();
        self.report_workers();
        (id, wake)
    }

    /// Called after a move, because an older node passes on fewer abilities.
    pub(crate) fn set_abilities(&mut self, id: WorkerId, abilities: Abilities) {
        if let Some(worker) = self.workers.get_mut(&id) {
            worker.abilities = abilities;
        }
    }

    /// The workers that are not draining, even if they are full or unreachable.
    pub(crate) fn active_workers(&self) -> impl Iterator<Item = WorkerId> {
        self.workers.iter().filter(|(_, worker)| !worker.queue.is_draining()).map(|(id, _)| *id)
    }

    /// Wakes the agents of this node, so that they tell their workers the new number of workers.
    fn report_workers(&self) {
        self.workers.values().for_each(|worker| worker.wake.notify_one());
    }

    pub(super) fn has_connections(&self, id: WorkerId) -> bool {
        self.workers.get(&id).is_some_and(|worker| !worker.queue.connections.is_empty())
    }

    pub(super) fn set_reachable(&mut self, id: WorkerId, is_reachable: bool) {
        if let Some(worker) = self.workers.get_mut(&id)
            && worker.queue.set_reachable(is_reachable)
        {
            self.assign_waiting();
        }
    }

    /// Gives a worker no more clients and events.
    pub(crate) fn drain_worker(&mut self, id: WorkerId) {
        let Some(worker) = self.workers.get_mut(&id) else { return };
        worker.queue.start_draining();
        worker.push(None, Item::AgentUpdate(AgentUpdate::Drained.into()));
        self.report_workers();
    }

    /// Hands over the connections of a worker that can still answer the events that it has
    /// handled.
    pub(super) fn release_worker(&mut self, id: WorkerId) {
        MOVES_RELEASED.add(self.hand_over(id, HandoverCause::Released));
        if let Some(worker) = self.workers.get_mut(&id) {
            worker.is_released = true;
            self.has_lost_worker = false;
            // The handover has dropped the queued reports, and a running handler may await one.
            for socket in worker.outbox_watches.queue_all() {
                worker.push(None, Item::Outbox(socket));
            }
            worker.push(None, Item::AgentUpdate(AgentUpdate::Released.into()));
        }
    }

    pub(crate) fn remove_worker(&mut self, id: WorkerId, now: Instant, may_have_crashed: bool) {
        if let Some(worker) = self.workers.get(&id).filter(|worker| !worker.is_released) {
            self.has_lost_worker = !worker.has_announced_stop;
            if worker.abilities.reconnects && !worker.abilities.kept_adapter {
                self.close_served_connections(worker);
            }
        }
        MOVES_LOST.add(if may_have_crashed {
            self.hand_over_suspects(id, now)
        } else {
            self.hand_over(id, HandoverCause::Lost { at: now, has_crashed: false })
        });
        self.workers.remove(&id);
        self.collect_namespaces();
        self.report_workers();
    }

    /// The next worker would close these connections, and drop the events that have come until then.
    /// A client that knows of the close buffers them.
    fn close_served_connections(&self, lost: &Worker) {
        let own = lost.queue.connections.iter().filter_map(|number| self.connections.get(number));
        for routed in own.flat_map(|it| &it.sockets).filter_map(|it| self.sockets.get(it)) {
            if routed.progress.is_served()
                && !routed.is_held()
                && routed.socket.cluster().has(Behaviour::LostWorkerCloses)
            {
                routed.socket.conn().close_because(ServerCause::WorkerLost);
            }
        }
    }

    /// Takes all connections and items from a worker. Returns the number of connections.
    fn hand_over(&mut self, id: WorkerId, cause: HandoverCause) -> u64 {
        let connections = self.take_connections(id);
        self.reassign(&connections, cause);
        connections.len() as u64
    }

    /// The connections hold their items until they are [reassigned](Self::reassign).
    pub(super) fn take_connections(&mut self, id: WorkerId) -> BTreeSet<ConnectionNumber> {
        let Some(worker) = self.workers.get_mut(&id) else { return BTreeSet::new() };
        // A worker that only this router has lost may go on serving other clients.
        let worker_stops = worker.queue.is_draining();
        worker.logins = Default::default();
        worker.queue.start_draining();
        for (number, item) in worker.queue.take_items().rev() {
            if let Some(connection) = number.and_then(|number| self.connections.get_mut(&number)) {
                connection.queue.put_back(item);
            }
        }
        let connections = take(&mut worker.queue.connections);
        let own = connections.iter().filter_map(|number| self.connections.get(number));
        let sockets = own.flat_map(|connection| &connection.sockets);
        for routed in sockets.filter_map(|socket| self.sockets.get(socket)) {
            routed.socket.recipient().leave_worker(worker_stops);
            if worker.abilities.kept_adapter && routed.progress.is_decided() {
                routed.close_for_kept_adapter();
            }
        }
        connections
    }

    pub(super) fn reassign(
        &mut self,
        connections: &BTreeSet<ConnectionNumber>,
        cause: HandoverCause,
    ) {
        connections.iter().for_each(|number| self.reset_connection(*number, cause));
        self.assign_waiting();
        if self.active_workers().next().is_none() {
            connections.iter().for_each(|number| self.report_waiting_events(*number));
        }
    }

    /// Makes a connection wait for its next worker.
    fn reset_connection(&mut self, number: ConnectionNumber, cause: HandoverCause) {
        let Some(connection) = self.connections.get_mut(&number) else { return };
        connection.queue.unassign(connection.sockets.iter().filter_map(|&socket| {
            Some((socket, self.sockets.get_mut(&socket)?.leave_worker(socket, cause)))
        }));
        self.let_wait(number);
        self.forward(number);
    }

    /// Takes the items that the worker may get now. Wakes the caller again if more are ready. An
    /// item above `max_bytes` is refused.
    pub(crate) fn next_batch(&mut self, id: WorkerId, max_bytes: usize) -> FrameBatch {
        let mut batch = FrameBatch::default();
        let Some(worker) = self.workers.get_mut(&id) else { return batch };
        if worker.hold != Hold::None {
            if replace(&mut worker.hold, Hold::Confirmed) == Hold::Unconfirmed {
                batch.updates.push(AgentUpdate::Drained);
            }
            return batch;
        }
        let slot = worker.queue.slot;
        let is_remote = worker.queue.is_remote;
        let admits = worker.abilities.admits;
        let mut too_large = Vec::new();
        loop {
            let next = worker.queue.unsent().next();
            let next_losses = next.map_or(0, |item| losses_of(item, &self.sockets));
            // A suspect has a batch of its own.
            if batch.frames.count > 0 && (batch.losses > 0 || next_losses > 0) {
                worker.wake.notify_one();
                break;
            }
            let Some((connection, item)) = worker.queue.pop_unsent(&self.config) else { break };
            if let Item::AgentUpdate(update) = item {
                batch.updates.push(*update);
                continue;
            }
            if item.bytes() > max_bytes {
                too_large.push(item);
                continue;
            }
            let before = batch.frames.count;
            let (sockets, connections) = (&mut self.sockets, &self.connections);
            if let Item::Connect(socket, stage, _) = &item
                && let Some(routed) = sockets.get_mut(socket)
            {
                routed.asked_at = Some(self.checked_at);
                routed.enter_worker(worker, *stage);
            }
            let watches = &mut worker.outbox_watches;
            let mut writer = ItemWriter {
                batch: &mut batch,
                slot,
                is_remote,
                admits,
                sockets,
                connections,
                watches,
            };
            // A question has no connection, and its frame does not use this number.
            writer.write(connection.unwrap_or(ConnectionNumber(0)).with_slot(slot), &item);
            if batch.frames.count > before {
                batch.losses = next_losses;
                worker.queue.push_sent(connection, item);
            }
            if batch.frames.bytes() >= BATCH_BYTES || batch.updates.len() >= BATCH_UPDATES {
                worker.wake.notify_one();
                break;
            }
        }
        too_large.iter().for_each(|item| self.refuse_large(item));
        // Items without a frame leave the queue here. No `done` will come for them.
        self.resume_clients(id);
        batch
    }

    /// Handles a command that an agent has passed on. Only `done` calls `now`, so that an ack
    /// costs no clock read.
    pub(crate) fn handle_command(
        &mut self,
        worker: WorkerId,
        command: WorkerCommand,
        now: impl FnOnce() -> Instant,
    ) {
        match command {
            WorkerCommand::Reply(number, reply) => {
                self.handle_reply(worker, without_slot(number), reply)
            }
            WorkerCommand::Socket(number, action) => {
                self.act_before_connect(worker, number.without_slot(), action)
            }
            WorkerCommand::Done(count) => self.handle_done(worker, count, now()),
            WorkerCommand::Namespaces(names) => self.set_namespaces(worker, names),
            WorkerCommand::Drain => self.drain_after_closes(worker),
            WorkerCommand::Release => self.release_worker(worker),
            WorkerCommand::OfAgent(command) => self.handle_evidence(worker, &command),
            // The agent or the channel carries these out.
            WorkerCommand::Selected(..)
            | WorkerCommand::Moved(_)
            | WorkerCommand::Backlog(_)
            | WorkerCommand::Fetch(..)
            | WorkerCommand::Members { .. }
            | WorkerCommand::ServerEmit { .. } => {}
        }
    }

    /// The kind of reply tells whether `number` is that of a socket, a question or a connection.
    fn handle_reply(&mut self, worker: WorkerId, number: u64, reply: WorkerReply) {
        self.note_login(worker, number, &reply);
        match reply {
            WorkerReply::Ack(answer, ack) => self.answer(SocketNumber(number), ack, &answer),
            WorkerReply::Accept => self.handle_verdict(worker, SocketNumber(number), Ok(())),
            WorkerReply::Admit => self.handle_admit(worker, SocketNumber(number)),
            WorkerReply::CheckEmit(emit) => {
                self.emit_from_check(worker, SocketNumber(number), *emit)
            }
            WorkerReply::Refuse(error) => {
                self.handle_verdict(worker, SocketNumber(number), Err(*error))
            }
            WorkerReply::Data(text) => {
                if let Some(routed) = self.socket_of(worker, SocketNumber(number)) {
                    routed.socket.set_data_text(&text);
                }
            }
            WorkerReply::Answer(text) => {
                let worker = self.workers.get_mut(&worker);
                if let Some(requester) = worker.and_then(|worker| worker.questions.remove(&number))
                {
                    // This fails if the answer comes too late.
                    let _ = requester.send(text);
                }
            }
            WorkerReply::WatchOutbox(mark) => self.watch_outbox(worker, SocketNumber(number), mark),
            WorkerReply::Dropped(event) => self.handle_dropped(SocketNumber(number), &event),
            WorkerReply::Close { planned_in: Some(delay) } => {
                self.close_as_planned(worker, ConnectionNumber(number), delay)
            }
            WorkerReply::Close { planned_in: None } => {
                if let Some(connection) = self.connections.get(&ConnectionNumber(number)) {
                    connection.conn.close_because(ServerCause::WorkerClosed);
                }
            }
        }
    }

    /// Sends an ack at once. The caller has ensured that the earlier actions are committed.
    pub(crate) fn answer(&mut self, socket: SocketNumber, ack: u64, answer: &Payload) {
        let worker =
            self.has_failures.then(|| self.workers.get(&self.worker_of(socket)?)).flatten();
        let failed_until = worker.and_then(|worker| worker.failed_until);
        let id = ack.checked_sub(1).filter(|_| ack != UNWANTED_ACK);
        let Some((routed, id)) = self.sockets.get_mut(&socket).zip(id) else {
            return;
        };
        let read_at = routed.unanswered.read_at(ack);
        if read_at.is_some() && read_at <= failed_until {
            return self.withhold_ack(socket, ack);
        }
        routed.socket.answer_now(id, answer);
        routed.unanswered.remove(ack);
        self.note_answer(socket, read_at);
    }

    /// Leaves an event without its ack, because actions of its worker have failed.
    pub(crate) fn withhold_ack(&mut self, socket: SocketNumber, ack: u64) {
        ACKS_WITHHELD.add(1);
        if let Some(routed) = self.sockets.get_mut(&socket) {
            routed.unanswered.remove(ack);
        }
    }

    /// Actions of a worker have failed. Any event that it has handled may have caused them.
    pub(crate) fn handle_failure(&mut self, id: WorkerId) {
        if let Some(worker) = self.workers.get_mut(&id) {
            (worker.failed_until, self.has_failures) = (worker.handled_until, true);
        }
    }

    /// The agent has given this router up. Its worker still handles all frames but the newest
    /// `unreceived` ones, so the next worker must not get them too.
    pub(super) fn handle_given_up(&mut self, id: WorkerId, unreceived: usize) {
        let sent = self.workers.get(&id).map_or(0, |worker| worker.queue.sent().len());
        self.handle_done(id, sent.saturating_sub(unreceived), Instant::now());
    }

    /// This node was declared dead, and the agent no longer knows what its worker has got. The events
    /// of the closed sockets may have taken effect, so they get no second run, as after a kill.
    pub(crate) fn drop_doubtful_events(&mut self, id: WorkerId) {
        let Some(worker) = self.workers.get_mut(&id) else { return };
        let is_open = |socket| self.sockets.get(&socket).is_some_and(RoutedSocket::is_connected);
        if let events @ 1.. = worker.queue.retain_sent_events(is_open) {
            DROPS_EVENT_WORKER.add(events as u64);
            warn!(events, "events of closed sockets may be lost: this node was declared dead");
        }
    }

    /// Returns the socket, if its connection is assigned to this worker.
    pub(super) fn socket_of(
        &mut self,
        worker: WorkerId,
        number: SocketNumber,
    ) -> Option<&mut RoutedSocket> {
        let socket = self.sockets.get_mut(&number)?;
        (self.connections.get(&socket.connection)?.queue.worker() == Some(worker)).then_some(socket)
    }

    fn handle_verdict(
        &mut self,
        worker: WorkerId,
        number: SocketNumber,
        verdict: Result<(), ConnectError>,
    ) {
        let asked_at = self.socket_of(worker, number).and_then(|routed| routed.asked_at.take());
        self.note_answer(number, asked_at);
        let Some(routed) = self.socket_of(worker, number) else { return };
        match routed.progress.handle_verdict() {
            ConnectPhase::Asking => {
                // Refuse here and not in the middleware, because the worker's next frame may close
                // the connection.
                if let Err(error) = &verdict {
                    routed.socket.reject(error);
                }
                if let Some(middleware) = routed.middleware.take() {
                    // This fails if the client has left.
                    let _ = middleware.send(verdict);
                }
                return;
            }
            ConnectPhase::Decided => return,
            ConnectPhase::Connected | ConnectPhase::Served => {}
        }
        if !routed.progress.has_ended() {
            routed.suspicion = Suspicion::default();
        }
        if routed.is_held() {
            routed.fail_check(verdict.err());
        } else if let Err(error) = verdict
            && !routed.progress.has_ended()
            && !is_superseded(&routed.socket)
        {
            let (sid, socket) = (&routed.socket.handshake().sid, routed.socket.id());
            debug!(%sid, %socket, %error, "a worker refused a connected socket");
            routed.socket.disconnect(false);
        }
        let owner = routed.connection;
        if let Some(connection) = self.connections.get_mut(&owner) {
            connection.queue.handle_verdict(number);
        }
        self.forward(owner);
    }

    /// Carries out an action of middleware. Only this node can, because the cluster does not know
    /// the socket yet. Also ends a socket whose disconnect the cluster could not commit.
    fn act_before_connect(&mut self, worker: WorkerId, number: SocketNumber, action: SocketAction) {
        let Some(RoutedSocket { socket, .. }) = self.socket_of(worker, number) else { return };
        match action {
            SocketAction::Emit { event, .. } => drop(socket.emit_payload(event)),
            SocketAction::Rooms { rooms, joins: true, .. } => drop(socket.join(rooms)),
            SocketAction::Rooms { rooms, joins: false, .. } => drop(socket.leave(rooms)),
            SocketAction::Disconnect { close } => drop(socket.disconnect(close)),
            SocketAction::SetSession(edit) => socket.edit_session_early(*edit),
        }
    }

    /// The worker has handled the oldest `count` frames of this router.
    pub(crate) fn handle_done(&mut self, id: WorkerId, count: usize, now: Instant) {
        let Some(worker) = self.workers.get_mut(&id) else { return };
        let sent = worker.queue.sent();
        worker.waits.sent.note_taken(count.min(sent.len()));
        DELAY.record_all(sent.iter().take(count).filter_map(|(_, item)| match item {
            Item::Event { read_at, .. } => {
                worker.handled_until = worker.handled_until.max(Some(*read_at));
                Some(now - *read_at)
            }
            _ => None,
        }));
        for _ in 0..count.min(sent.len()) {
            self.finish_oldest(id);
        }
        let Some(worker) = self.workers.get_mut(&id) else { return };
        if worker.queue.has_unsent() {
            worker.wake.notify_one();
        }
        self.resume_clients(id);
    }

    /// Reads the clients of a worker again, and gives it new ones, if its queue has room.
    pub(super) fn resume_clients(&mut self, id: WorkerId) {
        if let Some(worker) = self.workers.get_mut(&id)
            && !worker.queue.is_full(&self.config)
        {
            take(&mut worker.queue.paused).into_iter().for_each(|number| self.forward(number));
            self.assign_waiting();
        }
    }

    fn finish_oldest(&mut self, worker: WorkerId) -> Option<()> {
        let worker = self.workers.get_mut(&worker)?;
        let (connection, item) = worker.queue.pop_done()?;
        match item {
            Item::Event { socket, payload, ack, .. } if self.config.redeliver && ack != 0 => {
                let unanswered = &mut self.sockets.get_mut(&socket)?.unanswered;
                unanswered.keep(ack, payload, self.config.max_waiting_bytes);
            }
            Item::Connected(socket) => self.sockets.get_mut(&socket)?.progress.handle_served(),
            Item::Disconnected(socket, _) => self.remove_socket(socket),
            Item::Closed(_) => self.remove_connection(connection?),
            _ => {}
        }
        Some(())
    }

    /// Sends a question to a worker. Returns false if the worker is gone or its queue takes no
    /// more questions. `answer` is dropped in this case, and if the worker is lost later.
    pub(crate) fn ask(
        &mut self,
        worker: WorkerId,
        question: WorkerQuestion,
        answer: Option<oneshot::Sender<ByteString>>,
    ) -> bool {
        let number = answer.is_some().then(|| self.next_number());
        let Some(worker) = self.workers.get_mut(&worker) else { return false };
        if !worker.queue.takes_questions(&self.config) {
            return false;
        }
        // Before the map grows, drop the questions that have timed out.
        if worker.questions.len() == worker.questions.capacity() {
            worker.questions.retain(|_, requester| !requester.is_closed());
        }
        worker.questions.extend(number.zip(answer));
        if let (Some(number), WorkerQuestion::Request(_)) = (number, &question) {
            self.chooser.note_turn(&mut worker.logins, Login::Handshake);
            worker.logins[Login::Handshake as usize].begin(number);
        }
        worker.push(None, Item::Question { number, question });
        true
    }
}

impl RoutedSocket {
    /// The worker is about to get the socket's `connect` frame.
    fn enter_worker(&self, worker: &Worker, stage: Stage) {
        let recipient = self.socket.recipient();
        recipient.set_worker(worker.agent);
        if stage == Stage::Asking {
            recipient.set_recoverable(!worker.abilities.kept_adapter);
            if worker.abilities.separate_sessions
                && self.socket.cluster().has(Behaviour::SeparateSessions)
            {
                self.socket.separate_session();
            }
        } else if worker.abilities.kept_adapter {
            self.close_for_kept_adapter();
        } else if self.is_held() && !worker.abilities.admits {
            self.skip_check();
        }
    }

    /// Nobody stores the packets from outside the cluster. So a client that may have missed some
    /// must get a new socket.
    fn close_for_kept_adapter(&self) {
        if !self.progress.has_ended() {
            self.socket.recipient().set_recoverable(false);
            self.socket.conn().close_because(ServerCause::KeptAdapter);
        }
    }

    /// Returns the events that the next worker must get again: see `gateway.redeliver`.
    fn leave_worker(&mut self, socket: SocketNumber, cause: HandoverCause) -> Vec<Item> {
        (self.has_stale_rooms, self.has_stale_session) = (false, false);
        let HandoverCause::Lost { at, has_crashed } = cause else {
            self.unanswered.take_kept();
            self.progress.handle_worker_released();
            return Vec::new();
        };
        if self.progress.handle_worker_lost() {
            let socket = self.socket.id();
            warn!(%socket, "client turned away: its workers were lost before their verdict");
            self.middleware = None;
        }
        self.unanswered.count_loss(at, has_crashed);
        let kept = self.unanswered.take_kept().into_iter();
        let redeliver = |(ack, payload, crashes)| {
            if crashes >= MAX_ATTEMPTS {
                refuse_event(&self.socket, &payload, "three workers were lost before its ack");
                return None;
            }
            Some(Item::Event { socket, payload, ack, read_at: at, losses: 0 })
        };
        kept.filter_map(redeliver).collect()
    }
}
