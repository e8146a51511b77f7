//! Lists the packets of a recovery window that have the same kind of recipients.
//!
//! A channel is a linked list: it knows its newest packet, and each packet has a link to the
//! previous one for each of its channels. So a new or evicted packet allocates nothing here.

use smallvec::SmallVec;

use super::room_index::RoomHash;
use crate::state::change::id::SocketBits;
use crate::state::change::log_position::LogPosition;

/// The packets to one room, or to all sockets.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::state) struct PacketChannel {
    /// The position of the first packet in a room's channel. The other channels do not set it.
    pub(in crate::state) since: LogPosition,
    /// The newest packet, while it is kept.
    pub(super) newest: Link,
    pub(in crate::state) evicted: Evicted,
}

impl PacketChannel {
    pub(super) fn new(since: LogPosition) -> Self {
        Self { since, ..Self::default() }
    }

    /// Whether the channel has no kept packet.
    pub(super) fn is_empty(&self) -> bool {
        self.newest == Link::END
    }
}

/// Leads to the packet with this number, which may have been evicted. The channel continues with
/// the packet's link at `slot`. It is packed, so that a [`RoomHash`] beside it costs no memory.
#[derive(Clone, Copy, Debug, PartialEq)]
#[repr(C, packed(4))]
pub(super) struct Link {
    pub(super) number: u64,
    pub(super) slot: u32,
}

impl Link {
    pub(super) const END: Self = Self { number: u64::MAX, slot: 0 };

    pub(super) fn leads_to(self, packet: u64) -> bool {
        self.number == packet
    }
}

impl Default for Link {
    fn default() -> Self {
        Self::END
    }
}

/// The links of one packet, in the order of its rooms, each with the hash of its room. If the packet
/// names a room again, that link leads to the packet itself, and is not part of the channel.
#[derive(Debug, Default)]
pub(super) struct Links(pub(super) SmallVec<(Link, RoomHash), 1>);

/// Links do not count when states are compared. After a snapshot was decoded, none leads to an
/// evicted packet, but the channels have the same packets.
impl PartialEq for Links {
    fn eq(&self, _other: &Self) -> bool {
        true
    }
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
