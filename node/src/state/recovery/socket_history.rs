//! Records when a recoverable socket was in which rooms, and the earlier values of its session.
//!
//! The record goes back as far as packets are kept.

use std::sync::Arc;

use super::data_copy::DataCopy;
use super::exclusions::ExclusionIndex;
use super::socket_rights::SocketRights;
use super::value_rooms::ValueRoom;
use crate::state::change::ClaimKey;
use crate::state::change::NodeId;
use crate::state::change::Rooms;
use crate::state::change::log_position::{EmptySpan, LogPosition};
use crate::state::change::session_value::SessionValue;

/// What a recovery window knows about one socket.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::state) struct SocketHistory {
    /// The connection that has the socket: 0 for the first one, then the key of the last claim.
    pub(in crate::state) claim: ClaimKey,
    /// The position from which packets are kept for the socket.
    pub(in crate::state) start: LogPosition,
    /// The time at which the socket lost its connection. None while it is connected.
    pub(in crate::state) detached_ms: Option<u64>,
    /// `socket.data` as a JSON object. Only kept while the socket is detached.
    pub(in crate::state) data: Option<Arc<str>>,
    pub(in crate::state) copy: Option<Box<DataCopy>>,
    /// The node that had the socket before it was detached.
    pub(in crate::state) node: NodeId,
    /// The application disconnected the socket, so its client cannot recover it.
    pub(in crate::state) is_disconnected: bool,
    pub(in crate::state) rights: SocketRights,
    /// The socket cannot be recovered from an earlier position, because the record of older rooms
    /// or session values is gone.
    pub(in crate::state) incomplete_until: LogPosition,
    pub(in crate::state) intervals: Vec<RoomInterval>,
    /// The same for the rooms of its session's values.
    pub(in crate::state) value_intervals: Vec<RoomInterval<ValueRoom>>,
    /// What the last node that lost the socket's connection knew.
    pub(in crate::state) empty_spans: Box<[EmptySpan]>,
    /// The session's earlier values, each with the position at which the next value replaced it.
    pub(in crate::state) versions: Vec<(LogPosition, Option<Arc<SessionValue>>)>,
}

/// The time that a socket spent in one room, as log positions.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::state) struct RoomInterval<Room = Arc<str>> {
    pub(in crate::state) room: Room,
    pub(in crate::state) joined: LogPosition,
    /// [`LogPosition::END`] while the socket is in the room.
    pub(in crate::state) left: LogPosition,
    /// The room's last packet before the socket left, as `RecoveryWindow::last_packet_in` finds
    /// it: packets that exclude the socket do not count. The default position if there was none,
    /// or while the socket is in the room.
    pub(in crate::state) last: LogPosition,
}

impl<Room> RoomInterval<Room> {
    pub(super) fn open(room: Room, joined: LogPosition) -> Self {
        Self { room, joined, left: LogPosition::END, last: LogPosition::default() }
    }

    pub(in crate::state) fn is_open(&self) -> bool {
        self.left == LogPosition::END
    }
}

/// The maximum number of past intervals, and of earlier session values, for one socket. The socket
/// cannot be recovered from a position before a packet that may depend on a dropped record.
const MAX_PAST: usize = 64;

/// The maximum total length of the earlier session values, in bytes.
const MAX_PAST_BYTES: usize = 256 * 1024;

impl SocketHistory {
    /// The position after which a client with this offset needs its packets.
    pub(in crate::state) fn resume_after(&self, offset: LogPosition) -> LogPosition {
        EmptySpan::skip(&self.empty_spans, offset.max(self.start))
    }

    pub(in crate::state) fn copy_len(&self) -> u64 {
        self.copy.as_ref().and_then(|copy| copy.text.as_ref()).map_or(0, |text| text.len() as u64)
    }

    /// The value rooms that the socket is in.
    pub(super) fn value_rooms(&self) -> impl Iterator<Item = ValueRoom> {
        self.value_intervals.iter().filter(|interval| interval.is_open()).map(|open| open.room)
    }

    pub(super) fn join_value_room(&mut self, room: ValueRoom, position: LogPosition) {
        // Most sockets have one for their whole life.
        self.value_intervals.reserve_exact(1);
        self.value_intervals.push(RoomInterval::open(room, position));
    }

    /// `last` becomes [`RoomInterval::last`].
    pub(super) fn leave_value_room(
        &mut self,
        room: ValueRoom,
        position: LogPosition,
        last: LogPosition,
    ) {
        let mut intervals = self.value_intervals.iter_mut();
        if let Some(open) = intervals.find(|interval| interval.is_open() && interval.room == room) {
            (open.left, open.last) = (position, last);
        }
    }

    pub(in crate::state) fn rooms_at(&self, position: LogPosition) -> impl Iterator<Item = &str> {
        let intervals = self
            .intervals
            .iter()
            .filter(move |interval| interval.joined < position && position < interval.left);
        intervals.map(|interval| &*interval.room)
    }

