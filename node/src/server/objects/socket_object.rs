//! The data of a socket, and the data that the sockets of one connection share.

use std::any::{Any, TypeId};
use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use bytestring::ByteString;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use serde_json::{Map, Value};
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};
use tokio::task::coop::unconstrained;
use tokio::time::Instant;

use super::handler_call::{BoxEventMiddleware, BoxHandler};
use super::namespace_object::{NamespaceHandle, NamespaceInner};
use super::server_object::Io;
use crate::adapter::{
    Activity, Adapter, Cluster, Encoded, EventProblem, Phase, PidBinding, Recipient,
};
use crate::metrics::events::{CONNECT_EVENT, PublicAddress, Sender};
use crate::protocol::engineio::forwarded_origin;
use crate::protocol::socketio::to_well_formed;
use crate::server::auth::{Credentials, HeldLogin, Rights};
use crate::server::base::handshake_details::HandshakeDetails;
use crate::server::base::listeners::{EventListeners, Listeners};
use crate::server::base::session_store::sessions::SessionRef;
use crate::state::{NO_CLAIM, Rooms, SessionId, SocketId};
use crate::transport::Handshake;
use crate::util::lock::Lock as _;

/// One client in one namespace: `socket` in Socket.IO.
///
/// A `Socket` exists on the node that the client is connected to. For sockets of other nodes, see
/// [`RemoteSocket`](crate::server::RemoteSocket). A clone is cheap, and is the same socket.
///
/// ```
/// # use flotilla::prelude::*;
/// # async fn example(socket: Socket) -> anyhow::Result<()> {
/// socket.join("lobby").await?;
/// socket.emit("welcome", socket.id());
/// socket.to("lobby").emit("entered", socket.id());
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Socket(pub(in crate::server) Arc<SocketInner>);

pub(in crate::server) struct SocketInner {
    recipient: Arc<Recipient>,
    namespace: Arc<NamespaceInner>,
    io: Io,
    /// Shared with the other sockets of the connection.
    shared: Arc<SharedConnection>,
    auth: Option<ByteString>,
    /// The session of the connection.
    session: SessionId,
    /// The session that the handshake found or created, if `session.sources` is set. It can differ
    /// from `session` after the connection has recovered a socket.
    session_ref: Option<Arc<SessionRef>>,
    /// Replaces the session of the connection: the session that the client named in its `auth`, or
    /// the session of a recovered socket.
    requested_session: OnceLock<Arc<SessionRef>>,
    /// Replaces the session of the connection, for a token with other claims than its first one.
    own_session: OnceLock<Box<SessionId>>,
    token: OnceLock<Box<Mutex<HeldToken>>>,
    middleware_rooms: Mutex<MiddlewareRooms>,
    own: OnceLock<Box<Mutex<OwnState>>>,
    /// Set when the socket has ended and keeps no more handlers. It is not part of `own`, so that
    /// the end of a socket allocates nothing.
    pub(in crate::server) are_handlers_dropped: AtomicBool,
    wants_error_acks: AtomicBool,
}

/// Reports for a socket without keeping it alive.
#[derive(Clone, Copy)]
pub(in crate::server) struct Reporter {
    pub(in crate::server) id: SocketId,
    pub(in crate::server) sender: Sender,
}

impl Reporter {
    /// Tells the operators who watch the socket. Also counts the failure of an event's handler.
    #[inline]
    pub(in crate::server) fn report(
        self,
        cluster: &Cluster,
        activity: Activity<'_>,
        is_connected: bool,
    ) {
        self.count(cluster, activity, || is_connected);
        cluster.observer.tell(|observer| observer.handle_activity(None, self.id, activity));
    }

    #[inline]
    fn count(self, cluster: &Cluster, activity: Activity<'_>, is_connected: impl Fn() -> bool) {
        let Activity::EventProblem(name, problem) = activity else { return };
        let events = &cluster.events;
        match problem {
            EventProblem::Failed(_) if name == CONNECT_EVENT => {
                events.handle_connect_failure(None, Instant::now())
            }
            EventProblem::Failed(_) if is_connected() => events.handle_failure(self.sender, name),
            EventProblem::Failed(_) => events.handle_late_failure(self.sender.address, name),
            EventProblem::Rejected(_) => events.handle_rejection(self.sender.socket, name),
            EventProblem::NoListener | EventProblem::Dropped(_) | EventProblem::NoWorker => {}
        }
    }
}

