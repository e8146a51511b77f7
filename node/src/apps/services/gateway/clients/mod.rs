//! The router: gives each connection of this node to a worker.
//!
//! Everything that happens to a connection is an [`Item`]. A connection holds its items until it
//! has a worker. Then each item stays in the worker's queue until the worker has handled it. If
//! the worker leaves, its items return to their connections.
//!
//! `routing/` makes the decisions. The [`Router`] applies them to sockets, and wakes the agents.
//! This file tells it what happens to clients: connects, events, changes of rooms, and ends.
//! `router_workers.rs` has its methods for workers. The other files call it for the gateway.

mod assignment;
mod awaited_ends;
mod dropped_events;
mod end_signals;
mod item_writer;
mod moving_workers;
mod outbox_reports;
mod outbox_watches;
mod placing;
mod planned_closes;
mod presence_workers;
mod recovery_checks;
mod remote_workers;
mod router_workers;
mod routing;
mod server_hooks;
mod suspects;
mod unanswered;
mod unreached_workers;
mod waits;
mod worker_namespaces;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Weak};

use bytestring::ByteString;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use super::config::GatewayConfig;
use super::placement::Placement;
use super::protocol::{Abilities, ConnectionNumber, SLOTS, SocketNumber, UNWANTED_ACK};
use super::{FastMap, Gateway};
use crate::adapter::{AckDiversion, Activity, OutboxSize, Phase};
use crate::metrics::{DROPS_EVENT_ENDED, NodeGauges};
use crate::server::{Ack, Conn, ConnectError, Reason, Socket};
use crate::socketio::Payload;
use crate::state::SocketId;
use outbox_watches::{DrainSignal, OutboxWatches};
use routing::{
    BucketCounts, ConnectPhase, ConnectionQueue, Doubts, Evidence, Hold, Item, Login, Logins,
    NeededFrame, PresenceChoice, SocketProgress, Suspicion, WaitingConnections, WorkerQueue,
    WorkerWaits,
};
use unanswered::Unanswered;

pub(super) use end_signals::AwaitedEnds;
pub(super) use remote_workers::RemoteWorkers;
pub(super) use routing::{Chooser, WorkerChoice, WorkerId, WorkerQuestion};
pub(super) use server_hooks::add_parent;
pub(crate) use worker_namespaces::WorkerNamespaces;

/// A worker gets the id of an ack plus one, because 0 means "no ack". This number must be exact in
/// JavaScript.
const MAX_ACK_ID: u64 = (1 << 53) - 2;

/// Passes the verdict of a worker to the node's middleware. Dropping it refuses the client.
type VerdictSender = oneshot::Sender<Result<(), ConnectError>>;

/// The connections and sockets of this node by their numbers, and the workers of the cluster.
pub(super) struct Router {
    /// For the tasks that the router starts.
    gateway: Weak<Gateway>,
    config: Arc<GatewayConfig>,
    last_number: u64,
    workers: BTreeMap<WorkerId, Worker>,
    /// Notified when a worker may have become able to take clients.
    worker_available: Arc<Notify>,
    /// An entry stays until a worker has handled its end. So does an entry of `sockets`.
    connections: FastMap<ConnectionNumber, RoutedConnection>,
    sockets: FastMap<SocketNumber, RoutedSocket>,
    waiting: WaitingConnections,
    chooser: Chooser,
    placement: Option<Placement>,
    bucket_counts: BucketCounts,
    /// Wakes the task in `placing.rs`.
    placement_due: Arc<Notify>,
    /// With placement by namespace, a client has a connection here for each of its keys.
    by_sid: FastMap<(ByteString, Option<u64>), ConnectionNumber>,
    /// Whether actions of any worker have ever failed. Otherwise an ack needs no check.
    has_failures: bool,
    /// The time of the last check of waits, which serves as a coarse clock.
    checked_at: Instant,
    doubts: Doubts,
    /// Whether the worker that was removed last had not announced its stop.
    pub(super) has_lost_worker: bool,
    presence: PresenceChoice,
    namespaces: WorkerNamespaces,
    /// The newest socket with each id.
    by_id: FastMap<SocketId, SocketNumber>,
    /// The older sockets, which `by_id` does not have.
    displaced: BTreeSet<(SocketId, SocketNumber)>,
    /// During a recovery, two sockets have the same id. Their claims differ.
    by_claim: FastMap<(SocketId, u64), SocketNumber>,
    /// The task in `outbox_reports.rs` takes these when `drain_signal_added` wakes it.
    new_drain_signals: Vec<DrainSignal>,
    drain_signal_added: Arc<Notify>,
}

