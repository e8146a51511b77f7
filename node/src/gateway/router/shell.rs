//! Runs the router under the gateway's lock, and performs its actions before the lock is released.

use std::mem::take;
use std::ops::Deref;
use std::sync::{Arc, Weak};

use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;

use super::core::{
    Action, Facts, KeptRequest, Router, SocketDetails, SocketStart, SocketStep, WorkerId,
};
use super::ended_addresses::EndedAddresses;
use super::item_writer::ItemWriter;
use super::socket_handle::{SocketHandle, SocketHandles, VerdictSender};
use super::waiting_questions::WaitingQuestions;
use crate::adapter::{AckDiversion, Cluster};
use crate::gateway::protocol::{
    Abilities, ChannelId, CheckEmit, ConnectionNumber, DropCause, FrameBatch, SocketNumber,
};
use crate::gateway::{FastMap, Gateway};
use crate::protocol::engineio::ServerCause;
use crate::server::{Conn, Socket};
use crate::util::limits::shorten;

/// Wakes the tasks that wait for the router.
#[derive(Default)]
pub(crate) struct Signals {
    pub(super) worker_available: Notify,
    pub(super) placement_due: Notify,
    pub(super) waiting_questions: WaitingQuestions,
    pub(super) outbox_watched: Notify,
    pub(super) end_query_due: Notify,
    pub(super) channel_check_due: Notify,
    /// The workers have ended the sockets of all silent nodes.
    pub(super) outage_settled: Notify,
}

/// An outbox whose drains a worker watches.
pub(super) struct DrainSignal {
    pub(super) worker: WorkerId,
    pub(super) socket: SocketNumber,
    pub(super) drains: watch::Receiver<()>,
    pub(super) end_of_watch: oneshot::Receiver<()>,
}

/// The router, and the real objects behind its numbers. Queries reach the router through `Deref`.
pub(crate) struct RouterShell {
    router: Router,
    gateway: Weak<Gateway>,
    cluster: Arc<Cluster>,
    signals: Arc<Signals>,
    pub(super) sockets: SocketHandles,
    ended_addresses: EndedAddresses,
    pub(super) connections: FastMap<ConnectionNumber, Conn>,
    /// Wakes the task that takes the batches of each worker.
    wakers: FastMap<WorkerId, Arc<Notify>>,
    /// For the emits that waited for acks when their worker last moved its link.
    ack_diversions: FastMap<WorkerId, AckDiversion>,
    /// The task in `outbox_reports.rs` takes these.
    pub(super) new_drain_signals: Vec<DrainSignal>,
    /// The time and the name of the last event that was dropped because it kept crashing workers.
    pub(crate) poison_event: Option<(Instant, String)>,
}

impl Deref for RouterShell {
    type Target = Router;

    fn deref(&self) -> &Router {
        &self.router
    }
}

impl RouterShell {
    pub(crate) fn new(
        router: Router,
        gateway: Weak<Gateway>,
        cluster: Arc<Cluster>,
        signals: Arc<Signals>,
    ) -> Self {
        Self {
            router,
            gateway,
            cluster,
            signals,
            sockets: FastMap::default(),
            ended_addresses: EndedAddresses::default(),
            connections: FastMap::default(),
            wakers: FastMap::default(),
            ack_diversions: FastMap::default(),
            new_drain_signals: Vec::new(),
            poison_event: None,
        }
    }

    #[cfg(feature = "planted-bugs")]
    pub(crate) fn leftovers(&self) -> Vec<(&'static str, usize)> {
        let of_workers = self.workers.iter().map(|it| it.questions.len() + it.closing.len());
        let handles = self.sockets.len() + self.connections.len();
        vec![
            ("entries for a router's clients", self.table.leftovers() + handles),
            ("waiting connections", self.waiting.len()),
            ("questions and closes", of_workers.sum()),
        ]
    }

    pub(crate) fn run<R>(&mut self, decide: impl FnOnce(&mut Router, &dyn Facts) -> R) -> R {
        let result = decide(&mut self.router, &self.sockets);
        self.perform_all();
        result
    }

    fn perform_all(&mut self) {
        while !self.router.actions.is_empty() {
            let mut actions = take(&mut self.router.actions);
            actions.drain(..).for_each(|action| _ = self.perform(action));
            actions.append(&mut self.router.actions);
            self.router.actions = actions;
        }
    }