/// The last token that a client has shown for a socket.
#[derive(Clone)]
pub(in crate::server) struct HeldToken {
    pub(in crate::server) rights: Arc<Rights>,
    /// Equal for tokens that grant the same. Each new token is compared with all sockets of its
    /// connection, which may be thousands.
    pub(in crate::server) hash: PidBinding,
    /// The `iat` of the token in the socket's CONNECT, or 0. Later tokens do not raise it: they
    /// arrive in order, and a page may switch between two of them.
    pub(in crate::server) issued_ms: u64,
    /// `None` without `auth.claims.login`.
    pub(in crate::server) login: Option<HeldLogin>,
    pub(in crate::server) expires_at: Instant,
}

impl HeldToken {
    pub(in crate::server) fn new(
        rights: Rights,
        issued_ms: u64,
        login: Option<HeldLogin>,
        expires_at: Instant,
    ) -> Self {
        Self { hash: rights.binding(), rights: Arc::new(rights), issued_ms, login, expires_at }
    }

    pub(in crate::server) fn has_login_of(&self, other: &Self) -> bool {
        self.login.map(|it| it.login) == other.login.map(|it| it.login)
    }

    /// Whether this token must not replace `held`. A client with `retries` sends an old token again
    /// on its next connection. An older token that only delays the expiry does no harm.
    pub(in crate::server) fn is_superseded_by(&self, held: &Self) -> bool {
        let only_extends =
            self.hash == held.hash && self.has_login_of(held) && self.expires_at > held.expires_at;
        (1..held.issued_ms).contains(&self.issued_ms) && !only_extends
    }
}

/// The joins and leaves of middleware. For a new socket, they are part of its `SocketUp`. For a
/// recovered one, they are proposed before its connect handlers run.
pub(in crate::server) enum MiddlewareRooms {
    Collected(Option<Box<CollectedRooms>>),
    /// Each further join or leave is a change of its own.
    Proposed,
}

#[derive(Default)]
pub(in crate::server) struct CollectedRooms {
    pub(in crate::server) joined: Rooms,
    /// The rooms that middleware has left. Only a recovered socket needs this list, because it has
    /// rooms already. If a room is in both lists, the join came last, and the socket stays in it.
    pub(in crate::server) left: Rooms,
}

impl Socket {
    /// The caller must then call `attach_to_recipient`, so that the adapter can reach the socket.
    pub(crate) fn new(
        recipient: Arc<Recipient>,
        namespace: Arc<NamespaceInner>,
        io: Io,
        shared: Arc<SharedConnection>,
        auth: Option<ByteString>,
        (session, session_ref): (SessionId, Option<Arc<SessionRef>>),
    ) -> Self {
        Self(Arc::new(SocketInner {
            recipient,
            namespace,
            io,
            shared,
            auth,
            session,
            session_ref,
            requested_session: OnceLock::new(),
            own_session: OnceLock::new(),
            token: OnceLock::new(),
            middleware_rooms: Mutex::new(MiddlewareRooms::Collected(None)),
            own: OnceLock::new(),
            are_handlers_dropped: AtomicBool::new(false),
            wants_error_acks: AtomicBool::new(false),
        }))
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
        self.0.recipient.claim != NO_CLAIM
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

    pub fn io(&self) -> Io {
        self.0.io.clone()
    }

    /// Decodes the `auth` option of the client (`socket.handshake.auth` in Socket.IO). It is
    /// `null` if the client has not set it.
    pub fn auth<T: DeserializeOwned>(&self) -> Result<T, serde_json::Error> {
        serde_json::from_str(self.0.auth.as_deref().unwrap_or("null"))
    }

    pub(in crate::server) fn shared(&self) -> &SharedConnection {
        &self.0.shared
    }

    pub(crate) fn recipient(&self) -> &Arc<Recipient> {
        &self.0.recipient
    }

    pub(crate) fn adapter(&self) -> &Arc<Adapter> {
        &self.0.namespace.adapter
    }

    pub(crate) fn namespace_inner(&self) -> &Arc<NamespaceInner> {
        &self.0.namespace
    }

    pub(in crate::server) fn raw_auth(&self) -> Option<&str> {
        self.0.auth.as_deref()
    }

    pub(in crate::server) fn credentials(&self) -> Credentials<'_> {
        Credentials { auth: self.raw_auth(), headers: &self.shared().handshake.headers }
    }