struct RoutedConnection {
    conn: Conn,
    /// The hash of its placement key.
    key: Option<u64>,
    /// The epoch of that key at its present worker.
    epoch: Option<u64>,
    sockets: Vec<SocketNumber>,
    queue: ConnectionQueue,
}

struct RoutedSocket {
    socket: Socket,
    connection: ConnectionNumber,
    progress: SocketProgress,
    /// See `AgentUpdate::Socket`.
    claimed_at: u64,
    /// Set while the node's middleware waits for a verdict.
    middleware: Option<VerdictSender>,
    /// Whether an [`Item::Rooms`] for this socket is queued and not yet sent.
    has_stale_rooms: bool,
    /// The same for an [`Item::Session`].
    has_stale_session: bool,
    /// The revision of the session that the worker has.
    session_revision: u64,
    unanswered: Unanswered,
    suspicion: Suspicion,
    /// When its worker got the `connect` frame, until the verdict.
    asked_at: Option<Instant>,
    /// Its rooms when the application disconnected it.
    last_rooms: Option<Box<[ByteString]>>,
    /// Its rooms at any end, for a worker that gets the socket only afterwards.
    rooms_at_end: Option<Box<[ByteString]>>,
}

impl RoutedSocket {
    /// Whether the client has recovered the socket, and no worker has admitted it.
    fn is_held(&self) -> bool {
        self.socket.recipient().is_held()
    }

    /// Whether the client is past its login.
    fn is_admitted(&self) -> bool {
        self.progress.is_decided() && !self.is_held()
    }

    /// Whether the socket counts as connected for its worker. A held one does.
    fn is_connected(&self) -> bool {
        let phase = self.socket.recipient().phase();
        phase == Phase::Connected || (phase == Phase::Provisional && self.socket.recovered())
    }

    /// `None` once the socket has ended, or its connection closes.
    fn outbox_size(&self) -> Option<OutboxSize> {
        let outbox = &self.socket.recipient().outbox;
        // A slow client loses its packets when it is closed, so the size is read first.
        let size = outbox.size();
        (!self.progress.has_ended() && outbox.closing().is_none()).then_some(size)
    }
}

#[derive(Default)]
struct Worker {
    /// The id of its agent.
    agent: u64,
    /// With placement: the hash of its name, once the state of this node has it.
    name: Option<u64>,
    /// When the newest event that the worker has handled was read.
    handled_until: Option<Instant>,
    /// The value of `handled_until` when actions of the worker last failed. The events up to then
    /// get no ack, because it would claim effects that they may not have.
    failed_until: Option<Instant>,
    queue: WorkerQueue,
    abilities: Abilities,
    namespaces: Vec<String>,
    /// Where the answer to each open question goes, by the number of the question.
    questions: FastMap<u64, oneshot::Sender<ByteString>>,
    /// The connections that the worker has closed as planned, until they have ended.
    closing: BTreeSet<ConnectionNumber>,
    /// The worker has sent `drain`, which waits for these connections.
    awaits_closes: bool,
    /// Whether it has sent `drain`. The queue of a lost worker drains too.
    has_announced_stop: bool,
    /// The worker has sent `release`. Its link may stay open until its process exits.
    is_released: bool,
    hold: Hold,
    waits: WorkerWaits,
    /// For each [`Login`].
    logins: [Logins; 2],
    evidence: Evidence,
    /// For the emits that waited for acks when the worker last moved its link.
    ack_diversion: Option<AckDiversion>,
    outbox_watches: OutboxWatches,
    /// Wakes the task that sends the items.
    wake: Arc<Notify>,
}

impl Worker {
    fn push(&mut self, connection: Option<ConnectionNumber>, item: Item) {
        if !self.queue.has_unsent() {
            self.wake.notify_one();
        }
        if let Item::Connect(socket, ..) = item {
            self.logins[Login::Socket as usize].begin(socket.0);
        }
        self.queue.push(connection, item);
    }
}

