//! The methods of [`Socket`]: its emits, its rooms and its data. This file also implements
//! [`SocketHandler`], through which the adapter calls a socket. `socket_listeners.rs` has the
//! methods for listeners and middleware.
//!
//! After a recovery, `socket.data` has two sources. If the cluster knows that the old connection is
//! lost, the replicated state has a copy of the data (`SocketDetached`). If the client reconnects
//! before anyone has noticed the loss, only the old owner has the data: this node asks that owner,
//! and then proposes the claim. If that owner has failed, there is a third source:
//! `state/recovery/data_copy.rs`.

pub(super) mod companions;
pub(super) mod conn;
pub(super) mod data_copies;
mod login_reports;
pub(super) mod socket_listeners;

use std::any::TypeId;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytestring::ByteString;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use tokio::time::Instant;
use tracing::debug;

use super::base::error::Error;
use super::base::{handler_calls, socketio2_clients};
use super::broadcast::into_rooms::{IntoRooms, without_duplicates};
use super::broadcast::operator::{Operator, check_event};
use super::broadcast::receipts::Agreed;
use super::broadcast::socket_details::{self, OwnerAnswer};
use super::broadcast::typed_event::EventFor;
use super::handlers::handler;
use super::objects::handler_call::HandlerFuture;
use super::objects::socket_object::{
    CollectedRooms, MiddlewareRooms, PreviousSocket, Socket, SocketInner,
};
use crate::adapter::{Activity, Claim, Phase, SocketHandler};
use crate::metrics::{self, RecoveryRefusal};
use crate::protocol::engineio::Revision;
use crate::protocol::socketio::codec::Kind;
use crate::protocol::socketio::{Payload, to_payload};
use crate::raft::Receipt;
use crate::state::{NodeId, Rooms, Target, max_rooms};
use crate::util::errors::ErrorKind;
use conn::Conn;
use data_copies::MAX_COPIED_BYTES;

/// The longest data, as JSON text, that is kept while a client is away. Each node keeps a copy,
/// and so does the log.
const MAX_DATA_BYTES: usize = 16 << 10;

/// How long a recovery waits for the data from the old owner. A live node answers much earlier.
/// After this time, the client gets its socket with the replicated copy, or without data.
const DATA_TIMEOUT: Duration = Duration::from_secs(1);

/// How often a recovery checks whether the old owner has detached the socket.
const DETACH_POLL: Duration = Duration::from_millis(10);

/// Longer than an election.
const MAX_DETACH_WAIT: Duration = Duration::from_secs(5);

impl Socket {
    /// Lets the adapter call this socket, and lets [`Socket::of`] find it.
    pub(super) fn attach_to_recipient(&self) {
        let inner: Weak<SocketInner> = Arc::downgrade(&self.0);
        self.recipient().set_handler(inner);
    }

    /// Sends an event to this client. A tuple or an array of fixed length is several arguments,
    /// `()` is none, and any other value is one. A reference counts as its value.
    ///
    /// In middleware, the client gets the event before it is connected. `Ok` does not mean that
    /// the client has received the event: use [`emit_with_ack`](Self::emit_with_ack) for that.
    pub fn emit<A: Serialize>(&self, event: impl EventFor<A>, args: A) -> Agreed {
        let event = event.event_name();
        match to_payload(Some(event), &args) {
            Ok(payload) => self.emit_payload(payload),
            Err(error) => Agreed::refused(Error::encode_event(event, error)),
        }
    }

    /// Sends an event that is encoded already, for example by
    /// [`Args::into_event`](crate::server::Args::into_event).
    pub fn emit_payload(&self, payload: Payload) -> Agreed {
        match self.adapter().check_limits(&payload, false) {
            Ok(()) => self.emit_with_checked_limits(payload),
            Err(error) => Agreed::refused(error),
        }
    }

    /// Also for the event of a worker, which the gateway has checked against that worker's limits.
    pub(crate) fn emit_with_checked_limits(&self, payload: Payload) -> Agreed {
        if let Err(error) = check_event(&payload) {
            return Agreed::refused(error);
        }
        if self.recipient().phase() == Phase::Connecting {
            let adapter = self.adapter();
            let payload = adapter.stamped_early(payload, self.raw_auth());
            adapter.push_early(self.recipient(), &payload);
            self.call_outgoing(&payload);
            return Receipt::done().into();
        }
        let target = Target::by_id(self.id().into_rooms());
        self.adapter().emit(target, payload, Default::default()).into()
    }

