//! Records what happens on this node, for admins at any node.
//!
//! The nodes of admins ask for a [`NodeUpdate`] (`update_poller.rs`). The first request starts the
//! recording. It ends after at least [`KEEP_RECORDING`] without a request. Without a recording,
//! the hooks do nothing, and sockets have no listeners.
//!
//! A socket has a lock for its data and listeners. The application may emit while it holds this
//! lock, which calls the listeners here. So the recording must not be locked when this file reads
//! the data or changes the listeners of a socket.

use std::collections::HashMap;
use std::future::ready;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::NAMESPACE;
use super::config::AdminUiMode;
use super::journal::{Journal, JournalCursor};
use super::server_stats::ServerStats;
use super::ui_events::{
    SocketState, client_event, room_left, socket_changes, socket_connected, socket_disconnected,
    write_socket,
};
use crate::server::{Args, EventName, Io, ListenerId, NamespaceHandle, Reason, Socket};
use crate::state::SocketId;
use crate::util::lock::Lock as _;
use crate::util::random;

/// How long a node continues to record after the last request. The node checks this at the same
/// interval, so a recording can last twice as long.
const KEEP_RECORDING: Duration = Duration::from_secs(5);

/// How many sockets of this node admins see. A browser cannot show many more.
const MAX_SOCKETS: usize = 2000;

/// How long the JSON of all these sockets may be. Further sockets are left out.
const MAX_SOCKET_BYTES: usize = 4 << 20;

/// How many events of clients are recorded between two requests. Further ones are left out.
const MAX_EVENTS: usize = 500;

/// The node of an admin sends this request to all nodes.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct UpdateRequest {
    /// How far the sender has read the journal of each node.
    pub(super) cursors: Vec<JournalCursor>,
    pub(super) wants_sockets: bool,
}

/// The answer of one node.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct NodeUpdate {
    pub(super) cursor: JournalCursor,
    /// The request has no cursor with which this node can continue. So events are missing.
    pub(super) is_new: bool,
    /// The events for admins, as texts.
    pub(super) events: Vec<String>,
    /// The JSON objects of the sockets, if the request wants them.
    pub(super) sockets: Vec<String>,
}

pub(super) struct Recorder {
    mode: AdminUiMode,
    stats: ServerStats,
    /// `None` while no node asks for updates.
    recording: Mutex<Option<Recording>>,
}

struct Recording {
    journal: Journal,
    sockets: HashMap<SocketId, RecordedSocket>,
    last_request: Instant,
    /// How many more events of clients are recorded until the next request.
    events_left: usize,
}

struct RecordedSocket {
    socket: Socket,
    state: SocketState,
    /// The listeners for incoming and outgoing events.
    listeners: Option<(ListenerId, ListenerId)>,
}

impl RecordedSocket {
    fn stop_listening(&self) {
        if let Some((incoming, outgoing)) = self.listeners {
            self.socket.remove_listener(incoming);
            self.socket.remove_listener(outgoing);
        }
    }
}

impl Recording {
    fn new() -> Self {
        // Other nodes read this number as JSON. JavaScript's numbers have 53 bits.
        let journal = Journal::new(random::number() >> 11);
        let (last_request, events_left) = (Instant::now(), MAX_EVENTS);
        Self { journal, sockets: HashMap::new(), last_request, events_left }
    }
}

impl Recorder {
    pub(super) fn new(mode: AdminUiMode, node_name: &str) -> Self {
        Self { mode, stats: ServerStats::new(node_name), recording: Mutex::default() }
    }

    /// Whether admins see sockets and events.
    pub(super) fn shows_sockets(&self) -> bool {
        self.mode == AdminUiMode::Development
    }

    /// Registers the hooks for the sockets of a namespace.
    pub(super) fn observe(self: &Arc<Self>, namespace: &NamespaceHandle) {
        let (connected, disconnected) = (self.clone(), self.clone());
        namespace.on_connect_first(move |socket: Socket| {
            connected.add(&socket);
            ready(())
        });
        namespace.on_disconnect(move |socket: Socket, Reason(reason): Reason| {
            disconnected.remove(&socket, reason);
            ready(())
        });
    }

    /// Answers a request of any node, and starts the recording if necessary.
    pub(super) fn answer(self: &Arc<Self>, io: &Io, request: &UpdateRequest) -> NodeUpdate {
        self.start_or_continue(io);
        self.update_sockets();
        let is_known = |recording: &Recording| recording.journal.can_continue(&request.cursors);
        let is_new = !self.recording().as_ref().is_some_and(is_known);
        let stats = self.stats.next_event(io, is_new);
        let mut guard = self.recording();
        let recording = guard.get_or_insert_with(Recording::new);
        if let Some(stats) = &stats {
            recording.journal.push(stats.clone());
        }
        let unread = recording.journal.unread(&request.cursors);
        let cursor = recording.journal.end();
        let sockets: Vec<(Socket, SocketState)> = if request.wants_sockets {
            let sockets = recording.sockets.values();
            sockets.map(|recorded| (recorded.socket.clone(), recorded.state.clone())).collect()
        } else {
            Vec::new()
        };
        drop(guard);
        let is_new = unread.is_none();
        // A new reader gets the sockets as they are now, and the numbers.
        let events = unread.unwrap_or_else(|| stats.into_iter().collect());
        let mut bytes = 0;
        let sockets = sockets.iter().map(|(socket, state)| write_socket(socket, state));
        let sockets = sockets.take_while(|row| {
            bytes += row.len();
            bytes <= MAX_SOCKET_BYTES
        });
        NodeUpdate { cursor, is_new, events, sockets: sockets.collect() }
    }

