//! The state machine of a socket, from its CONNECT to its end.
//!
//! | New phase | Cause | The connection's task then |
//! | --- | --- | --- |
//! | `Connecting` | the client's CONNECT | runs the middleware, and proposes the socket |
//! | `Provisional` | an early accept (`namespace/sockets.rs`), or a claim that a worker checks | holds the client's events |
//! | `Connected` | the commit, or `accept_without_commit` | runs connect handlers, held events |
//! | `Rejected` | middleware, a bad session, or a missed disconnect | forgets the socket |
//! | `NotRecovered` | the cluster refuses a claim | starts again with a new socket |
//! | `Disconnected`, `Closed` | the application, on any node | runs the disconnect handlers |
//! | `Gone` | the end of the socket, for any reason | has nothing left to do |
//!
//! Any task may move a socket forward, and phases may be skipped. The connection's task acts on
//! the new phase in `server/connection/socket_phases.rs`, and passes it on to the protocol core.

use std::sync::atomic::{AtomicU8, Ordering};

/// How far a socket has come. The phase only moves forward.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Phase {
    /// Middleware runs, or the `SocketUp` or `SocketClaim` of the socket is not committed yet.
    Connecting = 0,
    /// The CONNECT has been queued, but the `SocketUp` is not committed yet. The socket takes part
    /// in direct packets. A recovered socket has this phase while a worker checks its client.
    Provisional = 1,
    /// The CONNECT has been queued, and handlers may run. This does not prove that the `SocketUp`
    /// is committed: see
    /// `accept_without_commit`.
    Connected = 2,
    /// The application has disconnected the socket. The DISCONNECT has been queued, and the
    /// connection cleans up.
    Disconnected = 3,
    /// The same as `Disconnected`, and the connection is to be closed too.
    Closed = 4,
    /// Middleware has rejected the socket, or its session is bad. The CONNECT_ERROR is queued.
    Rejected = 5,
    /// The cluster has refused to recover the socket. The client gets a new one.
    NotRecovered = 6,
    /// The socket has ended.
    Gone = 7,
}

impl Phase {
    /// Whether the socket has connected, and its connection has not ended it yet.
    pub(in crate::adapter) fn has_connected(self) -> bool {
        matches!(self, Self::Connected | Self::Disconnected | Self::Closed)
    }

    /// Whether the client has got its CONNECT, and has not been disconnected since.
    pub(in crate::adapter) fn is_accepted(self) -> bool {
        matches!(self, Self::Provisional | Self::Connected)
    }

    /// Whether the socket was rejected, not recovered or disconnected, or has ended.
    pub(crate) fn is_ending(self) -> bool {
        !matches!(self, Self::Connecting | Self::Provisional | Self::Connected)
    }
}

/// The phase of one socket, shared by tasks. It begins at [`Phase::Connecting`].
#[derive(Debug, Default)]
pub(super) struct SharedPhase(AtomicU8);

impl SharedPhase {
    pub(super) fn get(&self) -> Phase {
        match self.0.load(Ordering::Acquire) {
            0 => Phase::Connecting,
            1 => Phase::Provisional,
            2 => Phase::Connected,
            3 => Phase::Disconnected,
            4 => Phase::Closed,
            5 => Phase::Rejected,
            6 => Phase::NotRecovered,
            _ => Phase::Gone,
        }
    }

    /// Returns false if the socket is at `phase` already, or further.
    pub(super) fn advance(&self, phase: Phase) -> bool {
        self.0.fetch_max(phase as u8, Ordering::AcqRel) < phase as u8
    }
}

#[cfg(test)]
mod tests {
    use super::Phase::*;
    use super::*;

    #[test]
    fn phase_only_moves_forward() {
        let shared = SharedPhase::default();
        for phase in [Provisional, Connected, Disconnected, Closed, Rejected, NotRecovered, Gone] {
            let before = shared.get();
            assert!(shared.advance(phase));
            assert!(!shared.advance(phase) && !shared.advance(before));
            assert_eq!(shared.get(), phase);
        }
    }
}
