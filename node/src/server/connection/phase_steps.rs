//! Decides what a connection does when one of its sockets reaches a new [`Phase`]. It does no I/O.

use crate::adapter::Phase;

/// How much of a socket's connect its connection has handled. It can lag behind the [`Phase`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Handled {
    Nothing,
    /// The protocol core knows that the socket is provisional.
    EarlyAccept,
    /// The connect handlers have run, so the disconnect handlers must run too.
    ConnectHandlers,
}

/// What the connection must do to catch up with the phase of a socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PhaseStep {
    /// Hold the client's events until the socket is committed.
    HoldEvents,
    /// Run the connect handlers.
    Accept { was_provisional: bool },
    /// Remove the socket without running a handler.
    Forget,
    /// Give the client a new socket, because it cannot recover this one.
    Restart,
    /// Run the disconnect handlers. With `accept_first`, run the connect handlers before them.
    End { accept_first: bool, close_connection: bool },
}

/// Returns `None` if the connection has handled `phase` already.
pub(super) fn next_step(handled: Handled, phase: Phase) -> Option<PhaseStep> {
    match (phase, handled) {
        (Phase::Provisional, Handled::Nothing) => Some(PhaseStep::HoldEvents),
        (Phase::Connecting | Phase::Provisional, _) => None,
        (Phase::Connected, Handled::ConnectHandlers) => None,
        (Phase::Connected, _) => {
            Some(PhaseStep::Accept { was_provisional: handled == Handled::EarlyAccept })
        }
        (Phase::Rejected, _) => Some(PhaseStep::Forget),
        (Phase::NotRecovered, _) => Some(PhaseStep::Restart),
        (Phase::Disconnected | Phase::Closed | Phase::Gone, _) => Some(PhaseStep::End {
            accept_first: handled != Handled::ConnectHandlers,
            close_connection: phase == Phase::Closed,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::Handled::*;
    use super::PhaseStep::*;
    use super::*;

    fn steps(phase: Phase) -> [Option<PhaseStep>; 3] {
        [Nothing, EarlyAccept, ConnectHandlers].map(|handled| next_step(handled, phase))
    }

    #[test]
    fn each_step_of_a_connect_is_taken_once() {
        let accept = |was_provisional| Some(Accept { was_provisional });
        assert_eq!(steps(Phase::Connecting), [None; 3]);
        assert_eq!(steps(Phase::Provisional), [Some(HoldEvents), None, None]);
        assert_eq!(steps(Phase::Connected), [accept(false), accept(true), None]);
    }

    #[test]
    fn failed_connect_runs_no_handler() {
        assert_eq!(steps(Phase::Rejected), [Some(Forget); 3]);
        assert_eq!(steps(Phase::NotRecovered), [Some(Restart); 3]);
    }

    #[test]
    fn connect_handlers_run_before_disconnect_handlers() {
        let ends = [(Phase::Disconnected, false), (Phase::Closed, true), (Phase::Gone, false)];
        for (phase, close_connection) in ends {
            let end = |accept_first| Some(End { accept_first, close_connection });
            assert_eq!(steps(phase), [end(true), end(true), end(false)]);
        }
    }
}
