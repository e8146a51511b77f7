//! A namespace: its handlers, its middleware, and the calls that act on its sockets on all nodes.

pub(super) mod dynamic;
pub(super) mod middleware;
pub(super) mod orphaned_sockets;
pub(super) mod root;

use std::future::Future;
use std::ops::Deref;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use arc_swap::{ArcSwap, Guard};
use bytestring::ByteString;
use serde::Serialize;

use super::broadcast::ack::AckEmit;
use super::broadcast::into_rooms::IntoRooms;
use super::broadcast::operator::Operator;
use super::broadcast::receipts::{Agreed, EmitError};
use super::broadcast::remote_sockets::{FetchedSockets, RemoteSocket};
use super::broadcast::server_side;
use super::broadcast::server_side::{ServerEvent, ServerHandlers};
use super::handlers::handler::{Handler, boxed};
use super::handlers::listeners::{EventListeners, Listener, ListenerId, Listeners};
use super::socket::Socket;
use super::socket::companions::MakeCompanion;
use crate::adapter::{Adapter, Phase, Projector, RoomEvent};
use crate::socketio::Payload;
use crate::state::{SocketId, Target};
use dynamic::ParentInner;
use middleware::{BoxMiddleware, ConnectError};

/// The handlers and the middleware of a namespace. All its sockets share them, so they need no
/// memory for each socket.
#[derive(Clone, Default)]
pub(crate) struct Handlers {
    pub(crate) connect: Listeners,
    pub(crate) disconnecting: Listeners,
    pub(crate) disconnect: Listeners,
    pub(crate) error: Listeners,
    pub(crate) events: EventListeners,
    /// Run for events that have no other handler.
    pub(crate) fallbacks: Listeners,
    pub(crate) server_events: ServerHandlers,
    pub(crate) middleware: Vec<BoxMiddleware>,
    pub(crate) companions: Vec<MakeCompanion>,
    /// Gets the events that have no handler, in place of companions and fallbacks.
    pub(crate) sink: Option<EventSink>,
}

/// Takes an event as it came, with its ack id. Unlike a handler, it needs no allocation.
pub(crate) type EventSink = Arc<dyn Fn(&Socket, Option<u64>, &Payload) + Send + Sync>;

/// Holds the [`Handlers`], which can change while events are handled.
#[derive(Default)]
pub(crate) struct Registry {
    /// Read for every event, and rarely changed. So a change replaces the whole value.
    handlers: ArcSwap<Handlers>,
    /// Held during a change, so that no other change is lost.
    changing: Mutex<()>,
}

impl Registry {
    pub(crate) fn new(handlers: Handlers) -> Self {
        Self { handlers: ArcSwap::from_pointee(handlers), changing: Mutex::default() }
    }

    /// Returns the current handlers. Later changes do not affect the returned value.
    pub(crate) fn handlers(&self) -> Guard<Arc<Handlers>> {
        self.handlers.load()
    }

    fn change<R>(&self, change: impl FnOnce(&mut Handlers) -> R) -> R {
        let _guard = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        let mut handlers = Handlers::clone(&self.handlers.load());
        let result = change(&mut handlers);
        self.handlers.store(Arc::new(handlers));
        result
    }

    pub(crate) fn on_connect<Args>(&self, handler: impl Handler<Args>) {
        self.change(|handlers| handlers.connect.append(boxed(handler)));
    }

    pub(crate) fn on_connect_once<Args>(&self, handler: impl Handler<Args>) {
        self.change(|handlers| handlers.connect.append_once(boxed(handler)));
    }

    fn on_connect_first<Args>(&self, handler: impl Handler<Args>) {
        self.change(|handlers| handlers.connect.prepend(boxed(handler)));
    }

    pub(crate) fn on<Args>(&self, event: &str, handler: impl Handler<Args>) -> ListenerId {
        self.change(|handlers| handlers.events.append(event, boxed(handler)))
    }

    pub(crate) fn once<Args>(&self, event: &str, handler: impl Handler<Args>) -> ListenerId {
        self.change(|handlers| handlers.events.append_once(event, boxed(handler)))
    }

