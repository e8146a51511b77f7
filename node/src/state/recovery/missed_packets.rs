//! Finds the packets that a socket has missed, and detects whether some of them were evicted.

use std::cmp::Reverse;
use std::sync::Arc;

use super::channel::PacketChannel;
use super::packets::RecoveryWindow;
use super::room_intervals::RoomInterval;
use super::socket_history::SocketHistory;
use super::value_rooms::ValueRoom;
use super::window_packet::{SharedPacket, WindowPacket};
use crate::state::change::id::{SocketBits, SocketId};
use crate::state::change::log_position::LogPosition;
use crate::state::change::outcome::ClaimRefusal;
use crate::state::change::session_value::SessionValue;

/// The maximum number of consecutive packets that [`RecoveryWindow::last_packet_in`] skips because
/// they exclude the socket.
const MAX_EXCLUDING: usize = 64;

impl RecoveryWindow {
    /// The position of the last packet to a room that does not exclude `socket`. The packet may be
    /// kept or evicted. After [`MAX_EXCLUDING`] packets that exclude the socket, the function
    /// gives up and returns the room's last packet.
    pub(in crate::state) fn last_packet_in(&self, room: &str, socket: &SocketBits) -> LogPosition {
        self.last_packet_of(self.channel(room), socket)
    }

    /// The same for a value room.
    pub(super) fn last_packet_for(&self, room: ValueRoom, socket: &SocketBits) -> LogPosition {
        self.last_packet_of(self.values.channel(room), socket)
    }

    fn last_packet_of(&self, channel: Option<&PacketChannel>, socket: &SocketBits) -> LogPosition {
        let Some(channel) = channel else { return LogPosition::default() };
        let mut newest = None;
        for (skipped, (_, packet)) in self.packets_of(channel).enumerate() {
            let newest = *newest.get_or_insert(packet.position);
            if skipped == MAX_EXCLUDING {
                return newest;
            }
            if packet.excluded_socket().as_ref() != Some(socket) {
                return packet.position;
            }
        }
        channel.evicted.missed_by(socket)
    }

    /// Says why an evicted packet after `from` may have been meant for the socket, if one may. The
    /// function knows only the channels of a packet, and the first socket id in its `except`. So
    /// it may report a gap although the socket missed nothing: see `Target::is_exact_in_window`.
    pub(in crate::state) fn find_gap(
        &self,
        socket: &SocketBits,
        history: &SocketHistory,
        from: LogPosition,
    ) -> Option<ClaimRefusal> {
        let is_missed = |channel: &PacketChannel| channel.evicted.missed_by(socket) > from;
        let own = self.channel(SocketId::from_bits(*socket).as_str());
        let mut rooms = intervals_after(history.intervals.iter(), from);
        let mut values = intervals_after(history.value_intervals.iter(), from);
        if is_missed(&self.all)
            || own.is_some_and(is_missed)
            || rooms.any(|stay| has_gap_in(self.channel(&stay.room), stay, socket, from))
            || values.any(|stay| has_gap_in(self.values.channel(stay.room), stay, socket, from))
        {
            Some(ClaimRefusal::Evicted)
        } else if history.incomplete_until > from {
            Some(ClaimRefusal::History)
        } else {
            is_missed(&self.filtered).then_some(ClaimRefusal::UnindexedFilter)
        }
    }

    /// The packets after `from` that were meant for the socket, in order. `session` is the
    /// session's current value.
    pub(in crate::state) fn missed(
        &self,
        socket: &SocketBits,
        history: &SocketHistory,
        from: LogPosition,
        session: Option<&Arc<SessionValue>>,
    ) -> Vec<SharedPacket> {
        let own = SocketId::from_bits(*socket);
        let rooms = intervals_after(history.intervals.iter(), from);
        let rooms = rooms.map(|interval| self.channel(&interval.room));
        let values = intervals_after(history.value_intervals.iter(), from);
        let values = values.map(|interval| self.values.channel(interval.room));
        let channels = [Some(&self.all), Some(&self.filtered), self.channel(own.as_str())];
        let mut packets = Vec::new();
        for channel in channels.into_iter().chain(rooms).chain(values).flatten() {
            packets.extend(self.packets_of(channel).take_while(|(_, it)| it.position > from));
        }
        packets.sort_unstable_by_key(|(number, _)| Reverse(*number));
        packets.dedup_by_key(|(number, _)| *number);
        let packets = packets.into_iter().rev().map(|(_, packet)| packet);
        packets.filter(|packet| is_match(packet, own.as_str(), history, session)).cloned().collect()
    }
}

/// The intervals that end after `from`.
fn intervals_after<'a, Room: 'a>(
    intervals: impl Iterator<Item = &'a RoomInterval<Room>>,
    from: LogPosition,
) -> impl Iterator<Item = &'a RoomInterval<Room>> {
    intervals.filter(move |interval| interval.left > from)
}

/// `channel` is the one that the interval's room has now.
fn has_gap_in<Room>(
    channel: Option<&PacketChannel>,
    interval: &RoomInterval<Room>,
    socket: &SocketBits,
    from: LogPosition,
) -> bool {
    let after = from.max(interval.joined);
    match channel {
        Some(channel) if channel.since < interval.left => {
            channel.evicted.missed_by(socket) > after
                && (interval.is_open() || interval.last > after)
        }
        // The channel from the time of this interval is gone, and so are all its packets.
        Some(_) | None => interval.last > after,
    }
}

/// Whether a packet was meant for the socket, by the socket's rooms and session at the packet's
/// position.
fn is_match(
    packet: &WindowPacket,
    own_room: &str,
    history: &SocketHistory,
    session: Option<&Arc<SessionValue>>,
) -> bool {
    let rooms = || [own_room].into_iter().chain(history.rooms_at(packet.position));
    let selecting = rooms().take(if packet.is_by_id() { 1 } else { usize::MAX });
    !packet.is_for_worker()
        && (!packet.texts().has_rooms() || packet.names_any(packet.room_numbers(), selecting))
        && !packet.names_any(packet.excluded_numbers(), rooms())
        && packet.filter().is_none_or(|filter| {
            match history.session_at(packet.position, session) {
                Some(session) => filter.matches_by(|key| session.get(key)),
                // A session that nobody has written is an empty object.
                None => filter.pairs().is_empty(),
            }
        })
}
