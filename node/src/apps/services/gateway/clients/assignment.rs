//! Gives connections and checks of handshakes to workers, as `routing/choice.rs` decides.

use tokio::time::Instant;

use super::routing::{Candidate, Login};
use super::{RoutedSocket, Router, WorkerId};
use crate::apps::services::gateway::protocol::{ConnectionNumber, SocketNumber, WorkerReply};
use crate::engineio::ServerCause;
use crate::state::KeyPlace;

impl Router {
    fn candidates(&self, login: Login) -> impl Iterator<Item = Candidate<'_>> + Clone {
        let open =
            self.workers.iter().filter(|(_, worker)| worker.queue.takes_clients(&self.config));
        open.map(move |(id, worker)| Candidate {
            id: *id,
            queue: &worker.queue,
            logins: &worker.logins[login as usize],
        })
    }

    /// A full worker is never chosen, so that its queue stays bounded.
    pub(super) fn choose_worker(&self, login: Login) -> Option<WorkerId> {
        self.chooser.choose(self.candidates(login), login, Instant::now())
    }

    fn check_excess(&mut self) {
        if self.chooser.has_excess(self.candidates(Login::Socket)) {
            self.chooser.note_excess(Instant::now());
        }
    }

    /// The worker for a question: the chosen one, or else the full one with the shortest queue.
    pub(super) fn available_worker(&self) -> Option<WorkerId> {
        self.choose_worker(Login::Handshake).or_else(|| {
            let available = self.workers.iter().filter(|(_, worker)| worker.queue.is_available());
            available.min_by_key(|(_, worker)| worker.queue.pending()).map(|(id, _)| *id)
        })
    }

    /// Whether further connections wait for this worker's first verdict.
    pub(super) fn is_on_trial(&self, id: WorkerId) -> bool {
        self.chooser.is_on_trial(id, self.candidates(Login::Socket))
    }

    /// Notes what a reply shows about the logins of a worker.
    pub(super) fn note_login(&mut self, id: WorkerId, number: u64, reply: &WorkerReply) {
        if matches!(reply, WorkerReply::Ack(..) | WorkerReply::Data(_)) {
            return;
        }
        let Some(worker) = self.workers.get_mut(&id) else { return };
        let [sockets, handshakes] = &mut worker.logins;
        match reply {
            WorkerReply::Accept | WorkerReply::Admit => sockets.handle_verdict(number, true),
            WorkerReply::Refuse(_) => sockets.handle_verdict(number, false),
            WorkerReply::Answer(refusal) => handshakes.handle_verdict(number, refusal == "null"),
            WorkerReply::Close { planned_in: None } => {
                let connection = self.connections.get(&ConnectionNumber(number));
                for socket in connection.into_iter().flat_map(|it| &it.sockets) {
                    let is_taken_over =
                        self.sockets.get(socket).is_some_and(RoutedSocket::is_admitted);
                    // Such a worker closes each connection that it takes over.
                    if is_taken_over && worker.abilities.reconnects {
                        sockets.forget(socket.0);
                    } else {
                        sockets.handle_failure(socket.0);
                    }
                }
            }
            _ => return,
        }
        if self.waiting.oldest(None).is_some() {
            self.assign_waiting();
        }
    }

    /// Called once a second.
    pub(super) fn check_logins(&mut self) {
        self.check_excess();
        for worker in self.workers.values_mut() {
            let [sockets, handshakes] = &mut worker.logins;
            sockets.handle_check(|number| self.sockets.contains_key(&SocketNumber(number)));
            handshakes
                .handle_check(|it| worker.questions.get(&it).is_some_and(|it| !it.is_closed()));
        }
        self.assign_waiting();
    }

    /// Notes how many connections a worker has from other nodes. Returns those from this one.
    pub(crate) fn set_other_connections(&mut self, id: WorkerId, count: usize) -> usize {
        let Some(worker) = self.workers.get_mut(&id) else { return 0 };
        worker.queue.other_connections = Some(count);
        worker.queue.connections.len()
    }

    /// Gives the connections without a worker to workers, the oldest first.
    pub(super) fn assign_waiting(&mut self) {
        self.worker_available.notify_waiters();
        while let Some(number) = self.waiting.oldest(None)
            && let Some(id) = self.choose_worker(Login::Socket)
            && (self.is_handed_over(number) || !self.is_on_trial(id))
            && self.takes_next_client(id)
        {
            self.check_excess();
            self.waiting.remove(None, number);
            self.assign(number, id);
        }
    }

    /// The events of such a connection wait, so no trial may delay it.
    fn is_handed_over(&self, number: ConnectionNumber) -> bool {
        let sockets = self.connections.get(&number).into_iter().flat_map(|it| &it.sockets);
        sockets.filter_map(|socket| self.sockets.get(socket)).any(RoutedSocket::is_admitted)
    }

    fn takes_next_client(&self, id: WorkerId) -> bool {
        let queue = self.workers.get(&id).map(|worker| &worker.queue);
        queue.is_some_and(|queue| queue.takes_clients(&self.config) && !queue.is_crowded())
    }

    fn assign(&mut self, number: ConnectionNumber, id: WorkerId) {
        self.withdraw_superseded(number);
        if let Some(connection) = self.connections.get_mut(&number)
            && let Some(worker) = self.workers.get_mut(&id)
        {
            self.chooser.note_turn(&mut worker.logins, Login::Socket);
            connection.queue.assign(id);
            worker.queue.connections.insert(number);
            self.forward(number);
        }
    }

    /// Lists a connection without a worker. The caller must then call `assign_waiting`.
    pub(super) fn let_wait(&mut self, number: ConnectionNumber) {
        let key = self.connections.get(&number).and_then(|connection| connection.key);
        self.waiting.insert(key, number);
        if key.is_some() {
            self.placement_due.notify_one();
        }
    }

    /// While no worker had this name, another one may have got it as a key. Closes the connections
    /// there, so that their clients come to the worker that now has the key.
    pub(super) fn name_worker(&mut self, agent: u64, name: u64) {
        for worker in self.workers.values_mut() {
            if worker.agent == agent {
                worker.name = Some(name);
            } else if worker.name.is_some_and(|other| other != name) {
                let own = worker
                    .queue
                    .connections
                    .iter()
                    .filter_map(|number| self.connections.get(number));
                own.filter(|connection| connection.key == Some(name)).for_each(|connection| {
                    connection.conn.close_because(ServerCause::WorkerClosed)
                });
            }
        }
    }

    /// Gives the connections with this key to its worker, as long as that takes clients.
    pub(super) fn place(&mut self, key: u64, KeyPlace { agent, epoch }: KeyPlace) {
        let Some((&id, _)) = self.workers.iter().find(|(_, worker)| worker.agent == agent) else {
            return;
        };
        while self.takes_next_client(id)
            && let Some(number) = self.waiting.oldest(Some(key))
        {
            self.waiting.remove(Some(key), number);
            if let Some(connection) = self.connections.get_mut(&number) {
                connection.epoch = epoch;
            }
            self.assign(number, id);
        }
    }
}
