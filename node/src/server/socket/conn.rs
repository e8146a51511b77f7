//! The Engine.IO connection of a socket (`socket.conn` in Socket.IO), and the listeners to its
//! events.
//!
//! The listeners belong to the connection, not to the socket that added them. They run until the
//! connection ends.

use std::net::SocketAddr;

use crate::adapter::OutboxSize;
use crate::protocol::engineio::{ServerCause, TransportKind};
use crate::server::handlers::handler;
use crate::server::handlers::handler::{Handler, boxed};
use crate::server::objects::handler_call::{Context, Occasion};
use crate::server::objects::socket_object::{
    ConnHandlers, ConnListeners, SharedConnection, Socket, SocketHandlers,
};
use crate::transport::Handshake;

/// The Engine.IO connection of a client. All sockets of the client share it, one for each
/// namespace.
///
/// Handlers that you add here run until the connection ends, even if the socket that added them
/// has left its namespace.
///
/// ```
/// # use flotilla::prelude::*;
/// # async fn example(socket: Socket) -> anyhow::Result<()> {
/// socket.conn().on_close(async |Reason(reason): Reason| println!("closed: {reason}"));
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Conn(Socket);

impl Conn {
    pub(crate) fn new(socket: Socket) -> Self {
        Self(socket)
    }

    /// Returns the Engine.IO id (`sid`) of the connection. It is not the id of the socket.
    pub fn id(&self) -> &str {
        &self.request().sid
    }

    /// Returns the version of the Engine.IO protocol that the client uses: 4, or 3 for clients of
    /// Socket.IO 2.
    pub fn protocol(&self) -> u8 {
        self.0.recipient().outbox.revision().into()
    }

    /// Returns the current transport.
    pub fn transport(&self) -> TransportKind {
        self.0.recipient().outbox.transport()
    }

    /// Returns the address of the client. Behind a trusted proxy (`engine.trust_proxy`), this is
    /// the address that the proxy reports.
    pub fn remote_address(&self) -> SocketAddr {
        self.request().address
    }

    /// Returns the HTTP request that opened the connection.
    pub fn request(&self) -> &Handshake {
        self.0.handshake()
    }

    /// Whether the connection is open. Returns false as soon as the node has begun to close it.
    pub fn is_open(&self) -> bool {
        self.0.recipient().outbox.closing().is_none()
    }

    /// Returns the size of the queue of packets that have not been sent to the client yet
    /// (`writeBuffer` in Socket.IO).
    pub fn queued(&self) -> OutboxSize {
        self.0.recipient().outbox.size()
    }

    /// Closes the connection after the queued packets have been sent. All sockets of the
    /// connection disconnect with the reason `forced close`. The client gets no DISCONNECT packet:
    /// it sees a lost connection, and may reconnect.
    pub fn close(&self) {
        self.0.recipient().outbox.close_because(ServerCause::ConnClosed);
    }

    pub(crate) fn close_because(&self, cause: ServerCause) {
        self.0.recipient().outbox.close_because(cause);
    }

    /// Whether the client is connected to any namespace.
    pub(crate) fn has_connected_socket(&self) -> bool {
        self.0.shared().has_connected_socket()
    }

    /// Stops reading from the client, or continues. Packets that the node has read already are
    /// still handled, and packets to the client are still sent.
    ///
    /// TCP flow control then stops a WebSocket client. A polling client waits for the answer to
    /// its POST. A paused connection has no ping timeout, because the node cannot see its pongs.
    /// But a polling client must keep polling.
    pub fn pause(&self, is_paused: bool) {
        self.0.recipient().outbox.pause_input(is_paused);
    }

    /// Adds a handler that runs when the connection has been upgraded to another transport. The
    /// handler can take a [`Transport`](crate::server::Transport).
    pub fn on_upgrade<Args>(&self, handler: impl Handler<Args>) {
        self.listen(handler, |handlers| &mut handlers.upgrade);
    }

    /// Adds a handler that runs at each pong of the client (with Engine.IO 3: at each ping), about
    /// once in `engine.ping_interval`.
    pub fn on_heartbeat<Args>(&self, handler: impl Handler<Args>) {
        self.listen(handler, |handlers| &mut handlers.heartbeat);
    }

    /// Adds a handler that runs when the connection has ended, after the disconnect handlers of
    /// its sockets. The handler can take a [`Reason`](crate::server::Reason).
    pub fn on_close<Args>(&self, handler: impl Handler<Args>) {
        self.listen(handler, |handlers| &mut handlers.close);
    }

    fn listen<Args>(
        &self,
        handler: impl Handler<Args>,
        list: fn(&mut ConnHandlers) -> &mut SocketHandlers,
    ) {
        let mut listeners = self.0.shared().listeners();
        if let ConnListeners::Empty = *listeners {
            *listeners = ConnListeners::Added(Box::default());
        }
        if let ConnListeners::Added(handlers) = &mut *listeners {
            list(handlers).push((self.0.clone(), boxed(handler)));
        }
    }
}

impl SharedConnection {
    pub(in crate::server) fn notify_upgrade(&self, transport: TransportKind) {
        let handlers = self.handlers(|handlers| &handlers.upgrade);
        run(&handlers, Occasion::Upgrade(transport));
    }

    pub(in crate::server) fn notify_heartbeat(&self) {
        let handlers = self.handlers(|handlers| &handlers.heartbeat);
        run(&handlers, Occasion::Heartbeat);
    }

    /// Runs the close handlers, and drops all handlers. Call this last.
    pub(in crate::server) fn notify_close(&self, reason: &'static str) {
        let listeners = std::mem::replace(&mut *self.listeners(), ConnListeners::Closed);
        if let ConnListeners::Added(handlers) = listeners {
            run(&handlers.close, Occasion::Disconnect { reason });
        }
    }

    /// Returns a copy, because the lock must be free while handlers run: they may add others.
    fn handlers(&self, list: fn(&ConnHandlers) -> &SocketHandlers) -> SocketHandlers {
        match &*self.listeners() {
            ConnListeners::Added(handlers) => list(handlers).clone(),
            ConnListeners::Empty | ConnListeners::Closed => Vec::new(),
        }
    }
}

fn run(handlers: &SocketHandlers, occasion: Occasion<'_>) {
    for (socket, handler) in handlers {
        handler::run(handler, &Context { socket, occasion }, socket.cluster());
    }
}
