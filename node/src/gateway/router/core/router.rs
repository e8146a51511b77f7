//! The router's state, and the way of an item to its worker: assignment, forwarding and batches.
//!
//! `clients.rs` handles what happens to clients, and `workers.rs` what workers send.
//! `lost_workers.rs` hands over the clients of a worker that has stopped or died.

use std::mem::{replace, take};
use std::sync::Arc;

use tokio::time::Instant;
use tracing::warn;

use super::bucket_uses::BucketCounts;
use super::crashes::{UnconfirmedCrashes, losses_of};
use super::waiting::WaitingConnections;
use super::worker_pool::{Worker, WorkerPool};
use super::worker_queue::QueuedItem;
use super::{
    Action, AdmissionKind, Chooser, EndOrder, Facts, Item, SocketStep, SocketTable, Stage,
    Suspension, WorkerChoice, WorkerId,
};
use crate::gateway::GatewayConfig;
use crate::gateway::protocol::{AgentUpdate, ConnectionNumber, FrameBatch, SLOTS, SocketNumber};
use crate::protocol::engineio::ServerCause;
use crate::state::KeyPlace;

/// A batch takes no more items at this size.
const BATCH_BYTES: usize = 256 << 10;
const BATCH_UPDATES: usize = 1024;

pub(crate) struct Router {
    pub(super) config: Arc<GatewayConfig>,
    pub(super) last_number: u64,
    pub(crate) table: SocketTable,
    pub(crate) workers: WorkerPool,
    pub(crate) waiting: WaitingConnections,
    pub(crate) bucket_counts: BucketCounts,
    pub(crate) ends: EndOrder,
    pub(super) crashes: UnconfirmedCrashes,
    /// Whether actions of any worker have ever failed. Otherwise an ack needs no check.
    pub(super) has_failures: bool,
    /// The time of the last `handle_second`, which serves as a coarse clock.
    pub(super) checked_at: Instant,
    /// The output. The caller must take and perform these after each call, in their order.
    pub(crate) actions: Vec<Action>,
}

impl Router {
    pub(crate) fn new(
        config: Arc<GatewayConfig>,
        choice: WorkerChoice,
        ends: EndOrder,
        now: Instant,
    ) -> Self {
        Self {
            workers: WorkerPool::new(config.clone(), Chooser::new(choice)),
            config,
            last_number: 0,
            table: SocketTable::default(),
            waiting: WaitingConnections::default(),
            bucket_counts: BucketCounts::default(),
            ends,
            crashes: UnconfirmedCrashes::default(),
            has_failures: false,
            checked_at: now,
            actions: Vec::new(),
        }
    }

    pub(crate) fn next_number(&mut self) -> u64 {
        self.last_number += SLOTS;
        self.last_number
    }

    pub(super) fn act(&mut self, socket: SocketNumber, step: SocketStep) {
        self.actions.push(Action::Socket(socket, step));
    }

    pub(crate) fn handle_second(&mut self, facts: &dyn Facts) {
        let has_workers = self.workers.active().next().is_some();
        for crash in self.crashes.take_crashed(has_workers) {
            self.resolve_crash(crash, true, facts);
        }
        // A large handover leaves a large buffer behind.
        self.actions.shrink_to(BATCH_UPDATES);
        self.checked_at = facts.now();
        self.workers.handle_second(&self.table, self.checked_at);
        self.assign_waiting(facts);
    }

    /// Stops buffering items for an `accept` that does not come. Otherwise their connection could
    /// never be removed.
    pub(crate) fn end_late_adoptions(&mut self) {
        let mut late = Vec::new();
        for worker in self.workers.iter_mut() {
            // The verdict of a worker that is behind is late, and not missing.
            if !worker.waits.take_is_behind() {
                let check =
                    |&it| Some((it, self.table.connection_mut(it)?.queue.check_adoption()?));
                late.extend(worker.queue.connections.iter().filter_map(check));
            }
        }
        // One line for all sockets, because a stuck worker may have thousands.
        if let Some(first) = late.iter().find_map(|(_, socket)| self.table.socket(*socket)) {
            let socket = first.details().id;
            warn!(%socket, sockets = late.len(), "a worker did not accept or reject the client in time; sending held events anyway");
        }
        late.into_iter().for_each(|(number, _)| self.forward(number));
    }

    /// Lists a connection without a worker. The caller must then call `assign_waiting`.
    pub(super) fn let_wait(&mut self, number: ConnectionNumber) {
        let connection = self.table.connection(number);
        let key = connection.and_then(|it| it.placement_key());
        let keeper = key.and(connection).and_then(|it| it.preferred_worker);
        if let Some(keeper) = keeper.and_then(|id| self.workers.get_mut(id)) {
            keeper.awaited.insert(number);
        }
        self.waiting.insert(key, number);
        self.actions.extend(key.map(|_| Action::WakePlacement));
    }

