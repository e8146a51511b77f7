//! Decides what a node proposes when a socket connects, ends or loses its connection.
//!
//! A socket *is proposed* while its `SocketUp` or `SocketClaim` is not committed: see
//! `connecting.rs`.

use super::phase::Phase;
use crate::protocol::engineio::Revision;
use crate::state::{ClaimKey, NO_CLAIM};

/// When a client gets the answer to its CONNECT.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::adapter) enum AcceptTime {
    /// At once. The socket is provisional until its commit.
    Early,
    AfterCommit,
}

/// A socket is accepted early only if other nodes cannot select it by a room or by its session.
/// `has_session` is called last, because it reads the replicated state.
pub(in crate::adapter) fn accept_time(
    accepts_early: bool,
    has_rooms: bool,
    has_session: impl FnOnce() -> bool,
) -> AcceptTime {
    if accepts_early && !has_rooms && !has_session() {
        AcceptTime::Early
    } else {
        AcceptTime::AfterCommit
    }
}

/// What one attempt to connect a socket does. A failed attempt may be repeated.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::adapter) enum ConnectStep {
    /// Nothing, because the client has left or was disconnected.
    Ended,
    /// Nothing, because an earlier attempt is committed.
    Committed,
    Propose,
    ProposeAndAccept,
}

pub(in crate::adapter) fn connect_step(
    phase: Phase,
    is_proposed: bool,
    accept: AcceptTime,
) -> ConnectStep {
    match phase {
        Phase::Connecting if accept == AcceptTime::Early => ConnectStep::ProposeAndAccept,
        Phase::Connecting => ConnectStep::Propose,
        _ if phase.is_ending() => ConnectStep::Ended,
        _ if is_proposed => ConnectStep::Propose,
        _ => ConnectStep::Committed,
    }
}

/// Whether the node proposes an uncommitted socket when it has its lease again, just before the
/// fenced proposal queue opens.
///
/// Two kinds of sockets are left out. If a socket is not accepted yet, its connect task in
/// `server/` proposes it, with its rooms. If an accepted socket is no longer local, this node was
/// declared dead, and the connection is closing.
pub(in crate::adapter) fn must_propose_while_fenced(phase: Phase, is_local: bool) -> bool {
    phase.is_accepted() && is_local
}

/// Whether the commit of a `SocketUp` adds the socket and answers its CONNECT. In later phases the
/// client has its answer already.
pub(in crate::adapter) fn accepts_at_commit(phase: Phase) -> bool {
    phase == Phase::Connecting
}

/// How the cluster learns that a socket has ended.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::adapter) enum EndStep {
    /// The socket was never proposed, or its end is proposed already.
    Nothing,
    Propose,
    /// Withdraw the `SocketUp` if it is still deferred, so the cluster never learns of the socket.
    WithdrawOrPropose,
}

/// `phase` is the last one before the end.
pub(in crate::adapter) fn end_step(phase: Phase, is_proposed: bool) -> EndStep {
    if is_proposed {
        EndStep::WithdrawOrPropose
    } else if phase.has_connected() || phase == Phase::Provisional {
        EndStep::Propose
    } else {
        EndStep::Nothing
    }
}

/// Whether a client that has lost its connection may claim the socket, if the namespace has
/// recovery.
pub(in crate::adapter) fn may_recover(phase: Phase, claim: ClaimKey, revision: Revision) -> bool {
    let client_has_socket = match phase {
        Phase::Connected => true,
        // The claim may still be committed, or awaits its check. The client had this socket before.
        Phase::Connecting | Phase::Provisional => claim != NO_CLAIM,
        // The socket was refused or disconnected before its connection was lost.
        _ => false,
    };
    // Clients of Engine.IO 3 get no `pid`.
    client_has_socket && revision == Revision::V4
}

#[cfg(test)]
mod tests {
    use super::AcceptTime::*;
    use super::Phase::*;
    use super::*;

    const ENDING: [Phase; 5] = [Disconnected, Closed, Rejected, NotRecovered, Gone];

    #[test]
    fn socket_is_accepted_once_and_proposed_until_it_is_committed_or_ends() {
        for is_proposed in [false, true] {
            assert_eq!(connect_step(Connecting, is_proposed, Early), ConnectStep::ProposeAndAccept);
            assert_eq!(connect_step(Connecting, is_proposed, AfterCommit), ConnectStep::Propose);
            for phase in ENDING {
                assert_eq!(connect_step(phase, is_proposed, Early), ConnectStep::Ended);
            }
        }
        for phase in [Provisional, Connected] {
            assert_eq!(connect_step(phase, true, Early), ConnectStep::Propose);
        }
        assert_eq!(connect_step(Connected, false, Early), ConnectStep::Committed);
    }

    #[test]
    fn only_a_socket_without_rooms_and_session_is_accepted_early() {
        assert_eq!(accept_time(true, false, || false), Early);
        assert_eq!(accept_time(true, false, || true), AfterCommit);
        assert_eq!(accept_time(true, true, || false), AfterCommit);
        assert_eq!(accept_time(false, false, || false), AfterCommit);
    }

    #[test]
    fn accepted_socket_is_proposed_ahead_while_it_is_local_and_is_not_accepted_again() {
        assert!(accepts_at_commit(Connecting) && !must_propose_while_fenced(Connecting, true));
        for phase in [Provisional, Connected] {
            assert!(
                must_propose_while_fenced(phase, true) && !must_propose_while_fenced(phase, false)
            );
            assert!(!accepts_at_commit(phase));
        }
    }

    #[test]
    fn end_is_proposed_once_and_only_if_the_cluster_may_know_the_socket() {
        for phase in [Connecting, Provisional, Connected, Disconnected] {
            assert_eq!(end_step(phase, true), EndStep::WithdrawOrPropose);
        }
        for phase in [Provisional, Connected, Disconnected, Closed] {
            assert_eq!(end_step(phase, false), EndStep::Propose);
        }
        for phase in [Connecting, Rejected, NotRecovered, Gone] {
            assert_eq!(end_step(phase, false), EndStep::Nothing);
        }
    }

    #[test]
    fn client_may_recover_only_with_a_pid_of_a_socket_that_has_not_ended() {
        assert!(may_recover(Connected, NO_CLAIM, Revision::V4));
        assert!(may_recover(Connecting, 7, Revision::V4));
        assert!(!may_recover(Connecting, NO_CLAIM, Revision::V4));
        assert!(!may_recover(Connected, NO_CLAIM, Revision::V3));
        assert!(ENDING.iter().all(|phase| !may_recover(*phase, 7, Revision::V4)));
    }
}
