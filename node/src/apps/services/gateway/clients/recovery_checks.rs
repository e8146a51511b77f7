//! The router's part in the check of a recovered socket: see `adapter/recovery/checked_socket.rs`.

use super::routing::Item;
use super::{RoutedSocket, Router, WorkerId, WorkerQuestion, announce, is_superseded};
use crate::apps::services::gateway::protocol::{CheckEmit, SocketNumber};
use crate::engineio::ServerCause;
use crate::server::ConnectError;
use crate::socketio::Payload;

impl Router {
    pub(super) fn any_worker_admits(&self) -> bool {
        self.workers.values().any(|worker| worker.abilities.admits && !worker.is_released)
    }

    /// A worker with a kept adapter does not count, because it must prevent the claim.
    pub(super) fn all_workers_admit(&self) -> bool {
        let mut active = self.workers.values().filter(|worker| !worker.queue.is_draining());
        active.all(|worker| worker.abilities.admits && !worker.abilities.kept_adapter)
    }

    pub(crate) fn is_in_check(&self, number: SocketNumber) -> bool {
        self.sockets.get(&number).is_some_and(RoutedSocket::is_held)
    }

    pub(super) fn handle_admit(&mut self, worker: WorkerId, number: SocketNumber) {
        if let Some(routed) = self.socket_of(worker, number) {
            routed.socket.recipient().admit();
            self.announce_checks_beside(number);
        }
    }

    /// Announces the held sockets of this socket's connection during an adoption. Otherwise they
    /// would wait for the `connection` handlers of another namespace.
    pub(super) fn announce_checks_beside(&mut self, socket: SocketNumber) -> Option<()> {
        let number = self.sockets.get(&socket)?.connection;
        let queue = &mut self.connections.get_mut(&number)?.queue;
        let worker = self.workers.get_mut(&queue.worker()?).filter(|it| !it.queue.is_draining())?;
        loop {
            let item = queue.adopt_next(|socket| {
                announce(socket, self.sockets.get_mut(&socket).filter(|it| it.is_held())?)
            })?;
            worker.push(Some(number), item);
        }
    }

    pub(super) fn emit_from_check(
        &mut self,
        worker: WorkerId,
        number: SocketNumber,
        CheckEmit { event, ask, timeout }: CheckEmit,
    ) {
        let answers = self.socket_of(worker, number).and_then(|RoutedSocket { socket, .. }| {
            socket.adapter().emit_from_check(socket.recipient(), event, ask != 0)
        });
        let Some((answers, gateway)) = answers.zip(self.gateway.upgrade()) else {
            return self.answer_check(worker, ask, None);
        };
        let cluster = gateway.io.cluster().clone();
        cluster.spawn(async move {
            let answer = answers.answers(timeout).await.answers.pop();
            gateway.router().answer_check(worker, ask, answer);
        });
    }

    fn answer_check(&mut self, worker: WorkerId, ask: u64, answer: Option<Payload>) {
        let Some(worker) = self.workers.get_mut(&worker).filter(|_| ask != 0) else { return };
        let end = format!(r#"["answered",{ask},{}]"#, answer.is_some());
        if let Some(payload) = answer {
            worker.push(None, Item::Answer { ask, payload });
        }
        let question = WorkerQuestion::Forwarded(end.into());
        worker.push(None, Item::Question { number: None, question });
    }

    /// A socket has ended in its check. Its end need not wait for the verdict, unless the socket
    /// has inherited events.
    pub(super) fn abandon_check(&mut self, number: SocketNumber) {
        let Some(routed) = self.sockets.get(&number) else { return };
        let Some(connection) = self.connections.get_mut(&routed.connection) else { return };
        if !connection.queue.has_events_of(number) {
            connection.queue.handle_verdict(number);
            if !routed.progress.is_announced() {
                self.withdraw_socket(number);
            }
        }
    }
}

impl RoutedSocket {
    /// The worker has sent `accept` or `refuse`, but no `admit`. Only a refusal is final, and not
    /// behind a `close`.
    pub(super) fn fail_check(&self, refusal: Option<ConnectError>) {
        let recipient = self.socket.recipient();
        if recipient.phase().is_ending() || recipient.outbox.closing().is_some() {
            return;
        }
        match refusal.filter(|_| !is_superseded(&self.socket)) {
            Some(error) => self.socket.refuse_held(&error),
            None => recipient.outbox.close_because(ServerCause::WorkerClosed),
        }
    }

    /// The socket goes to a worker that will send no `admit`.
    pub(super) fn skip_check(&self) {
        if self.socket.adapter().requires_check() {
            self.fail_check(None);
        } else {
            self.socket.recipient().admit();
        }
    }
}
