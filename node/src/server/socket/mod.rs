//! The socket: one client in one namespace, on the node that the client is connected to.

pub(super) mod ack;
pub(super) mod companions;
pub(super) mod interceptors;
pub(super) mod own_listeners;
pub(super) mod restore_data;
pub(super) mod socket_data;
pub(super) mod socket_emits;
pub(super) mod socket_rooms;
pub(super) mod socket_session;

use std::any::Any;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};

use bytestring::ByteString;
use serde::de::DeserializeOwned;

use super::connection::conn::{Conn, SharedConnection};
use super::connection::handshake_details::HandshakeDetails;
use super::connection::socketio2_clients;
use super::io::Io;
use super::namespace::{NamespaceHandle, NamespaceInner};
use super::session::SessionRef;
use crate::adapter::{Cluster, Phase, Recipient, SocketHandler};
use crate::engineio::Revision;
use crate::socketio::Payload;
use crate::state::{Rooms, SessionId, SocketId};
use crate::transport::Handshake;
use own_listeners::OwnState;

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
    middleware_rooms: Mutex<MiddlewareRooms>,
    own: OnceLock<Box<Mutex<OwnState>>>,
}

/// The rooms that middleware has joined. They are part of the `SocketUp` change of the socket.
enum MiddlewareRooms {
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
            middleware_rooms: Mutex::new(MiddlewareRooms::Collected(None)),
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
            Revision::V3 => {
                socketio2_clients::client_id(self.namespace_name(), &self.handshake().sid)
            }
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

    /// Decodes the `auth` option of the client (`socket.handshake.auth` in Socket.IO). It is `null`
    /// if the client has not set it.
    pub fn auth<T: DeserializeOwned>(&self) -> Result<T, serde_json::Error> {
        serde_json::from_str(self.0.auth.as_deref().unwrap_or("null"))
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

    pub(crate) fn auth_text(&self) -> Option<ByteString> {
        self.0.auth.clone()
    }

    pub(crate) fn cluster(&self) -> &Arc<Cluster> {
        self.0.io.cluster()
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