impl Router {
    pub(super) fn new(
        gateway: Weak<Gateway>,
        config: Arc<GatewayConfig>,
        placement: Option<Placement>,
        chooser: Chooser,
    ) -> Self {
        Self {
            gateway,
            config,
            chooser,
            last_number: 0,
            workers: BTreeMap::new(),
            worker_available: Arc::default(),
            connections: FastMap::default(),
            sockets: FastMap::default(),
            waiting: WaitingConnections::default(),
            placement,
            bucket_counts: BucketCounts::default(),
            placement_due: Arc::default(),
            has_failures: false,
            checked_at: Instant::now(),
            doubts: Doubts::default(),
            has_lost_worker: false,
            presence: PresenceChoice::default(),
            namespaces: WorkerNamespaces::default(),
            by_sid: FastMap::default(),
            by_id: FastMap::default(),
            displaced: BTreeSet::new(),
            by_claim: FastMap::default(),
            new_drain_signals: Vec::new(),
            drain_signal_added: Arc::default(),
        }
    }

    #[cfg(feature = "planted-bugs")]
    pub(super) fn leftovers(&self) -> Vec<(&'static str, usize)> {
        let of_workers = self.workers.values().map(|it| it.questions.len() + it.closing.len());
        vec![
            (
                "entries for a router's sockets",
                self.sockets.len() + self.by_id.len() + self.displaced.len() + self.by_claim.len(),
            ),
            ("entries for connections", self.connections.len() + self.by_sid.len()),
            ("waiting connections", self.waiting.len()),
            ("questions and closes", of_workers.sum()),
        ]
    }

    pub(super) fn gauges(&self) -> NodeGauges {
        let own = self
            .workers
            .values()
            .filter(|worker| !worker.queue.is_remote && !worker.is_released)
            .count();
        let paused = self.connections.values().filter(|connection| connection.queue.is_paused());
        let pending = self.workers.values().map(|worker| worker.queue.pending());
        NodeGauges {
            workers: own as u64,
            remote_workers: (self.worker_count() - own) as u64,
            worker_sockets: self.sockets.len() as u64,
            worker_pending_frames: pending.sum::<usize>() as u64,
            worker_waiting_connections: self.waiting.len() as u64,
            worker_paused_connections: paused.count() as u64,
            ..NodeGauges::default()
        }
    }

    pub(super) fn worker_count(&self) -> usize {
        self.workers.values().filter(|worker| !worker.is_released).count()
    }

    pub(super) fn lacks_workers(&self) -> bool {
        self.worker_count() == 0 && !self.connections.is_empty()
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += SLOTS;
        self.last_number
    }

    /// Passes an item to the worker of a connection, or holds it.
    fn push(&mut self, number: ConnectionNumber, item: Item) {
        let Some(connection) = self.connections.get_mut(&number) else { return };
        connection.queue.push(item);
        self.forward(number);
    }

    /// Passes on the held items that the worker may get now. Then pauses or resumes the client.
    fn forward(&mut self, number: ConnectionNumber) {
        let Some(connection) = self.connections.get_mut(&number) else { return };
        let worker = connection.queue.worker().and_then(|worker| self.workers.get_mut(&worker));
        let mut is_worker_full = false;
        if let Some(worker) = worker.filter(|worker| !worker.queue.is_draining()) {
            while let Some(item) =
                connection.queue.pop(|socket| announce(socket, self.sockets.get_mut(&socket)?))
            {
                worker.push(Some(number), item);
            }
            is_worker_full = worker.queue.is_full(&self.config);
            if is_worker_full {
                worker.queue.paused.insert(number);
                worker.waits.was_full = true;
            }
        }
        // With placement by namespace, another queue of the client may have ended its pause.
        if connection.queue.update_pause(is_worker_full, &self.config)
            || connection.queue.is_paused()
        {
            connection.conn.pause(connection.queue.is_paused());
        }
    }

    fn remove_socket(&mut self, number: SocketNumber) {
        let Some(RoutedSocket { socket, connection, .. }) = self.sockets.remove(&number) else {
            return;
        };
        if self.by_id.get(&socket.id()) == Some(&number) {
            self.by_id.remove(&socket.id());
        } else {
            self.displaced.remove(&(socket.id(), number));
        }
        if let Some(connection) = self.connections.get_mut(&connection) {
            connection.sockets.retain(|other| *other != number);
        }
    }

