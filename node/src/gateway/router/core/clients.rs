//! Handles what happens to clients: connects, recoveries, events, changes of rooms, and ends.

use std::collections::VecDeque;
use std::mem::{replace, take};

use bytestring::ByteString;
use tokio::time::Instant;

use super::router::Router;
use super::socket_table::ConnectionKey;
use super::{
    Action, ConnectPhase, Facts, Item, LastEvents, SocketDetails, SocketStart, SocketStep,
};
use crate::gateway::protocol::{ConnectionNumber, RecoveredSocket, SocketNumber, UNWANTED_ACK};
use crate::protocol::socketio::Payload;
use crate::server::Reason;
use crate::state::SocketId;

/// A worker gets the id of an ack plus one, because 0 means "no ack". This number must be exact in
/// JavaScript.
const MAX_ACK_ID: u64 = (1 << 53) - 2;

impl Router {
    /// Adds a socket under a new `number`. Returns its connection, if that is new too.
    pub(crate) fn add_socket(
        &mut self,
        number: SocketNumber,
        key: ConnectionKey,
        details: SocketDetails,
        start: SocketStart,
        facts: &dyn Facts,
    ) -> Option<ConnectionNumber> {
        // The server runs no disconnect handler for a socket that leaves before it is connected.
        // So the router may still have an earlier socket in this namespace, and must end it here.
        if let Some(replaced) = self.table.in_namespace(&key, &details.namespace) {
            self.handle_disconnected(replaced, Reason::CLIENT, facts);
        }
        let SocketDetails { id, claimed_at, is_recovered, .. } = details;
        let phase = match start {
            SocketStart::InMiddleware => ConnectPhase::Admitting,
            _ if is_recovered => ConnectPhase::Served,
            _ => ConnectPhase::Connected,
        };
        let placement_key = key.1;
        let connection = self.table.insert(number, key, details, phase);
        let is_first = connection == ConnectionNumber(number.0);
        self.bucket_counts.add(placement_key.filter(|_| is_first));
        let socket = RecoveredSocket { id: id.to_bits(), claimed_at };
        // A single worker gets both connections of the socket, and orders them by itself.
        if start == SocketStart::AfterOlderEnds
            && self.workers.iter().len() != 1
            && self.ends.add_recovery(socket, number, self.table.serves_older(socket), facts.now())
        {
            // The worker is chosen after the wait, so that its limits pace a storm of recoveries.
            self.actions.push(Action::WakeEndQueries);
            self.push(connection, Item::AwaitEnd(number));
        } else if is_first {
            self.let_wait(connection);
            self.assign_waiting(facts);
        }
        self.push(connection, Item::Announce(number));
        // A recovered socket may be added twice: for the middleware, and again after its claim.
        // Only the second one replaces the previous socket with this id.
        let is_unclaimed = is_recovered && start == SocketStart::InMiddleware;
        if !is_unclaimed && let Some(previous) = self.table.set_newest(number) {
            self.drop_stale_events(previous, facts);
            self.inherit_events(previous, number);
        }
        is_first.then_some(connection)
    }

    /// Moves the buffered events of an ended socket to the socket that recovers it, if no worker
    /// knows the old socket. Otherwise the next worker would get two sockets with one id.
    fn inherit_events(&mut self, previous: SocketNumber, socket: SocketNumber) {
        let Some(old) = self.table.socket(previous) else { return };
        if !old.progress.has_ended() || old.progress.is_announced() {
            return;
        }
        for item in self.withdraw_socket(previous) {
            if let Item::Event { payload, ack, read_at, losses, .. } = item {
                let ack = if ack == 0 { 0 } else { UNWANTED_ACK };
                self.push_for(socket, Item::Event { socket, payload, ack, read_at, losses });
            }
        }
    }