    fn perform(&mut self, action: Action) -> Option<()> {
        match action {
            Action::Socket(number, SocketStep::ReportUnhandled(event))
                if !self.sockets.contains_key(&number) =>
            {
                // A handler can fail after its client has left.
                let events = &self.cluster.events;
                match event.cause {
                    DropCause::HandlerFailed => {
                        events.handle_late_failure(self.ended_addresses.get(number), &event.name)
                    }
                    DropCause::ConnectionFailed => {
                        events.handle_connect_failure(None, Instant::now())
                    }
                    DropCause::LoginFailed => {}
                    _ => return None,
                }
                self.cluster.observer.tell(|it| it.handle_late_failure(&event.name, &event.detail));
            }
            Action::Socket(number, SocketStep::RefuseEvent(event, cause)) => {
                let name = shorten(&event.event_name().unwrap_or_default()).to_owned();
                self.poison_event = Some((Instant::now(), name));
                self.sockets.get_mut(&number)?.perform(SocketStep::RefuseEvent(event, cause));
            }
            Action::Socket(number, step) => self.sockets.get_mut(&number)?.perform(step),
            Action::EmitFromCheck(worker, socket, emit) => {
                self.emit_from_check(worker, socket, *emit)
            }
            Action::WatchOutbox(worker, socket, end_of_watch) => {
                let drains = self.sockets.get(&socket)?.socket.recipient().outbox.watch_drains();
                self.new_drain_signals.push(DrainSignal { worker, socket, drains, end_of_watch });
                self.signals.outbox_watched.notify_one();
            }
            Action::Pause(number, is_paused) => self.connections.get(&number)?.pause(is_paused),
            Action::Close(number, cause) => self.connections.get(&number)?.close_because(cause),
            Action::CloseLater(number, delay) => {
                let connection = self.connections.get(&number)?.clone();
                self.cluster.spawn(async move {
                    tokio::time::sleep(delay).await;
                    connection.close_because(ServerCause::WorkerHandover);
                });
            }
            Action::SetData(number, text) => self.set_data(number, text.as_deref().map(Arc::from)),
            Action::PatchData(number, base, patch) => {
                let old = self.sockets.get(&number)?.reported_data.as_deref();
                let old = old.filter(|old| crc32fast::hash(old.as_bytes()) == base);
                let text = old.and_then(|old| patch.apply(old, usize::MAX));
                self.set_data(number, text.map(Arc::from));
            }
            Action::ForgetSocket(number) => {
                let address = self.sockets.remove(&number)?.socket.public_address();
                self.ended_addresses.insert(number, address?);
            }
            Action::ForgetConnection(number) => drop(self.connections.remove(&number)),
            Action::ForgetWorker(id) => {
                drop((self.wakers.remove(&id), self.ack_diversions.remove(&id)))
            }
            Action::WakeWorker(id) => self.wakers.entry(id).or_default().notify_one(),
            Action::WakeHandshakes => self.signals.worker_available.notify_waiters(),
            Action::WakePlacement => self.signals.placement_due.notify_one(),
            Action::WakeEndQueries => self.signals.end_query_due.notify_one(),
            Action::WakeChannelCheck => self.signals.channel_check_due.notify_one(),
            Action::Answer(sender, text) => sender.send(text).ok()?,
        }
        Some(())
    }

    /// `None` if the worker has newer data than this node can get.
    fn set_data(&mut self, number: SocketNumber, text: Option<Arc<str>>) {
        let Some(handle) = self.sockets.get_mut(&number) else { return };
        let is_unsaved = text.is_none();
        if let Some(text) = text {
            handle.socket.set_data_text(text.clone());
            handle.reported_data = Some(text);
        }
        let socket = handle.socket.clone();
        self.note_changed_data(number, is_unsaved);
        socket.adapter().note_new_data(socket.recipient(), is_unsaved);
    }

    fn note_changed_data(&self, number: SocketNumber, is_unsaved: bool) {
        if let Some(handle) = self.sockets.get(&number).filter(|it| it.copies_data) {
            handle.socket.note_changed_data(is_unsaved);
        }
    }

