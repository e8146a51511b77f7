//! The workers of the cluster as one router knows them, and which of them gets a new client.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytestring::ByteString;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::admissions::Admissions;
use super::choice::{Candidate, PresenceChoice};
use super::crashes::LossReport;
use super::kept_requests::PendingConnections;
use super::outbox_watches::OutboxWatches;
use super::worker_queue::WorkerQueue;
use super::worker_waits::WorkerWaits;
use super::{Action, AdmissionKind, Chooser, Item, SocketTable, Suspension, WorkerId};
use crate::gateway::protocol::{Abilities, ConnectionNumber, SocketNumber};
use crate::gateway::{FastMap, GatewayConfig};

#[derive(Default)]
pub(crate) struct Worker {
    pub(crate) id: WorkerId,
    /// The id of its agent.
    pub(crate) agent: u64,
    /// With placement: the hash of its name, once the state of this node has it.
    pub(crate) name: Option<u64>,
    /// When the newest event that the worker has handled was read.
    pub(super) handled_until: Option<Instant>,
    /// The value of `handled_until` when actions of the worker last failed. The events up to then
    /// get no ack, because it would claim effects that they may not have.
    pub(super) failed_until: Option<Instant>,
    pub(crate) queue: WorkerQueue,
    pub(crate) abilities: Abilities,
    pub(super) namespaces: Vec<String>,
    /// Where the answer to each open question goes, by the number of the question.
    pub(crate) questions: FastMap<u64, oneshot::Sender<ByteString>>,
    /// The connections that the worker has closed as planned, until they have ended.
    pub(crate) closing: BTreeSet<ConnectionNumber>,
    /// The worker has sent `drain`, which waits for these connections.
    pub(super) awaits_closes: bool,
    /// The worker has sent `release`. Its link may stay open until its process exits.
    pub(crate) is_released: bool,
    /// See [`Worker::keep_from_clients`].
    pub(super) only_gets_server_events: bool,
    pub(super) suspension: Suspension,
    pub(crate) waits: WorkerWaits,
    /// For each [`AdmissionKind`].
    pub(crate) admissions: [Admissions; 2],
    pub(super) pending: PendingConnections,
    /// The connections with a placement key whose requests it keeps, while they wait for a worker.
    pub(super) awaited: BTreeSet<ConnectionNumber>,
    pub(crate) loss: LossReport,
    pub(crate) outbox_watches: OutboxWatches,
}

impl Worker {
    /// For a worker that only emits. It counts as one that has released its clients, but it still
    /// gets server-side events until it stops.
    pub(super) fn keep_from_clients(&mut self) {
        self.queue.start_draining();
        self.is_released = true;
        self.only_gets_server_events = true;
    }

    fn sockets(&self) -> &Admissions {
        &self.admissions[AdmissionKind::Socket as usize]
    }

    /// The kept requests, and the open checks that may become such. Before the first accepted
    /// handshake, it is unknown whether the worker keeps requests.
    fn expected_connections(&self, kind: AdmissionKind) -> usize {
        let checks = &self.admissions[AdmissionKind::Handshake as usize];
        let may_keep = matches!(kind, AdmissionKind::Handshake) && !checks.has_accepted();
        if self.pending.is_used() || may_keep {
            self.pending.count() + checks.open_count()
        } else {
            0
        }
    }

    /// Admitted clients come first. Otherwise new handshakes would take all room before the task
    /// that places connections runs.
    pub(super) fn has_room_for_request(&self) -> bool {
        self.queue.room_for_requests() > self.awaited.len()
    }

    fn is_stuck(&self) -> bool {
        !self.has_room_for_request() && self.admissions.iter().any(Admissions::has_failed)
    }

    /// Whether a client would wait in vain, or the worker's first client still awaits its verdict.
    fn is_doubtful(&self) -> bool {
        let sockets = self.sockets();
        let open = sockets.open_count() + self.expected_connections(AdmissionKind::Handshake);
        sockets.is_hung() || (!sockets.has_accepted() && open > 0)
    }

    pub(super) fn push(&mut self, of: Option<ConnectionNumber>, item: Item, out: &mut Vec<Action>) {
        if !self.queue.has_unsent() {
            out.push(Action::WakeWorker(self.id));
        }
        if let Item::Connect(socket, ..) = item {
            self.admissions[AdmissionKind::Socket as usize].begin(socket.0);
        }
        self.queue.push(of, item);
    }
}

/// The namespaces that clients can enter through workers. The HTTP API keeps a restricted key
/// within its own. While no worker is connected, the last value stays.
#[derive(Clone, Default, PartialEq)]
pub(crate) enum WorkerNamespaces {
    /// This node has not seen a worker yet.
    #[default]
    Unknown,
    Only(Arc<BTreeSet<String>>),
    Any,
}