    fn start_or_continue(self: &Arc<Self>, io: &Io) {
        let mut guard = self.recording();
        let is_start = guard.is_none();
        let recording = guard.get_or_insert_with(Recording::new);
        recording.last_request = Instant::now();
        recording.events_left = MAX_EVENTS;
        drop(guard);
        if !is_start {
            return;
        }
        let recorder = self.clone();
        io.cluster().spawn(async move {
            while !recorder.stop_if_idle() {
                tokio::time::sleep(KEEP_RECORDING).await;
            }
        });
        if self.shows_sockets() {
            for namespace in io.namespaces() {
                namespace.sockets().iter().for_each(|socket| self.add(socket));
            }
        }
    }

    /// Ends the recording if the last request is [`KEEP_RECORDING`] old. Returns whether it has
    /// ended.
    fn stop_if_idle(&self) -> bool {
        let mut guard = self.recording();
        if guard.as_ref().is_some_and(|r| r.last_request.elapsed() < KEEP_RECORDING) {
            return false;
        }
        let ended = guard.take();
        drop(guard);
        let sockets = ended.into_iter().flat_map(|recording| recording.sockets.into_values());
        sockets.for_each(|recorded| recorded.stop_listening());
        true
    }

    /// Records a socket that is connected. A socket that has come back to this node replaces the
    /// one of its old connection.
    fn add(self: &Arc<Self>, socket: &Socket) {
        let has_room = |recording: &Recording| recording.sockets.len() < MAX_SOCKETS;
        if !self.recording().as_ref().is_some_and(has_room) {
            return;
        }
        let state = SocketState::of(socket);
        let event = socket_connected(socket, &state);
        let listeners = self.listen(socket);
        let added = RecordedSocket { socket: socket.clone(), state, listeners };
        let mut guard = self.recording();
        let unused = match guard.as_mut() {
            Some(recording) => {
                recording.journal.push(event);
                recording.sockets.insert(socket.id(), added)
            }
            // The recording has ended meanwhile.
            None => Some(added),
        };
        drop(guard);
        if let Some(unused) = unused {
            unused.stop_listening();
        }
        // The disconnect handler may have run before the socket was recorded.
        if !socket.is_connected() {
            self.remove(socket, "transport close");
        }
    }

    fn remove(&self, socket: &Socket, reason: &str) {
        let id = socket.id();
        let mut guard = self.recording();
        let Some(recording) = guard.as_mut() else { return };
        let Some(removed) = recording.sockets.remove(&id) else { return };
        // The client may have come back for its socket before its old connection has ended.
        if removed.socket.conn().id() != socket.conn().id() {
            recording.sockets.insert(id, removed);
            return;
        }
        for room in &removed.state.rooms {
            recording.journal.push(room_left(socket.namespace_name(), room, id.as_str()));
        }
        recording.journal.push(socket_disconnected(socket, reason));
    }

    /// Records the changes of all sockets since the last request.
    fn update_sockets(&self) {
        let sockets: Vec<Socket> = self.recording().as_ref().map_or_else(Vec::new, |recording| {
            recording.sockets.values().map(|recorded| recorded.socket.clone()).collect()
        });
        let states: Vec<_> =
            sockets.iter().map(|socket| (socket, SocketState::of(socket))).collect();
        let mut guard = self.recording();
        let Some(recording) = guard.as_mut() else { return };
        for (socket, state) in states {
            let id = socket.id();
            let Some(recorded) = recording.sockets.get_mut(&id) else { continue };
            let before = std::mem::replace(&mut recorded.state, state);
            let namespace = socket.namespace_name();
            let changes = socket_changes(namespace, id.as_str(), &before, &recorded.state);
            changes.into_iter().for_each(|event| recording.journal.push(event));
        }
    }

    fn listen(self: &Arc<Self>, socket: &Socket) -> Option<(ListenerId, ListenerId)> {
        // An event to an admin would be recorded and sent to the admin again, without end.
        if socket.namespace_name() == NAMESPACE {
            return None;
        }
        let (received, sent) = (self.clone(), self.clone());
        let on_received = move |socket: Socket, EventName(name): EventName, args: Args| {
            received.add_event("event_received", &socket, &name, &args);
            ready(())
        };
        let on_sent = move |socket: Socket, EventName(name): EventName, args: Args| {
            sent.add_event("event_sent", &socket, &name, &args);
            ready(())
        };
        Some((socket.prepend_any(on_received), socket.on_any_outgoing(on_sent)))
    }

    fn add_event(&self, direction: &str, socket: &Socket, name: &str, args: &Args) {
        let mut guard = self.recording();
        let Some(recording) = guard.as_mut() else { return };
        if recording.events_left > 0 {
            recording.events_left -= 1;
            recording.journal.push(client_event(direction, socket, name, args));
        }
    }

    fn recording(&self) -> MutexGuard<'_, Option<Recording>> {
        self.recording.locked()
    }
}
