//! Decides which part of a projected packet tells a client that it has the whole packet.

use foldhash::fast::FixedState;
use hashbrown::HashSet;

use crate::state::SocketId;

/// The offset of a part says whether more of the same packet follows. If the client loses its
/// connection before it has the whole packet, the recovery replays the rest of the packet.
pub(in crate::adapter) enum PartMarks {
    /// The namespace has no recovery. All recipients of a part then share one encoding.
    Unused,
    /// A socket's last part completes the packet, unless the socket also gets the packet itself.
    LastPart { gets_packet_too: HashSet<SocketId, FixedState> },
}

impl PartMarks {
    pub(in crate::adapter) fn last_part_except(
        sockets: impl IntoIterator<Item = SocketId>,
    ) -> Self {
        Self::LastPart { gets_packet_too: sockets.into_iter().collect() }
    }

    pub(in crate::adapter) fn completes_packet(&self, socket: &SocketId, is_last: bool) -> bool {
        match self {
            Self::Unused => true,
            Self::LastPart { gets_packet_too } => is_last && !gets_packet_too.contains(socket),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_thing_that_a_socket_gets_completes_the_packet() {
        let [parts_only, packet_too] = [SocketId::random(), SocketId::random()];
        let marks = PartMarks::last_part_except([packet_too]);
        assert!(marks.completes_packet(&parts_only, true));
        assert!(!marks.completes_packet(&parts_only, false));
        assert!(!marks.completes_packet(&packet_too, true));
    }
}