    /// Passes a recovered socket to a worker, after its wait for the ends of older connections.
    pub(crate) fn release_recovery(&mut self, socket: SocketNumber, facts: &dyn Facts) {
        // A connection has the number of its first socket, which may have ended.
        let routed = self.table.socket(socket);
        let number = routed.map_or(ConnectionNumber(socket.0), |it| it.connection());
        let Some(connection) = self.table.connection_mut(number) else { return };
        connection.queue.end_wait(socket);
        if connection.queue.worker().is_none() {
            self.let_wait(number);
            self.assign_waiting(facts);
        }
        self.forward(number);
        self.announce_held(socket, facts);
    }

    /// Announces the held sockets of this socket's connection during an adoption. Otherwise their
    /// checks would wait for the `connection` handlers of another namespace.
    pub(crate) fn announce_held(&mut self, beside: SocketNumber, facts: &dyn Facts) -> Option<()> {
        let number = self.table.socket(beside)?.connection();
        let (queue, sockets) = self.table.queue_and_sockets(number)?;
        let worker = self.workers.get_mut(queue.worker()?).filter(|it| !it.queue.is_draining())?;
        loop {
            let announce = |it| sockets.get_mut(it).filter(|_| facts.is_held(it))?.announce(it);
            worker.push(Some(number), queue.adopt_next(announce)?, &mut self.actions);
        }
    }

    pub(crate) fn handle_connected(&mut self, number: SocketNumber) {
        let Some(socket) = self.table.socket_mut(number) else { return };
        socket.progress.handle_connected();
        self.act(number, SocketStep::HoldConnect);
        self.act(number, SocketStep::CancelAdmission);
        self.push_for(number, Item::Announce(number));
        self.handle_session(number);
    }

    /// The session of the socket may have changed.
    pub(crate) fn handle_session(&mut self, number: SocketNumber) {
        // The `connect` frame of a socket has its session.
        let announced = self.table.socket_mut(number).filter(|it| it.progress.is_announced());
        if announced.is_some_and(|socket| !replace(&mut socket.has_stale_session, true)) {
            self.push_for(number, Item::Session(number));
        }
    }

    pub(crate) fn handle_event(
        &mut self,
        socket: SocketNumber,
        ack_id: Option<u64>,
        payload: Payload,
        read_at: Instant,
    ) {
        let Some(routed) = self.table.socket_mut(socket) else { return };
        if routed.last_events == LastEvents::Stale {
            return self.drop_stale_event(socket, payload);
        }
        let number = routed.connection();
        let ack = ack_id.filter(|id| *id <= MAX_ACK_ID).map_or(0, |id| id + 1);
        if ack != 0 && routed.acks.add(ack, read_at) {
            self.act(socket, SocketStep::ExpectAcks(true));
        }
        let Some(connection) = self.table.connection_mut(number) else { return };
        if connection.queue.worker().is_none() {
            self.actions.push(Action::Socket(socket, SocketStep::ReportNoWorker(payload.clone())));
        }
        connection.queue.push(Item::Event { socket, payload, ack, read_at, losses: 0 });
        self.forward(number);
    }

    /// A socket has joined or left a room. With `None`, any of its rooms may have changed.
    pub(crate) fn handle_room(
        &mut self,
        id: SocketId,
        change: Option<(ByteString, bool)>,
        facts: &dyn Facts,
    ) -> Option<()> {
        let number = self.table.newest_with(id).filter(|it| facts.is_connected(*it))?;
        let connection = self.table.socket(number)?.connection();
        let (queue, sockets) = self.table.queue_and_sockets(connection)?;
        // The `connect` frame of a socket has its rooms.
        let announced = sockets.get_mut(number).filter(|it| it.progress.is_announced());
        let socket = announced.filter(|it| !it.has_stale_rooms)?;
        // Pausing a client does not stop others from changing its rooms. So one `Item::Rooms`
        // replaces all changes during the pause.
        let change = change.filter(|_| !queue.is_paused());
        socket.has_stale_rooms = change.is_none();
        let item = change.map(|(room, is_member)| Item::Room(number, room, is_member));
        self.push(connection, item.unwrap_or(Item::Rooms(number)));
        Some(())
    }