    /// Sends the event `message`.
    pub fn send(&self, args: impl Serialize) -> Agreed {
        self.emit("message", args)
    }

    /// Sends an event, and expects an ack from the client. Read it with
    /// [`AckEmit::answer`](crate::server::AckEmit::answer).
    pub fn emit_with_ack<E: EventFor<A>, A: Serialize>(&self, event: E, args: A) -> E::AckEmit {
        self.itself().emit_with_ack(event, args)
    }

    /// Waits until the client's connection has taken all packets that wait for it (`drain` in
    /// Engine.IO). This includes the earlier emits of this node that you have not awaited.
    ///
    /// Await it between the parts of a large transfer, to follow the pace of a slow client. `Ok`
    /// does not mean that the client has received the packets. Fails with [`ErrorKind::Gone`] if
    /// the connection closes, or if the socket has ended by then.
    ///
    /// ```
    /// # use flotilla::prelude::*;
    /// # async fn example(socket: Socket) -> anyhow::Result<()> {
    /// for part in 0..1000 {
    ///     socket.emit("part", part);
    ///     socket.drained().await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn drained(&self) -> Result<(), Error> {
        self.adapter().earlier_packets_queued(self.id()).await;
        let recipient = self.recipient();
        let is_open = recipient.outbox.drained().await;
        if is_open && (recipient.is_connecting() || self.is_connected()) {
            Ok(())
        } else {
            Err(ErrorKind::Gone.into())
        }
    }

    /// Returns an operator for this socket alone, for example `socket.itself().direct()`.
    pub fn itself(&self) -> Operator {
        Operator::for_socket(self.adapter().clone(), self.id())
    }

    /// Returns an operator for this socket whose events may be lost: see [`Operator::volatile`].
    pub fn volatile(&self) -> Operator {
        self.itself().volatile()
    }

    /// Returns an operator for this socket with this compression: see [`Operator::compress`].
    pub fn compress(&self, compress: bool) -> Operator {
        self.itself().compress(compress)
    }

    /// Returns an operator for this socket that waits this long for an ack: see
    /// [`Operator::timeout`].
    pub fn timeout(&self, timeout: Duration) -> Operator {
        self.itself().timeout(timeout)
    }

    /// Selects all sockets of the namespace on this node, except this one.
    pub fn local(&self) -> Operator {
        self.broadcast().local()
    }

    /// Selects all sockets of the namespace, except this one.
    pub fn broadcast(&self) -> Operator {
        Operator::new(self.adapter().clone()).except(self.id())
    }

    /// Selects the sockets in these rooms, except this one: see [`Operator::to`].
    pub fn to(&self, rooms: impl IntoRooms) -> Operator {
        self.broadcast().to(rooms)
    }

    /// Same as [`to`](Self::to) (`in` in Socket.IO, which is a keyword of Rust).
    pub fn within(&self, rooms: impl IntoRooms) -> Operator {
        self.to(rooms)
    }

    /// Selects all sockets of the namespace, except this one and those in these rooms.
    pub fn except(&self, rooms: impl IntoRooms) -> Operator {
        self.broadcast().except(rooms)
    }

    /// Disconnects the client from the namespace, after the events that were emitted before. If
    /// `close` is true, also closes the connection.
    ///
    /// If the cluster has no quorum, this call fails, but it still disconnects the client. In
    /// middleware the call has no effect: return an error there to reject the client.
    pub fn disconnect(&self, close: bool) -> Agreed {
        self.itself().disconnect_sockets(close)
    }

    /// Joins one or several rooms.
    ///
    /// When the result is `Ok`, replicated emits to the room from any node reach the socket.
    /// Direct emits of this node reach it as soon as this method has been called, and those of
    /// another node once that node has applied the join. In middleware, the join takes effect when
    /// the client connects. If a connect handler joins before it first waits, the client gets its
    /// CONNECT after the join.
    ///
    /// A socket can be in 16,384 rooms, with names of up to 4,096 bytes. Other joins fail.
    pub fn join(&self, rooms: impl IntoRooms) -> Agreed {
        let rooms = without_duplicates(self.without_own_room(rooms));
        if !self.adapter().admits_room_names(&rooms) {
            return Agreed::refused(ErrorKind::RoomNameTooLong);
        }
        let limit = max_rooms(self.cluster().raft().feature_level());
        match self.change_middleware_rooms(|it| add_rooms(&mut it.joined, &rooms, limit)) {
            Some(Ok(())) => Receipt::done().into(),
            Some(Err(error)) => Agreed::refused(error),
            None => before_connect(self.adapter().join(self.id(), rooms).into()),
        }
    }

    /// Leaves one or several rooms. When the result is `Ok`, emits to the room do not reach the
    /// socket any more. In middleware, a recovered socket leaves only after it has connected,
    /// and `Ok` does not tell whether that succeeds.
    pub fn leave(&self, rooms: impl IntoRooms) -> Agreed {
        let rooms = self.without_own_room(rooms);
        let remove = |collected: &mut CollectedRooms| {
            collected.joined.retain(|room| !rooms.contains(room));
            if self.recovered() {
                collected.left.extend(rooms.iter().cloned());
            }
        };
        match self.change_middleware_rooms(remove) {
            Some(()) => Receipt::done().into(),
            None => before_connect(self.adapter().leave(self.id(), rooms).into()),
        }
    }

    /// Leaves all rooms, except the one that is named after the socket's id. Unlike
    /// [`rooms`](Self::rooms), this includes the earlier joins of this node that you have not
    /// awaited.
    pub fn leave_all(&self) -> Agreed {
        let mut rooms = self.adapter().possible_rooms(self.id());
        self.change_middleware_rooms(|collected| rooms.extend(collected.joined.iter().cloned()));
        // A client of Socket.IO 2 has a second id, which is a room too.
        let client_id = self.client_id();
        rooms.retain(|room| *room != client_id);
        self.leave(without_duplicates(rooms))
    }

    /// Changes the rooms that are collected while middleware runs. Returns `None` once they are
    /// taken, or the socket is no longer connecting.
    fn change_middleware_rooms<R>(
        &self,
        change: impl FnOnce(&mut CollectedRooms) -> R,
    ) -> Option<R> {
        if self.recipient().phase() != Phase::Connecting {
            return None;
        }
        match &mut *self.middleware_rooms() {
            MiddlewareRooms::Collected(rooms) => Some(change(rooms.get_or_insert_default())),
            MiddlewareRooms::Proposed => None,
        }
    }

    /// Removes the room that is named after the socket's id. A socket can neither join nor leave
    /// it.
    fn without_own_room(&self, rooms: impl IntoRooms) -> Rooms {
        let mut rooms = rooms.into_rooms();
        rooms.retain(|room| room.as_bytes() != self.id().as_str().as_bytes());
        rooms
    }

    /// Returns the rooms that the socket is in, including the room that is named after its id. A
    /// room is in the list once the cluster has committed the join.
    pub fn rooms(&self) -> Vec<ByteString> {
        let mut rooms = vec![ByteString::from(self.id().as_str())];
        if let Some(row) = self.adapter().view().socket(self.id()) {
            rooms.extend(row.rooms().map(ByteString::from));
        }
        rooms
    }

    /// Proposes the joins and leaves of middleware for a socket that has been recovered. Nobody
    /// learns if they fail.
    pub(in crate::server) fn propose_middleware_rooms(&self) {
        let CollectedRooms { joined, mut left } = self.take_middleware_rooms();
        left.retain(|room| !joined.contains(room));
        if !left.is_empty() {
            drop(self.leave(left));
        }
        if !joined.is_empty() {
            drop(self.join(joined));
        }
    }

    /// Takes the joins and leaves of middleware. After this call, each join or leave is proposed
    /// as a change of its own.
    pub(in crate::server) fn take_middleware_rooms(&self) -> CollectedRooms {
        match std::mem::replace(&mut *self.middleware_rooms(), MiddlewareRooms::Proposed) {
            MiddlewareRooms::Collected(rooms) => rooms.map(|rooms| *rooms).unwrap_or_default(),
            MiddlewareRooms::Proposed => CollectedRooms::default(),
        }
    }

    /// Decodes the [data](Self::data) of the socket.
    pub fn data_as<T: DeserializeOwned>(&self) -> Result<T, serde_json::Error> {
        serde_json::from_value(Value::Object(Map::clone(&self.data())))
    }

    /// Changes the [data](Self::data) of the socket. Returns the result of `change`.
    ///
    /// `change` must not use this socket, because the socket is locked meanwhile.
    ///
    /// ```
    /// # use flotilla::prelude::*;
    /// # async fn example(socket: Socket) -> anyhow::Result<()> {
    /// socket.update_data(|data| data.insert("level".to_owned(), 3.into()));
    /// # Ok(())
    /// # }
    /// ```
    pub fn update_data<R>(&self, change: impl FnOnce(&mut Map<String, Value>) -> R) -> R {
        let result = self.change_own(|own| change(own.data_mut()));
        if self.adapter().recovery().is_some() {
            self.note_changed_data(false);
            self.adapter().note_new_data(self.recipient(), false);
        }
        result
    }

    /// Replaces the [data](Self::data) by the text of a JSON object, without parsing it.
    pub(crate) fn set_data_text(&self, text: Arc<str>) {
        self.change_own(|own| own.set_data_text(text));
    }

    /// Returns the [data](Self::data) as JSON text.
    pub(crate) fn data_text(&self) -> Arc<str> {
        let serialize = || serde_json::to_string(&*self.data()).expect("an object is JSON");
        self.exact_data().unwrap_or_else(|| serialize().into())
    }

    /// The text that a worker or a recovery has set, unless Rust code has changed the data since.
    pub(in crate::server) fn exact_data(&self) -> Option<Arc<str>> {
        self.own()?.data_text.clone()
    }

    /// Stores a Rust value in the socket, one for each type. Returns the previous value of this
    /// type.
    ///
    /// The value exists only on this node. A [recovered](Self::recovered) socket does not get it
    /// back. The value stays after the disconnect, so it must not own this socket: neither would
    /// ever be freed.
    pub fn set_extension<T: Send + Sync + 'static>(&self, value: T) -> Option<Arc<T>> {
        let value = Arc::new(value);
        let old = self.change_own(|own| own.extensions.insert(TypeId::of::<T>(), value));
        old.and_then(|old| old.downcast().ok())
    }

    /// Returns the value of this type that [`set_extension`](Self::set_extension) has stored.
    pub fn extension<T: Send + Sync + 'static>(&self) -> Option<Arc<T>> {
        let value = self.own()?.extensions.get(&TypeId::of::<T>()).cloned();
        value.and_then(|value| value.downcast().ok())
    }

    /// Returns the [`data`](Self::data) that the cluster keeps while the client is away, as JSON
    /// text. `None` if it is empty or too long, or if the copy has it.
    pub(in crate::server) fn data_to_keep(&self) -> Option<String> {
        let raft = self.cluster().raft();
        let is_copied = self.adapter().copies_data_of(self.recipient());
        let text = self.data_text();
        if &*text == "{}" {
            // With `None`, an older copy would count. A connecting socket has not read it yet.
            let replaces_copy = is_copied && self.recipient().phase() != Phase::Connecting;
            return replaces_copy.then(|| "{}".to_owned());
        }
        if text.len() <= MAX_DATA_BYTES {
            return Some(text.to_string());
        }
        // The copy can lag, so it replaces large data only if it is current.
        if is_copied && text.len() <= MAX_COPIED_BYTES {
            let copy = raft.read_state(|state| state.data_copy(self.id())?.text.clone());
            return (copy.as_ref() != Some(&text)).then(|| text.to_string());
        }
        metrics::RECOVERIES.data_left_out.add(1);
        let (sid, bytes) = (&self.handshake().sid, text.len());
        debug!(%sid, socket = %self.id(), bytes, "data too large to be kept");
        self.adapter().note_new_data(self.recipient(), true);
        None
    }

    /// Gets the data and the empty spans of the claimed socket from its old owner, if a connection
    /// still has the socket. Fails if the socket's worker could not save its newest data.
    pub(in crate::server) async fn find_previous_socket(
        &self,
        claim: &mut Claim,
    ) -> Result<(), RecoveryRefusal> {
        let adapter = self.adapter();
        let Some(owner) = adapter.owner_of(claim) else { return Ok(()) };
        let previous = if owner == adapter.node_id() {
            let Some(recipient) = adapter.local_recipient(&claim.socket) else {
                adapter.cluster().ends.bring_forward(claim.socket);
                return Ok(());
            };
            if adapter.has_outdated_data(&recipient) {
                return Err(RecoveryRefusal::DataLost);
            }
            claim.skip(&adapter.empty_spans(&recipient));
            Self::of(&recipient).map(PreviousSocket::Here)
        } else if adapter.cluster().is_connected_to(owner) {
            match socket_details::ask_owner(adapter, owner, claim.socket, DATA_TIMEOUT).await {
                OwnerAnswer::Connected { data, spans } => {
                    claim.skip(&spans);
                    Some(PreviousSocket::Elsewhere(data))
                }
                OwnerAnswer::Outdated => return Err(RecoveryRefusal::DataLost),
                OwnerAnswer::Left => {
                    // Both are on their way into the log, and the claim must not overtake them.
                    self.wait_for_detach(claim, owner).await;
                    None
                }
                OwnerAnswer::Silent => None,
            }
        } else {
            None
        };
        if let Some(previous) = previous {
            self.change_own(|own| own.previous = Some(previous));
            self.recipient().has_previous_data.store(true, Ordering::Release);
        }
        Ok(())
    }

    /// While the log stands still, as in an election, the claim could not succeed either.
    async fn wait_for_detach(&self, claim: &Claim, owner: NodeId) {
        let adapter = self.adapter();
        let began = Instant::now();
        let mut deadline = began + DATA_TIMEOUT;
        let mut last_index = 0;
        let mut moved_at = began;
        while adapter.owner_of(claim) == Some(owner) && Instant::now() < deadline {
            let index = adapter.cluster().raft().applied_index();
            if std::mem::replace(&mut last_index, index) != index {
                moved_at = Instant::now();
            } else if moved_at.elapsed() > DATA_TIMEOUT / 2 {
                deadline = (Instant::now() + DATA_TIMEOUT).min(began + MAX_DETACH_WAIT);
            }
            tokio::time::sleep(DETACH_POLL).await;
        }
    }

    /// Restores the data after a recovery. `kept` is the copy from the replicated state. Keys that
    /// middleware has written in the meantime are not overwritten.
    pub(in crate::server) fn restore_data(&self, kept: Option<&str>) {
        let previous = self.own().and_then(|mut own| own.previous.take());
        let text = match (kept, previous) {
            (Some(text), _) => text.into(),
            (None, Some(PreviousSocket::Here(socket))) => socket.data_text(),
            (None, Some(PreviousSocket::Elsewhere(text))) => text,
            (None, None) => return,
        };
        if &*text == "{}" {
            return;
        }
        self.change_own(|own| {
            let written = std::mem::take(own.data_mut());
            own.set_data_text(text);
            if !written.is_empty() {
                own.data_mut().extend(written);
            }
        });
    }

    /// Returns the id by which the client knows the socket. This is [`id`](Self::id), except for
    /// clients of Socket.IO 2: they use the `sid` in `/`, and `/<namespace>#<sid>` in other
    /// namespaces. The `sid` is the `id` only of the first socket that a connection has in `/`.
    /// Emits to either id reach the socket.
    pub fn client_id(&self) -> ByteString {
        match self.recipient().outbox.revision() {
            Revision::V4 => self.id().as_str().into(),
            Revision::V3 => {
                socketio2_clients::client_id(self.namespace_name(), &self.handshake().sid)
            }
        }
    }

    /// Returns the Engine.IO connection, which all sockets of the client share (`socket.conn` in
    /// Socket.IO).
    pub fn conn(&self) -> Conn {
        Conn::new(self.clone())
    }

    /// Polls `future` once in the task of the caller. If it has not finished then, it continues in
    /// a task of its own.
    pub(crate) fn run_in_place(&self, future: HandlerFuture) {
        handler::run_for_event(future, self, None);
    }

    /// Answers the event with the ack id `id`. Does not wait for the events that this node has
    /// emitted.
    pub(crate) fn answer_now(&self, id: u64, payload: &Payload) {
        if self.is_connected() {
            let adapter = self.adapter();
            let packet = adapter.encoder().packet(Kind::Ack, adapter.name(), Some(id), payload);
            self.note_ack(id, &packet);
            self.report(Activity::Ack(id, &[&payload.json], &payload.attachments));
            self.recipient().push_own(packet);
        }
    }
}

impl SocketHandler for SocketInner {
    fn handle_outgoing(self: Arc<Self>, event: &Payload) {
        Socket(self).call_outgoing(event);
    }

    fn data(self: Arc<Self>) -> Option<String> {
        Socket(self).data_to_keep()
    }

    fn restore(self: Arc<Self>, data: Option<&str>) {
        Socket(self).restore_data(data);
    }
}

/// If a connect handler has made this change, its client gets the CONNECT only after the commit.
fn before_connect(change: Agreed) -> Agreed {
    match handler_calls::delay_connect() {
        Some(finish) => change.inspect(finish),
        None => change,
    }
}

/// Adds all `rooms`, or none if there would be more than `limit` different ones.
fn add_rooms(collected: &mut Rooms, rooms: &Rooms, limit: usize) -> Result<(), ErrorKind> {
    if collected.len() + rooms.len() <= limit {
        collected.extend(rooms.iter().cloned());
        return Ok(());
    }
    let all = without_duplicates(collected.iter().chain(rooms).cloned().collect());
    if all.len() > limit {
        return Err(ErrorKind::TooManyRooms);
    }
    *collected = all;
    Ok(())
}
