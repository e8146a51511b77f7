//! The methods of [`NamespaceHandle`]. This file registers handlers and middleware.

mod declarations;
pub(super) mod departed_sockets;
pub(super) mod dynamic;
pub(super) mod handler_registry;
pub(super) mod middleware;
pub(super) mod namespace_emits;
pub(super) mod namespace_table;
mod parent_choice;
mod parent_keys;
pub(super) mod root;
pub(super) mod server_side;

use std::future::Future;
use std::sync::Arc;

use super::base::connect_error::ConnectError;
use super::broadcast::typed_event::TypedEvent;
use super::handlers::guard::{self, Middleware};
use super::handlers::handler::{Handler, boxed};
use super::handlers::reserved_events::{check_namespace_event, check_server_event};
use super::handlers::typed_handler::{self, TypedHandler};
use super::objects::handler_call::ServerEvent;
use super::objects::namespace_object::{EventSink, NamespaceHandle, NamespaceInner};
use super::objects::socket_object::Socket;
use super::socket::companions::MakeCompanion;
use crate::adapter::{Projector, RoomEvent};

impl NamespaceHandle {
    pub(crate) fn set_sink(&self, sink: EventSink) {
        self.declared().registry().change(|handlers| handlers.sink = Some(sink));
    }

    pub(crate) fn is_child_of(&self, parent: &dynamic::ParentNamespace) -> bool {
        self.0.is_child_of(&parent.0)
    }

    /// Adds a handler that runs for each client that has connected to the namespace (the event
    /// `connection` in Socket.IO). It starts before the handlers for the first event of the
    /// client.
    pub fn on_connect<Args>(&self, handler: impl Handler<Args>) -> &Self {
        self.declared().registry().on_connect(handler);
        self
    }

    /// Adds a connect handler that runs only for the next client that connects to this node.
    pub fn on_connect_once<Args>(&self, handler: impl Handler<Args>) -> &Self {
        self.declared().registry().on_connect_once(handler);
        self
    }

    /// Adds a connect handler that runs before the existing ones.
    pub(crate) fn on_connect_first<Args>(&self, handler: impl Handler<Args>) {
        self.declared().registry().on_connect_first(handler);
    }

    /// Adds a handler for an event of all clients.
    ///
    /// All handlers for an event run: first those of the namespace, in the order of registration,
    /// then those of the [socket](Socket::on). If several handlers answer the event, only the
    /// first answer is sent. The handlers for one client start in the order in which its events
    /// arrived.
    ///
    /// # Panics
    ///
    /// Panics at startup if Socket.IO reserves the name, such as `connection` or `disconnect`. Use
    /// [`on_connect`](Self::on_connect) and [`on_disconnect`](Self::on_disconnect) for these. After
    /// startup, the node logs an error instead.
    #[track_caller]
    pub fn on<Args>(&self, event: &str, handler: impl Handler<Args>) -> &Self {
        check_namespace_event(self.0.server(), event);
        self.on_unchecked(event, handler)
    }

    /// For names from settings and dialects, which have their own rules.
    pub(crate) fn on_unchecked<Args>(&self, event: &str, handler: impl Handler<Args>) -> &Self {
        self.declared().registry().on(event, boxed(handler));
        self
    }

    /// Like [`on`](Self::on), for a [`TypedEvent`]. The handler takes the payload as `Data`, and
    /// [returns the ack](super::TypedResult).
    ///
    /// ```
    /// use flotilla::prelude::*;
    ///
    /// const ENTER: TypedEvent<String, usize> = TypedEvent::new("enter");
    ///
    /// async fn enter(socket: Socket, Data(room): Data<String>) -> Result<usize, EmitError> {
    ///     socket.join(&room).await?;
    ///     Ok(socket.to(&room).all_sockets().len())
    /// }
    ///
    /// fn register(io: &Io) {
    ///     io.of("/").on_typed(ENTER, enter);
    /// }
    /// ```
    #[track_caller]
    pub fn on_typed<P, A, S>(
        &self,
        event: TypedEvent<P, A>,
        handler: impl TypedHandler<P, A, S>,
    ) -> &Self {
        check_namespace_event(self.0.server(), event.name());
        self.declared().registry().on(event.name(), typed_handler::boxed(handler));
        self
    }

    /// Removes all handlers of the namespace for an event. The handlers of single sockets stay.
    pub fn off(&self, event: &str) {
        self.existing().registry().off(event);
    }

