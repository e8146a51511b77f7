//! Counters and histograms of the whole process, and how a scrape shows them.

mod gauges;
mod instruments;
pub(crate) mod push_metrics;
mod refused;
mod samples;
pub(crate) mod worker_metrics;

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

pub use gauges::{Gauges, RAFT_ROLES};
pub use instruments::{Counter, Delays};
pub(crate) use refused::CLIENT_LIMITS;
pub use refused::{
    CONNECTS_REFUSED, ConnectsRefused, HANDSHAKES_REFUSED, HandshakesRefused, RATE_LIMITED,
    RateLimited,
};
pub use samples::{Sample, counters, histograms};

// The names of version 0.1.0.
#[doc(hidden)]
pub use self::{
    NODE_CONNECTIONS_REFUSED as STRANGERS_REFUSED, NodeConnectionsRefused as StrangersRefused,
};

/// Packets that were encoded. Each packet counts once on each node, whatever the number of its
/// recipients.
pub static ENCODES: Counter = Counter::new();

/// Bytes of all packets that were ever encoded. The difference to [`FREED_PACKET_BYTES`] is in
/// memory now.
pub static MADE_PACKET_BYTES: Counter = Counter::new();
pub static FREED_PACKET_BYTES: Counter = Counter::new();

/// Packets queued to a client.
pub static DELIVERIES: Counter = Counter::new();

/// Engine.IO packets from clients.
pub static PACKETS_RECEIVED: Counter = Counter::new();

/// Packets written to clients.
pub static PACKETS_SENT: Counter = Counter::new();

/// Bytes from clients: WebSocket frames and bodies of POST requests.
pub static RECEIVED_BYTES: Counter = Counter::new();

/// Bytes written to clients: WebSocket frames and answers to polls.
pub static SENT_BYTES: Counter = Counter::new();

/// The time from the encoding of a packet until it is written to a client.
pub static DELIVERY_DELAY: Delays = Delays::new();

/// Errors of clients in HTTP and Engine.IO.
pub static PROTOCOL_ERRORS: ProtocolErrors = ProtocolErrors::new();

/// Streams of clients that were closed because too many files were open.
pub static STREAMS_REFUSED: Counter = Counter::new();

/// Requests that this node has relayed and another node has answered, by kind.
pub static RELAYED_REQUESTS: RelayedRequests = RelayedRequests::new();

/// Requests that could not be relayed to the owner of their connection.
pub static RELAY_FAILURES: RelayFailures = RelayFailures::new();

/// Bytes that this node has relayed from clients to the owners of their connections.
pub static RELAYED_TO_OWNER_BYTES: Counter = Counter::new();

/// Bytes that this node has relayed to clients from the owners of their connections.
pub static RELAYED_TO_CLIENT_BYTES: Counter = Counter::new();

/// Counts errors of clients in HTTP and Engine.IO, by kind.
pub struct ProtocolErrors {
    /// Bytes that are not an HTTP request.
    pub http: Counter,
    /// The request names no transport that the node serves (code 0).
    pub unknown_transport: Counter,
    /// The request names an unknown connection (code 1).
    pub unknown_sid: Counter,
    /// A handshake with another method than GET (code 2).
    pub bad_handshake_method: Counter,
    /// A request that does not fit its connection, or an invalid WebSocket handshake (code 3).
    pub bad_request: Counter,
    /// A handshake that the application refuses (code 4).
    pub forbidden: Counter,
    /// A handshake with a revision of Engine.IO that the node does not serve (code 5).
    pub unsupported_version: Counter,
    /// A second GET or POST while one is open.
    pub overlap: Counter,
    /// A body or message that exceeds the limit.
    pub too_long: Counter,
    /// Text or bytes that are not an Engine.IO packet.
    pub packet: Counter,
    /// Bytes that are not a valid WebSocket frame.
    pub frame: Counter,
    /// A request whose body came too slowly.
    pub slow_request: Counter,
}