    fn remove_connection(&mut self, number: ConnectionNumber) {
        let Some(connection) = self.connections.remove(&number) else { return };
        self.bucket_counts.remove(connection.key);
        self.waiting.remove(connection.key, number);
        if let Some(worker) =
            connection.queue.worker().and_then(|worker| self.workers.get_mut(&worker))
        {
            worker.queue.connections.remove(&number);
        }
    }

    /// Adds a socket for which `middleware` awaits a verdict, or else one that is connected.
    /// Returns its number, and that of its connection if the connection is new.
    fn add_socket(
        &mut self,
        socket: &Socket,
        claimed_at: u64,
        middleware: Option<VerdictSender>,
        awaits_end: Option<impl FnOnce(&Self, SocketNumber) -> bool>,
    ) -> (SocketNumber, Option<ConnectionNumber>) {
        let phase = match middleware {
            Some(_) => ConnectPhase::Asking,
            None if socket.recovered() => ConnectPhase::Served,
            None => ConnectPhase::Connected,
        };
        let number = SocketNumber(self.next_number());
        let connection = self.add_to_connection(socket, number);
        let routed = RoutedSocket {
            socket: socket.clone(),
            connection,
            progress: SocketProgress::new(phase),
            claimed_at,
            middleware,
            has_stale_rooms: false,
            has_stale_session: false,
            session_revision: 0,
            unanswered: Unanswered::default(),
            suspicion: Suspicion::default(),
            asked_at: None,
            last_rooms: None,
            rooms_at_end: None,
        };
        self.sockets.insert(number, routed);
        self.by_claim.insert(claim_key(socket), number);
        let is_first = connection == ConnectionNumber(number.0);
        if awaits_end.is_some_and(|must_wait| must_wait(self, number)) {
            // The worker is chosen after the wait, so that its limits pace a storm of recoveries.
            self.push(connection, Item::AwaitEnd(number));
        } else if is_first {
            self.let_wait(connection);
            self.assign_waiting();
        }
        self.push(connection, Item::Announce(number));
        // A recovered socket may be added twice: for the middleware, and again after its claim.
        // Only the second one replaces the previous socket with this id.
        let only_asks_to_recover = socket.recovered() && phase == ConnectPhase::Asking;
        if !only_asks_to_recover && let Some(previous) = self.by_id.insert(socket.id(), number) {
            self.displaced.insert((socket.id(), previous));
            self.inherit_events(previous, number);
        }
        (number, is_first.then_some(connection))
    }

    /// Lists a socket in its connection. The first socket creates the connection.
    fn add_to_connection(&mut self, socket: &Socket, number: SocketNumber) -> ConnectionNumber {
        let (handshake, namespace) = (socket.handshake(), socket.namespace_name());
        let key =
            self.placement.as_ref().and_then(|placement| placement.key_of(namespace, handshake));
        let connection =
            *self.by_sid.entry((handshake.sid.clone(), key)).or_insert(ConnectionNumber(number.0));
        if connection == ConnectionNumber(number.0) {
            self.bucket_counts.add(key);
        }
        let routed = self.connections.entry(connection).or_insert_with(|| RoutedConnection {
            conn: socket.conn(),
            key,
            epoch: None,
            sockets: Vec::new(),
            queue: ConnectionQueue::default(),
        });
        // The server runs no disconnect handler for a socket that leaves before it is connected.
        // So the router may still have an earlier socket in this namespace, and must end it here.
        let is_replaced = |other: &SocketNumber| {
            self.sockets.get(other).is_some_and(|other| {
                !other.progress.has_ended()
                    && other.socket.namespace_name() == socket.namespace_name()
            })
        };
        let replaced = routed.sockets.iter().copied().find(is_replaced);
        routed.sockets.push(number);
        if let Some(replaced) = replaced {
            self.handle_disconnected(replaced, Reason::CLIENT);
        }
        connection
    }