    /// Whether the caller may run the listener. A listener that runs only once is removed here. If
    /// several sockets call this at the same time, only one of them gets true.
    pub(crate) fn claim(&self, listener: &Listener) -> bool {
        !listener.is_once
            || self.change(|handlers| {
                handlers.connect.remove(Some(listener.id)) || handlers.events.remove(listener.id)
            })
    }

    pub(crate) fn off(&self, event: &str) {
        self.change(|handlers| handlers.events.remove_event(event));
    }

    pub(crate) fn remove_listener(&self, listener: ListenerId) {
        self.change(|handlers| {
            handlers.events.remove(listener);
        });
    }

    pub(crate) fn on_fallback<Args>(&self, handler: impl Handler<Args>) {
        self.change(|handlers| handlers.fallbacks.append(boxed(handler)));
    }

    pub(crate) fn on_disconnecting<Args>(&self, handler: impl Handler<Args>) {
        self.change(|handlers| handlers.disconnecting.append(boxed(handler)));
    }

    pub(crate) fn on_disconnect<Args>(&self, handler: impl Handler<Args>) {
        self.change(|handlers| handlers.disconnect.append(boxed(handler)));
    }

    pub(crate) fn on_error<Args>(&self, handler: impl Handler<Args>) {
        self.change(|handlers| handlers.error.append(boxed(handler)));
    }

    pub(crate) fn on_server_event<F, Fut>(&self, event: &str, handler: F)
    where
        F: Fn(ServerEvent) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = ()> + Send + 'static,
    {
        self.change(|handlers| {
            let listeners = handlers.server_events.entry(event.into()).or_default();
            listeners.push(server_side::boxed(handler));
        });
    }

    pub(crate) fn off_server_event(&self, event: &str) {
        self.change(|handlers| {
            handlers.server_events.remove(event);
        });
    }

    pub(crate) fn with<F, Fut>(&self, middleware: F)
    where
        F: Fn(Socket) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), ConnectError>> + Send + 'static,
    {
        self.change(|handlers| handlers.middleware.push(middleware::boxed(middleware)));
    }

    pub(super) fn add_companion(&self, make: MakeCompanion) {
        self.change(|handlers| handlers.companions.push(make));
    }
}

pub(crate) struct NamespaceInner {
    pub(crate) adapter: Arc<Adapter>,
    registry: Registry,
    /// Set for dynamic namespaces.
    pub(super) parent: Option<Arc<ParentInner>>,
    /// The number of sockets of this node that are in a dynamic namespace or are connecting to it.
    /// Only incremented under the lock of the namespaces, so that no socket can enter while the
    /// namespace is being removed.
    pub(super) guarded_sockets: AtomicUsize,
    /// Set when the hooks for new namespaces have run. Clients wait for this, because a hook may
    /// add middleware.
    pub(super) announced: OnceLock<()>,
}

impl NamespaceInner {
    pub(crate) fn new(adapter: Arc<Adapter>, parent: Option<Arc<ParentInner>>) -> Self {
        let handlers = parent.as_ref().map(|parent| parent.handlers()).unwrap_or_default();
        Self {
            adapter,
            registry: Registry::new(handlers),
            parent,
            guarded_sockets: AtomicUsize::new(0),
            announced: OnceLock::new(),
        }
    }

    pub(crate) fn handlers(&self) -> Guard<Arc<Handlers>> {
        self.registry.handlers()
    }

    /// Whether any handler runs when a socket connects or disconnects.
    pub(crate) fn has_lifecycle_handlers(&self) -> bool {
        let handlers = self.handlers();
        let lists = [&handlers.connect, &handlers.disconnecting, &handlers.disconnect];
        !handlers.companions.is_empty() || lists.iter().any(|list| !list.is_empty())
    }

    pub(super) fn registry(&self) -> &Registry {
        &self.registry
    }
}

/// A namespace: `io.of("/…")` in Socket.IO. It registers handlers, and acts on the sockets of the
/// namespace on all nodes.
///
/// A clone is cheap, and is the same namespace.
#[derive(Clone)]
pub struct NamespaceHandle(pub(crate) Arc<NamespaceInner>);

