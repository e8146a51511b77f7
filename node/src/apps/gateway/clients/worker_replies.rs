//! Acts on the replies of a worker, and asks it questions.

use bytestring::ByteString;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tracing::debug;

use super::routing::{ConnectPhase, Item};
use super::{RoutedSocket, Router, WorkerId, WorkerQuestion};
use crate::apps::gateway::protocol::{
    ConnectionNumber, SocketAction, SocketNumber, WorkerCommand, WorkerReply, without_slot,
};
use crate::metrics::worker_metrics::{ACKS_WITHHELD, DELAY};
use crate::server::ConnectError;
use crate::socketio::Payload;

impl Router {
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
            WorkerCommand::Drain => self.drain_worker(worker),
            WorkerCommand::Release => self.release_worker(worker),
            // The agent carries these out.
            WorkerCommand::Selected(..)
            | WorkerCommand::Fetch(..)
            | WorkerCommand::ServerEmit { .. } => {}
        }
    }

    /// The kind of reply tells whether `number` is that of a socket, a question or a connection.
    fn handle_reply(&mut self, worker: WorkerId, number: u64, reply: WorkerReply) {
        match reply {
            WorkerReply::Ack(answer, ack) => self.answer(SocketNumber(number), ack, &answer),
            WorkerReply::Accept => self.handle_verdict(worker, SocketNumber(number), Ok(())),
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
            WorkerReply::Close => {
                if let Some(connection) = self.connections.get(&ConnectionNumber(number)) {
                    connection.conn.close();
                }
            }
        }
    }

    /// Sends an ack at once. The caller has ensured that the earlier actions are committed.
    pub(crate) fn answer(&mut self, socket: SocketNumber, ack: u64, answer: &Payload) {
        let worker =
            self.has_failures.then(|| self.workers.get(&self.worker_of(socket)?)).flatten();
        let failed_until = worker.and_then(|worker| worker.failed_until);
        let Some((routed, id)) = self.sockets.get_mut(&socket).zip(ack.checked_sub(1)) else {
            return;
        };
        let read_at = routed.unanswered.read_at(ack);
        if read_at.is_some() && read_at <= failed_until {
            return self.withhold_ack(socket, ack);
        }
        routed.socket.answer_now(id, answer);
        routed.unanswered.remove(ack);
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

    /// Returns the socket, if its connection is assigned to this worker.
    fn socket_of(&mut self, worker: WorkerId, number: SocketNumber) -> Option<&mut RoutedSocket> {
        let socket = self.sockets.get_mut(&number)?;
        (self.connections.get(&socket.connection)?.queue.worker() == Some(worker)).then_some(socket)
    }

    fn handle_verdict(
        &mut self,
        worker: WorkerId,
        number: SocketNumber,
        verdict: Result<(), ConnectError>,
    ) {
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
        if let Err(error) = verdict
            && !routed.progress.has_ended()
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
    /// the socket yet.
    fn act_before_connect(&mut self, worker: WorkerId, number: SocketNumber, action: SocketAction) {
        let Some(RoutedSocket { socket, .. }) = self.socket_of(worker, number) else { return };
        match action {
            SocketAction::Emit { event, .. } => drop(socket.emit_payload(event)),
            SocketAction::Rooms { rooms, joins: true } => drop(socket.join(rooms)),
            SocketAction::Rooms { rooms, joins: false } => drop(socket.leave(rooms)),
            SocketAction::Disconnect { close } => drop(socket.disconnect(close)),
            SocketAction::SetSession(edit) => socket.edit_session_early(*edit),
        }
    }

    /// The worker has handled the oldest `count` frames of this router.
    pub(crate) fn handle_done(&mut self, id: WorkerId, count: usize, now: Instant) {
        let Some(worker) = self.workers.get_mut(&id) else { return };
        let sent = worker.queue.sent();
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
            std::mem::take(&mut worker.queue.paused)
                .into_iter()
                .for_each(|number| self.forward(number));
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
        worker.push(None, Item::Question { number, question });
        true
    }
}