    /// Whether the client tells an error ack from a success, as `@flotilla/client` does.
    pub(crate) fn wants_error_acks(&self) -> bool {
        self.0.wants_error_acks.load(Ordering::Relaxed)
    }

    pub(in crate::server) fn enable_error_acks(&self) {
        self.0.wants_error_acks.store(true, Ordering::Relaxed);
    }

    pub(crate) fn auth_text(&self) -> Option<ByteString> {
        self.0.auth.clone()
    }

    pub(crate) fn cluster(&self) -> &Arc<Cluster> {
        self.0.io.cluster()
    }

    /// Call this before an ack is queued. The packet has the time, so this reads no clock.
    #[inline]
    pub(in crate::server) fn note_ack(&self, id: u64, packet: &Encoded) {
        self.recipient().note_ack(id);
        if let Some(now) = packet.encoded_at() {
            self.cluster().events.handle_ack(self.recipient().key(), id, now);
        }
    }

    #[inline]
    pub(in crate::server) fn reporter(&self) -> Reporter {
        let connection = (Arc::as_ptr(&self.0.shared).addr() >> 4) as u32;
        let address = self.public_address();
        let sender = Sender { socket: self.recipient().key(), connection, address };
        Reporter { id: self.id(), sender }
    }

    #[inline]
    pub(crate) fn public_address(&self) -> Option<PublicAddress> {
        self.0.shared.public_address
    }

    #[inline]
    pub(crate) fn report(&self, activity: Activity<'_>) {
        self.reporter().count(self.cluster(), activity, || self.is_connected());
        self.tell_watchers(activity);
    }

    #[inline]
    pub(crate) fn tell_watchers(&self, activity: Activity<'_>) {
        self.cluster().observer.tell(|observer| {
            observer.handle_activity(Some(self.namespace_name()), self.id(), activity);
        });
    }

    pub(in crate::server) fn own(&self) -> Option<MutexGuard<'_, OwnState>> {
        // The state stays consistent if the application's closure or the destructor of a value
        // panics under the lock.
        self.0.own.get().map(|own| own.locked_despite_panics())
    }

    pub(in crate::server) fn change_own<R>(&self, change: impl FnOnce(&mut OwnState) -> R) -> R {
        self.0.own.get_or_init(Box::default);
        change(&mut self.own().expect("the line above creates it"))
    }

    pub(in crate::server) fn middleware_rooms(&self) -> MutexGuard<'_, MiddlewareRooms> {
        self.0.middleware_rooms.locked()
    }

    /// Returns the data of the socket: a JSON object for the application (`socket.data` in
    /// Socket.IO).
    ///
    /// This node keeps the object. Other nodes can read it with
    /// [`fetch_details`](crate::server::Operator::fetch_details). A [recovered](Self::recovered)
    /// socket gets its data back. After a failure of its node, the changes of the last two seconds
    /// may be missing. For data that all nodes share, use the [session](Self::session).
    pub fn data(&self) -> Arc<Map<String, Value>> {
        self.own().map(|mut own| own.current_data().clone()).unwrap_or_default()
    }

    /// Returns the session that the socket has recovered or has for itself, else the session that
    /// the client named in its `auth`, else the session of the connection.
    pub(crate) fn session_id(&self) -> SessionId {
        let requested = self.0.requested_session.get().map(|session_ref| session_ref.id);
        let own = self.0.own_session.get().map(|id| **id);
        self.0.recipient.session().or(own).or(requested).unwrap_or(self.0.session)
    }

    /// Call this before the middleware runs.
    pub(in crate::server) fn take_own_session(&self) {
        self.0.own_session.get_or_init(|| Box::new(SessionId::random()));
    }

    /// Gives a new socket a session of its own, unless a token or `session.sources` names one.
    pub(crate) fn separate_session(&self) {
        if !self.recovered() && self.0.token.get().is_none() && self.0.io.sessions().is_none() {
            self.take_own_session();
        }
    }

    pub(in crate::server) fn has_own_session(&self) -> bool {
        self.0.own_session.get().is_some()
    }

    /// Take no other lock under this one.
    pub(in crate::server) fn token(&self) -> Option<MutexGuard<'_, HeldToken>> {
        self.0.token.get().map(|token| token.locked_despite_panics())
    }

    pub(in crate::server) fn hold_token(&self, token: HeldToken) {
        match self.token() {
            Some(mut held) => {
                *held = HeldToken { issued_ms: held.issued_ms, ..token };
            }
            None => _ = self.0.token.get_or_init(|| Box::new(Mutex::new(token))),
        }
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

    /// Sets the session that the client named in its `auth`. Call this before the middleware runs.
    pub(crate) fn set_requested_session(&self, session_ref: Arc<SessionRef>) {
        // A CONNECT names one session, so this is the only call.
        let _ = self.0.requested_session.set(session_ref);
    }
}

