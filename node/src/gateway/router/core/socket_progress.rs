//! How far a socket has come, and how much of this its present worker knows.

use super::Stage;

/// A new client is refused after this many workers were lost before their verdict. The client may
/// be the cause, and must not crash all workers in turn.
pub(crate) const MAX_LOST_WORKERS: u32 = 2;

/// How far a socket has come, with any worker. [`Stage`] is the value that a worker gets for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnectPhase {
    /// The node's middleware waits for the verdict of a worker.
    Admitting,
    /// The middleware waits no longer, and the socket is not connected.
    Decided,
    Connected,
    /// A worker has run its `connection` handlers.
    Served,
}

/// Which `connect` frame the present worker has got. Each change of workers resets this.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SentConnect {
    NotYet,
    AsAdmitting,
    AsConnected,
}

/// The frame that brings a worker up to date about a socket.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum NeededFrame {
    Connect(Stage),
    Connected,
}

pub(crate) struct SocketProgress {
    phase: ConnectPhase,
    sent_connect: SentConnect,
    /// Not a step of `phase`: an ended socket is still announced and served, so that a worker
    /// can handle its last events.
    has_ended: bool,
    /// How many workers were lost while they had to give their verdict.
    lost_workers: u32,
}

impl SocketProgress {
    pub(crate) fn new(phase: ConnectPhase) -> Self {
        Self { phase, sent_connect: SentConnect::NotYet, has_ended: false, lost_workers: 0 }
    }

    pub(crate) fn is_announced(&self) -> bool {
        self.sent_connect != SentConnect::NotYet
    }

    /// Whether the socket is past the verdict of its first worker. A refused one ends next.
    pub(crate) fn is_decided(&self) -> bool {
        self.phase != ConnectPhase::Admitting
    }

    /// Whether a worker has run its `connection` handlers, and it has not ended.
    pub(crate) fn is_served(&self) -> bool {
        self.phase == ConnectPhase::Served && !self.has_ended
    }

    /// Whether it is connected, but no worker has run its `connection` handlers.
    pub(crate) fn awaits_handlers(&self) -> bool {
        self.phase == ConnectPhase::Connected && !self.has_ended
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Whether the socket has ended before it was connected, and its worker does not know it.
    pub(crate) fn has_ended_unnoticed(&self) -> bool {
        self.has_ended && self.phase == ConnectPhase::Decided && !self.is_announced()
    }

    /// Returns the frame that the present worker needs, if it needs one.
    pub(crate) fn announce(&mut self) -> Option<NeededFrame> {
        let (sent_connect, stage) = match (self.sent_connect, self.phase) {
            (SentConnect::NotYet, ConnectPhase::Admitting) => {
                (SentConnect::AsAdmitting, Stage::Admitting)
            }
            (SentConnect::NotYet, ConnectPhase::Connected) => {
                (SentConnect::AsConnected, Stage::Connected)
            }
            (SentConnect::NotYet, ConnectPhase::Served) => {
                (SentConnect::AsConnected, Stage::ServedBefore)
            }
            (SentConnect::AsAdmitting, ConnectPhase::Connected) => {
                return Some(NeededFrame::Connected);
            }
            _ => return None,
        };
        self.sent_connect = sent_connect;
        Some(NeededFrame::Connect(stage))
    }

    /// The worker has sent `accept` or `refuse`. Returns the phase before that.
    pub(crate) fn handle_verdict(&mut self) -> ConnectPhase {
        let next = match self.phase {
            ConnectPhase::Admitting | ConnectPhase::Decided => ConnectPhase::Decided,
            ConnectPhase::Connected | ConnectPhase::Served => ConnectPhase::Served,
        };
        std::mem::replace(&mut self.phase, next)
    }

    pub(crate) fn handle_connected(&mut self) {
        self.phase = ConnectPhase::Connected;
    }

    /// The worker has handled the frame `connected`.
    pub(crate) fn handle_served(&mut self) {
        self.phase = ConnectPhase::Served;
    }

    pub(crate) fn handle_end(&mut self) {
        self.has_ended = true;
        if self.phase == ConnectPhase::Admitting {
            self.phase = ConnectPhase::Decided;
        }
    }

    pub(crate) fn handle_worker_released(&mut self) {
        self.sent_connect = SentConnect::NotYet;
    }

    /// Returns whether the client must now be refused: see [`MAX_LOST_WORKERS`].
    pub(crate) fn handle_worker_lost(&mut self) -> bool {
        let was_deciding = self.is_announced() && self.phase == ConnectPhase::Admitting;
        self.sent_connect = SentConnect::NotYet;
        self.lost_workers += u32::from(was_deciding);
        let must_refuse = was_deciding && self.lost_workers == MAX_LOST_WORKERS;
        if must_refuse {
            self.phase = ConnectPhase::Decided;
        }
        must_refuse
    }
}

#[cfg(test)]
mod tests {
    use super::NeededFrame::{Connect, Connected};
    use super::*;

    #[test]
    fn next_worker_gets_the_stage_that_the_socket_has_reached() {
        let mut socket = SocketProgress::new(ConnectPhase::Admitting);
        assert_eq!(socket.announce(), Some(Connect(Stage::Admitting)));
        assert_eq!(socket.handle_verdict(), ConnectPhase::Admitting);
        socket.handle_connected();
        assert_eq!(socket.announce(), Some(Connected));
        assert!(!socket.handle_worker_lost());
        assert_eq!(socket.announce(), Some(Connect(Stage::Connected)));
        assert_eq!(socket.announce(), None);
        socket.handle_verdict();
        assert!(!socket.handle_worker_lost());
        assert_eq!(socket.announce(), Some(Connect(Stage::ServedBefore)));
    }

    #[test]
    fn client_is_refused_after_two_workers_were_lost_while_they_decided() {
        let mut socket = SocketProgress::new(ConnectPhase::Admitting);
        socket.announce();
        socket.handle_worker_released();
        assert!(!socket.handle_worker_lost(), "this worker never got the socket");
        for must_refuse in [false, true] {
            assert_eq!(socket.announce(), Some(Connect(Stage::Admitting)));
            assert_eq!(socket.handle_worker_lost(), must_refuse);
        }
        assert_eq!(socket.announce(), None);
    }

    #[test]
    fn ended_socket_is_announced_only_if_it_was_connected() {
        for (phase, was_connected) in
            [(ConnectPhase::Admitting, false), (ConnectPhase::Connected, true)]
        {
            let mut socket = SocketProgress::new(phase);
            socket.handle_end();
            assert_eq!(socket.has_ended_unnoticed(), !was_connected);
            assert_eq!(socket.announce().is_some(), was_connected);
        }
    }
}
