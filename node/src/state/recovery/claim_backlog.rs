//! The packets that a recovered socket has missed.

use std::sync::Arc;

use super::data_copy::DataCopy;
use super::packets::RecoveryWindow;
use super::socket_history::SocketHistory;
use super::window_packet::SharedPacket;
use crate::state::change::id::SocketBits;
use crate::state::change::log_position::LogPosition;
use crate::state::change::session_value::SessionValue;

/// The packets that a socket missed, as its claim found them. It computes the list only when
/// [`packets`](Self::packets) is called.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Backlog {
    pub(in crate::state) window: Arc<RecoveryWindow>,
    pub(in crate::state) history: Arc<SocketHistory>,
    pub(in crate::state) socket: SocketBits,
    pub(in crate::state) from: LogPosition,
    /// The position of the claim, or of the socket's disconnect.
    pub(crate) until: LogPosition,
    pub(in crate::state) session: Option<Arc<SessionValue>>,
}

impl Backlog {
    /// The missed packets, in order. All clients that missed a packet share it with the window.
    pub(crate) fn window_packets(&self) -> Vec<SharedPacket> {
        let mut missed =
            self.window.missed(&self.socket, &self.history, self.from, self.session.as_ref());
        missed.retain(|packet| packet.position < self.until);
        missed
    }

    /// The copy of `socket.data` at the position of the claim.
    pub(crate) fn data_copy(&self) -> Option<&DataCopy> {
        self.history.copy.as_deref()
    }

    /// For a planted bug of the simulation: leaves out the first packet.
    pub(crate) fn skip_first_packet(&mut self) {
        self.from = self.window_packets().first().map_or(self.from, |packet| packet.position);
    }

    /// For a planted bug of the simulation: repeats the packet before the first one.
    pub(crate) fn repeat_previous_packet(&mut self) {
        self.from = self.from.before();
    }

    /// The rooms that the socket was in at a position after the start of the backlog, without the
    /// room named after its own id.
    pub(crate) fn rooms_at(&self, position: LogPosition) -> Vec<&str> {
        self.history.rooms_at(position).collect()
    }
}