impl NamespaceHandle {
    pub(crate) fn set_sink(&self, sink: EventSink) {
        self.0.registry.change(|handlers| handlers.sink = Some(sink));
    }

    pub(crate) fn is_child_of(&self, parent: &dynamic::ParentNamespace) -> bool {
        self.0.parent.as_ref().is_some_and(|own| Arc::ptr_eq(own, &parent.0))
    }

    pub fn name(&self) -> &str {
        self.0.adapter.name()
    }

    /// Adds a handler that runs for each client that has connected to the namespace (the event
    /// `connection` in Socket.IO). It starts before the handlers for the first event of the client.
    pub fn on_connect<Args>(&self, handler: impl Handler<Args>) -> &Self {
        self.0.registry.on_connect(handler);
        self
    }

    /// Adds a connect handler that runs only for the next client that connects to this node.
    pub fn on_connect_once<Args>(&self, handler: impl Handler<Args>) -> &Self {
        self.0.registry.on_connect_once(handler);
        self
    }

    /// Adds a connect handler that runs before the existing ones.
    pub(crate) fn on_connect_first<Args>(&self, handler: impl Handler<Args>) {
        self.0.registry.on_connect_first(handler);
    }

    /// Adds a handler for an event of all clients.
    ///
    /// All handlers for an event run: first those of the namespace, in the order of registration,
    /// then those of the [socket](Socket::on). If several handlers answer the event, only the first
    /// answer is sent. The handlers for one client start in the order in which its events arrived.
    pub fn on<Args>(&self, event: &str, handler: impl Handler<Args>) -> &Self {
        self.0.registry.on(event, handler);
        self
    }

    /// Adds a handler that runs only for the next event of this name, from any client of this node.
    pub fn once<Args>(&self, event: &str, handler: impl Handler<Args>) -> ListenerId {
        self.0.registry.once(event, handler)
    }

    /// Like [`on`](Self::on), but returns an id for [`remove_listener`](Self::remove_listener).
    pub fn add_listener<Args>(&self, event: &str, handler: impl Handler<Args>) -> ListenerId {
        self.0.registry.on(event, handler)
    }

    /// Removes a handler that [`add_listener`](Self::add_listener) or [`once`](Self::once) has
    /// added.
    pub fn remove_listener(&self, listener: ListenerId) {
        self.0.registry.remove_listener(listener);
    }

    /// Removes all handlers of the namespace for an event. The handlers of single sockets stay.
    pub fn off(&self, event: &str) {
        self.0.registry.off(event);
    }

    /// Adds a handler that runs for each event without another handler, neither of the namespace
    /// nor of the socket.
    pub fn on_fallback<Args>(&self, handler: impl Handler<Args>) -> &Self {
        self.0.registry.on_fallback(handler);
        self
    }

    /// Returns the handlers of the namespace for an event, in the order in which they run. Does not
    /// include the handlers of single sockets.
    pub fn listeners(&self, event: &str) -> Vec<ListenerId> {
        self.0.handlers().events.ids(event)
    }

    /// Returns the names of the events for which the namespace has handlers, sorted.
    pub fn event_names(&self) -> Vec<String> {
        self.0.handlers().events.names()
    }

    /// Adds a handler that runs when a socket is about to disconnect, before it leaves its rooms.
    /// The handler can take a [`Reason`](super::Reason).
    pub fn on_disconnecting<Args>(&self, handler: impl Handler<Args>) -> &Self {
        self.0.registry.on_disconnecting(handler);
        self
    }

    /// Adds a handler that runs when a socket has disconnected. The handler can take a
    /// [`Reason`](super::Reason).
    ///
    /// The handler runs on the node of the socket. If that node dies, see
    /// [`Io::on_socket_gone`](super::Io::on_socket_gone).
    pub fn on_disconnect<Args>(&self, handler: impl Handler<Args>) -> &Self {
        self.0.registry.on_disconnect(handler);
        self
    }

    /// Adds a handler that runs when middleware refuses an event of a socket, or when a client
    /// sends an invalid packet. The handler can take an [`EventError`](super::EventError).
    pub fn on_error<Args>(&self, handler: impl Handler<Args>) -> &Self {
        self.0.registry.on_error(handler);
        self
    }