    /// Moves the held events of an ended socket to the socket that recovers it, if no worker knows
    /// the old socket. Otherwise the next worker would get two sockets with one id.
    fn inherit_events(&mut self, previous: SocketNumber, number: SocketNumber) {
        let Some(old) = self.sockets.get(&previous) else { return };
        if !old.progress.has_ended() || old.progress.is_announced() {
            return;
        }
        for item in self.withdraw_socket(previous) {
            if let Item::Event { payload, ack, read_at, losses, .. } = item {
                let ack = if ack == 0 { 0 } else { UNWANTED_ACK };
                let event = Item::Event { socket: number, payload, ack, read_at, losses };
                self.push_for(number, event);
            }
        }
    }

    /// Removes the ended sockets of a waiting connection that live on in another connection, unless
    /// they have events left. The next worker would run `disconnect` for a connected client.
    fn withdraw_superseded(&mut self, number: ConnectionNumber) {
        let Some(connection) = self.connections.get(&number) else { return };
        let is_needless = |socket: &SocketNumber| {
            self.sockets.get(socket).is_some_and(|routed| {
                routed.progress.has_ended()
                    && !connection.queue.has_events_of(*socket)
                    && is_superseded(&routed.socket)
            })
        };
        for socket in connection.sockets.iter().copied().filter(is_needless).collect::<Vec<_>>() {
            self.withdraw_socket(socket);
        }
    }

    /// Removes a socket that its worker does not know, and returns its held items.
    fn withdraw_socket(&mut self, number: SocketNumber) -> VecDeque<Item> {
        let Some(owner) = self.sockets.get(&number).map(|socket| socket.connection) else {
            return VecDeque::new();
        };
        self.remove_socket(number);
        let Some(connection) = self.connections.get_mut(&owner) else { return VecDeque::new() };
        let own = connection.queue.withdraw(number);
        self.forward(owner);
        self.remove_if_unknown(owner);
        own
    }

    /// Removes a closed connection that has neither a worker nor sockets. No worker knows this
    /// connection, so none needs its `closed` frame.
    fn remove_if_unknown(&mut self, number: ConnectionNumber) {
        let Some(connection) = self.connections.get(&number) else { return };
        if connection.queue.is_closed_without_worker() && connection.sockets.is_empty() {
            self.remove_connection(number);
        }
    }

    fn number_of(&self, socket: &Socket) -> Option<SocketNumber> {
        self.by_claim.get(&claim_key(socket)).copied()
    }

    fn lacks_worker(&self, socket: SocketNumber) -> bool {
        self.worker_of(socket).is_none()
    }

    fn worker_of(&self, socket: SocketNumber) -> Option<WorkerId> {
        self.connections.get(&self.sockets.get(&socket)?.connection)?.queue.worker()
    }

    fn push_for(&mut self, socket: SocketNumber, item: Item) {
        if let Some(socket) = self.sockets.get(&socket) {
            self.push(socket.connection, item);
        }
    }

    fn handle_connected(&mut self, number: SocketNumber) {
        if let Some(socket) = self.sockets.get_mut(&number) {
            socket.progress.handle_connected();
            socket.middleware = None;
        }
        self.push_for(number, Item::Announce(number));
        self.report_session(number);
    }

    fn handle_session(&mut self, id: SocketId) {
        if let Some(&number) = self.by_id.get(&id) {
            self.report_session(number);
        }
    }

    fn report_session(&mut self, number: SocketNumber) {
        // The `connect` frame of a socket has its session.
        if let Some(socket) = self.sockets.get_mut(&number)
            && socket.progress.is_announced()
            && !std::mem::replace(&mut socket.has_stale_session, true)
        {
            self.push_for(number, Item::Session(number));
        }
    }

    fn handle_event(
        &mut self,
        socket: &Socket,
        ack_id: Option<u64>,
        payload: Payload,
        read_at: Instant,
    ) {
        let routed = self.number_of(socket).and_then(|it| Some((it, self.sockets.get_mut(&it)?)));
        let Some((number, routed)) = routed else {
            DROPS_EVENT_ENDED.add(1);
            return socket.report(Activity::EventDropped(&payload, "its socket had ended"));
        };
        let ack = ack_id.filter(|id| *id <= MAX_ACK_ID).map_or(0, |id| id + 1);
        if ack != 0 {
            routed.unanswered.add(ack, read_at, Ack::new(socket.clone(), ack_id, None));
        }
        let connection = routed.connection;
        let Some(routed) = self.connections.get_mut(&connection) else { return };
        if routed.queue.worker().is_none() {
            dropped_events::report_no_worker(socket, &payload);
        }
        routed.queue.push(Item::Event { socket: number, payload, ack, read_at, losses: 0 });
        self.forward(connection);
    }