    /// Adds a handler that runs for each event for which neither the namespace nor the socket has
    /// a handler.
    pub fn on_fallback<Args>(&self, handler: impl Handler<Args>) -> &Self {
        self.declared().registry().on_fallback(handler);
        self
    }

    /// Adds a handler that runs when a socket is about to disconnect, before it leaves its rooms.
    /// The handler can take a [`Reason`](super::Reason).
    pub fn on_disconnecting<Args>(&self, handler: impl Handler<Args>) -> &Self {
        self.declared().registry().on_disconnecting(handler);
        self
    }

    /// Adds a handler that runs when a socket has disconnected. The handler can take a
    /// [`Reason`](super::Reason).
    ///
    /// The handler runs on the node of the socket. If that node dies, see
    /// [`Io::on_socket_gone`](super::Io::on_socket_gone).
    pub fn on_disconnect<Args>(&self, handler: impl Handler<Args>) -> &Self {
        self.declared().registry().on_disconnect(handler);
        self
    }

    /// Adds a handler that runs when middleware rejects an event of a socket, or when a client
    /// sends an invalid packet. The handler can take an [`EventError`](super::EventError).
    pub fn on_error<Args>(&self, handler: impl Handler<Args>) -> &Self {
        self.declared().registry().on_error(handler);
        self
    }

    /// Adds a handler for a server-side event: another node has sent it with
    /// [`server_side_emit`](Self::server_side_emit) in this namespace.
    ///
    /// The handlers for the events of one node start in the order in which that node sent them. If
    /// several handlers answer an event, only the first answer is sent.
    #[track_caller]
    pub fn on_server_event<F, Fut>(&self, event: &str, handler: F) -> &Self
    where
        F: Fn(ServerEvent) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = ()> + Send + 'static,
    {
        check_server_event(self.0.server(), event);
        self.declared().registry().on_server_event(event, handler);
        self
    }

    /// Removes all handlers for a server-side event.
    pub fn off_server_event(&self, event: &str) {
        self.existing().registry().off_server_event(event);
    }

    /// Adds a listener for room events of this node: `create-room`, `join-room`, `leave-room` and
    /// `delete-room` in Socket.IO. The events arrive in order. If 65,536 events wait for the
    /// listener, the node drops further ones.
    ///
    /// A join is reported when it is called. If the cluster does not commit it, a leave follows. A
    /// leave is reported when it has been committed.
    ///
    /// The events include the rooms that are named after sockets.
    ///
    /// ```
    /// # use flotilla::prelude::*;
    /// use flotilla::server::RoomEvent;
    ///
    /// # async fn example(namespace: NamespaceHandle) -> anyhow::Result<()> {
    /// namespace.on_room_event(|event| {
    ///     if let RoomEvent::Deleted { room } = event {
    ///         println!("{room} is empty on this node");
    ///     }
    /// });
    /// # Ok(())
    /// # }
    /// ```
    pub fn on_room_event(&self, listener: impl Fn(RoomEvent) + Send + Sync + 'static) -> &Self {
        self.0.adapter.current_or_create().watch_rooms(listener);
        self
    }

    /// Registers a projector for all rooms whose names begin with `prefix`. It replaces each event
    /// for such a room by several events, each for the members of other rooms.
    ///
    /// Register the same projectors on all nodes, before they have sockets.
    ///
    /// An emit that expects acks is not replaced. With recovery, a socket must also be in the room
    /// of the emit. Otherwise it does not get the packets that it missed.
    pub fn project(&self, prefix: &str, projector: Arc<dyn Projector>) -> &Self {
        self.0.adapter.current_or_create().project(prefix, projector);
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
        self.declared().registry().with(middleware);
        self
    }

    /// Like [`with`](Self::with), for middleware that takes extractors, and that can ask the client
    /// to [retry](crate::extractors::Rejection). Both kinds run in the order of registration.
    pub fn guard<Args>(&self, middleware: impl Middleware<Args>) -> &Self {
        self.with(guard::adapt(middleware))
    }

    /// Creates a companion for each socket that connects from now on, after the connect handlers
    /// and before the first event.
    pub(crate) fn add_companion(&self, make: MakeCompanion) {
        self.declared().registry().add_companion(make);
    }
}

impl NamespaceInner {
    /// Reports joins and leaves at their calls. Calls `on_dropped` after events were dropped.
    pub(crate) fn watch_rooms_and_drops(
        &self,
        listener: impl Fn(RoomEvent) + Send + Sync + 'static,
        on_dropped: impl Fn() + Send + 'static,
    ) {
        self.adapter.watch_rooms_and_drops(listener, on_dropped);
    }
}