    fn emit_from_check(&mut self, worker: WorkerId, socket: SocketNumber, emit: CheckEmit) {
        let CheckEmit { event, request, timeout } = emit;
        let acks = self.sockets.get(&socket).and_then(|SocketHandle { socket, .. }| {
            socket.adapter().emit_from_check(socket.recipient(), event, request != 0)
        });
        let Some((acks, gateway)) = acks.zip(self.gateway.upgrade()) else {
            return self.router.finish_check_emit(worker, request, None);
        };
        self.cluster.spawn(async move {
            let ack = acks.answers(timeout).await.answers.pop();
            gateway.route(|router, _| router.finish_check_emit(worker, request, ack));
        });
    }

    /// Returns the number of the socket, and that of its connection if the connection is new.
    pub(super) fn add_socket(
        &mut self,
        socket: &Socket,
        claimed_at: u64,
        placement_key: Option<u64>,
        start: SocketStart,
        middleware: Option<VerdictSender>,
        copies_data: bool,
    ) -> (SocketNumber, Option<ConnectionNumber>) {
        let handshake = socket.handshake();
        let headers = handshake.headers.iter().map(|(name, value)| name.len() + value.len());
        let auth_bytes = socket.auth_text().map_or(0, |auth| auth.len());
        let details = SocketDetails {
            id: socket.id(),
            claim: socket.recipient().claim,
            claimed_at,
            namespace: socket.adapter().name().clone(),
            is_recovered: socket.recovered(),
            handshake_bytes: handshake.url.len() + headers.sum::<usize>() + auth_bytes,
            preferred_worker: handshake
                .extensions
                .get::<KeptRequest>()
                .map(|request| request.worker),
        };
        let number = SocketNumber(self.router.next_number());
        self.sockets.insert(number, SocketHandle::new(socket.clone(), middleware, copies_data));
        if socket.recovered() {
            // The previous owner may have had newer data than the copy.
            self.note_changed_data(number, false);
        }
        let key = (handshake.sid.clone(), placement_key);
        let connection = self.router.add_socket(number, key, details, start, &self.sockets);
        self.connections.extend(connection.map(|number| (number, socket.conn())));
        self.perform_all();
        (number, connection)
    }

    /// Adds a worker, or gives a suspended worker that `has_moved` to its new agent. The caller
    /// must call [`next_batch`](Self::next_batch) each time the `Notify` wakes it.
    pub(crate) fn link_worker(
        &mut self,
        ChannelId { node, agent, slot }: ChannelId,
        abilities: Abilities,
        has_moved: bool,
    ) -> Option<(WorkerId, Arc<Notify>)> {
        let id = if has_moved {
            let id = self.router.resume(agent, slot, node == self.cluster.raft().node_id())?;
            self.ack_diversions.get(&id).inspect(|diversion| diversion.redirect(node));
            // The old agent learns of the move, and the new one gets its own waker.
            self.wakers.remove(&id).inspect(|old| old.notify_one());
            self.run(|router, facts| router.set_reachable(id, true, facts));
            id
        } else {
            self.run(|router, facts| router.add_worker(agent, slot, abilities, facts))
        };
        Some((id, self.wakers.entry(id).or_default().clone()))
    }

    /// Keeps the frames for a worker, and the acks for its emits with these keys, for its next agent.
    pub(crate) fn suspend_worker(&mut self, id: WorkerId, ack_keys: Vec<u64>) {
        match self.workers.get(id).filter(|_| !ack_keys.is_empty()) {
            Some(_) => self.ack_diversions.insert(id, self.cluster.park_acks(ack_keys)),
            None => self.ack_diversions.remove(&id),
        };
        self.run(|router, _| router.suspend_worker(id));
    }

    /// Writes the items that the worker may get now.
    pub(crate) fn next_batch(&mut self, id: WorkerId) -> FrameBatch {
        let mut batch = FrameBatch::default();
        let Some(slot) = self.workers.get(id).map(|it| it.queue.slot) else { return batch };
        while let Some(next) = self.router.next_item(id, &mut batch) {
            let (connection, item) = &next;
            self.run(|router, _| router.prepare(id, item));
            let before = batch.frames.count;
            let Self { router, sockets, .. } = self;
            ItemWriter { batch: &mut batch, id, slot, router, sockets }.write(*connection, item);
            if batch.frames.count > before {
                router.note_sent(id, next, &mut batch);
            }
        }
        self.run(|router, facts| {
            // Items without a frame have left the queue, and no `done` will come for them.
            if !router.workers.is_suspended(id) {
                router.resume_clients(id, facts);
            }
        });
        batch
    }
}