pub(crate) struct WorkerPool {
    workers: BTreeMap<WorkerId, Worker>,
    config: Arc<GatewayConfig>,
    chooser: Chooser,
    pub(crate) presence: PresenceChoice,
    pub(crate) namespaces: WorkerNamespaces,
}

impl WorkerPool {
    pub(super) fn new(config: Arc<GatewayConfig>, chooser: Chooser) -> Self {
        let (workers, presence, namespaces) = Default::default();
        Self { workers, config, chooser, presence, namespaces }
    }

    pub(super) fn insert(&mut self, worker: Worker) {
        self.workers.insert(worker.id, worker);
    }

    pub(super) fn remove(&mut self, id: WorkerId) {
        self.workers.remove(&id);
        self.collect_namespaces();
    }

    pub(crate) fn get(&self, id: WorkerId) -> Option<&Worker> {
        self.workers.get(&id)
    }

    pub(crate) fn get_mut(&mut self, id: WorkerId) -> Option<&mut Worker> {
        self.workers.get_mut(&id)
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &Worker> + Clone {
        self.workers.values()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Worker> {
        self.workers.values_mut()
    }

    /// The workers that are not draining, even if they are full or unreachable.
    pub(crate) fn active(&self) -> impl Iterator<Item = &Worker> {
        self.iter().filter(|worker| !worker.queue.is_draining())
    }

    pub(crate) fn recipients_of_server_events(&self) -> impl Iterator<Item = &Worker> {
        self.iter().filter(|it| !it.queue.is_draining() || it.only_gets_server_events)
    }

    pub(crate) fn unreleased(&self) -> impl Iterator<Item = &Worker> {
        self.iter().filter(|worker| !worker.is_released)
    }

    /// How many items the workers have not handled.
    pub(crate) fn pending_items(&self) -> u64 {
        self.iter().map(|worker| worker.queue.pending() as u64).sum()
    }

    /// Whether the agent of this worker is on this node.
    pub(crate) fn is_own(&self, id: WorkerId) -> bool {
        self.get(id).is_some_and(|worker| !worker.queue.is_remote)
    }

    pub(crate) fn is_suspended(&self, id: WorkerId) -> bool {
        self.get(id).is_some_and(|worker| worker.suspension != Suspension::None)
    }

    /// For a worker whose link has ended: whether neither its node nor a move was the cause.
    pub(crate) fn has_ended_link_itself(&self, id: WorkerId) -> bool {
        self.get(id).is_some_and(|it| !it.loss.has_survived && it.suspension == Suspension::None)
    }

    /// Notes how many connections a worker has from other nodes. Returns those from this one.
    pub(crate) fn set_other_connections(&mut self, id: WorkerId, count: usize) -> usize {
        let Some(worker) = self.get_mut(id) else { return 0 };
        worker.queue.other_connections = Some(count);
        worker.queue.connections.len()
    }

    pub(crate) fn set_details(&mut self, id: WorkerId, abilities: Abilities, names: Vec<String>) {
        let Some(worker) = self.get_mut(id) else { return };
        worker.abilities = abilities;
        self.set_namespaces(id, names);
    }

    pub(super) fn set_namespaces(&mut self, id: WorkerId, mut names: Vec<String>) {
        let Some(worker) = self.get_mut(id) else { return };
        // A worker that omits its namespaces may serve any, so the HTTP API must refuse restricted keys.
        if names.is_empty() {
            names.push("*".to_owned());
        }
        worker.namespaces = names;
        self.collect_namespaces();
    }

    fn collect_namespaces(&mut self) {
        let serving = self.iter().filter(|it| !it.abilities.only_emits);
        let names: BTreeSet<_> = serving.flat_map(|it| &it.namespaces).cloned().collect();
        if names.contains("*") {
            self.namespaces = WorkerNamespaces::Any;
        } else if !names.is_empty() {
            self.namespaces = WorkerNamespaces::Only(names.into());
        }
    }

    fn candidates(&self, kind: AdmissionKind) -> impl Iterator<Item = Candidate<'_>> + Clone {
        let open = self.iter().filter(|worker| worker.queue.takes_clients(&self.config));
        open.map(move |it| Candidate {
            id: it.id,
            queue: &it.queue,
            admissions: &it.admissions[kind as usize],
            is_crowded: match kind {
                AdmissionKind::Socket => it.queue.is_crowded(),
                AdmissionKind::Handshake => !it.has_room_for_request(),
            },
            pending: it.expected_connections(kind),
            fails_later: matches!(kind, AdmissionKind::Handshake)
                && it.pending.is_used()
                && it.sockets().is_failing(true),
        })
    }

    fn has_healthy_worker(&self) -> bool {
        self.iter().any(|it| {
            self.is_open(it) && it.sockets().has_accepted() && !it.sockets().is_failing(true)
        })
    }

    fn is_open(&self, worker: &Worker) -> bool {
        worker.queue.takes_clients(&self.config) && !worker.queue.is_leaving
    }

    /// Whether a worker gets the connection whose request it keeps. Refusals and a full queue are
    /// no obstacle: they counted when the worker was chosen for the check. Another worker would have to
    /// run the application's checks again.
    pub(super) fn takes_checked_client(&self, id: WorkerId) -> bool {
        self.get(id).is_some_and(|it| {
            it.queue.stays() && !(it.sockets().is_hung() && self.has_healthy_worker())
        })
    }

    /// If workers keep requests, this also chooses the serving worker. So it avoids those that would
    /// not get a connection now.
    fn choose_for_check(&self, now: Instant) -> Option<WorkerId> {
        let is_strict = self.iter().any(|it| it.pending.is_used()) && self.has_healthy_worker();
        let all = self.candidates(AdmissionKind::Handshake);
        let fit = all
            .filter(|it| !is_strict || !self.workers[&it.id].is_doubtful())
            // All requests would wait for room at this worker.
            .filter(|it| !self.workers[&it.id].is_stuck());
        self.chooser.choose(fit, AdmissionKind::Handshake, now)
    }

    /// A full worker is never chosen, so that its queue stays bounded.
    pub(crate) fn choose(&self, kind: AdmissionKind, now: Instant) -> Option<WorkerId> {
        self.chooser.choose(self.candidates(kind), kind, now)
    }

    /// Chooses among the workers that owe no first verdict.
    pub(super) fn choose_proven(&self, now: Instant) -> Option<WorkerId> {
        let all = self.candidates(AdmissionKind::Socket);
        let proven = all.filter(|worker| !worker.admissions.awaits_first_verdict());
        self.chooser.choose(proven, AdmissionKind::Socket, now)
    }

    /// The worker for a question: the chosen one, or else the full one with the shortest queue.
    pub(crate) fn available(&self, now: Instant) -> Option<WorkerId> {
        self.choose_for_check(now).or_else(|| {
            let available = self.iter().filter(|worker| worker.queue.is_available());
            available.min_by_key(|worker| worker.queue.pending()).map(|worker| worker.id)
        })
    }

    /// The worker of this agent, unless it stops, moves its link or is out of reach.
    pub(crate) fn staying(&self, agent: u64) -> Option<WorkerId> {
        self.iter().find(|it| it.agent == agent && it.queue.stays()).map(|it| it.id)
    }

    /// With an `agent`, only its worker can be chosen.
    pub(crate) fn choose_for_presence(&mut self, agent: Option<u64>) -> Option<WorkerId> {
        let allowed = self.active().filter(|worker| agent.is_none_or(|only| worker.agent == only));
        let allowed: Vec<_> = allowed.map(|worker| worker.id).collect();
        self.presence.choose(&allowed)
    }

    /// Counts a choice of this worker, and returns the worker.
    pub(super) fn note_choice(&mut self, id: WorkerId, kind: AdmissionKind) -> Option<&mut Worker> {
        let worker = self.workers.get_mut(&id)?;
        self.chooser.note_choice(&mut worker.admissions, kind);
        Some(worker)
    }

    /// Whether this worker gets no further connection before its first verdict.
    pub(super) fn is_half_open(&self, id: WorkerId) -> bool {
        self.chooser.is_half_open(id, self.candidates(AdmissionKind::Socket))
    }

    pub(super) fn is_crowded(&self, id: WorkerId) -> bool {
        self.get(id).is_some_and(|it| it.queue.is_crowded())
    }

    pub(super) fn takes_next_client(&self, id: WorkerId) -> bool {
        self.get(id)
            .is_some_and(|it| it.queue.takes_clients(&self.config) && !it.queue.is_crowded())
    }

    pub(super) fn check_excess(&mut self, now: Instant) {
        if self.chooser.has_excess(self.candidates(AdmissionKind::Socket)) {
            self.chooser.note_excess(now);
        }
    }

    pub(super) fn handle_second(&mut self, table: &SocketTable, now: Instant) {
        self.check_excess(now);
        for Worker { queue, waits, admissions, questions, pending, .. } in self.workers.values_mut()
        {
            pending.handle_second();
            waits.handle_second(queue.sent().len(), queue.is_full(&self.config));
            let [sockets, handshakes] = admissions;
            sockets.handle_check(|number| table.socket(SocketNumber(number)).is_some());
            handshakes.handle_check(|it| questions.get(&it).is_some_and(|it| !it.is_closed()));
        }
    }
}
