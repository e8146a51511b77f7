//! The socket: one client in one namespace, on the node that the client is connected to.

pub(super) mod companions;
pub(super) mod own_listeners;
pub(super) mod restore_data;

use std::any::{Any, TypeId};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Duration;

use bytestring::ByteString;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::broadcast::ack::AckEmit;
use super::broadcast::into_rooms::IntoRooms;
use super::broadcast::operator::{Operator, check_event};
use super::broadcast::receipts::{Agreed, EmitError};
use super::connection::conn::{Conn, SharedConnection};
use super::connection::handshake_details::HandshakeDetails;
use super::connection::socketio4;
use super::handlers::extract::{Context, Occasion};
use super::handlers::handler;
use super::handlers::handler::{Handler, boxed};
use super::handlers::listeners;
use super::handlers::listeners::{Event, EventError, ListenerId};
use super::io::Io;
use super::namespace::{NamespaceHandle, NamespaceInner};
use super::session::{Session, SessionRef};
use crate::adapter::{Cluster, Phase, Recipient, SocketHandler};
use crate::engineio::Revision;
use crate::raft::Receipt;
use crate::socketio::codec::Kind;
use crate::socketio::{Payload, to_payload};
use crate::state::{MAX_ROOMS, Rooms, SessionId, SocketId, Target};
use crate::transport::Handshake;
use own_listeners::{Interceptors, OwnState};

/// One client in one namespace: `socket` in Socket.IO.
///
/// A `Socket` exists on the node that the client is connected to. For sockets of other nodes, see
/// [`RemoteSocket`](super::RemoteSocket). A clone is cheap, and is the same socket.
#[derive(Clone)]
pub struct Socket(Arc<SocketInner>);

struct SocketInner {
    recipient: Arc<Recipient>,
    namespace: Arc<NamespaceInner>,
    io: Io,
    /// Shared with the other sockets of the connection.
    shared: Arc<SharedConnection>,
    auth: Option<ByteString>,
    /// The session of the connection.
    session: SessionId,
    /// The same session, if `session.sources` is set.
    session_ref: Option<Arc<SessionRef>>,
    /// Replaces the session of the connection: the session that the client named in its `auth`, or
    /// the session of a recovered socket.
    requested_session: OnceLock<Arc<SessionRef>>,
    early_rooms: Mutex<EarlyRooms>,
    own: OnceLock<Box<Mutex<OwnState>>>,
}

/// The rooms that middleware has joined. They are part of the `SocketUp` change of the socket.
enum EarlyRooms {
    Collected(Option<Box<Rooms>>),
    /// The `SocketUp` has been proposed. Each further join is a change of its own.
    Proposed,
}

impl Socket {
    pub(crate) fn new(
        recipient: Arc<Recipient>,
        namespace: Arc<NamespaceInner>,
        io: Io,
        shared: Arc<SharedConnection>,
        auth: Option<ByteString>,
        (session, session_ref): (SessionId, Option<Arc<SessionRef>>),
    ) -> Self {
        let socket = Self(Arc::new(SocketInner {
            recipient,
            namespace,
            io,
            shared,
            auth,
            session,
            session_ref,
            requested_session: OnceLock::new(),
            early_rooms: Mutex::new(EarlyRooms::Collected(None)),
            own: OnceLock::new(),
        }));
        let inner: Weak<SocketInner> = Arc::downgrade(&socket.0);
        socket.0.recipient.set_handler(inner);
        socket
    }

    /// The socket of `recipient`, or `None` if it has been dropped.
    pub(crate) fn of(recipient: &Recipient) -> Option<Self> {
        let handler: Arc<dyn Any + Send + Sync> = recipient.handler()?;
        handler.downcast().ok().map(Self)
    }

    /// Returns the id of the socket. It is unique in the cluster.
    pub fn id(&self) -> SocketId {
        self.0.recipient.id
    }

