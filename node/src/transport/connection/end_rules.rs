//! Decides how a connection ends. It does no I/O.

use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;

use crate::protocol::engineio::{CloseCause, CloseReason};
use crate::transport::websocket::Closing;

/// How far a connection has come. The stage only moves forward.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConnectionStage {
    Open,
    /// The end is decided, and the task will call `end` next.
    Ending(CloseCause, EndMode),
    /// `end` handles the last input of the client, for [`EndMode::LastInput`].
    LastInput,
    Closed,
}

impl ConnectionStage {
    /// The stage that follows a cause to end. Only the first cause counts. A later cause can only
    /// end the last input.
    pub(super) fn after(self, cause: CloseCause, mode: EndMode) -> Self {
        match self {
            Self::Open => Self::Ending(cause, mode),
            Self::Ending(first, EndMode::LastInput) => Self::Ending(first, EndMode::Flush),
            Self::LastInput => Self::Closed,
            Self::Ending(..) | Self::Closed => self,
        }
    }

    pub(super) fn takes_input(self) -> bool {
        matches!(self, Self::Open | Self::Ending(_, EndMode::LastInput) | Self::LastInput)
    }

    pub(super) fn is_ended_by_close_packet(self) -> bool {
        matches!(self, Self::Ending(CloseCause::ClosePacket, _))
    }
}

/// What happens to the packets that are under way when a connection ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EndMode {
    /// The queued packets are dropped.
    Abort,
    /// The client gets its queued packets. Its input is ignored.
    Flush,
    /// The client gets its queued packets, and its input is handled until it learns of the end.
    LastInput,
}

impl EndMode {
    pub(super) fn of(cause: CloseCause) -> Self {
        match cause {
            // A slow consumer does not read, and its queue has been dropped.
            _ if cause.reason() == CloseReason::SlowConsumer => Self::Abort,
            CloseCause::Server(cause) if cause.is_planned() => Self::LastInput,
            CloseCause::Server(_) => Self::Flush,
            _ => Self::Abort,
        }
    }
}

/// What a connection that was asked to end may still be busy with.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct OpenWork {
    /// The client waits for an ack, or the handler holds one of its messages.
    pub(super) has_unanswered: bool,
    /// Packets are held back, a POST is open, or an upgrade is in progress.
    pub(super) is_transferring: bool,
    /// The node has stopped reading the WebSocket, which may hold further events.
    pub(super) has_unread_input: bool,
    /// The node will soon cut the connection off.
    pub(super) is_overdue: bool,
}

impl OpenWork {
    /// Whether the connection can end now. An overdue one no longer waits for unread input.
    pub(super) fn allows_end(self) -> bool {
        !self.has_unanswered && !self.is_transferring && (self.is_overdue || !self.has_unread_input)
    }
}

/// A client that must come back gets no close frame, as after a crash, unless it needs one. After a
/// close frame, the Java client waits for its ping timeout, and those for C++ and .NET stay away.
pub(super) fn closing(cause: CloseCause, needs_close_frame: bool) -> Closing {
    if cause.expects_return() && !needs_close_frame {
        Closing::NoFrame
    } else {
        Closing::Frame(close_code(cause))
    }
}

/// The code in the close frame to the client. The official server sends one only to answer a close
/// frame or an invalid frame.
fn close_code(cause: CloseCause) -> Option<CloseCode> {
    match cause {
        CloseCause::CloseFrame(code) => code.map(CloseCode::from),
        CloseCause::InvalidFrame => Some(CloseCode::Protocol),
        CloseCause::InvalidText => Some(CloseCode::Invalid),
        CloseCause::MessageTooLong => Some(CloseCode::Size),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::engineio::ServerCause;

    #[test]
    fn only_closes_by_the_server_flush_and_only_planned_ones_take_more_input() {
        use ServerCause::*;
        assert_eq!(EndMode::of(CloseCause::NoPong), EndMode::Abort);
        assert_eq!(EndMode::of(OutboxBytes.into()), EndMode::Abort);
        for cause in [Disconnected, ConnClosed, WorkerClosed, CutOff, TokenRevoked, TokenExpired] {
            assert_eq!(EndMode::of(cause.into()), EndMode::Flush, "{cause}");
        }
        for cause in
            [Drained, RelayDrained, Rebalanced, WorkerHandover, AskedToReconnect, TokenExpiring]
        {
            assert_eq!(EndMode::of(cause.into()), EndMode::LastInput, "{cause}");
        }
    }

    #[test]
    fn second_cause_does_not_replace_the_first_but_stops_the_last_input() {
        let fail = |stage: ConnectionStage| stage.after(CloseCause::StreamEnded, EndMode::Abort);
        let ending = ConnectionStage::Open.after(CloseCause::NoPong, EndMode::Abort);
        assert_eq!(fail(ending), ConnectionStage::Ending(CloseCause::NoPong, EndMode::Abort));
        assert!(!fail(ConnectionStage::LastInput).takes_input());
        let planned = ConnectionStage::Open.after(ServerCause::Drained.into(), EndMode::LastInput);
        assert!(planned.takes_input() && !fail(planned).takes_input());
    }

    #[test]
    fn overdue_connection_waits_for_acks_but_not_for_unread_input() {
        let paused = OpenWork { has_unread_input: true, ..OpenWork::default() };
        assert!(!paused.allows_end());
        let overdue = OpenWork { is_overdue: true, ..paused };
        assert!(overdue.allows_end());
        assert!(!OpenWork { has_unanswered: true, ..overdue }.allows_end());
        assert!(!OpenWork { is_transferring: true, ..overdue }.allows_end());
    }

    #[test]
    fn close_frame_has_a_code_only_in_answer_to_a_frame() {
        let code = |cause| close_code(cause).map(u16::from);
        assert_eq!(code(CloseCause::CloseFrame(Some(4000))), Some(4000));
        assert_eq!(code(CloseCause::InvalidFrame), Some(1002));
        assert_eq!(code(CloseCause::InvalidText), Some(1007));
        assert_eq!(code(CloseCause::MessageTooLong), Some(1009));
        assert_eq!(code(ServerCause::Drained.into()), None);
    }
}
