//! The router: gives each connection of this node to a worker.
//!
//! Everything that happens to a connection is an [`Item`]. A connection holds its items until it
//! has a worker. Then each item stays in the worker's queue until the worker has handled it. If the
//! worker leaves, its items return to their connections.

mod client_events;
mod handover;
mod next_batch;
mod remote_workers;
mod server_hooks;
mod unanswered;
mod worker_queue;
mod worker_replies;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytestring::ByteString;
use tokio::sync::{Notify, oneshot};

use super::GatewayConfig;
use super::fast_map::FastMap;
use super::protocol::SLOTS;
use crate::metrics::Gauges;
use crate::server::{Conn, ConnectError, Socket};
use crate::state::SocketId;
use unanswered::Unanswered;
use worker_queue::{Item, Stage, Worker};

pub(super) use remote_workers::RemoteWorkers;
pub(super) use server_hooks::add_parent;
pub(super) use worker_queue::{WorkerId, WorkerQuestion};

/// A new client is refused after this many workers were lost before their verdict. The client may
/// be the cause, and must not crash all workers in turn.
const MAX_LOST_WORKERS: u32 = 2;

/// The connections and sockets of this node by their numbers, and the workers of the cluster.
pub(super) struct Router {
    config: Arc<GatewayConfig>,
    last_number: u64,
    workers: BTreeMap<WorkerId, Worker>,
    /// Notified when a worker may have become able to take clients.
    worker_available: Arc<Notify>,
    /// An entry stays until a worker has handled its end. So does an entry of `sockets`.
    connections: FastMap<u64, RoutedConnection>,
    sockets: FastMap<u64, RoutedSocket>,
    /// The connections without a worker.
    waiting: BTreeSet<u64>,
    by_sid: FastMap<ByteString, u64>,
    /// The newest socket with each id.
    by_id: FastMap<SocketId, u64>,
    /// During a recovery, two sockets have the same id. Their claims differ.
    by_claim: FastMap<(SocketId, u64), u64>,
}

struct RoutedConnection {
    conn: Conn,
    sockets: Vec<u64>,
    worker: Option<WorkerId>,
    /// A connected socket that the worker has not accepted yet. Items are held meanwhile.
    adopting: Option<u64>,
    /// How many periodic checks have found `adopting` still set.
    adopting_checks: u32,
    /// The items that are not yet in the queue of a worker.
    held: VecDeque<Item>,
    held_bytes: usize,
    is_paused: bool,
}

struct RoutedSocket {
    socket: Socket,
    connection: u64,
    progress: Progress,
    /// The stage with which the present worker got the socket.
    announced: Option<Stage>,
    has_ended: bool,
    /// How many workers were lost while they had to give their verdict.
    lost_workers: u32,
    /// Whether an [`Item::Rooms`] waits.
    has_stale_rooms: bool,
    unanswered: Unanswered,
}

/// How far a socket has come, with any worker.
enum Progress {
    /// The node's middleware waits for the verdict of a worker.
    Asking(oneshot::Sender<Result<(), ConnectError>>),
    /// The verdict is given, and the socket is not connected.
    Decided,
    Connected,
    /// A worker has run its `connection` handlers.
    Served,
}

impl Router {
    pub(super) fn new(config: Arc<GatewayConfig>) -> Self {
        Self {
            config,
            last_number: 0,
            workers: BTreeMap::new(),
            worker_available: Arc::default(),
            connections: FastMap::default(),
            sockets: FastMap::default(),
            waiting: BTreeSet::new(),
            by_sid: FastMap::default(),
            by_id: FastMap::default(),
            by_claim: FastMap::default(),
        }
    }

    pub(super) fn gauges(&self) -> Gauges {
        let own = self.workers.values().filter(|worker| !worker.is_remote()).count();
        let paused = self.connections.values().filter(|connection| connection.is_paused);
        Gauges {
            workers: own as u64,
            remote_workers: (self.workers.len() - own) as u64,
            worker_sockets: self.sockets.len() as u64,
            worker_pending_frames: self.workers.values().map(Worker::pending).sum::<usize>() as u64,
            worker_waiting_connections: self.waiting.len() as u64,
            worker_paused_connections: paused.count() as u64,
            ..Gauges::default()
        }
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += SLOTS;
        self.last_number
    }

    /// Passes an item to the worker of a connection, or holds it.
    fn push(&mut self, number: u64, item: Item) {
        let Some(connection) = self.connections.get_mut(&number) else { return };
        connection.held_bytes += item.bytes();
        connection.held.push_back(item);
        self.forward(number);
    }

    /// Passes on the held items that the worker may get now. Then pauses or resumes the client.
    fn forward(&mut self, number: u64) {
        let Some(connection) = self.connections.get_mut(&number) else { return };
        let worker = connection.worker.and_then(|worker| self.workers.get_mut(&worker));
        let mut is_full = false;
        if let Some(worker) = worker.filter(|worker| !worker.is_draining) {
            while connection.adopting.is_none()
                && let Some(item) = connection.held.pop_front()
            {
                connection.held_bytes -= item.bytes();
                let Some(item) = announce(item, &mut self.sockets) else { continue };
                if let Item::Connect(socket, Stage::Connected | Stage::Recovered, _) = item {
                    connection.adopting = Some(socket);
                    connection.adopting_checks = 0;
                }
                worker.push(Some(number), item);
            }
            is_full = worker.is_full(&self.config);
            if is_full {
                worker.paused.insert(number);
            }
        }
        is_full |= connection.held.len() >= self.config.max_waiting_events
            || connection.held_bytes >= self.config.max_waiting_bytes;
        if std::mem::replace(&mut connection.is_paused, is_full) != is_full {
            connection.conn.pause(is_full);
        }
    }

    fn remove_socket(&mut self, number: u64) {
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

    fn remove_connection(&mut self, number: u64) {
        let Some(connection) = self.connections.remove(&number) else { return };
        self.waiting.remove(&number);
        if let Some(worker) = connection.worker.and_then(|worker| self.workers.get_mut(&worker)) {
            worker.connections.remove(&number);
        }
    }
}

/// Turns an [`Item::Announce`] into the item that the present worker needs, if it needs one.
fn announce(item: Item, sockets: &mut FastMap<u64, RoutedSocket>) -> Option<Item> {
    let Item::Announce(number) = item else { return Some(item) };
    let socket = sockets.get_mut(&number)?;
    let stage = match (socket.announced, &socket.progress) {
        (None, Progress::Asking(_)) => Stage::Asking,
        (None, Progress::Connected) => Stage::Connected,
        (None, Progress::Served) => Stage::Recovered,
        (Some(Stage::Asking), Progress::Connected) => return Some(Item::Connected(number)),
        (None, Progress::Decided) | (Some(_), _) => return None,
    };
    socket.announced = Some(stage);
    Some(Item::Connect(number, stage, handshake_bytes(&socket.socket)))
}

fn handshake_bytes(socket: &Socket) -> usize {
    let handshake = socket.handshake();
    let headers = handshake.headers.iter().map(|(name, value)| name.len() + value.len());
    handshake.url.len() + headers.sum::<usize>() + socket.auth_text().map_or(0, |auth| auth.len())
}

fn claim_key(socket: &Socket) -> (SocketId, u64) {
    (socket.id(), socket.recipient().claim)
}