    /// Returns the id by which the client knows the socket. This is [`id`](Self::id), except for
    /// clients of Socket.IO 2: outside of `/`, they use `/<namespace>#<sid>`. Emits to either id
    /// reach the socket.
    pub fn client_id(&self) -> ByteString {
        match self.0.recipient.outbox.revision() {
            Revision::V4 => self.id().as_str().into(),
            Revision::V3 => socketio4::client_id(self.namespace_name(), &self.handshake().sid),
        }
    }

    /// Whether the socket is connected to the namespace. Returns false in middleware, and after a
    /// disconnect.
    pub fn is_connected(&self) -> bool {
        self.0.recipient.phase() == Phase::Connected
    }

    /// Whether the connection state was recovered: the client has reconnected and got its old
    /// socket back, with the same id, rooms and session.
    ///
    /// In middleware, this is true if the client asks for a recovery. If the cluster then refuses
    /// the recovery, the middleware runs again for a new socket.
    pub fn recovered(&self) -> bool {
        self.0.recipient.claim != 0
    }

    pub fn namespace(&self) -> NamespaceHandle {
        NamespaceHandle(self.0.namespace.clone())
    }

    pub fn namespace_name(&self) -> &str {
        self.0.namespace.name()
    }

    /// Returns the HTTP request that opened the connection (`socket.request` in Socket.IO).
    pub fn handshake(&self) -> &Handshake {
        &self.0.shared.handshake
    }

    /// Returns the details of the handshake with the names and formats of Socket.IO
    /// (`socket.handshake`), including the `auth` option of the client.
    pub fn handshake_details(&self) -> HandshakeDetails {
        HandshakeDetails::new(self.handshake(), self.auth().unwrap_or_default())
    }

    /// Returns the Engine.IO connection, which all sockets of the client share (`socket.conn` in
    /// Socket.IO).
    pub fn conn(&self) -> Conn {
        Conn::new(self.clone())
    }

    pub fn io(&self) -> Io {
        self.0.io.clone()
    }

    /// Returns the session of the client: a JSON object that all nodes share.
    pub fn session(&self) -> Session {
        match self.session_ref() {
            Some(session_ref) => Session::from_ref(session_ref.clone(), self.io()),
            None => Session::new(self.session_id(), self.io()),
        }
    }

    /// Decodes the `auth` option of the client (`socket.handshake.auth` in Socket.IO). It is `null`
    /// if the client has not set it.
    pub fn auth<T: DeserializeOwned>(&self) -> Result<T, serde_json::Error> {
        serde_json::from_str(self.0.auth.as_deref().unwrap_or("null"))
    }

    /// Returns the rooms that the socket is in, including the room that is named after its id. A
    /// room is in the list once the cluster has committed the join.
    pub fn rooms(&self) -> Vec<ByteString> {
        let mut rooms = vec![ByteString::from(self.id().as_str())];
        if let Some(row) = self.0.namespace.view().socket(self.id()) {
            rooms.extend(row.rooms().map(ByteString::from));
        }
        rooms
    }

    /// Returns the data of the socket: a JSON object for the application (`socket.data` in
    /// Socket.IO).
    ///
    /// This node keeps the object. Other nodes can read it with
    /// [`fetch_details`](Operator::fetch_details). A [recovered](Self::recovered) socket gets its
    /// data back, unless its node has failed or the data is longer than 16 KiB as JSON text. For
    /// data that all nodes share, use the [session](Self::session).
    pub fn data(&self) -> Arc<Map<String, Value>> {
        self.own().map(|mut own| own.current_data().clone()).unwrap_or_default()
    }

    /// Decodes the [data](Self::data) of the socket.
    pub fn data_as<T: DeserializeOwned>(&self) -> Result<T, serde_json::Error> {
        serde_json::from_value(Value::Object(Map::clone(&self.data())))
    }

    /// Changes the [data](Self::data) of the socket. Returns the result of `change`.
    ///
    /// `change` must not use this socket, because the socket is locked meanwhile.
    pub fn update_data<R>(&self, change: impl FnOnce(&mut Map<String, Value>) -> R) -> R {
        self.change_own(|own| change(Arc::make_mut(own.current_data())))
    }

