//! The counters and histograms of clients, packets, consensus, peers and recovery.

use super::declare::{declare_counters, declare_histograms};
use super::instruments::{Counter, Delays, Tally};

declare_counters! {
    // Packets.

    /// Engine.IO packets received from clients.
    "flotilla_packets_received_total" { pub(crate) static PACKETS_RECEIVED; }
    /// Packets written to clients.
    "flotilla_packets_sent_total" { pub(crate) static PACKETS_SENT; }
    /// Bytes received from clients in WebSocket frames and POST bodies.
    "flotilla_received_bytes_total" { pub(crate) static RECEIVED_BYTES; }
    /// Bytes sent to clients in WebSocket frames and polling responses.
    "flotilla_sent_bytes_total" { pub(crate) static SENT_BYTES; }
    /// Packets that this node encoded. A packet is encoded once for all its recipients.
    "flotilla_encodes_total" { pub static ENCODES; }
    /// Packets added to a client's outbox (its send buffer).
    "flotilla_deliveries_total" { pub(crate) static DELIVERIES; }
    /// Dropped packets. The reasons for outgoing packets are `volatile` (the client was not ready
    /// for a volatile packet, or its node was unreachable), `outbox_full` (a volatile packet did
    /// not fit in the outbox), `slow_consumer` (the client was disconnected for reading too
    /// slowly), `peer_refused` (the packet could not be queued for another node) and `inbound_full`
    /// (this node's queue for packets from other nodes was full). The reasons for client events
    /// that reached no handler are `event_ended` (the socket or its connection had closed),
    /// `event_refused` (rejected by a limit, a shutdown or the protocol), `event_unhandled` (the
    /// event has no handler) and `event_worker` (dropped by a worker, or on the way to one).
    "flotilla_drops_total" by reason {
        /// Volatile packets that the client could not take at once, whose peer was unreachable, or
        /// that could not keep their order.
        pub(crate) static DROPS_VOLATILE = "volatile";
        /// Volatile packets that did not fit into the client's outbox.
        pub(crate) static DROPS_OUTBOX_FULL = "outbox_full";
        /// Packets that were dropped with the outbox of a client that read too slowly.
        pub(crate) static DROPS_SLOW_CONSUMER = "slow_consumer";
        /// Messages to peers: the queue was full, or the message was too large.
        pub(crate) static PEER_MESSAGES_REFUSED = "peer_refused";
        /// Messages from peers: their queue or their budget was full.
        pub(crate) static DROPS_INBOUND_FULL = "inbound_full";
        pub(crate) static DROPS_EVENT_ENDED = "event_ended";
        pub(crate) static DROPS_EVENT_REFUSED = "event_refused";
        pub(crate) static DROPS_EVENT_UNHANDLED = "event_unhandled";
        pub(crate) static DROPS_EVENT_WORKER = "event_worker";
    }

    /// Client acks that the node stopped waiting for because too many were pending. The label names
    /// the limit that was reached: per `socket`, per `node` or per `worker`.
    "flotilla_acks_given_up_total" by reason {
        pub(crate) static ACKS_GIVEN_UP_SOCKET = "socket";
        pub(crate) static ACKS_GIVEN_UP_NODE = "node";
        pub(crate) static ACKS_GIVEN_UP_WORKER = "worker";
    }

    /// Packets in parcels (batches of emits that bypass the leader): `sent`, `unkept` (no other
    /// node stored a copy, so they went through the Raft log), `fetched`, `lost` (no node could
    /// supply them).
    "flotilla_parcel_packets_total" by event {
        pub(crate) static PARCEL_PACKETS_SENT = "sent";
        /// No keeper confirmed their parcel, or a store was full. They went through the log.
        pub(crate) static PARCEL_PACKETS_UNKEPT = "unkept";
        pub(crate) static PARCEL_PACKETS_FETCHED = "fetched";
        /// This node wanted them, and no node could give them.
        pub(crate) static PARCEL_PACKETS_LOST = "lost";
    }

    // Clients that left, failed or were refused.

    /// Closed connections, by disconnect reason. Spaces in the reason become underscores, as in
    /// `transport_close`.
    "flotilla_connections_closed_total" by reason { from CONNECTIONS_CLOSED.totals() }
    /// Connections that this node closed to rebalance the cluster.
    "flotilla_connections_rebalanced_total" { pub(crate) static REBALANCED_CONNECTIONS; }
    /// Rebalances that this node coordinated, by result: `even` (the connections are now balanced),
    /// `stopped` (the log gives the reason), `cancelled` (the command exited, or the leader
    /// changed).
    "flotilla_rebalances_total" by result {
        pub(crate) static REBALANCES: Rebalances { even, stopped, cancelled }
    }
    /// Protocol errors caused by clients: `http` (invalid HTTP, or a failed TLS handshake),
    /// `overlap` (a second GET or POST while the first is still open), `too_long` (larger than
    /// `engine.max_payload_bytes`), `packet` (an invalid Engine.IO packet), `frame` (an invalid
    /// WebSocket frame), `slow_request` (the body arrived too slowly). The Engine.IO error codes 0
    /// to 5 appear as `unknown_transport`, `unknown_sid`, `bad_handshake_method`, `bad_request`,
    /// `forbidden` and `unsupported_version`. Socket.IO errors have their own values, such as
    /// `connect_timeout` and `too_many_namespaces`.
    "flotilla_protocol_errors_total" by kind {
        pub(crate) static PROTOCOL_ERRORS: ProtocolErrors {
            /// Bytes that are not an HTTP request.
            http,
            /// The request names no transport that the node serves (code 0).
            unknown_transport,
            /// The request names an unknown connection (code 1).
            unknown_sid,
            /// A handshake with another method than GET (code 2).
            bad_handshake_method,
            /// A request that does not fit its connection, or an invalid WebSocket handshake
            /// (code 3).
            bad_request,
            /// A handshake that the application refuses (code 4).
            forbidden,
            /// A handshake with a revision of Engine.IO that the node does not serve (code 5).
            unsupported_version,
            /// A second GET or POST while one is open.
            overlap,
            /// A body or message that exceeds the limit.
            too_long,
            /// Text or bytes that are not an Engine.IO packet.
            packet,
            /// Bytes that are not a valid WebSocket frame.
            frame,
            /// A request whose body came too slowly.
            slow_request,
        } and SOCKETIO_ERRORS.totals()
    }
    /// Handshakes that the node rejected with status 503 so that a load balancer tries another
    /// node: `draining` (the node is shutting down), `no_quorum`.
    "flotilla_handshakes_refused_total" by reason {
        pub(crate) static HANDSHAKES_REFUSED: HandshakesRefused { draining, no_quorum }
    }
    /// Rejected attempts to connect to a namespace: `invalid_namespace` (the namespace does not
    /// exist), `middleware`, `session` (the session is missing or invalid), `unavailable` (the
    /// cluster did not respond in time).
    "flotilla_connects_refused_total" by reason {
        pub(crate) static CONNECTS_REFUSED: ConnectsRefused {
            /// The namespace does not exist.
            invalid_namespace,
            /// A middleware rejected the client, or panicked.
            middleware,
            /// The client needs a session, and sent none or an invalid one.
            session,
            /// The node could not commit the socket, look up its session, or find the parent of
            /// its namespace.
            unavailable,
        }
    }
    /// TCP connections from clients that were closed because the node has too many open files.
    "flotilla_client_streams_refused_total" { pub(crate) static STREAMS_REFUSED; }
    /// Connections and events rejected by a rate limit in `[limits]`: `connection_rate`,
    /// `address_rate`, `event_rate`.
    "flotilla_rate_limited_total" by limit {
        pub(crate) static RATE_LIMITED: RateLimited {
            connections = "connection_rate",
            addresses = "address_rate",
            events = "event_rate",
        }
    }
    /// Times that a client reached a limit that protects other clients: `handlers_paused` and
    /// `handlers_refused` (too many unfinished handlers), `room_name` (a room name was too long),
    /// `session_bytes` (a session was too large), `session_total_bytes` (the memory for sessions
    /// was full).
    "flotilla_client_limits_total" by reason {
        pub(crate) static CLIENT_LIMITS: ClientLimits {
            pauses = "handlers_paused",
            events_refused = "handlers_refused",
            long_room_names = "room_name",
            large_sessions = "session_bytes",
            all_sessions = "session_total_bytes",
        }
    }

    // Handlers.

    /// Events that were rejected because they did not match what their Rust handler or route
    /// expects. In the API dialect, this includes failed calls and rejected subscriptions.
    "flotilla_events_refused_total" { pub(crate) static EVENTS_REFUSED; }
    /// Subscription queries in the API dialect that took too long to evaluate for an emit, and were
    /// treated as not matching.
    "flotilla_api_queries_given_up_total" { pub(crate) static QUERIES_GIVEN_UP; }
    /// Errors in the controller dialect: failed connection attempts, handler errors that were not
    /// reported in an ack, and events rejected because too many were waiting for the connect
    /// handlers.
    "flotilla_controller_errors_total" { pub static CONTROLLER_ERRORS; }

    // Consensus.

    /// Changes that were rejected because there was no quorum or the queue was full. This excludes
    /// changes that were too large, that failed with `Draining`, or that were made before the node
    /// received its first lease.
    "flotilla_raft_changes_refused_total" { pub(crate) static PROPOSALS_REFUSED; }
    /// Proposals that were resent because the result of the previous attempt was unknown. A resent
    /// proposal is still applied only once.
    "flotilla_raft_proposals_repeated_total" { pub(crate) static PROPOSALS_REPEATED; }
    /// Leader changes that this node has seen.
    "flotilla_raft_leader_changes_total" { pub(crate) static LEADER_CHANGES; }
    /// Unreadable snapshot files that this node has replaced.
    "flotilla_raft_snapshots_damaged_total" { pub(crate) static SNAPSHOTS_DAMAGED; }
    /// 1 if this node discarded a partially written record from its Raft log at startup.
    "flotilla_raft_torn_writes_total" { pub(crate) static TORN_WRITES; }

    // The log.

    /// Log lines that were lost because nothing was reading standard error, or because writing to
    /// it failed.
    "flotilla_log_lines_dropped_total" { pub(crate) static LOG_LINES_DROPPED; }

    // Links between nodes.

    /// Messages sent to other nodes.
    "flotilla_peer_messages_sent_total" { pub(crate) static PEER_MESSAGES_SENT; }
    /// Messages received from other nodes.
    "flotilla_peer_messages_received_total" { pub(crate) static PEER_MESSAGES_RECEIVED; }
    /// Total size of the messages sent to other nodes.
    "flotilla_peer_sent_bytes_total" { pub(crate) static PEER_SENT_BYTES; }
    /// Rejected connections to the cluster port: `garbage` (not HTTP/2), `silent` (nothing was sent
    /// for 5 s), `unauthenticated` (unencrypted, or with the wrong secret or certificate).
    "flotilla_node_connections_refused_total" by reason {
        pub(crate) static NODE_CONNECTIONS_REFUSED: NodeConnectionsRefused {
            /// The connection sent something other than HTTP/2.
            garbage,
            /// The connection sent nothing in time, or was closed because too many others were
            /// silent, too.
            silent,
            /// The other side does not encrypt, or has another secret or certificate.
            unauthenticated,
        }
    }

    // Relayed requests.

    /// Requests that this node relayed to the connection's owner, and that the owner answered:
    /// `poll`, `post`, `upgrade`.
    "flotilla_relayed_requests_total" by kind {
        pub(crate) static RELAYED_REQUESTS: RelayedRequests {
            poll,
            post,
            /// A WebSocket. It counts once, when it opens.
            upgrade,
        }
    }
    /// Relayed requests that the connection's owner did not answer: `unknown_owner` (the owner is
    /// no longer a live member), `unreachable`, `lost` (the owner failed during the request).
    "flotilla_relay_failures_total" by reason {
        pub static RELAY_FAILURES: RelayFailures {
            /// The node that the sid names is not a live member.
            unknown_owner,
            /// The owner did not answer in time, or refused the tunnel.
            unreachable,
            /// The owner was lost before it answered.
            lost,
        }
    }
    /// Relayed bytes: `to_owner`, `to_client`.
    "flotilla_relayed_bytes_total" by direction {
        pub(crate) static RELAYED_TO_OWNER_BYTES = "to_owner";
        pub(crate) static RELAYED_TO_CLIENT_BYTES = "to_client";
    }

    // Recovery. The struct `Recoveries` holds the counters of three metrics.

    /// Attempts to recover a socket: `recovered`, `refused` (the client got a new socket),
    /// `renewed` (the client stayed connected while its node was cut off from the cluster).
    "flotilla_recoveries_total" by outcome {
        from vec![
            ("recovered", RECOVERIES.recovered.total()),
            ("renewed", RECOVERIES.renewed.total()),
            ("refused", RECOVERIES.refused.total()),
        ]
    }
    /// Failed recoveries, in which the client got a new socket: `unknown_socket` (the socket no
    /// longer exists, for example after `max_age`), `other_claims` (the token has fewer
    /// permissions, or the `pid` is wrong), `disconnected` (the application disconnected the
    /// socket), `evicted` (a missed packet is no longer stored, so raise `max_bytes`),
    /// `unindexed_filter` (a dropped packet had a session filter whose key is not in
    /// `session.index`), `history` (the socket's rooms or session changed too often), `outbox` (the
    /// missed packets do not fit in the outbox), `data_lost` (the stored copy of `socket.data` was
    /// dropped).
    "flotilla_recoveries_refused_total" by reason {
        /// Why a client has not got its socket back.
        enum RecoveryRefusal {
            UnknownSocket = "unknown_socket",
            OtherClaims = "other_claims",
            Disconnected = "disconnected",
            Evicted = "evicted",
            UnindexedFilter = "unindexed_filter",
            History = "history",
            Outbox = "outbox",
            DataLost = "data_lost",
        }
    }
    /// Missed packets that were replayed to clients after they reconnected.
    "flotilla_replayed_packets_total" { from vec![("", RECOVERIES.replayed.total())] }
    /// Sockets whose `socket.data` was not stored for recovery because it was larger than 1 MiB.
    "flotilla_socket_data_left_out_total" { from vec![("", RECOVERIES.data_left_out.total())] }
}