    /// Reports that a socket has joined or left a room, or (`None`) that its rooms may have
    /// changed.
    fn handle_room(&mut self, id: SocketId, change: Option<(ByteString, bool)>) {
        let Some(&number) = self.by_id.get(&id) else { return };
        let Some(socket) = self.sockets.get_mut(&number) else { return };
        // The `connect` frame of a socket has its rooms.
        if !socket.progress.is_announced() || socket.has_stale_rooms || !socket.is_connected() {
            return;
        }
        // Pausing a client does not stop others from changing its rooms. So one `Item::Rooms`
        // replaces all changes during the pause.
        let is_paused =
            self.connections.get(&socket.connection).is_some_and(|own| own.queue.is_paused());
        let item = match change {
            Some((room, is_member)) if !is_paused => Item::Room(number, room, is_member),
            _ => {
                socket.has_stale_rooms = true;
                Item::Rooms(number)
            }
        };
        self.push_for(number, item);
    }

    /// The reports of the last joins and leaves may come too late for [`handle_room`](Self::handle_room).
    fn handle_last_rooms(&mut self, id: SocketId, rooms: Vec<ByteString>) {
        if let Some(socket) = self.by_id.get(&id).and_then(|number| self.sockets.get_mut(number)) {
            socket.last_rooms = Some(rooms.into());
        }
    }

    fn handle_disconnecting(&mut self, socket: &Socket) {
        if let Some(number) = self.number_of(socket)
            && let Some(routed) = self.sockets.get_mut(&number)
        {
            let current = || Some(socket.adapter().rooms_as_called(socket.id()).into());
            routed.rooms_at_end = routed.last_rooms.clone().or_else(current);
        }
    }

    fn handle_disconnected(&mut self, number: SocketNumber, reason: &'static str) {
        let Some(socket) =
            self.sockets.get_mut(&number).filter(|socket| !socket.progress.has_ended())
        else {
            return;
        };
        socket.progress.handle_end();
        socket.middleware = None;
        socket.unanswered = Unanswered::default();
        self.by_claim.remove(&claim_key(&socket.socket));
        if socket.progress.has_ended_unnoticed() {
            self.withdraw_socket(number);
        } else if socket.is_held() {
            self.abandon_check(number);
        }
        self.push_for(number, Item::Disconnected(number, reason));
    }

    fn handle_closed(&mut self, number: ConnectionNumber, reason: &'static str) {
        let Some(connection) = self.connections.get(&number) else { return };
        if self.by_sid.remove(&(connection.conn.id().into(), connection.key)).is_none() {
            return;
        }
        for socket in connection.sockets.clone() {
            self.handle_disconnected(socket, reason);
        }
        self.push(number, Item::Closed(reason));
        self.finish_planned_close(number);
        self.remove_if_unknown(number);
    }
}

/// Turns an [`Item::Announce`] into the item that the present worker needs, if it needs one.
fn announce(number: SocketNumber, routed: &mut RoutedSocket) -> Option<Item> {
    Some(match routed.progress.announce()? {
        NeededFrame::Connect(stage) => {
            Item::Connect(number, stage, handshake_bytes(&routed.socket))
        }
        NeededFrame::Connected => Item::Connected(number),
    })
}

/// Whether the log has given the socket to another connection.
fn is_superseded(socket: &Socket) -> bool {
    socket.adapter().claim_holds_at(socket.recipient()).is_none()
}

fn handshake_bytes(socket: &Socket) -> usize {
    let handshake = socket.handshake();
    let headers = handshake.headers.iter().map(|(name, value)| name.len() + value.len());
    handshake.url.len() + headers.sum::<usize>() + socket.auth_text().map_or(0, |auth| auth.len())
}

fn claim_key(socket: &Socket) -> (SocketId, u64) {
    (socket.id(), socket.recipient().claim)
}
