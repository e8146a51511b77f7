//! The router: gives each connection of this node to a worker.
//!
//! Everything that happens to a connection is an [`Item`]. A connection holds its items until it
//! has a worker. Then each item stays in the worker's queue until the worker has handled it. If
//! the worker leaves, its items return to their connections.
//!
//! `routing/` makes the decisions. The [`Router`] applies them to sockets, and wakes the agents.

mod client_events;
mod handover;
mod next_batch;
mod placing;
mod remote_workers;
mod routing;
mod server_hooks;
mod unanswered;
mod worker_replies;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytestring::ByteString;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use super::config::GatewayConfig;
use super::fast_map::FastMap;
use super::placement::Placement;
use super::protocol::{ConnectionNumber, SLOTS, SocketNumber};
use crate::metrics::Gauges;
use crate::server::{Conn, ConnectError, Socket};
use crate::state::SocketId;
use routing::{ConnectionQueue, Item, NeededFrame, SocketProgress, WorkerQueue};
use unanswered::Unanswered;

pub(super) use remote_workers::RemoteWorkers;
pub(super) use routing::{WorkerId, WorkerQuestion};
pub(super) use server_hooks::add_parent;

/// Passes the verdict of a worker to the node's middleware. Dropping it refuses the client.
type VerdictSender = oneshot::Sender<Result<(), ConnectError>>;

/// The connections and sockets of this node by their numbers, and the workers of the cluster.
pub(super) struct Router {
    config: Arc<GatewayConfig>,
    last_number: u64,
    workers: BTreeMap<WorkerId, Worker>,
    /// Notified when a worker may have become able to take clients.
    worker_available: Arc<Notify>,
    /// An entry stays until a worker has handled its end. So does an entry of `sockets`.
    connections: FastMap<ConnectionNumber, RoutedConnection>,
    sockets: FastMap<SocketNumber, RoutedSocket>,
    /// An index of the connections without a worker and without a key, the oldest first.
    waiting: BTreeSet<ConnectionNumber>,
    placement: Option<Placement>,
    /// The connections that wait for the worker of their key.
    unplaced: BTreeSet<(u64, ConnectionNumber)>,
    /// Wakes the task in `placing.rs`.
    placement_due: Arc<Notify>,
    /// With placement by namespace, a client has a connection here for each of its keys.
    by_sid: FastMap<(ByteString, Option<u64>), ConnectionNumber>,
    /// Whether actions of any worker have ever failed. Otherwise an ack needs no check.
    has_failures: bool,
    /// The newest socket with each id.
    by_id: FastMap<SocketId, SocketNumber>,
    /// During a recovery, two sockets have the same id. Their claims differ.
    by_claim: FastMap<(SocketId, u64), SocketNumber>,
}

struct RoutedConnection {
    conn: Conn,
    /// The hash of its placement key.
    key: Option<u64>,
    sockets: Vec<SocketNumber>,
    queue: ConnectionQueue,
}

struct RoutedSocket {
    socket: Socket,
    connection: ConnectionNumber,
    progress: SocketProgress,
    /// Set while the node's middleware waits for a verdict.
    middleware: Option<VerdictSender>,
    /// Whether an [`Item::Rooms`] for this socket is queued and not yet sent.
    has_stale_rooms: bool,
    /// The same for an [`Item::Session`].
    has_stale_session: bool,
    /// The revision of the session that the worker has.
    session_revision: u64,
    unanswered: Unanswered,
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
    /// Whether the worker wants to check each handshake: `allow_request` in its hello.
    checks_requests: bool,
    /// Where the answer to each open question goes, by the number of the question.
    questions: FastMap<u64, oneshot::Sender<ByteString>>,
    /// Wakes the task that sends the items.
    wake: Arc<Notify>,
}

impl Worker {
    fn push(&mut self, connection: Option<ConnectionNumber>, item: Item) {
        if !self.queue.has_unsent() {
            self.wake.notify_one();
        }
        self.queue.push(connection, item);
    }
}

impl Router {
    pub(super) fn new(config: Arc<GatewayConfig>, placement: Option<Placement>) -> Self {
        Self {
            config,
            last_number: 0,
            workers: BTreeMap::new(),
            worker_available: Arc::default(),
            connections: FastMap::default(),
            sockets: FastMap::default(),
            waiting: BTreeSet::new(),
            placement,
            unplaced: BTreeSet::new(),
            placement_due: Arc::default(),
            has_failures: false,
            by_sid: FastMap::default(),
            by_id: FastMap::default(),
            by_claim: FastMap::default(),
        }
    }

    pub(super) fn gauges(&self) -> Gauges {
        let own = self.workers.values().filter(|worker| !worker.queue.is_remote()).count();
        let paused = self.connections.values().filter(|connection| connection.queue.is_paused());
        let pending = self.workers.values().map(|worker| worker.queue.pending());
        Gauges {
            workers: own as u64,
            remote_workers: (self.workers.len() - own) as u64,
            worker_sockets: self.sockets.len() as u64,
            worker_pending_frames: pending.sum::<usize>() as u64,
            worker_waiting_connections: (self.waiting.len() + self.unplaced.len()) as u64,
            worker_paused_connections: paused.count() as u64,
            ..Gauges::default()
        }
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
        }
        if let Some(connection) = self.connections.get_mut(&connection) {
            connection.sockets.retain(|other| *other != number);
        }
    }

    fn remove_connection(&mut self, number: ConnectionNumber) {
        let Some(connection) = self.connections.remove(&number) else { return };
        match connection.key {
            Some(key) => self.unplaced.remove(&(key, number)),
            None => self.waiting.remove(&number),
        };
        if let Some(worker) =
            connection.queue.worker().and_then(|worker| self.workers.get_mut(&worker))
        {
            worker.queue.connections.remove(&number);
        }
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

fn handshake_bytes(socket: &Socket) -> usize {
    let handshake = socket.handshake();
    let headers = handshake.headers.iter().map(|(name, value)| name.len() + value.len());
    handshake.url.len() + headers.sum::<usize>() + socket.auth_text().map_or(0, |auth| auth.len())
}

fn claim_key(socket: &Socket) -> (SocketId, u64) {
    (socket.id(), socket.recipient().claim)
}