impl ProtocolErrors {
    pub const fn new() -> Self {
        Self {
            http: Counter::new(),
            unknown_transport: Counter::new(),
            unknown_sid: Counter::new(),
            bad_handshake_method: Counter::new(),
            bad_request: Counter::new(),
            forbidden: Counter::new(),
            unsupported_version: Counter::new(),
            overlap: Counter::new(),
            too_long: Counter::new(),
            packet: Counter::new(),
            frame: Counter::new(),
            slow_request: Counter::new(),
        }
    }

    /// All counters with the value of the label `kind`.
    pub fn by_kind(&self) -> [(&'static str, &Counter); 12] {
        [
            ("http", &self.http),
            ("unknown_transport", &self.unknown_transport),
            ("unknown_sid", &self.unknown_sid),
            ("bad_handshake_method", &self.bad_handshake_method),
            ("bad_request", &self.bad_request),
            ("forbidden", &self.forbidden),
            ("unsupported_version", &self.unsupported_version),
            ("overlap", &self.overlap),
            ("too_long", &self.too_long),
            ("packet", &self.packet),
            ("frame", &self.frame),
            ("slow_request", &self.slow_request),
        ]
    }
}

impl Default for ProtocolErrors {
    fn default() -> Self {
        Self::new()
    }
}

/// Counts relayed requests, by kind.
pub struct RelayedRequests {
    pub poll: Counter,
    pub post: Counter,
    /// A WebSocket. It counts once, when it opens.
    pub upgrade: Counter,
}

impl RelayedRequests {
    const fn new() -> Self {
        Self { poll: Counter::new(), post: Counter::new(), upgrade: Counter::new() }
    }
}

/// Counts requests that could not be relayed, by reason.
pub struct RelayFailures {
    /// The node that the sid names is not a live member.
    pub unknown_owner: Counter,
    /// The owner did not answer in time, or refused the tunnel.
    pub unreachable: Counter,
    /// The owner was lost before it answered.
    pub lost: Counter,
}

impl RelayFailures {
    const fn new() -> Self {
        Self { unknown_owner: Counter::new(), unreachable: Counter::new(), lost: Counter::new() }
    }
}

/// Clients that tried to recover their sockets.
pub static RECOVERIES: Recoveries = Recoveries::new();

/// Counts the results of recoveries.
pub struct Recoveries {
    /// The client has recovered its socket.
    pub recovered: Counter,
    /// The client stayed connected while the cluster had declared its node dead. The node has
    /// reclaimed the socket.
    pub renewed: Counter,
    /// The socket, or packets that the client had missed, were no longer kept. The client got a
    /// new socket.
    pub refused: Counter,
    /// Packets that a client had missed, and got after its recovery.
    pub replayed: Counter,
    /// Sockets whose client disconnected, and whose data was too large to be kept for a recovery.
    pub data_left_out: Counter,
}

impl Recoveries {
    pub const fn new() -> Self {
        Self {
            recovered: Counter::new(),
            renewed: Counter::new(),
            refused: Counter::new(),
            replayed: Counter::new(),
            data_left_out: Counter::new(),
        }
    }
}

impl Default for Recoveries {
    fn default() -> Self {
        Self::new()
    }
}

/// Connections to the port for nodes that were closed because they did not come from a node.
pub static NODE_CONNECTIONS_REFUSED: NodeConnectionsRefused = NodeConnectionsRefused::new();

/// Counts connections to the port for nodes that were refused, by reason.
pub struct NodeConnectionsRefused {
    /// The connection sent something other than HTTP/2.
    pub garbage: Counter,
    /// The connection sent nothing in time, or was closed because too many others were silent,
    /// too.
    pub silent: Counter,
    /// The other side does not encrypt, or has another secret or certificate.
    pub unauthenticated: Counter,
}

impl NodeConnectionsRefused {
    const fn new() -> Self {
        Self { garbage: Counter::new(), silent: Counter::new(), unauthenticated: Counter::new() }
    }
}

/// Volatile packets that were dropped because the client could not take them at once, or because
/// the peer was unreachable.
pub static DROPS_VOLATILE: Counter = Counter::new();

/// Volatile packets that were dropped because the client's outbox was full.
pub static DROPS_OUTBOX_FULL: Counter = Counter::new();

/// Packets that were dropped with the outbox of a client that read too slowly.
pub static DROPS_SLOW_CONSUMER: Counter = Counter::new();

/// Messages to peers that were dropped: the queue was full, or the message was too large.
pub static PEER_MESSAGES_REFUSED: Counter = Counter::new();

/// Messages from peers that were dropped because their queue or their budget was full.
pub static DROPS_INBOUND_FULL: Counter = Counter::new();

/// Events that did not fit their handler or route. In the API dialect, also failed calls and
/// refused subscriptions.
pub static EVENTS_REFUSED: Counter = Counter::new();

/// Queries of API subscribers that were stopped because they would have taken too long.
pub static QUERIES_GIVEN_UP: Counter = Counter::new();

/// Failed connects of controllers, errors of handlers for which the client wanted no ack, and
/// events that were refused because too many waited for the connect handlers.
pub static CONTROLLER_ERRORS: Counter = Counter::new();

/// Messages written to the streams to peers.
pub static PEER_MESSAGES_SENT: Counter = Counter::new();

/// Messages read from the streams of peers.
pub static PEER_MESSAGES_RECEIVED: Counter = Counter::new();

/// Bytes written to the streams to peers.
pub static PEER_SENT_BYTES: Counter = Counter::new();

/// Changes that were refused, because there was no quorum or because too many changes waited.
pub static PROPOSALS_REFUSED: Counter = Counter::new();

/// Proposals that were sent again, because the result of the last attempt was unknown.
pub static PROPOSALS_REPEATED: Counter = Counter::new();

/// Always 0. Dashboards that were made for 0.1.0 ask for it.
pub static EARLY_COMMITS: Counter = Counter::new();

/// How often this node saw a new leader.
pub static LEADER_CHANGES: Counter = Counter::new();

/// The time from the encoding of a batch of changes until the node knows that it is committed.
pub static PROPOSAL_DURATION: Delays = Delays::new();

/// Errors of clients in Socket.IO. Each one closes a connection or refuses a CONNECT, so a lock is
/// cheap enough.
static SOCKETIO_ERRORS: Mutex<BTreeMap<&'static str, u64>> = Mutex::new(BTreeMap::new());

/// Counts an error of a client in Socket.IO. `kind` must be one of a fixed set.
pub fn protocol_error(kind: &'static str) {
    *lock_errors().entry(kind).or_default() += 1;
}

fn lock_errors() -> MutexGuard<'static, BTreeMap<&'static str, u64>> {
    SOCKETIO_ERRORS.lock().expect("nothing panics while it counts")
}

/// Closed connections, by reason. Closing a connection costs much more than this lock.
static CONNECTIONS_CLOSED: Mutex<BTreeMap<&'static str, u64>> = Mutex::new(BTreeMap::new());

/// Counts a closed connection. `reason` must be one of a fixed set.
pub fn connection_closed(reason: &'static str) {
    *lock_closed().entry(reason).or_default() += 1;
}

fn lock_closed() -> MutexGuard<'static, BTreeMap<&'static str, u64>> {
    CONNECTIONS_CLOSED.lock().expect("nothing panics while it counts")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn protocol_errors_are_counted_by_kind() {
        protocol_error("illegal test");
        protocol_error("illegal test");
        let kind = Some(("kind", "illegal_test".to_owned()));
        let sample = counters().into_iter().find(|sample| sample.label == kind).unwrap();
        assert_eq!((sample.name, sample.value), ("flotilla_protocol_errors_total", 2));
    }
}