    /// Replaces the [data](Self::data) by the text of a JSON object, without parsing it.
    pub(crate) fn set_data_text(&self, text: &str) {
        self.change_own(|own| text.clone_into(own.data_text.get_or_insert_default()));
    }

    /// Returns the [data](Self::data) as JSON text.
    pub(crate) fn data_text(&self) -> String {
        let text = self.own().and_then(|own| own.data_text.clone());
        text.unwrap_or_else(|| serde_json::to_string(&*self.data()).expect("an object is JSON"))
    }

    /// Stores a Rust value in the socket, one for each type. Returns the previous value of this
    /// type.
    ///
    /// The value exists only on this node. A [recovered](Self::recovered) socket does not get it
    /// back.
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

    /// Joins one or several rooms.
    ///
    /// When the result is `Ok`, emits to the room from any node reach the socket. Direct emits of
    /// this node reach it as soon as this method has been called. In middleware, the join takes
    /// effect when the client connects.
    ///
    /// A socket can be in 4,096 rooms. Further joins fail with [`EmitError::TooManyRooms`].
    pub fn join(&self, rooms: impl IntoRooms) -> Agreed {
        let rooms = self.without_own_room(rooms);
        let mut fits = true;
        let add = |early: &mut Rooms| {
            fits = early.len() + rooms.len() <= MAX_ROOMS;
            if fits {
                early.extend(rooms.iter().cloned());
            }
        };
        if self.change_early_rooms(add) {
            let done = || Receipt::done().into();
            return if fits { done() } else { Agreed::refused(EmitError::TooManyRooms) };
        }
        self.0.namespace.adapter.join(self.id(), rooms).into()
    }

    /// Leaves one or several rooms. When the result is `Ok`, emits to the room do not reach the
    /// socket any more.
    pub fn leave(&self, rooms: impl IntoRooms) -> Agreed {
        let rooms = self.without_own_room(rooms);
        if self.change_early_rooms(|early| early.retain(|room| !rooms.contains(room))) {
            return Receipt::done().into();
        }
        self.0.namespace.adapter.leave(self.id(), rooms).into()
    }

    /// Changes the rooms that are collected while middleware runs. Returns false if the socket has
    /// been proposed already.
    fn change_early_rooms(&self, change: impl FnOnce(&mut Rooms)) -> bool {
        if self.0.recipient.phase() != Phase::Connecting {
            return false;
        }
        match &mut *self.early_rooms() {
            EarlyRooms::Collected(rooms) => {
                change(rooms.get_or_insert_default());
                true
            }
            EarlyRooms::Proposed => false,
        }
    }

    /// Removes the room that is named after the socket's id. A socket can neither join nor leave
    /// it.
    fn without_own_room(&self, rooms: impl IntoRooms) -> Rooms {
        let mut rooms = rooms.into_rooms();
        rooms.retain(|room| room.as_bytes() != self.id().as_str().as_bytes());
        rooms
    }

    /// Sends an event to this client. A tuple or an array of fixed length is several arguments,
    /// `()` is none, and any other value is one. A reference counts as its value.
    ///
    /// In middleware, the client gets the event before it is connected. `Ok` does not mean that the
    /// client has received the event: use [`emit_with_ack`](Self::emit_with_ack) for that.
    pub fn emit(&self, event: &str, args: impl Serialize) -> Agreed {
        match to_payload(Some(event), &args) {
            Ok(payload) => self.emit_payload(payload),
            Err(error) => Agreed::refused(EmitError::Encode(error)),
        }
    }

    /// Sends an event that is encoded already, for example by
    /// [`Args::into_event`](super::Args::into_event).
    pub fn emit_payload(&self, payload: Payload) -> Agreed {
        if let Err(error) = check_event(&payload) {
            return Agreed::refused(error);
        }
        if self.0.recipient.phase() == Phase::Connecting {
            let adapter = &self.0.namespace.adapter;
            let payload = adapter.stamped_early(payload, self.0.auth.as_deref());
            let packet = adapter.encoder().packet(Kind::Event, adapter.name(), None, &payload);
            self.0.recipient.outbox.push_own(packet);
            self.call_outgoing(&payload);
            return Receipt::done().into();
        }
        let target = Target { rooms: self.id().into_rooms(), ..Target::default() };
        self.0.namespace.adapter.emit(target, payload, Default::default()).into()
    }

