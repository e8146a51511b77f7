//! Adds and removes workers, and moves connections from one to another.

use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;
use tracing::warn;

use super::routing::{Item, WorkerQueue, choose_worker};
use super::{RoutedSocket, Router, Worker, WorkerId};
use crate::apps::gateway::protocol::{AgentUpdate, ConnectionNumber, RouterSlot, SocketNumber};
use crate::apps::gateway::{Gateway, ticks};
use crate::metrics::worker_metrics::{MOVES_LOST, MOVES_RELEASED};

/// The time between two checks of adoptions. In an *adoption*, a worker takes over a socket that
/// is already connected. The third check ends it, so the worker has 30 to 45 seconds to accept.
const ADOPTION_CHECK: Duration = Duration::from_secs(15);

/// Why the connections of a worker move to other workers.
#[derive(Clone, Copy)]
enum HandoverCause {
    /// The worker has sent `release`. It still answers the events that it has handled.
    Released,
    Lost {
        at: Instant,
    },
}

impl Gateway {
    pub(crate) async fn watch_adoptions(self: Arc<Self>) {
        let mut checks = ticks(ADOPTION_CHECK);
        loop {
            checks.tick().await;
            self.router().end_late_adoptions();
        }
    }
}

impl Router {
    /// Stops holding items for an `accept` that does not come. Otherwise their connection could
    /// never be removed.
    fn end_late_adoptions(&mut self) {
        let mut late = Vec::new();
        for (number, connection) in &mut self.connections {
            late.extend(connection.queue.check_adoption().map(|socket| (*number, socket)));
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
        checks_requests: bool,
    ) -> (WorkerId, Arc<Notify>) {
        let worker =
            Worker { agent, queue: WorkerQueue::new(slot), checks_requests, ..Worker::default() };
        let (id, wake) = (WorkerId(self.next_number()), worker.wake.clone());
        self.workers.insert(id, worker);
        self.assign_waiting();
        self.placement_due.notify_one();
        self.report_workers();
        (id, wake)
    }

    /// The workers that are not draining, even if they are full or unreachable.
    pub(crate) fn active_workers(&self) -> impl Iterator<Item = WorkerId> {
        self.workers.iter().filter(|(_, worker)| !worker.queue.is_draining()).map(|(id, _)| *id)
    }

    /// Wakes the agents of this node, so that they tell their workers the new number of workers.
    fn report_workers(&self) {
        self.workers.values().for_each(|worker| worker.wake.notify_one());
    }

    /// The worker for a new connection.
    pub(super) fn choose_worker(&self) -> Option<WorkerId> {
        choose_worker(self.workers.iter().map(|(id, worker)| (*id, &worker.queue)), &self.config)
    }

    /// Gives the connections without a worker to workers, the oldest first.
    pub(super) fn assign_waiting(&mut self) {
        self.worker_available.notify_waiters();
        while let Some(id) = self.choose_worker()
            && let Some(number) = self.waiting.pop_first()
        {
            self.assign(number, id);
        }
    }

    pub(super) fn assign(&mut self, number: ConnectionNumber, id: WorkerId) {
        if let Some(connection) = self.connections.get_mut(&number)
            && let Some(worker) = self.workers.get_mut(&id)
        {
            connection.queue.assign(id);
            worker.queue.connections.insert(number);
            self.forward(number);
        }
    }

    /// Lists a connection without a worker. The caller must then call `assign_waiting`.
    pub(super) fn let_wait(&mut self, number: ConnectionNumber) {
        if let Some(key) = self.connections.get(&number).and_then(|connection| connection.key) {
            self.unplaced.insert((key, number));
            self.placement_due.notify_one();
        } else {
            self.waiting.insert(number);
        }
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
            worker.push(None, Item::AgentUpdate(AgentUpdate::Released.into()));
        }
    }

    pub(crate) fn remove_worker(&mut self, id: WorkerId, now: Instant) {
        MOVES_LOST.add(self.hand_over(id, HandoverCause::Lost { at: now }));
        self.workers.remove(&id);
        self.report_workers();
    }

    /// Takes all connections and items from a worker. Returns the number of connections.
    fn hand_over(&mut self, id: WorkerId, cause: HandoverCause) -> u64 {
        let Some(worker) = self.workers.get_mut(&id) else { return 0 };
        worker.queue.start_draining();
        for (number, item) in worker.queue.take_items().rev() {
            if let Some(connection) = number.and_then(|number| self.connections.get_mut(&number)) {
                connection.queue.put_back(item);
            }
        }
        let connections = take(&mut worker.queue.connections);
        connections.iter().for_each(|number| self.reset_connection(*number, cause));
        self.assign_waiting();
        connections.len() as u64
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
}

impl RoutedSocket {
    /// Returns the events that the next worker must get again: see `gateway.redeliver`.
    fn leave_worker(&mut self, socket: SocketNumber, cause: HandoverCause) -> Vec<Item> {
        (self.has_stale_rooms, self.has_stale_session) = (false, false);
        let kept = self.unanswered.take_kept().into_iter();
        let HandoverCause::Lost { at } = cause else {
            self.progress.handle_worker_released();
            return Vec::new();
        };
        if self.progress.handle_worker_lost() {
            let socket = self.socket.id();
            warn!(%socket, "client refused: its workers were lost before their verdict");
            self.middleware = None;
        }
        kept.map(|(ack, payload)| Item::Event { socket, payload, ack, read_at: at }).collect()
    }
}
