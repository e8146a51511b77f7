//! Why a connection ends: the reason that applications see, and the precise cause for the log.

use std::fmt;

/// Why a connection ended. `Display` writes the reason as the official server does, and
/// applications see this text. `docs/disconnects.md` lists all causes of each reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CloseReason {
    /// The client closed the connection, its WebSocket ended, or a read from the WebSocket failed.
    TransportClose,
    /// The client violated a rule or a limit of the transport, a polling request was aborted, or a
    /// write to the WebSocket failed.
    TransportError,
    /// The client did not answer a ping in time, sent none in revision 3, or stopped reading its
    /// WebSocket.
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
    /// - The cluster did not commit a new socket.
    /// - The handler of the connection panicked.
    ForcedServerClose,
    /// This node or the node that relays the WebSocket stops, the application closed the server, or
    /// a socket was lost while the cluster had declared this node dead.
    ServerShutdown,
    /// The client's outbox exceeded its limit, or was among the fullest when all outboxes together
    /// exceeded `outbox.max_total_bytes`.
    SlowConsumer,
}

impl CloseReason {
    /// The reason as the official server writes it. The label in the metrics has underscores
    /// instead of the spaces.
    pub fn as_str(self) -> &'static str {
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