declare_histograms! {
    pub(crate) fn histograms;

    /// Time from encoding a packet on this node until it is written to a client.
    "flotilla_delivery_delay_seconds" { pub(crate) static DELIVERY_DELAY; }
    /// Time from proposing a batch of changes until it is committed. In a single-node cluster,
    /// emits are included only if their namespace has recovery.
    "flotilla_raft_proposal_duration_seconds" { pub(crate) static PROPOSAL_DURATION; }
    /// Time taken to sync the Raft log to disk.
    "flotilla_raft_sync_duration_seconds" { pub(crate) static SYNC_DURATION; }
}

/// Bytes of all packets that were ever encoded. The difference to [`FREED_PACKET_BYTES`] is in
/// memory now. A scrape shows neither.
pub(crate) static MADE_PACKET_BYTES: Counter = Counter::new();
pub(crate) static FREED_PACKET_BYTES: Counter = Counter::new();

/// The texts are those of `engineio::CloseReason`, which is closed.
static CONNECTIONS_CLOSED: Tally = Tally::new(&[
    "transport close",
    "transport error",
    "ping timeout",
    "parse error",
    "forced close",
    "forced server close",
    "server shutting down",
    "slow consumer",
]);

/// Counts a closed connection. `reason` must be one of a fixed set.
pub(crate) fn connection_closed(reason: &'static str) {
    CONNECTIONS_CLOSED.count(reason);
}

/// The texts are those of `socketio::ProtocolError`, which is closed.
static SOCKETIO_ERRORS: Tally = Tally::new(&[
    "unknown type",
    "illegal attachments",
    "too many attachments",
    "attachments too large",
    "illegal placeholder",
    "illegal id",
    "illegal namespace",
    "invalid payload",
    "payload too deep",
    "reserved event",
    "unexpected text",
    "unexpected binary",
    "already connected",
    "not connected",
    "unexpected connect error",
    "too many namespaces",
    "too many early events",
    "connect timeout",
]);

/// Counts an error of a client in Socket.IO. `kind` must be one of a fixed set.
pub(crate) fn protocol_error(kind: &'static str) {
    SOCKETIO_ERRORS.count(kind);
}

impl ProtocolErrors {
    pub(crate) const fn new() -> Self {
        Self::zero()
    }
}

impl Default for ProtocolErrors {
    fn default() -> Self {
        Self::new()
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
    pub(crate) const fn new() -> Self {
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
