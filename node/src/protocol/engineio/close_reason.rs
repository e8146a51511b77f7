//! Why a connection ends: the reason that applications see, and the precise cause for the log.

use std::{fmt, io};

use super::ParseError;

/// The log target of the lines that explain a close. Operators keep it on without other debug
/// lines, so a line must not have the `sid` of a connection that stays open.
pub(crate) const DISCONNECTS_TARGET: &str = "flotilla::disconnects";

/// Why a connection ended. `Display` writes the reason as the official server does, and
/// applications see this text. `docs/operations/troubleshooting.md` lists the causes of each reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CloseReason {
    /// The client closed the connection, its WebSocket ended, or a read from the WebSocket failed.
    TransportClose,
    /// The client violated a rule or a limit of the transport, a polling request was aborted, or a
    /// write to the WebSocket failed.
    TransportError,
    /// The client did not answer a ping in time, sent none in revision 3, stopped reading its
    /// WebSocket, or stopped polling while it was paused.
    PingTimeout,
    /// The client sent an invalid Engine.IO packet.
    ParseError,
    /// The client sent an invalid Socket.IO packet, or the application called `conn().close()`.
    ForcedClose,
    /// One of these:
    ///
    /// - The application called `disconnect(true)`.
    /// - The client did not connect to a namespace in time.
    /// - The client sent a valid Socket.IO packet at the wrong time, or too many early events.
    /// - Another connection recovered the socket.
    /// - The session of a new socket could not be looked up.
    /// - The cluster did not commit a new socket, or has no memory for its session.
    /// - The client's token has expired, or could not be checked yet.
    /// - No worker has taken a new socket.
    /// - The handler of the connection panicked.
    ForcedServerClose,
    /// This node or the node that relays the WebSocket stops, the application closed the server
    /// or stopped its API, consensus or delivery failed on this node, a socket was lost while
    /// the cluster had declared this node dead, or this node could not fetch packets for a socket.
    ServerShutdown,
    /// The client's outbox exceeded its limit, or was among the fullest when all outboxes together
    /// exceeded `outbox.max_total_bytes`.
    SlowConsumer,
}

impl CloseReason {
    /// The reason as the official server writes it. The label in the metrics has underscores
    /// instead of the spaces.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::TransportClose => "transport close",
            Self::TransportError => "transport error",
            Self::PingTimeout => "ping timeout",
            Self::ParseError => "parse error",
            Self::ForcedClose => "forced close",
            Self::ForcedServerClose => "forced server close",
            Self::ServerShutdown => "server shutting down",
            Self::SlowConsumer => "slow consumer",
        }
    }
}

impl fmt::Display for CloseReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The precise cause of a close. Only the log shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CloseCause {
    #[error("the client sent a close packet")]
    ClosePacket,
    /// A frame without a code has 1005 (RFC 6455, section 7.1.5).
    #[error("the client sent a close frame with code {}", .0.unwrap_or(1005))]
    CloseFrame(Option<u16>),
    #[error("the websocket ended without a close frame")]
    StreamEnded,
    #[error("a read from the websocket failed: {0}")]
    ReadFailed(io::ErrorKind),
    #[error("a write to the websocket failed: {0}")]
    WriteFailed(io::ErrorKind),
    #[error("invalid websocket frame")]
    InvalidFrame,
    #[error("a text frame was not UTF-8")]
    InvalidText,
    #[error("a websocket message exceeded engine.max_payload_bytes")]
    MessageTooLong,
    #[error("a POST body exceeded engine.max_payload_bytes")]
    PostTooLong,
    #[error("a POST took longer than engine.ping_interval + engine.ping_timeout")]
    PostTooSlow,
    #[error("a POST was aborted")]
    PostAborted,
    #[error("a POST had a binary content type, which Engine.IO 4 does not allow")]
    BinaryPost,
    #[error("a second POST arrived while one was open")]
    OverlappingPosts,
    #[error("a second poll arrived while one was open")]
    OverlappingPolls,
    #[error("the open poll was aborted")]
    PollAborted,
    #[error("the client sent a ping in Engine.IO 4, or a pong in Engine.IO 3")]
    WrongHeartbeat,
    #[error("no pong within engine.ping_timeout")]
    NoPong,
    #[error("no ping within engine.ping_interval + engine.ping_timeout")]
    NoPing,
    #[error("a paused client did not fetch its heartbeat within engine.ping_timeout")]
    NoPoll,
    #[error("the client read nothing from its websocket for engine.ping_timeout")]
    WriteStalled,
    #[error("invalid Engine.IO packet: {0}")]
    InvalidPacket(ParseError),
    #[error("the connection handler panicked")]
    HandlerPanicked,
    #[error(transparent)]
    Server(#[from] ServerCause),
}

impl CloseCause {
    /// Whether operators must see this close without the debug log: a size limit has caused it, or a
    /// panic.
    pub(crate) fn concerns_operator(self) -> bool {
        matches!(self, Self::MessageTooLong | Self::PostTooLong | Self::HandlerPanicked)
            || matches!(self, Self::Server(cause) if cause.is_packet_limit())
            || self.reason() == CloseReason::SlowConsumer
    }