    pub(in crate::state) fn session_at<'a>(
        &'a self,
        position: LogPosition,
        now: Option<&'a Arc<SessionValue>>,
    ) -> Option<&'a Arc<SessionValue>> {
        match self.versions.iter().find(|(until, _)| *until > position) {
            Some((_, value)) => value.as_ref(),
            None => now,
        }
    }

    /// Records that the socket joined a room that it was not in.
    pub(in crate::state) fn join(&mut self, room: Arc<str>, position: LogPosition) {
        self.intervals.push(RoomInterval::open(room, position));
    }

    /// Records that the socket left a room. Does nothing if it is not there. `last` becomes
    /// [`RoomInterval::last`].
    ///
    /// The names are the shared ones of the rooms' rows, so their addresses are compared. Long names
    /// that begin alike are slow to compare.
    pub(in crate::state) fn leave(
        &mut self,
        room: &Arc<str>,
        position: LogPosition,
        last: LogPosition,
    ) {
        let find = |is_same: fn(&Arc<str>, &Arc<str>) -> bool| {
            self.intervals.iter().position(|open| open.is_open() && is_same(&open.room, room))
        };
        // An interval from a snapshot has a name of its own.
        if let Some(at) = find(Arc::ptr_eq).or_else(|| find(Arc::eq)) {
            let interval = &mut self.intervals[at];
            interval.left = position;
            interval.last = last;
        }
    }

    /// Records that the session changed at `position`. `before` is its previous value.
    pub(in crate::state) fn change_session(
        &mut self,
        position: LogPosition,
        before: Option<Arc<SessionValue>>,
        oldest: LogPosition,
    ) {
        self.versions.retain(|(until, _)| *until > oldest);
        self.versions.push((position, before));
        let len = |(_, value): &(LogPosition, Option<Arc<SessionValue>>)| {
            value.as_ref().map_or(0, |value| value.text_len())
        };
        let mut bytes: usize = self.versions.iter().map(len).sum();
        while self.versions.len() > MAX_PAST || bytes > MAX_PAST_BYTES {
            let version = self.versions.remove(0);
            bytes -= len(&version);
            self.incomplete_until = self.incomplete_until.max(version.0);
        }
    }

    /// Drops the intervals of rooms that the socket has left, so that no recovery replays their
    /// packets. Moves `incomplete_until` to the last packet that has excluded the socket by them.
    pub(super) fn forget_rooms(&mut self, rooms: &Rooms, exclusions: &ExclusionIndex) {
        let is_named =
            |interval: &mut RoomInterval| rooms.iter().any(|room| **room == *interval.room);
        for interval in self.intervals.extract_if(.., is_named) {
            let excluding = exclusions.last_in(&interval.room, interval.joined..interval.left);
            self.incomplete_until = self.incomplete_until.max(excluding.unwrap_or_default());
        }
    }

    /// Drops intervals that ended before the oldest kept packet, and those beyond [`MAX_PAST`].
    /// Moves `incomplete_until` to the last packet that cannot be matched without them: one to the
    /// room, or one that excludes the room.
    pub(super) fn forget_past(&mut self, oldest: LogPosition, exclusions: Option<&ExclusionIndex>) {
        let last_excluding = |interval: &RoomInterval| {
            exclusions?.last_in(&interval.room, interval.joined..interval.left)
        };
        let needed = drop_past(&mut self.intervals, oldest, last_excluding);
        self.incomplete_until = self.incomplete_until.max(needed);
    }

    /// The same for value rooms, which no packet excludes.
    pub(super) fn forget_past_values(&mut self, oldest: LogPosition) {
        let needed = drop_past(&mut self.value_intervals, oldest, |_interval| None);
        self.incomplete_until = self.incomplete_until.max(needed);
    }
}

/// Returns the position of the last packet that needs one of the dropped intervals.
fn drop_past<Room>(
    intervals: &mut Vec<RoomInterval<Room>>,
    oldest: LogPosition,
    last_excluding: impl Fn(&RoomInterval<Room>) -> Option<LogPosition>,
) -> LogPosition {
    let past = intervals.iter().filter(|interval| !interval.is_open()).count();
    let mut excess = past.saturating_sub(MAX_PAST);
    let mut needed = LogPosition::default();
    intervals.retain(|interval| {
        if interval.is_open() || (interval.left > oldest && excess == 0) {
            return true;
        }
        if interval.last > interval.joined {
            needed = needed.max(interval.last);
        }
        needed = needed.max(last_excluding(interval).unwrap_or_default());
        excess = excess.saturating_sub(1);
        false
    });
    needed
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(index: u64) -> LogPosition {
        LogPosition { index, position: 0 }
    }

    #[test]
    fn older_sessions_are_bounded_by_their_number_and_their_bytes() {
        let small = SessionValue::empty();
        let mut history = SocketHistory::default();
        for index in 1..=MAX_PAST as u64 + 1 {
            history.change_session(at(index), Some(small.clone()), LogPosition::default());
        }
        assert_eq!((history.versions.len(), history.incomplete_until), (MAX_PAST, at(1)));

        let text = format!(r#"{{"a":"{}"}}"#, "x".repeat(MAX_PAST_BYTES / 4));
        let large = Arc::new(SessionValue::parse(&text).unwrap());
        let mut history = SocketHistory::default();
        for index in 1..=3 {
            history.change_session(at(index), Some(large.clone()), LogPosition::default());
        }
        assert_eq!((history.versions.len(), history.incomplete_until), (3, LogPosition::default()));
        history.change_session(at(4), Some(large.clone()), LogPosition::default());
        assert_eq!(
            (history.versions.len(), history.incomplete_until),
            (3, at(1)),
            "before that it is not known"
        );
        assert_eq!(history.session_at(at(1), None), Some(&large));
    }
}