    pub(crate) fn handle_disconnected(
        &mut self,
        number: SocketNumber,
        reason: &'static str,
        facts: &dyn Facts,
    ) {
        let Some(socket) = self.table.end_socket(number) else { return };
        let is_unnoticed = socket.progress.has_ended_unnoticed();
        self.act(number, SocketStep::CancelAdmission);
        self.forget_acks(number);
        if is_unnoticed {
            self.withdraw_socket(number);
        } else if facts.is_held(number) {
            self.abandon_check(number);
        }
        self.push_for(number, Item::Disconnected(number, reason));
    }

    pub(super) fn forget_acks(&mut self, number: SocketNumber) {
        if self.table.socket_mut(number).is_some_and(|it| !take(&mut it.acks).is_empty()) {
            self.act(number, SocketStep::ExpectAcks(false));
        }
    }

    /// A held socket has ended. Its end waits for the verdict only if it has inherited events.
    fn abandon_check(&mut self, number: SocketNumber) {
        let Some(socket) = self.table.socket(number) else { return };
        let is_announced = socket.progress.is_announced();
        let connection = self.table.connection_mut(socket.connection());
        if let Some(connection) = connection.filter(|it| !it.queue.has_events_of(number)) {
            connection.queue.handle_verdict(number);
            if !is_announced {
                self.withdraw_socket(number);
            }
        }
    }

    pub(crate) fn handle_closed(
        &mut self,
        number: ConnectionNumber,
        reason: &'static str,
        facts: &dyn Facts,
    ) {
        if self.table.close(number) {
            for socket in self.table.sockets_of(number).to_vec() {
                self.handle_disconnected(socket, reason, facts);
            }
            self.push(number, Item::Closed(reason));
            self.finish_planned_close(number);
            self.remove_if_unknown(number);
        }
    }

    /// Removes the ended sockets of a waiting connection that live on in another connection, unless
    /// they have events left. The next worker would run `disconnect` for a connected client.
    pub(super) fn withdraw_superseded(&mut self, number: ConnectionNumber, facts: &dyn Facts) {
        let Some(connection) = self.table.connection(number) else { return };
        let ended = self.table.sockets_in([&number]).filter(|(_, it)| it.progress.has_ended());
        let idle = ended.map(|(it, _)| it).filter(|it| !connection.queue.has_events_of(*it));
        for socket in idle.filter(|it| facts.is_superseded(*it)).collect::<Vec<_>>() {
            self.withdraw_socket(socket);
        }
    }

    /// Removes a socket that its worker does not know, and returns its buffered items.
    pub(super) fn withdraw_socket(&mut self, number: SocketNumber) -> VecDeque<Item> {
        let Some(owner) = self.remove_socket(number) else { return VecDeque::new() };
        let items = self.table.connection_mut(owner).map(|it| it.queue.withdraw(number));
        self.forward(owner);
        self.remove_if_unknown(owner);
        items.unwrap_or_default()
    }

    pub(super) fn remove_socket(&mut self, number: SocketNumber) -> Option<ConnectionNumber> {
        self.actions.push(Action::ForgetSocket(number));
        self.table.remove_socket(number)
    }

    /// Removes a closed connection that has neither a worker nor sockets. No worker knows this
    /// connection, so none needs its `closed` frame.
    fn remove_if_unknown(&mut self, number: ConnectionNumber) {
        let Some(connection) = self.table.connection(number) else { return };
        if connection.queue.is_closed_without_worker() && self.table.sockets_of(number).is_empty() {
            self.remove_connection(number);
        }
    }

    pub(super) fn remove_connection(&mut self, number: ConnectionNumber) {
        let Some(connection) = self.table.remove(number) else { return };
        self.actions.push(Action::ForgetConnection(number));
        self.bucket_counts.remove(connection.placement_key());
        self.waiting.remove(connection.placement_key(), number);
        if let Some(keeper) = connection.preferred_worker.and_then(|id| self.workers.get_mut(id)) {
            keeper.awaited.remove(&number);
        }
        if let Some(worker) = connection.queue.worker().and_then(|id| self.workers.get_mut(id)) {
            worker.queue.connections.remove(&number);
        }
    }
}