impl std::fmt::Debug for Socket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Socket").field(&self.id()).finish()
    }
}

/// The listeners, the middleware and the data of one socket. Most sockets have none, so this state
/// is allocated at its first use.
#[derive(Default)]
pub(crate) struct OwnState {
    pub(in crate::server) events: EventListeners<BoxHandler>,
    pub(in crate::server) disconnecting: Listeners<BoxHandler>,
    pub(in crate::server) disconnect: Listeners<BoxHandler>,
    pub(in crate::server) error: Listeners<BoxHandler>,
    /// Catch-all listeners: `on_any`.
    pub(in crate::server) incoming: Listeners<BoxHandler>,
    /// Catch-all listeners: `on_any_outgoing`.
    pub(in crate::server) outgoing: Listeners<BoxHandler>,
    pub(in crate::server) middleware: Vec<BoxEventMiddleware>,
    pub(in crate::server) extensions: HashMap<TypeId, Arc<dyn Any + Send + Sync>>,
    pub(in crate::server) data: Arc<Map<String, Value>>,
    /// If set, this JSON text is the exact data. It is parsed only when someone reads the data.
    /// Parsing can lose something, such as half a surrogate pair, so the text stays until a write.
    pub(in crate::server) data_text: Option<Arc<str>>,
    /// Whether `data` is the parsed form of `data_text`.
    pub(in crate::server) is_text_parsed: bool,
    /// Set while the client recovers a socket that another connection still has.
    pub(in crate::server) previous: Option<PreviousSocket>,
}

impl OwnState {
    pub(crate) fn current_data(&mut self) -> &Arc<Map<String, Value>> {
        if let Some(text) = self.data_text.as_ref().filter(|_| !self.is_text_parsed) {
            self.data = Arc::new(parse_data(text));
            self.is_text_parsed = true;
        }
        &self.data
    }

    pub(in crate::server) fn data_mut(&mut self) -> &mut Map<String, Value> {
        self.current_data();
        self.data_text = None;
        Arc::make_mut(&mut self.data)
    }

    pub(in crate::server) fn set_data_text(&mut self, text: Arc<str>) {
        self.data_text = Some(text);
        self.is_text_parsed = false;
    }
}

/// Leaves out the keys whose values are nested too deeply for the parser.
fn parse_data(text: &str) -> Map<String, Value> {
    let text = to_well_formed(text);
    serde_json::from_str(&text).unwrap_or_else(|_| {
        let keys: BTreeMap<String, &RawValue> = serde_json::from_str(&text).unwrap_or_default();
        let parse = |(key, raw): (_, &RawValue)| Some((key, serde_json::from_str(raw.get()).ok()?));
        keys.into_iter().filter_map(parse).collect()
    })
}