    /// Sends the event `message`.
    pub fn send(&self, args: impl Serialize) -> Agreed {
        self.emit("message", args)
    }

    /// Sends an event, and expects an ack from the client. Read it with [`AckEmit::answer`].
    pub fn emit_with_ack(&self, event: &str, args: impl Serialize) -> AckEmit {
        self.itself().emit_with_ack(event, args)
    }

    /// Returns an operator for this socket alone, for example `socket.itself().direct()`.
    pub fn itself(&self) -> Operator {
        Operator::new(self.0.namespace.adapter.clone()).to(self.id())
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
        Operator::new(self.0.namespace.adapter.clone()).except(self.id())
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
    /// If the cluster has no quorum, this call fails, but it still disconnects the client.
    pub fn disconnect(&self, close: bool) -> Agreed {
        self.itself().disconnect_sockets(close)
    }

    /// Adds middleware for the events of this client (`socket.use` in Socket.IO).
    ///
    /// The middleware runs for each event, before the handlers, in the order of registration. If it
    /// returns an error, the handlers do not run, and the [`on_error`](Self::on_error) handlers get
    /// the error.
    pub fn with<F, Fut>(&self, middleware: F)
    where
        F: Fn(Event) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), EventError>> + Send + 'static,
    {
        let middleware = listeners::boxed(middleware);
        self.change_own(|own| own.middleware.push(middleware));
    }

    /// Adds a catch-all listener. It runs for every event of this client, before the middleware and
    /// the handlers.
    pub fn on_any<Args>(&self, handler: impl Handler<Args>) -> ListenerId {
        let handler = boxed(handler);
        self.change_own(|own| own.incoming.append(handler))
    }

    /// Like [`on_any`](Self::on_any), but the listener runs before the existing ones.
    pub fn prepend_any<Args>(&self, handler: impl Handler<Args>) -> ListenerId {
        let handler = boxed(handler);
        self.change_own(|own| own.incoming.prepend(handler))
    }

    /// Removes a listener that [`on_any`](Self::on_any) has added, or all of them (`None`).
    pub fn off_any(&self, listener: impl Into<Option<ListenerId>>) {
        if let Some(mut own) = self.own() {
            own.incoming.remove(listener.into());
        }
    }

    /// Returns the listeners of [`on_any`](Self::on_any), in the order in which they run.
    pub fn listeners_any(&self) -> Vec<ListenerId> {
        self.own().map(|own| own.incoming.ids()).unwrap_or_default()
    }

    /// Adds a catch-all listener for outgoing events. It runs for every event that is sent to this
    /// client, including broadcasts.
    ///
    /// Keep the listener short: until its first `await`, it delays the other packets of the
    /// namespace.
    pub fn on_any_outgoing<Args>(&self, handler: impl Handler<Args>) -> ListenerId {
        let handler = boxed(handler);
        let id = self.change_own(|own| own.outgoing.append(handler));
        self.update_outgoing_flag();
        id
    }

    /// Like [`on_any_outgoing`](Self::on_any_outgoing), but the listener runs before the existing
    /// ones.
    pub fn prepend_any_outgoing<Args>(&self, handler: impl Handler<Args>) -> ListenerId {
        let handler = boxed(handler);
        let id = self.change_own(|own| own.outgoing.prepend(handler));
        self.update_outgoing_flag();
        id
    }

    /// Removes a listener that [`on_any_outgoing`](Self::on_any_outgoing) has added, or all of them
    /// (`None`).
    pub fn off_any_outgoing(&self, listener: impl Into<Option<ListenerId>>) {
        let Some(mut own) = self.own() else { return };
        own.outgoing.remove(listener.into());
        drop(own);
        self.update_outgoing_flag();
    }

    /// Returns the listeners of [`on_any_outgoing`](Self::on_any_outgoing), in the order in which
    /// they run.
    pub fn listeners_any_outgoing(&self) -> Vec<ListenerId> {
        self.own().map(|own| own.outgoing.ids()).unwrap_or_default()
    }

