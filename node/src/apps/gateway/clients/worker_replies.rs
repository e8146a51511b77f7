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
use crate::metrics::worker_metrics::DELAY;
use crate::server::{ConnectError, Socket};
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
            WorkerReply::Ack(answer, ack) => self.answer_now(SocketNumber(number), ack, &answer),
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

    /// Sends an ack at once. The caller has ensured that it follows the earlier emits.
    pub(crate) fn answer_now(&mut self, socket: SocketNumber, ack: u64, answer: &Payload) {
        self.answer_with(socket, ack, |socket, id| socket.answer_now(id, answer));
    }

    /// Sends an ack behind the emits that this node has proposed.
    pub(crate) fn answer(&mut self, socket: SocketNumber, ack: u64, answer: &Payload) {
        self.answer_with(socket, ack, |socket, id| socket.answer(id, answer));
    }

    fn answer_with(&mut self, socket: SocketNumber, ack: u64, send: impl FnOnce(&Socket, u64)) {
        if let Some(routed) = self.sockets.get_mut(&socket)
            && let Some(id) = ack.checked_sub(1)
        {
            send(&routed.socket, id);
            routed.unanswered.remove(ack);
        }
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
            SocketAction::Emit { event, .. } => socket.emit_payload(event),
            SocketAction::Rooms { rooms, joins: true } => socket.join(rooms),
            SocketAction::Rooms { rooms, joins: false } => socket.leave(rooms),
            SocketAction::Disconnect { close } => socket.disconnect(close),
        };
    }

    /// The worker has handled the oldest `count` frames of this router.
    pub(crate) fn handle_done(&mut self, id: WorkerId, count: usize, now: Instant) {
        let Some(worker) = self.workers.get_mut(&id) else { return };
        let sent = worker.queue.sent();
        DELAY.record_all(sent.iter().take(count).filter_map(|(_, item)| match item {
            Item::Event { read_at, .. } => Some(now - *read_at),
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
