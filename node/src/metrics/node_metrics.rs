//! The counters and histograms of clients, packets, consensus, peers and recovery.

use super::declare::{declare_counters, declare_histograms};
use super::instruments::{Counter, Delays, Tally};

declare_counters! {
    // Packets.

    /// Engine.IO packets from clients.
    "flotilla_packets_received_total" { pub(crate) static PACKETS_RECEIVED; }
    /// Packets written to clients.
    "flotilla_packets_sent_total" { pub(crate) static PACKETS_SENT; }
    /// Bytes from clients: WebSocket frames and bodies of POST requests.
    "flotilla_received_bytes_total" { pub(crate) static RECEIVED_BYTES; }
    /// Bytes written to clients: WebSocket frames and answers to polls.
    "flotilla_sent_bytes_total" { pub(crate) static SENT_BYTES; }
    /// Packets that this node encoded. A packet is encoded once for all its recipients.
    "flotilla_encodes_total" { pub static ENCODES; }
    /// Packets added to the outbox of a client.
    "flotilla_deliveries_total" { pub(crate) static DELIVERIES; }
    /// Packets that were not delivered: `volatile` (the client could not take it at that moment, or
    /// its node was not reachable), `outbox_full` (a volatile packet did not fit), `slow_consumer`
    /// (its client was disconnected because it read too slowly), `peer_refused` (another node could
    /// not take it), `inbound_full` (too much from other nodes was waiting on this one). Events of
    /// clients that reached no handler: `event_ended` (the socket or its connection had ended),
    /// `event_refused` (by a limit, a drain or the protocol), `event_unhandled` (no handler takes
    /// it), `event_worker` (dropped by a worker, or on the way to it).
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

    /// Acks of clients that are no longer awaited, because too many were pending: for one
    /// `socket`, for all sockets of the `node`, or for one `worker`.
    "flotilla_acks_given_up_total" by reason {
        pub(crate) static ACKS_GIVEN_UP_SOCKET = "socket";
        pub(crate) static ACKS_GIVEN_UP_NODE = "node";
        pub(crate) static ACKS_GIVEN_UP_WORKER = "worker";
    }

    /// Packets in parcels: `sent`, `unkept` (no keeper took them, so they went through the log),
    /// `fetched`, `lost` (no node could give them).
    "flotilla_parcel_packets_total" by event {
        pub(crate) static PARCEL_PACKETS_SENT = "sent";
        /// No keeper confirmed their parcel, or a store was full. They went through the log.
        pub(crate) static PARCEL_PACKETS_UNKEPT = "unkept";
        pub(crate) static PARCEL_PACKETS_FETCHED = "fetched";
        /// This node wanted them, and no node could give them.
        pub(crate) static PARCEL_PACKETS_LOST = "lost";
    }

    // Clients that left, failed or were refused.

    /// Connections that ended. The reason has underscores, as in `transport_close`.
    "flotilla_connections_closed_total" by reason { from CONNECTIONS_CLOSED.totals() }
    /// Connections that this node closed for a rebalance.
    "flotilla_connections_rebalanced_total" { pub(crate) static REBALANCED_CONNECTIONS; }
    /// Rebalances that this node led: `even`, `stopped` (the log says why), `cancelled` (the
    /// command ended, or the leader changed).
    "flotilla_rebalances_total" by result {
        pub(crate) static REBALANCES: Rebalances { even, stopped, cancelled }
    }
    /// Errors of clients: `http` (no HTTP, or a failed TLS handshake); `unknown_transport`,
    /// `unknown_sid`, `bad_handshake_method`, `bad_request`, `forbidden`, `unsupported_version`
    /// (the codes 0 to 5 of Engine.IO); `overlap` (a second GET or POST while one is open);
    /// `too_long` (beyond `engine.max_payload_bytes`); `packet`, `frame` (no valid packet of
    /// Engine.IO, or frame of WebSocket); `slow_request`; and errors of Socket.IO, such as
    /// `connect_timeout` or `too_many_namespaces`.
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
    /// Handshakes answered with 503, so that a load balancer tries another node: `draining`,
    /// `no_quorum`.
    "flotilla_handshakes_refused_total" by reason {
        pub(crate) static HANDSHAKES_REFUSED: HandshakesRefused { draining, no_quorum }
    }
    /// Clients refused by a namespace: `invalid_namespace` (it does not exist), `middleware`,
    /// `session` (missing or invalid), `unavailable` (no agreement in time).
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
    /// Client streams closed because the node has too many open files.
    "flotilla_client_streams_refused_total" { pub(crate) static STREAMS_REFUSED; }
    /// Connections and events refused by a setting of `limits`: `connection_rate`, `address_rate`,
    /// `event_rate`.
    "flotilla_rate_limited_total" by limit {
        pub(crate) static RATE_LIMITED: RateLimited {
            connections = "connection_rate",
            addresses = "address_rate",
            events = "event_rate",
        }
    }
    /// Times that a client reached a limit that protects the others: `handlers_paused`,
    /// `handlers_refused` (too many handlers wait), `room_name` (too long), `session_bytes`,
    /// `session_total_bytes`.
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

    /// Events that did not fit their handler or route. In the API dialect, also failed calls and
    /// refused subscriptions.
    "flotilla_events_refused_total" { pub(crate) static EVENTS_REFUSED; }
    /// Queries of API subscribers that took too long for an emit, and counted as not met.
    "flotilla_api_queries_given_up_total" { pub(crate) static QUERIES_GIVEN_UP; }
    /// Failed connects of controllers, handler errors that no ack reported, and events refused
    /// because too many waited for the connect handlers.
    "flotilla_controller_errors_total" { pub static CONTROLLER_ERRORS; }

    // Consensus.

    /// Changes that will never be committed: no quorum, or too many were waiting. `Draining`, a
    /// change that is too large, and changes before the first lease of a node do not count.
    "flotilla_raft_changes_refused_total" { pub(crate) static PROPOSALS_REFUSED; }
    /// Proposals sent again after an attempt with an unknown result. Each is applied once.
    "flotilla_raft_proposals_repeated_total" { pub(crate) static PROPOSALS_REPEATED; }
    /// Leader changes that this node has seen.
    "flotilla_raft_leader_changes_total" { pub(crate) static LEADER_CHANGES; }
    /// Snapshot files that this node could not read, and has replaced.
    "flotilla_raft_snapshots_damaged_total" { pub(crate) static SNAPSHOTS_DAMAGED; }
    /// 1 if this node has dropped a half-written record of its log at the start.
    "flotilla_raft_torn_writes_total" { pub(crate) static TORN_WRITES; }

    // The log.

    /// Lines of the log that were lost, because standard error was not read, or failed.
    "flotilla_log_lines_dropped_total" { pub(crate) static LOG_LINES_DROPPED; }

    // Links between nodes.

    /// Messages to other nodes.
    "flotilla_peer_messages_sent_total" { pub(crate) static PEER_MESSAGES_SENT; }
    /// Messages from other nodes.
    "flotilla_peer_messages_received_total" { pub(crate) static PEER_MESSAGES_RECEIVED; }
    /// Bytes of the messages to other nodes.
    "flotilla_peer_sent_bytes_total" { pub(crate) static PEER_SENT_BYTES; }
    /// Connections to the port for nodes that did not come from a node: `garbage` (no HTTP/2),
    /// `silent` (nothing sent for 5 s), `unauthenticated` (no encryption, or another secret or
    /// certificate).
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

    /// Requests that this node relayed and the owner answered: `poll`, `post`, `upgrade`.
    "flotilla_relayed_requests_total" by kind {
        pub(crate) static RELAYED_REQUESTS: RelayedRequests {
            poll,
            post,
            /// A WebSocket. It counts once, when it opens.
            upgrade,
        }
    }
    /// Requests without an answer from the owner: `unknown_owner` (the node is gone),
    /// `unreachable`, `lost` (the node failed during the request).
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
    /// `renewed` (the client stayed connected while its node was cut off).
    "flotilla_recoveries_total" by outcome {
        from vec![
            ("recovered", RECOVERIES.recovered.total()),
            ("renewed", RECOVERIES.renewed.total()),
            ("refused", RECOVERIES.refused.total()),
        ]
    }
    /// Why a client got a new socket: `unknown_socket` (it has ended, as after `max_age`),
    /// `other_claims` (a token with fewer rights, or a wrong `pid`), `disconnected` (by the
    /// application), `evicted` (a packet for it is gone: raise `max_bytes`), `unindexed_filter`
    /// (add the filter's key to `session.index`), `history` (too many changes of rooms or session),
    /// `outbox` (the missed packets exceed `outbox.max_bytes` or `max_packets`), `data_lost` (the
    /// copy of `socket.data` was dropped).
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
    /// Packets sent to clients that came back, because they had missed them.
    "flotilla_replayed_packets_total" { from vec![("", RECOVERIES.replayed.total())] }
    /// Sockets whose `socket.data` was not kept because it was longer than 1 MiB.
    "flotilla_socket_data_left_out_total" { from vec![("", RECOVERIES.data_left_out.total())] }
}

declare_histograms! {
    pub(crate) fn histograms;

    /// Time from the encoding of a packet on this node until it is written to a client.
    "flotilla_delivery_delay_seconds" { pub(crate) static DELIVERY_DELAY; }
    /// Time from the proposal of a batch to its commit. A single node proposes no packets, except
    /// in namespaces with recovery.
    "flotilla_raft_proposal_duration_seconds" { pub(crate) static PROPOSAL_DURATION; }
    /// Time of each sync of the log.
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