    /// Whether the client has left by itself, without breaking a rule.
    pub(crate) fn has_client_left(self) -> bool {
        matches!(self, Self::WriteFailed(_) | Self::PollAborted)
            || self.reason() == CloseReason::TransportClose
    }

    /// Whether the cause passes, so that the client must come back. The others are decisions of the
    /// application or the client, or mistakes of the client.
    pub(crate) fn expects_return(self) -> bool {
        use ServerCause::{ConnClosed, Disconnected, ProtocolError, Unspecified};
        match self {
            Self::Server(ConnClosed | Disconnected) => false,
            Self::Server(ProtocolError(_)) => false,
            Self::Server(cause) if cause.is_packet_limit() => false,
            Self::Server(Unspecified(reason)) => {
                matches!(reason, CloseReason::ServerShutdown | CloseReason::SlowConsumer)
            }
            Self::Server(_) | Self::PostAborted | Self::PostTooSlow => true,
            _ => self.reason() == CloseReason::PingTimeout,
        }
    }

    pub(crate) fn reason(self) -> CloseReason {
        match self {
            Self::ClosePacket | Self::CloseFrame(_) | Self::StreamEnded | Self::ReadFailed(_) => {
                CloseReason::TransportClose
            }
            Self::WriteFailed(_)
            | Self::InvalidFrame
            | Self::InvalidText
            | Self::MessageTooLong
            | Self::PostTooLong
            | Self::PostTooSlow
            | Self::PostAborted
            | Self::BinaryPost
            | Self::OverlappingPosts
            | Self::OverlappingPolls
            | Self::PollAborted
            | Self::WrongHeartbeat => CloseReason::TransportError,
            Self::NoPong | Self::NoPing | Self::NoPoll | Self::WriteStalled => {
                CloseReason::PingTimeout
            }
            Self::InvalidPacket(_) => CloseReason::ParseError,
            Self::HandlerPanicked => CloseReason::ForcedServerClose,
            Self::Server(cause) => cause.reason(),
        }
    }
}

/// Why a part of the server asks a connection to end. Most of these causes reach the connection
/// through its outbox. They have a type of their own, because a whole [`CloseCause`] would make
/// each outbox larger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ServerCause {
    #[error("the outbox exceeded outbox.max_bytes")]
    OutboxBytes,
    #[error("the outbox exceeded outbox.max_packets")]
    OutboxPackets,
    #[error("all outboxes together exceeded outbox.max_total_bytes")]
    TotalOutboxBytes,
    #[error("this node is stopping")]
    Drained,
    #[error("the node that relays the websocket is stopping")]
    RelayDrained,
    #[error("a rebalance moves the client to another node")]
    Rebalanced,
    #[error("this node is stopping, and cannot wait for the client any longer")]
    CutOff,
    #[error("the application closed the server")]
    ServerClosed,
    #[error("consensus or delivery failed on this node")]
    NodeFailed,
    #[error("this node gets no log entries")]
    LogStuck,
    #[error("this node is cut off, or cannot keep up with the others")]
    NodeSick,
    #[error("the application stopped its API")]
    ApiStopped,
    #[error("a socket was lost while this node counted as dead")]
    SocketLost,
    #[error("packets for a socket could not be fetched from their sender or its keepers")]
    PacketsLost,
    #[error("the application called conn().close()")]
    ConnClosed,
    #[error("a worker closed it, or its key has moved to another worker")]
    WorkerClosed,
    #[error("its worker is stopping, and lets the client reconnect")]
    WorkerHandover,
    #[error("it may have missed packets of a kept adapter while it had no worker")]
    KeptAdapter,
    /// The worker had the handover `reconnect`.
    #[error("its worker was lost")]
    WorkerLost,
    #[error("its worker has left, and could not save its socket.data for the next one")]
    DataUnsaved,
    #[error("no worker can take an event or a socket; a warning of this node names it")]
    Undeliverable,
    #[error("no worker has taken a new socket")]
    NoWorker,
    #[error("the application or an admin called disconnect(true)")]
    Disconnected,
    #[error("another connection has recovered a socket")]
    SocketRecovered,
    #[error("the session of a new socket was unavailable")]
    SessionUnavailable,
    #[error("middleware has asked the client to try again")]
    MiddlewareRetry,
    #[error("all sessions together have reached session.max_total_bytes")]
    SessionsFull,
    #[error("the cluster did not commit a new socket")]
    SocketNotCommitted,
    #[error("the client's token has expired")]
    TokenExpired,
    #[error("the client's token is about to expire")]
    TokenExpiring,
    #[error("a backend has revoked the client's token")]
    TokenRevoked,
    #[error("the client must reconnect with a new token")]
    AskedToReconnect,
    #[error("the permissions in the client's token were only partly applied")]
    RightsIncomplete,
    #[error("the keys of auth.jwks were unavailable, or may be out of date")]
    TokenKeysUnavailable,
    #[error("the client's token is not valid yet")]
    TokenTooEarly,
    #[error("a packet exceeded socketio.max_attachments, or repeated too many placeholders")]
    TooManyAttachments,
    #[error("a packet exceeded socketio.max_elements")]
    TooManyElements,
    #[error("a packet exceeded 127 levels of nesting, or socketio.max_depth with binary data")]
    TooDeep,
    /// The reason depends on the error, which the server logs in a line of its own.
    #[error("the client broke a rule or a limit of Socket.IO")]
    ProtocolError(CloseReason),
    /// The public functions that close a connection take only a reason.
    #[error("not specified")]
    Unspecified(CloseReason),
}

