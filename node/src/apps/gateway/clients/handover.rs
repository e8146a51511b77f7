//! Adds and removes workers, and moves connections from one to another.

use std::collections::{BTreeSet, VecDeque};
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use super::{Item, MAX_LOST_WORKERS, Progress, Router, Worker, WorkerId};
use crate::apps::gateway::protocol::{Note, RouterSlot};
use crate::apps::gateway::{Gateway, ticks};
use crate::metrics::worker_metrics::{MOVES_LOST, MOVES_RELEASED};

/// A worker has 30 to 45 seconds to accept a socket that it takes over.
const ADOPTION_CHECK: Duration = Duration::from_secs(15);
const MAX_ADOPTION_CHECKS: u32 = 3;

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
            connection.adopting_checks += u32::from(connection.adopting.is_some());
            if connection.adopting_checks >= MAX_ADOPTION_CHECKS
                && connection.adopting.take().is_some()
            {
                late.push(*number);
            }
        }
        late.into_iter().for_each(|number| self.forward(number));
    }

    /// The caller must call [`next_batch`](Self::next_batch) each time it is notified.
    pub(crate) fn add_worker(
        &mut self,
        slot: RouterSlot,
        checks_requests: bool,
    ) -> (WorkerId, Arc<Notify>) {
        let worker = Worker { slot, checks_requests, ..Worker::default() };
        let (id, wake) = (self.next_number(), worker.wake.clone());
        self.workers.insert(id, worker);
        self.assign_waiting();
        self.report_workers();
        (id, wake)
    }

    /// The workers that take clients.
    pub(crate) fn active_workers(&self) -> impl Iterator<Item = WorkerId> {
        self.workers.iter().filter(|(_, worker)| !worker.is_draining).map(|(id, _)| *id)
    }

    /// Wakes all agents, so that they tell their workers the new number of workers.
    fn report_workers(&self) {
        self.workers.values().for_each(|worker| worker.wake.notify_one());
    }

    /// The worker for a new connection. A full one gets none, so that its queue stays bounded.
    pub(super) fn choose_worker(&self) -> Option<WorkerId> {
        let usable = self.workers.iter().filter(|(_, worker)| {
            !worker.is_draining && !worker.is_unreachable && !worker.is_full(&self.config)
        });
        let chosen =
            usable.min_by_key(|(_, worker)| (worker.is_remote(), worker.connections.len()));
        chosen.map(|(id, _)| *id)
    }

    /// Gives the connections without a worker to workers, the oldest first.
    pub(super) fn assign_waiting(&mut self) {
        self.worker_available.notify_waiters();
        while let Some(id) = self.choose_worker()
            && let Some(number) = self.waiting.pop_first()
        {
            if let Some(connection) = self.connections.get_mut(&number)
                && let Some(worker) = self.workers.get_mut(&id)
            {
                connection.worker = Some(id);
                worker.connections.insert(number);
                self.forward(number);
            }
        }
    }

    pub(super) fn set_reachable(&mut self, id: WorkerId, is_reachable: bool) {
        if let Some(worker) = self.workers.get_mut(&id)
            && worker.is_unreachable == is_reachable
        {
            worker.is_unreachable = !is_reachable;
            self.assign_waiting();
        }
    }

    /// Gives a worker no more clients and events.
    pub(crate) fn drain_worker(&mut self, id: WorkerId) {
        let Some(worker) = self.workers.get_mut(&id) else { return };
        worker.is_draining = true;
        worker.push(None, Item::Note(Note::Drained.into()));
        self.report_workers();
    }

    /// Hands over the connections of a worker that can still answer the events that it has handled.
    pub(super) fn release_worker(&mut self, id: WorkerId) {
        MOVES_RELEASED.add(self.hand_over(id, false));
        if let Some(worker) = self.workers.get_mut(&id) {
            worker.push(None, Item::Note(Note::Released.into()));
        }
    }

    pub(crate) fn remove_worker(&mut self, id: WorkerId) {
        MOVES_LOST.add(self.hand_over(id, true));
        self.workers.remove(&id);
        self.report_workers();
    }

    /// Takes all connections and items from a worker. Returns the number of connections.
    fn hand_over(&mut self, id: WorkerId, is_lost: bool) -> u64 {
        let Some(worker) = self.workers.get_mut(&id) else { return 0 };
        worker.is_draining = true;
        (worker.bytes, worker.sent_bytes) = (0, 0);
        let items = take(&mut worker.sent).into_iter().chain(take(&mut worker.unsent));
        for (number, item) in items.rev() {
            let Some(connection) = number.and_then(|number| self.connections.get_mut(&number))
            else {
                continue;
            };
            connection.held.push_front(match item {
                Item::Connect(socket, ..) | Item::Connected(socket) => Item::Announce(socket),
                item => item,
            });
        }
        let connections = take(&mut worker.connections);
        connections.iter().for_each(|number| self.reset_connection(*number, is_lost));
        self.assign_waiting();
        connections.len() as u64
    }

    /// Prepares the held items for a worker that knows nothing of the connection.
    fn reset_connection(&mut self, number: u64, is_lost: bool) {
        let Some(connection) = self.connections.get_mut(&number) else { return };
        let mut announced = BTreeSet::new();
        connection.held.retain(|item| match item {
            Item::Announce(socket) => announced.insert(*socket),
            // The next `connect` frame has the rooms and the transport.
            Item::Room(..) | Item::Rooms(_) | Item::Upgraded => false,
            _ => true,
        });
        let (mut items, read_at) = (VecDeque::new(), Instant::now());
        for &socket in &connection.sockets {
            let Some(routed) = self.sockets.get_mut(&socket) else { continue };
            if is_lost
                && routed.announced.is_some()
                && matches!(routed.progress, Progress::Asking(_))
            {
                routed.lost_workers += 1;
                if routed.lost_workers == MAX_LOST_WORKERS {
                    // Without a verdict, the middleware refuses the client.
                    routed.progress = Progress::Decided;
                }
            }
            (routed.announced, routed.has_stale_rooms) = (None, false);
            if !announced.contains(&socket) {
                items.push_back(Item::Announce(socket));
            }
            let kept = routed.unanswered.take_kept().into_iter().filter(|_| is_lost);
            items.extend(kept.map(|(ack, payload)| Item::Event { socket, payload, ack, read_at }));
        }
        items.append(&mut connection.held);
        connection.held_bytes = items.iter().map(Item::bytes).sum();
        (connection.held, connection.worker, connection.adopting) = (items, None, None);
        self.waiting.insert(number);
        self.forward(number);
    }
}