    /// Adds a handler for a server-side event: another node has sent it with
    /// [`server_side_emit`](Self::server_side_emit) in this namespace.
    ///
    /// The handlers for the events of one node start in the order in which that node sent them. If
    /// several handlers answer an event, only the first answer is sent.
    pub fn on_server_event<F, Fut>(&self, event: &str, handler: F) -> &Self
    where
        F: Fn(ServerEvent) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = ()> + Send + 'static,
    {
        self.0.registry.on_server_event(event, handler);
        self
    }

    /// Removes all handlers for a server-side event.
    pub fn off_server_event(&self, event: &str) {
        self.0.registry.off_server_event(event);
    }

    /// Adds a listener for room events of this node: `create-room`, `join-room`, `leave-room` and
    /// `delete-room` in Socket.IO. The events arrive in order.
    ///
    /// A join is reported when it is called. If the cluster does not commit it, a leave follows. A
    /// leave is reported when it has been committed.
    pub fn on_room_event(&self, listener: impl Fn(RoomEvent) + Send + Sync + 'static) -> &Self {
        self.0.adapter.current().watch_rooms(listener);
        self
    }

    /// Registers a projector for all rooms whose names begin with `prefix`. It replaces each event
    /// for such a room by several events, each for the members of other rooms.
    ///
    /// Register the same projectors on all nodes, before they have sockets.
    pub fn project(&self, prefix: &str, projector: Arc<dyn Projector>) -> &Self {
        self.0.adapter.current().project(prefix, projector);
        self
    }