    /// The open connections without a worker, with their placement keys.
    pub(crate) fn waiting_clients(&self, now: Instant) -> Vec<(Option<u64>, ConnectionNumber)> {
        // Omits the connections that only wait for a new worker's first verdict.
        let next = self.workers.choose(AdmissionKind::Socket, now);
        let is_half_open = next.is_some_and(|id| self.workers.is_half_open(id));
        let open = self.waiting.iter().filter(|(_, number)| self.table.is_open(*number));
        open.filter(|(key, _)| key.is_some() || !is_half_open).collect()
    }

    /// Gives the waiting connections without a placement key to workers, the oldest first.
    pub(super) fn assign_waiting(&mut self, facts: &dyn Facts) {
        self.actions.push(Action::WakeHandshakes);
        for keeper in self.waiting.keepers() {
            self.assign_to_keeper(keeper, facts);
        }
        while let Some(number) = self.waiting.oldest(None) {
            let now = facts.now();
            let id = match self.preferred_worker(number) {
                Some(keeper) if self.workers.is_crowded(keeper) => {
                    self.waiting.move_to_keeper(keeper, number);
                    continue;
                }
                Some(keeper) => keeper,
                None => match self.worker_for(number, now, facts) {
                    Some(id) if self.workers.takes_next_client(id) => id,
                    _ => break,
                },
            };
            self.workers.check_excess(now);
            self.waiting.remove(None, number);
            self.assign(number, id, None, facts);
        }
    }

    /// Gives a worker the connections whose requests it keeps, as far as it has room. If it stops or
    /// hangs, they can go to any worker.
    pub(super) fn assign_to_keeper(&mut self, keeper: WorkerId, facts: &dyn Facts) {
        let takes_them = self.workers.takes_checked_client(keeper);
        while !(takes_them && self.workers.is_crowded(keeper))
            && let Some(number) = self.waiting.pop_for_keeper(keeper)
        {
            if takes_them {
                self.assign(number, keeper, None, facts);
            } else {
                self.waiting.insert(None, number);
            }
        }
    }

    pub(super) fn preferred_worker(&self, of: ConnectionNumber) -> Option<WorkerId> {
        let id = self.table.connection(of)?.preferred_worker?;
        self.workers.takes_checked_client(id).then_some(id)
    }

    pub(super) fn worker_for(
        &self,
        of: ConnectionNumber,
        now: Instant,
        facts: &dyn Facts,
    ) -> Option<WorkerId> {
        let id = self.workers.choose(AdmissionKind::Socket, now)?;
        // A handover assigns all its clients at once, so a new worker must get its share of them.
        let is_handed_over =
            || self.table.sockets_of(of).iter().any(|it| self.is_admitted(*it, facts));
        if !self.workers.is_half_open(id) || is_handed_over() {
            return Some(id);
        }
        self.workers.choose_proven(now)
    }

    pub(super) fn is_admitted(&self, socket: SocketNumber, facts: &dyn Facts) -> bool {
        self.table.socket(socket).is_some_and(|it| it.progress.is_decided())
            && !facts.is_held(socket)
    }

    /// Gives the connections with this placement key to its worker, as long as that takes clients.
    pub(crate) fn place(&mut self, key: u64, place: KeyPlace, facts: &dyn Facts) {
        let worker = self.workers.iter().find(|it| it.agent == place.agent).map(|it| it.id);
        while let Some(id) = worker.filter(|id| self.workers.takes_next_client(*id))
            && let Some(number) = self.waiting.oldest(Some(key))
        {
            self.waiting.remove(Some(key), number);
            self.assign(number, id, place.epoch, facts);
        }
    }

    pub(super) fn assign(
        &mut self,
        of: ConnectionNumber,
        to: WorkerId,
        epoch: Option<u64>,
        facts: &dyn Facts,
    ) {
        for socket in self.table.sockets_of(of).to_vec() {
            self.drop_stale_events(socket, facts);
        }
        self.withdraw_superseded(of, facts);
        if let Some(connection) = self.table.connection_mut(of)
            && let Some(worker) = self.workers.note_choice(to, AdmissionKind::Socket)
        {
            connection.epoch = epoch;
            connection.queue.assign(to);
            worker.queue.connections.insert(of);
            let preferred = connection.preferred_worker.take();
            if let Some(worker) = preferred.and_then(|id| self.workers.get_mut(id)) {
                worker.pending.remove();
                worker.awaited.remove(&of);
            }
            self.forward(of);
        }
    }

    /// Records a worker's name, which is also a placement key. Another worker may have served that
    /// key so far. Closes the connections there, so that their clients come to the worker that now
    /// has the key.
    pub(crate) fn name_worker(&mut self, agent: u64, name: u64) {
        let key_of = |number| self.table.connection(number)?.placement_key();
        for worker in self.workers.iter_mut() {
            if worker.agent == agent {
                worker.name = Some(name);
            } else if worker.name.is_some_and(|other| other != name) {
                let moved = worker.queue.connections.iter().filter(|it| key_of(**it) == Some(name));
                self.actions.extend(moved.map(|it| Action::Close(*it, ServerCause::WorkerClosed)));
            }
        }
    }