/// The socket that a client recovers, if another connection still has it.
pub(crate) enum PreviousSocket {
    /// The old connection is on this node. Its data is read when the recovery is committed.
    Here(Socket),
    /// The old connection is on another node, which has sent this JSON text.
    Elsewhere(Arc<str>),
}

/// The data that all sockets of one connection share.
pub(crate) struct SharedConnection {
    pub(in crate::server) handshake: Arc<Handshake>,
    public_address: Option<PublicAddress>,
    listeners: Mutex<ConnListeners>,
    /// Set by the first token of the connection.
    user: OnceLock<Box<Mutex<ConnectionUser>>>,
    /// A new token holds this alone, and CONNECTs and joins share it. They get it in their order.
    token_turn: OnceLock<Arc<RwLock<()>>>,
    /// The sockets whose connect handlers have run, and that have not ended.
    pub(in crate::server) connected_sockets: AtomicU32,
}

/// Whose connection this is, by its tokens.
pub(in crate::server) struct ConnectionUser {
    /// No token of a socket expires before this time.
    pub(in crate::server) expires_at: Instant,
    /// The session claims of the first token, or of the one that has replaced it. The sockets of
    /// all tokens with the same claims share one session.
    pub(in crate::server) claims: Arc<Map<String, Value>>,
}

impl SharedConnection {
    pub(in crate::server) fn new(handshake: Arc<Handshake>) -> Self {
        let (listeners, connected_sockets) = (Mutex::new(ConnListeners::Empty), AtomicU32::new(0));
        let (user, token_turn) = Default::default();
        let forwarded = handshake.headers.iter().find(|(name, _)| &**name == "x-forwarded-for");
        let address = handshake.address.ip().to_canonical();
        // If the header begins with another address, this one can be that of a CDN.
        let is_origin = forwarded.is_none_or(|(_, list)| forwarded_origin(list) == Some(address));
        let public_address = PublicAddress::new(address).filter(|_| is_origin);
        Self { handshake, public_address, listeners, user, token_turn, connected_sockets }
    }

    /// Waits for the tokens that the client has handed in. Later ones wait for the guard.
    pub(in crate::server) async fn after_renewals(&self) -> OwnedRwLockReadGuard<()> {
        // The first poll must take the place in the queue, even if the task has used up its budget.
        unconstrained(self.token_turn.get_or_init(Arc::default).clone().read_owned()).await
    }

    pub(in crate::server) async fn turn_to_renew(&self) -> OwnedRwLockWriteGuard<()> {
        unconstrained(self.token_turn.get_or_init(Arc::default).clone().write_owned()).await
    }

    pub(in crate::server) fn has_connected_socket(&self) -> bool {
        self.connected_sockets.load(Ordering::Relaxed) > 0
    }

    pub(in crate::server) fn user(&self) -> Option<MutexGuard<'_, ConnectionUser>> {
        self.user.get().map(|user| user.locked_despite_panics())
    }

    /// Returns the user of the connection. `first` becomes the user if there is none.
    pub(in crate::server) fn user_or(
        &self,
        first: impl FnOnce() -> ConnectionUser,
    ) -> MutexGuard<'_, ConnectionUser> {
        let user = self.user.get_or_init(|| Box::new(Mutex::new(first())));
        user.locked_despite_panics()
    }

    pub(in crate::server) fn listeners(&self) -> MutexGuard<'_, ConnListeners> {
        self.listeners.locked()
    }
}

pub(in crate::server) enum ConnListeners {
    /// The usual case, which allocates nothing.
    Empty,
    Added(Box<ConnHandlers>),
    /// The connection has ended, and the handlers are dropped. Kept handlers would be a memory
    /// leak: they own their socket, which owns the [`SharedConnection`].
    Closed,
}

#[derive(Default)]
pub(in crate::server) struct ConnHandlers {
    pub(in crate::server) upgrade: SocketHandlers,
    pub(in crate::server) heartbeat: SocketHandlers,
    pub(in crate::server) close: SocketHandlers,
}

/// Handlers, each with the socket that added it.
pub(in crate::server) type SocketHandlers = Vec<(Socket, BoxHandler)>;
