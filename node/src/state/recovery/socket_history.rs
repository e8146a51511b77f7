//! Records when a recoverable socket was in which rooms, and the earlier values of its session.
//!
//! The record goes back as far as packets are kept.

use std::sync::Arc;

use super::data_copy::DataCopy;
use super::exclusions::ExclusionIndex;
use super::room_intervals::{RoomInterval, RoomIntervals};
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
    pub(in crate::state) intervals: RoomIntervals,
    /// The same for the rooms of its session's values.
    pub(in crate::state) value_intervals: Vec<RoomInterval<ValueRoom>>,
    /// What the last node that lost the socket's connection knew.
    pub(in crate::state) empty_spans: Box<[EmptySpan]>,
    /// The session's earlier values, each with the position at which the next value replaced it.
    pub(in crate::state) versions: Vec<(LogPosition, Option<Arc<SessionValue>>)>,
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
        self.intervals.retain_past(|interval| {
            let is_named = rooms.iter().any(|room| **room == *interval.room);
            if is_named {
                let excluding = exclusions.last_in(&interval.room, interval.joined..interval.left);
                self.incomplete_until = self.incomplete_until.max(excluding.unwrap_or_default());
            }
            !is_named
        });
    }

    /// Drops intervals that ended before the oldest kept packet, and those beyond [`MAX_PAST`].
    /// Moves `incomplete_until` to the last packet that cannot be matched without them: one to the
    /// room, or one that excludes the room.
    pub(super) fn forget_past(&mut self, oldest: LogPosition, exclusions: Option<&ExclusionIndex>) {
        let last_excluding = |interval: &RoomInterval| {
            exclusions?.last_in(&interval.room, interval.joined..interval.left)
        };
        let past = self.intervals.past_count();
        let keeps = keeps_past(past, oldest, &mut self.incomplete_until, last_excluding);
        self.intervals.retain_past(keeps);
    }

    /// The same for value rooms, which no packet excludes.
    pub(super) fn forget_past_values(&mut self, oldest: LogPosition) {
        let past = self.value_intervals.iter().filter(|interval| !interval.is_open()).count();
        let mut keeps = keeps_past(past, oldest, &mut self.incomplete_until, |_interval| None);
        self.value_intervals.retain(|interval| interval.is_open() || keeps(interval));
    }
}

/// Returns a filter for the `past` intervals of a socket, in the order of their joins. The filter
/// moves `incomplete_until` to the last packet that needs a dropped interval.
fn keeps_past<Room>(
    past: usize,
    oldest: LogPosition,
    incomplete_until: &mut LogPosition,
    last_excluding: impl Fn(&RoomInterval<Room>) -> Option<LogPosition>,
) -> impl FnMut(&RoomInterval<Room>) -> bool {
    let mut excess = past.saturating_sub(MAX_PAST);
    move |interval| {
        if interval.left > oldest && excess == 0 {
            return true;
        }
        let last = Some(interval.last).filter(|last| *last > interval.joined);
        let needed = last.max(last_excluding(interval)).unwrap_or_default();
        *incomplete_until = needed.max(*incomplete_until);
        excess = excess.saturating_sub(1);
        false
    }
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