    /// Passes an item to the worker of a connection, or buffers it.
    pub(crate) fn push(&mut self, number: ConnectionNumber, item: Item) {
        let Some(connection) = self.table.connection_mut(number) else { return };
        connection.queue.push(item);
        self.forward(number);
    }

    pub(crate) fn push_for(&mut self, socket: SocketNumber, item: Item) {
        let Some(socket) = self.table.socket(socket) else { return };
        self.push(socket.connection(), item);
    }

    /// Queues an item that belongs to no connection.
    pub(crate) fn push_to(&mut self, id: WorkerId, item: Item) {
        let Some(worker) = self.workers.get_mut(id) else { return };
        worker.push(None, item, &mut self.actions);
    }

    /// Passes on the buffered items that the worker may get now. Then applies backpressure.
    pub(super) fn forward(&mut self, number: ConnectionNumber) {
        let Some((queue, sockets)) = self.table.queue_and_sockets(number) else { return };
        let worker = queue.worker().and_then(|worker| self.workers.get_mut(worker));
        let mut is_worker_full = false;
        if let Some(worker) = worker.filter(|worker| !worker.queue.is_draining()) {
            while let Some(item) = queue.pop(|socket| sockets.get_mut(socket)?.announce(socket)) {
                worker.push(Some(number), item, &mut self.actions);
            }
            is_worker_full = worker.queue.is_full(&self.config);
            if is_worker_full {
                worker.queue.paused.insert(number);
                worker.waits.was_full = true;
            }
        }
        // With placement by namespace, another queue of the client may have ended its pause.
        if queue.update_pause(is_worker_full, &self.config) || queue.is_paused() {
            self.actions.push(Action::Pause(number, queue.is_paused()));
        }
    }

    /// Reads the clients of a worker again, and gives it new ones, if its queue has room.
    pub(crate) fn resume_clients(&mut self, id: WorkerId, facts: &dyn Facts) {
        if let Some(worker) = self.workers.get_mut(id).filter(|it| !it.queue.is_full(&self.config))
        {
            take(&mut worker.queue.paused).into_iter().for_each(|number| self.forward(number));
            self.assign_waiting(facts);
        }
    }

    /// The number of events that no worker has got yet.
    pub(crate) fn unsent_events(&self) -> usize {
        let buffered = self.table.queues().flat_map(|queue| queue.buffered());
        let queued = self.workers.iter().flat_map(|worker| worker.queue.unsent());
        buffered.chain(queued).filter(|item| matches!(item, Item::Event { .. })).count()
    }

    /// Takes the next item for `batch`. If it becomes a frame, the caller must call `note_sent`.
    pub(crate) fn next_item(&mut self, id: WorkerId, batch: &mut FrameBatch) -> Option<QueuedItem> {
        let Worker { queue, suspension, .. } = self.workers.get_mut(id)?;
        if *suspension != Suspension::None {
            let is_new = replace(suspension, Suspension::Confirmed) == Suspension::Unconfirmed;
            batch.updates.extend(is_new.then_some(AgentUpdate::Drained));
            return None;
        }
        let is_full = batch.frames.bytes() >= BATCH_BYTES || batch.updates.len() >= BATCH_UPDATES;
        // A possible poison message has a batch of its own.
        let losses = batch.losses + losses_of(queue.unsent().next()?, &self.table);
        if is_full || (batch.frames.count > 0 && losses > 0) {
            self.actions.push(Action::WakeWorker(id));
            return None;
        }
        queue.pop_unsent(&self.config)
    }

    /// Prepares the socket of an item whose frame is written next.
    pub(crate) fn prepare(&mut self, id: WorkerId, item: &Item) -> Option<()> {
        match *item {
            Item::Rooms(socket) => self.table.socket_mut(socket)?.has_stale_rooms = false,
            Item::Session(socket) => self.table.socket_mut(socket)?.has_stale_session = false,
            Item::Connect(socket, stage, _) => {
                self.table.socket_mut(socket)?.connect_sent_at = Some(self.checked_at);
                let &Worker { agent, abilities, .. } = self.workers.get(id)?;
                self.act(socket, SocketStep::SetWorker(agent));
                if stage == Stage::Admitting {
                    self.act(socket, SocketStep::SetRecoverable(!abilities.kept_adapter));
                    if abilities.separate_sessions {
                        self.act(socket, SocketStep::SeparateSession);
                    }
                } else if abilities.kept_adapter {
                    self.close_for_kept_adapter(socket);
                }
            }
            _ => {}
        }
        Some(())
    }

    /// Keeps the item of the batch's last frame until the worker has handled it.
    pub(crate) fn note_sent(&mut self, id: WorkerId, sent: QueuedItem, batch: &mut FrameBatch) {
        let Some(worker) = self.workers.get_mut(id) else { return };
        batch.losses = losses_of(&sent.1, &self.table);
        worker.queue.push_sent(sent.0, sent.1);
    }
}
