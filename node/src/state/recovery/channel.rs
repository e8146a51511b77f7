//! Lists the packets of a recovery window that have the same kind of recipients.

use imbl::Vector;

use crate::state::change::id::SocketBits;
use crate::state::change::log_position::LogPosition;

/// The packets to one room, or to all sockets.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::state) struct PacketChannel {
    /// The position of the first packet in a room's channel. The other channels do not set it.
    pub(in crate::state) since: LogPosition,
    /// The numbers of the packets that are still kept, ascending.
    pub(super) kept: Vector<u64>,
    pub(in crate::state) evicted: Evicted,
}

/// The positions of the last evicted packets of a channel.
///
/// A socket that emits to everybody except itself has not missed its own packets. Two positions
/// are enough to tell this for every socket: `last_for_excluded` for the socket that the packet at
/// `last` excludes, and `last` for all others.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(in crate::state) struct Evicted {
    pub(in crate::state) last: LogPosition,
    /// The socket that the packet at `last` excludes.
    pub(in crate::state) excluded: Option<SocketBits>,
    /// The last evicted packet that does not exclude this socket.
    pub(in crate::state) last_for_excluded: LogPosition,
}

impl Evicted {
    pub(super) fn note(&mut self, position: LogPosition, excluded: Option<SocketBits>) {
        if excluded.is_none() || excluded != self.excluded {
            self.last_for_excluded = self.last;
        }
        self.last = position;
        self.excluded = excluded;
    }

    pub(super) fn missed_by(&self, socket: &SocketBits) -> LogPosition {
        if self.excluded.as_ref() == Some(socket) { self.last_for_excluded } else { self.last }
    }
}
