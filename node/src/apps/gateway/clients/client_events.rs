//! Tells the router what happens to clients: connects, events, changes of rooms, and ends.

use std::collections::VecDeque;

use bytestring::ByteString;
use tokio::time::Instant;

use super::{Item, Progress, RoutedConnection, RoutedSocket, Router, Unanswered, claim_key};
use crate::server::{Ack, Reason, Socket};
use crate::socketio::Payload;
use crate::state::SocketId;

/// The number of an ack is its id plus one, and must be exact in JavaScript.
const MAX_ACK_ID: u64 = (1 << 53) - 2;

impl Router {
    /// Returns the number of the socket, and whether its connection is new. A connection has the
    /// number of its first socket.
    pub(super) fn add_socket(&mut self, socket: &Socket, progress: Progress) -> (u64, bool) {
        let number = self.next_number();
        let only_asks_to_recover = socket.recovered() && matches!(progress, Progress::Asking(_));
        let connection = *self.by_sid.entry(socket.handshake().sid.clone()).or_insert(number);
        let routed = self.connections.entry(connection).or_insert_with(|| RoutedConnection {
            conn: socket.conn(),
            sockets: Vec::new(),
            worker: None,
            adopting: None,
            adopting_checks: 0,
            held: VecDeque::new(),
            held_bytes: 0,
            is_paused: false,
        });
        // No handler runs if a client leaves a namespace before it is connected.
        let is_replaced = |other: &u64| {
            self.sockets.get(other).is_some_and(|other| {
                !other.has_ended && other.socket.namespace_name() == socket.namespace_name()
            })
        };
        let replaced = routed.sockets.iter().copied().find(is_replaced);
        routed.sockets.push(number);
        if let Some(replaced) = replaced {
            self.handle_disconnected(replaced, Reason::CLIENT);
        }
        let routed = RoutedSocket {
            socket: socket.clone(),
            connection,
            progress,
            announced: None,
            has_ended: false,
            lost_workers: 0,
            has_stale_rooms: false,
            unanswered: Unanswered::default(),
        };
        self.sockets.insert(number, routed);
        self.by_claim.insert(claim_key(socket), number);
        if connection == number {
            self.waiting.insert(connection);
            self.assign_waiting();
        }
        self.push(connection, Item::Announce(number));
        if !only_asks_to_recover && let Some(previous) = self.by_id.insert(socket.id(), number) {
            self.inherit_events(previous, number);
        }
        (number, connection == number)
    }

    /// Moves the held events of an ended socket to the socket that recovers it, if no worker knows
    /// the old socket. Otherwise the next worker would get two sockets with one id.
    fn inherit_events(&mut self, previous: u64, number: u64) {
        let Some(old) = self.sockets.get(&previous) else { return };
        if !old.has_ended || old.announced.is_some() {
            return;
        }
        for item in self.withdraw_socket(previous) {
            if let Item::Event { payload, read_at, .. } = item {
                self.push_for(number, Item::Event { socket: number, payload, ack: 0, read_at });
            }
        }
    }

    /// Removes a socket that its worker does not know, and returns its held items.
    fn withdraw_socket(&mut self, number: u64) -> VecDeque<Item> {
        let Some(owner) = self.sockets.get(&number).map(|socket| socket.connection) else {
            return VecDeque::new();
        };
        self.remove_socket(number);
        let Some(connection) = self.connections.get_mut(&owner) else { return VecDeque::new() };
        let (own, others) = connection.held.drain(..).partition(|item| match *item {
            Item::Announce(socket) | Item::Event { socket, .. } | Item::Disconnected(socket, _) => {
                socket == number
            }
            _ => false,
        });
        connection.held = others;
        connection.held_bytes = connection.held.iter().map(Item::bytes).sum();
        self.forward(owner);
        self.remove_if_unknown(owner);
        own
    }

    /// Removes a closed connection about which no worker has to learn anything.
    fn remove_if_unknown(&mut self, number: u64) {
        let Some(connection) = self.connections.get(&number) else { return };
        let is_closed = matches!(connection.held.back(), Some(Item::Closed(_)));
        if is_closed && connection.worker.is_none() && connection.sockets.is_empty() {
            self.remove_connection(number);
        }
    }

    pub(super) fn number_of(&self, socket: &Socket) -> Option<u64> {
        self.by_claim.get(&claim_key(socket)).copied()
    }

    pub(super) fn lacks_worker(&self, socket: u64) -> bool {
        self.sockets.get(&socket).is_none_or(|socket| self.waiting.contains(&socket.connection))
    }

    pub(super) fn push_for(&mut self, socket: u64, item: Item) {
        if let Some(socket) = self.sockets.get(&socket) {
            self.push(socket.connection, item);
        }
    }

    pub(super) fn handle_connected(&mut self, number: u64) {
        if let Some(socket) = self.sockets.get_mut(&number) {
            socket.progress = Progress::Connected;
        }
        self.push_for(number, Item::Announce(number));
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
            routed.unanswered.add(ack, Ack::new(socket.clone(), ack_id, None));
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
        if socket.announced.is_none() || socket.has_stale_rooms || !socket.socket.is_connected() {
            return;
        }
        // Pausing a client does not stop others from changing its rooms. So one `Item::Rooms`
        // replaces all changes during the pause.
        let is_paused = self.connections.get(&socket.connection).is_some_and(|own| own.is_paused);
        let item = match change {
            Some((room, is_member)) if !is_paused => Item::Room(number, room, is_member),
            _ => {
                socket.has_stale_rooms = true;
                Item::Rooms(number)
            }
        };
        self.push_for(number, item);
    }

    pub(super) fn handle_disconnected(&mut self, number: u64, reason: &'static str) {
        let Some(socket) = self.sockets.get_mut(&number).filter(|socket| !socket.has_ended) else {
            return;
        };
        socket.has_ended = true;
        socket.unanswered = Unanswered::default();
        self.by_claim.remove(&claim_key(&socket.socket));
        if matches!(socket.progress, Progress::Asking(_) | Progress::Decided) {
            socket.progress = Progress::Decided;
            if socket.announced.is_none() {
                self.withdraw_socket(number);
            }
        }
        self.push_for(number, Item::Disconnected(number, reason));
    }

    pub(super) fn handle_closed(&mut self, number: u64, reason: &'static str) {
        let Some(connection) = self.connections.get(&number) else { return };
        if self.by_sid.remove(connection.conn.id()).is_none() {
            return;
        }
        for socket in connection.sockets.clone() {
            self.handle_disconnected(socket, reason);
        }
        self.push(number, Item::Closed(reason));
        self.remove_if_unknown(number);
    }
}
