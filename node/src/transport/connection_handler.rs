//! The interface between the transport and the code that handles messages. `server/connection/`
//! implements it for Socket.IO.

use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::Arc;

use bytestring::ByteString;
use futures_util::future::BoxFuture;
use http::request::Parts;
use http::{Extensions, HeaderMap};
use tokio::time::Instant;

use crate::adapter::Outbox;
use crate::protocol::engineio::{CloseReason, Message, TransportKind};
use crate::state::SocketId;

use super::embedding::engine_hooks::{Engine, Forbidden};

/// Handles the messages of one connection. The connection's task owns it, and makes one call at a
/// time. To send packets or to close the connection, the handler uses the outbox.
pub trait ConnectionHandler: Send + 'static {
    fn handle_message(&mut self, message: Message);
    /// Called when the outbox has woken the task: it has packets, a nudge or a reason to close. A
    /// WebSocket gets the queued packets before this call, a poll after it.
    ///
    /// Returns true if a namespace has accepted the client. On a WebSocket, the transport then
    /// delays the next packets (`connection/timers.rs`).
    fn handle_wake(&mut self) -> bool;
    fn handle_deadline(&mut self, now: Instant);
    /// When the task must call [`handle_deadline`](Self::handle_deadline). The task asks again
    /// after each call of a `handle_*` method.
    fn deadline(&self) -> Option<Instant>;
    /// The client has shown that it is alive, by a pong or, in revision 3, by a ping.
    fn handle_heartbeat(&mut self) {}
    /// The connection has changed to another transport.
    fn handle_upgrade(&mut self, _transport: TransportKind) {}
    /// Whether a message of the client is not handled yet, because it waits until the cluster has
    /// committed a change.
    fn holds_messages(&self) -> bool {
        false
    }
    /// The client has left. Returns true if messages of it still wait for a decision. The task then
    /// delays [`handle_close`](Self::handle_close) for a limited time, and repeats this call after
    /// each nudge of the outbox.
    fn handle_client_left(&mut self) -> bool {
        false
    }
    /// Whether the client has no socket yet, or waits for one. A rebalance leaves it alone.
    fn awaits_namespace(&self) -> bool {
        false
    }
    /// Whether the client has said that it closes its WebSocket when it gets an invalid packet. A
    /// planned close then sends one.
    fn client_closes_first(&self) -> bool {
        false
    }
    /// A function that gets the messages that arrive after [`handle_close`](Self::handle_close).
    fn drop_counter(&self) -> Option<Box<dyn FnMut(Message) + Send>> {
        None
    }

    /// Whether other tasks may run before `handle_close`, if many clients leave together.
    fn paces_ends(&self) -> bool {
        false
    }
    /// The handshake of the connection, if the handler keeps it. The log line about the close then
    /// has the client's address and the age of the connection.
    fn handshake(&self) -> Option<&Handshake> {
        None
    }
    /// The sockets of the connection, for the log line about the close.
    fn socket_ids(&self) -> Vec<SocketId> {
        Vec::new()
    }
    /// The connection has ended. This is the last call.
    fn handle_close(&mut self, reason: CloseReason);
    /// Called just before [`handle_close`](Self::handle_close), with the cause that the log shows.
    fn note_close_cause(&self, _reason: CloseReason, _cause: &dyn Display) {}
}

/// Creates a [`ConnectionHandler`] for each new connection.
pub trait Accept: Send + Sync + 'static {
    /// Whether the node accepts new connections. The transport asks before it checks the rate
    /// limits and calls [`admit`](Self::admit).
    fn ready(&self) -> Result<(), Refusal>;
    fn accept(&self, handshake: Arc<Handshake>, outbox: Arc<Outbox>) -> Box<dyn ConnectionHandler>;
    /// Whether the transport must call [`admit`](Self::admit) for the next handshake. Without the
    /// check, it saves a copy of the request.
    fn checks_handshakes(&self) -> bool {
        false
    }
    /// Checks a handshake before it is accepted. The request comes without its body.
    #[expect(private_interfaces, reason = "only the server checks handshakes")]
    fn admit(&self, _request: Parts) -> BoxFuture<'static, Result<Admitted, Denied>> {
        Box::pin(std::future::ready(Ok(Admitted::default())))
    }
    /// Whether this node is out of service or cut off from the others. The transport asks when it
    /// cannot reach the owner of a connection: another node may then be able to.
    fn is_cut_off(&self) -> BoxFuture<'_, bool> {
        Box::pin(std::future::ready(false))
    }
    /// Whether this node knows already that it is cut off, also from `node`. The transport then
    /// does not try to reach that node, which would delay each request by seconds.
    fn has_given_up(&self, _node: u64) -> bool {
        false
    }
    /// The application's hooks. The transport asks once, at its start.
    fn engine(&self) -> Arc<Engine> {
        Arc::default()
    }
}

/// What [`Accept::admit`] adds to an accepted handshake.
#[derive(Clone, Debug, Default)]
pub(crate) struct Admitted {
    /// Extensions for the [`Handshake`].
    pub(crate) extensions: Extensions,
    /// Headers for the response.
    pub(crate) headers: HeaderMap,
}

/// Why [`Accept::admit`] refuses a handshake.
#[derive(Debug)]
pub(crate) enum Denied {
    /// The response has these headers.
    Forbidden(Forbidden, HeaderMap),
    ForNow(Refusal),
}

/// The node accepts no new connections at the moment. The response is 503, with this reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("the node is draining")]
    Draining,
    #[error("the node has no quorum")]
    NoQuorum,
}

/// The request that opened a connection.
#[derive(Debug)]
pub struct Handshake {
    /// The connection's Engine.IO id.
    pub sid: ByteString,
    /// The client's address: that of the stream, or the one that a trusted proxy reports. If the
    /// proxy does not report a port, the port is 0. `engineio/proxies.rs` and
    /// `http/proxy_protocol.rs` have the rules.
    pub address: SocketAddr,
    /// Whether the client uses TLS: on the node's own port, or as the embedding application or a
    /// trusted proxy reports.
    pub secure: bool,
    /// Milliseconds since the Unix epoch.
    pub issued_ms: u64,
    /// Path and query, as received.
    pub url: Box<str>,
    /// Names in lower case, in the order received.
    pub headers: Box<[(Box<str>, Box<str>)]>,
    /// What middleware has added to the request: Engine.IO's middleware, or that of the
    /// application in which the node is embedded.
    pub extensions: Extensions,
}