    /// Registers middleware, which decides whether a client may connect (`namespace.use` in
    /// Socket.IO).
    ///
    /// The middleware runs for each connecting client, in the order of registration. If it returns
    /// an error, the client gets a `connect_error`.
    pub fn with<F, Fut>(&self, middleware: F) -> &Self
    where
        F: Fn(Socket) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), ConnectError>> + Send + 'static,
    {
        self.0.registry.with(middleware);
        self
    }

    /// Returns the sockets of the namespace that are connected to this node. For the sockets of all
    /// nodes, use [`fetch_sockets`](Self::fetch_sockets).
    pub fn sockets(&self) -> Vec<Socket> {
        let all = self.0.adapter.local_recipients(&Target::default());
        all.iter()
            .filter(|recipient| recipient.phase() != Phase::Provisional)
            .filter_map(|recipient| Socket::of(recipient))
            .collect()
    }

    /// Returns the number of sockets of the namespace on this node. Costs less than
    /// [`sockets`](Self::sockets).
    pub(crate) fn local_count(&self) -> usize {
        self.0.adapter.local_count()
    }

    /// Returns a socket by its id, if it is connected to this node.
    pub fn socket(&self, id: SocketId) -> Option<Socket> {
        let recipient = self.0.adapter.local_recipient(&id)?;
        // The connect handlers have not run for a provisional socket.
        if recipient.phase() == Phase::Provisional { None } else { Socket::of(&recipient) }
    }

    /// Returns all rooms with the number of their members on all nodes, sorted by name.
    ///
    /// Does not include the rooms that are named after the id of a socket. The numbers include
    /// sockets that are disconnected but can still be recovered.
    pub fn rooms(&self) -> Vec<(ByteString, usize)> {
        let view = self.0.adapter.view();
        let mut rooms: Vec<_> =
            view.rooms_of(self.name()).map(|(name, len)| (ByteString::from(name), len)).collect();
        rooms.sort_unstable();
        rooms
    }

    /// Selects all sockets of the namespace, on all nodes.
    pub fn operator(&self) -> Operator {
        Operator::new(self.0.adapter.current())
    }

    /// Selects the sockets in these rooms: see [`Operator::to`].
    pub fn to(&self, rooms: impl IntoRooms) -> Operator {
        self.operator().to(rooms)
    }

    /// Same as [`to`](Self::to) (`in` in Socket.IO, which is a keyword of Rust).
    pub fn within(&self, rooms: impl IntoRooms) -> Operator {
        self.operator().to(rooms)
    }

    /// Selects the sockets that are in none of these rooms: see [`Operator::except`].
    pub fn except(&self, rooms: impl IntoRooms) -> Operator {
        self.operator().except(rooms)
    }

    /// Selects the sockets whose session matches `filter`: see [`Operator::session`].
    pub fn session(&self, filter: impl Serialize) -> Operator {
        self.operator().session(filter)
    }

    /// Selects the sockets of this node: see [`Operator::local`].
    pub fn local(&self) -> Operator {
        self.operator().local()
    }

    /// Selects all sockets, for emits without the agreement of the cluster: see
    /// [`Operator::direct`].
    pub fn direct(&self) -> Operator {
        self.operator().direct()
    }

    /// Selects all sockets, for events that may be lost: see [`Operator::volatile`].
    pub fn volatile(&self) -> Operator {
        self.operator().volatile()
    }

    /// Selects all sockets, with this compression: see [`Operator::compress`].
    pub fn compress(&self, compress: bool) -> Operator {
        self.operator().compress(compress)
    }

    /// Selects all sockets, and waits this long for their acks: see [`Operator::timeout`].
    pub fn timeout(&self, timeout: Duration) -> Operator {
        self.operator().timeout(timeout)
    }

    /// Sends an event to all sockets of the namespace: see [`Operator::emit`].
    pub fn emit(&self, event: &str, args: impl Serialize) -> Agreed {
        self.operator().emit(event, args)
    }

    /// Sends the event `message` to all sockets of the namespace.
    pub fn send(&self, args: impl Serialize) -> Agreed {
        self.operator().send(args)
    }

    /// Sends an event to all sockets of the namespace, and expects an ack from each.
    pub fn emit_with_ack(&self, event: &str, args: impl Serialize) -> AckEmit {
        self.operator().emit_with_ack(event, args)
    }

    /// Returns all sockets of the namespace, on all nodes: see [`Operator::fetch_sockets`].
    pub fn fetch_sockets(&self) -> Vec<RemoteSocket> {
        self.operator().fetch_sockets()
    }

    /// Returns the ids of all sockets of the namespace, on all nodes.
    pub fn all_sockets(&self) -> Vec<SocketId> {
        self.operator().all_sockets()
    }

    /// Returns all sockets of the namespace with their handshake and data: see
    /// [`Operator::fetch_details`].
    pub async fn fetch_details(&self) -> FetchedSockets {
        self.operator().fetch_details().await
    }

    /// Sends an event to the application on every other live node (`serverSideEmit` in Socket.IO).
    ///
    /// Each node gets the event at most once, and after the earlier events of this node. Returns an
    /// error if the name of the event is reserved, or if the arguments cannot be written as JSON.
    pub fn server_side_emit(&self, event: &str, args: impl Serialize) -> Result<(), EmitError> {
        server_side::emit(&self.0.adapter, event, &args)
    }

    /// Like [`server_side_emit`](Self::server_side_emit), and waits for one answer from each node.
    ///
    /// The result is [`AckError::Partial`](super::AckError::Partial) if a node has no handler, does
    /// not answer, or answers too late. A node that dies is not waited for.
    pub fn server_side_emit_with_ack(&self, event: &str, args: impl Serialize) -> AckEmit {
        server_side::emit_with_ack(&self.0.adapter, event, &args)
    }

    /// Makes all sockets of the namespace join the rooms.
    pub fn sockets_join(&self, rooms: impl IntoRooms) -> Agreed {
        self.operator().sockets_join(rooms)
    }

    /// Makes all sockets of the namespace leave the rooms.
    pub fn sockets_leave(&self, rooms: impl IntoRooms) -> Agreed {
        self.operator().sockets_leave(rooms)
    }

    /// Disconnects all sockets of the namespace: see [`Operator::disconnect_sockets`].
    pub fn disconnect_sockets(&self, close: bool) -> Agreed {
        self.operator().disconnect_sockets(close)
    }
}

impl std::fmt::Debug for NamespaceHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("NamespaceHandle").field(&self.name()).finish()
    }
}

impl Deref for NamespaceInner {
    type Target = Adapter;

    fn deref(&self) -> &Adapter {
        &self.adapter
    }
}
