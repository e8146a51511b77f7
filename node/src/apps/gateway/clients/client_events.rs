//! Tells the router what happens to clients: connects, events, changes of rooms, and ends.

use std::collections::VecDeque;

use bytestring::ByteString;
use tokio::time::Instant;

use super::routing::{ConnectPhase, ConnectionQueue, Item, SocketProgress, WorkerId};
use super::{RoutedConnection, RoutedSocket, Router, Unanswered, VerdictSender, claim_key};
use crate::apps::gateway::protocol::{ConnectionNumber, SocketNumber};
use crate::server::{Ack, Reason, Socket};
use crate::socketio::Payload;
use crate::state::SocketId;

/// A worker gets the id of an ack plus one, because 0 means "no ack". This number must be exact in
/// JavaScript.
const MAX_ACK_ID: u64 = (1 << 53) - 2;

impl Router {
    /// Adds a socket for which `middleware` awaits a verdict, or else one that is connected.
    /// Returns its number, and that of its connection if the connection is new.
    pub(super) fn add_socket(
        &mut self,
        socket: &Socket,
        middleware: Option<VerdictSender>,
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
            middleware,
            has_stale_rooms: false,
            has_stale_session: false,
            session_revision: 0,
            unanswered: Unanswered::default(),
        };
        self.sockets.insert(number, routed);
        self.by_claim.insert(claim_key(socket), number);
        let is_first = connection == ConnectionNumber(number.0);
        if is_first {
            self.let_wait(connection);
            self.assign_waiting();
        }
        self.push(connection, Item::Announce(number));
        // A recovered socket is added twice: for the middleware, and again when it is connected.
        // Only the second one replaces the previous socket with this id.
        let only_asks_to_recover = socket.recovered() && phase == ConnectPhase::Asking;
        if !only_asks_to_recover && let Some(previous) = self.by_id.insert(socket.id(), number) {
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
        let routed = self.connections.entry(connection).or_insert_with(|| RoutedConnection {
            conn: socket.conn(),
            key,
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
            if let Item::Event { payload, read_at, .. } = item {
                self.push_for(number, Item::Event { socket: number, payload, ack: 0, read_at });
            }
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

    pub(super) fn number_of(&self, socket: &Socket) -> Option<SocketNumber> {
        self.by_claim.get(&claim_key(socket)).copied()
    }

    pub(super) fn lacks_worker(&self, socket: SocketNumber) -> bool {
        self.worker_of(socket).is_none()
    }

    pub(super) fn worker_of(&self, socket: SocketNumber) -> Option<WorkerId> {
        self.connections.get(&self.sockets.get(&socket)?.connection)?.queue.worker()
    }

    pub(super) fn push_for(&mut self, socket: SocketNumber, item: Item) {
        if let Some(socket) = self.sockets.get(&socket) {
            self.push(socket.connection, item);
        }
    }

    pub(super) fn handle_connected(&mut self, number: SocketNumber) {
        if let Some(socket) = self.sockets.get_mut(&number) {
            socket.progress.handle_connected();
            socket.middleware = None;
        }
        self.push_for(number, Item::Announce(number));
        self.report_session(number);
    }

    pub(super) fn handle_session(&mut self, id: SocketId) {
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

    pub(super) fn handle_event(
        &mut self,
        socket: &Socket,
        ack_id: Option<u64>,
        payload: Payload,
        read_at: Instant,
    ) {
        let Some(number) = self.number_of(socket) else { return };
        let Some(routed) = self.sockets.get_mut(&number) else { return };
        let ack = ack_id.filter(|id| *id <= MAX_ACK_ID).map_or(0, |id| id + 1);
        if ack != 0 {
            routed.unanswered.add(ack, read_at, Ack::new(socket.clone(), ack_id, None));
        }
        let connection = routed.connection;
        self.push(connection, Item::Event { socket: number, payload, ack, read_at });
    }

    /// Reports that a socket has joined or left a room, or (`None`) that its rooms may have
    /// changed.
    pub(super) fn handle_room(&mut self, id: SocketId, change: Option<(ByteString, bool)>) {
        let Some(&number) = self.by_id.get(&id) else { return };
        let Some(socket) = self.sockets.get_mut(&number) else { return };
        // The `connect` frame of a socket has its rooms.
        if !socket.progress.is_announced()
            || socket.has_stale_rooms
            || !socket.socket.is_connected()
        {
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

    pub(super) fn handle_disconnected(&mut self, number: SocketNumber, reason: &'static str) {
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
        }
        self.push_for(number, Item::Disconnected(number, reason));
    }

    pub(super) fn handle_closed(&mut self, number: ConnectionNumber, reason: &'static str) {
        let Some(connection) = self.connections.get(&number) else { return };
        if self.by_sid.remove(&(connection.conn.id().into(), connection.key)).is_none() {
            return;
        }
        for socket in connection.sockets.clone() {
            self.handle_disconnected(socket, reason);
        }
        self.push(number, Item::Closed(reason));
        self.remove_if_unknown(number);
    }
}