impl ServerCause {
    fn is_packet_limit(self) -> bool {
        matches!(self, Self::TooManyAttachments | Self::TooManyElements | Self::TooDeep)
    }

    /// Whether nothing has failed and nobody has turned the client away, so that the node can wait
    /// for the client's last events (`transport/connection/planned_close.rs`).
    pub(crate) fn is_planned(self) -> bool {
        matches!(
            self,
            Self::Drained
                | Self::RelayDrained
                | Self::Rebalanced
                | Self::WorkerHandover
                | Self::AskedToReconnect
                | Self::TokenExpiring
        )
    }

    pub(crate) fn reason(self) -> CloseReason {
        match self {
            Self::OutboxBytes | Self::OutboxPackets | Self::TotalOutboxBytes => {
                CloseReason::SlowConsumer
            }
            Self::Drained
            | Self::RelayDrained
            | Self::CutOff
            | Self::Rebalanced
            | Self::NodeFailed
            | Self::LogStuck
            | Self::NodeSick
            | Self::ServerClosed
            | Self::ApiStopped
            | Self::PacketsLost
            | Self::SocketLost => CloseReason::ServerShutdown,
            Self::ConnClosed
            | Self::WorkerClosed
            | Self::WorkerHandover
            | Self::WorkerLost
            | Self::DataUnsaved
            | Self::TooManyAttachments
            | Self::TooManyElements
            | Self::TooDeep
            | Self::KeptAdapter => CloseReason::ForcedClose,
            Self::Disconnected
            | Self::SocketRecovered
            | Self::SessionUnavailable
            | Self::MiddlewareRetry
            | Self::TokenExpired
            | Self::TokenExpiring
            | Self::RightsIncomplete
            | Self::TokenRevoked
            | Self::AskedToReconnect
            | Self::TokenKeysUnavailable
            | Self::TokenTooEarly
            | Self::NoWorker
            | Self::Undeliverable
            | Self::SessionsFull
            | Self::SocketNotCommitted => CloseReason::ForcedServerClose,
            Self::ProtocolError(reason) | Self::Unspecified(reason) => reason,
        }
    }
}