    /// Tells the adapter whether this socket has listeners for outgoing events.
    fn update_outgoing_flag(&self) {
        let has_listeners = self.own().is_some_and(|own| !own.outgoing.is_empty());
        self.0.namespace.adapter.set_outgoing_listeners(&self.0.recipient, has_listeners);
    }

    pub(super) fn shared(&self) -> &SharedConnection {
        &self.0.shared
    }

    pub(crate) fn recipient(&self) -> &Arc<Recipient> {
        &self.0.recipient
    }

    pub(crate) fn namespace_inner(&self) -> &Arc<NamespaceInner> {
        &self.0.namespace
    }

    /// Returns the session of a recovered socket, else the session that the client named in its
    /// `auth`, else the session of the connection.
    pub(crate) fn session_id(&self) -> SessionId {
        let requested = self.0.requested_session.get().map(|session_ref| session_ref.id);
        self.0.recipient.session().or(requested).unwrap_or(self.0.session)
    }

    /// Returns `None` if `session.sources` is empty.
    pub(crate) fn session_ref(&self) -> Option<&Arc<SessionRef>> {
        let session_ref = self.0.requested_session.get().or(self.0.session_ref.as_ref());
        let id = self.session_id();
        if let Some(session_ref) = session_ref.filter(|session_ref| session_ref.id == id) {
            return Some(session_ref);
        }
        // A recovered socket keeps its old session, which can differ from the session of the
        // connection.
        let sessions = self.0.io.sessions()?;
        Some(self.0.requested_session.get_or_init(|| sessions.existing_session(id)))
    }

    /// Sets the session that the client named in its `auth`. To be called before the middleware
    /// runs.
    pub(crate) fn set_requested_session(&self, session_ref: Arc<SessionRef>) {
        // A CONNECT names one session, so this is the only call.
        let _ = self.0.requested_session.set(session_ref);
    }

    pub(crate) fn auth_text(&self) -> Option<ByteString> {
        self.0.auth.clone()
    }

    /// Returns the rooms that middleware has joined. Each later join is a change of its own.
    pub(crate) fn take_early_rooms(&self) -> Rooms {
        match std::mem::replace(&mut *self.early_rooms(), EarlyRooms::Proposed) {
            EarlyRooms::Collected(rooms) => rooms.map(|rooms| *rooms).unwrap_or_default(),
            EarlyRooms::Proposed => Rooms::new(),
        }
    }

    pub(crate) fn cluster(&self) -> &Arc<Cluster> {
        self.0.io.cluster()
    }

    /// Returns the catch-all listeners and the middleware for incoming events, or `None` if there
    /// are none.
    pub(crate) fn interceptors(&self) -> Option<Interceptors> {
        self.own()?.interceptors()
    }

    fn call_outgoing(&self, event: &Payload) {
        let listeners = self.own().map(|own| own.outgoing.handlers()).unwrap_or_default();
        let name = if listeners.is_empty() { None } else { event.event_name() };
        let Some(name) = name else { return };
        let occasion =
            Occasion::Event { name: &name, payload: event, ack_id: None, answered: None };
        let context = Context { socket: self, occasion };
        for listener in &listeners {
            handler::run(listener, &context, self.cluster());
        }
    }

    fn early_rooms(&self) -> MutexGuard<'_, EarlyRooms> {
        self.0.early_rooms.lock().expect("nothing panics while it holds a socket's early rooms")
    }

    pub(super) fn own(&self) -> Option<MutexGuard<'_, OwnState>> {
        // The state stays consistent if a change by the application panics, or the destructor of a
        // value.
        self.0.own.get().map(|own| own.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(super) fn change_own<R>(&self, change: impl FnOnce(&mut OwnState) -> R) -> R {
        self.0.own.get_or_init(Box::default);
        change(&mut self.own().expect("the line above creates it"))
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

impl std::fmt::Debug for Socket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Socket").field(&self.id()).finish()
    }
}
