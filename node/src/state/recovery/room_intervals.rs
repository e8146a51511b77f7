//! Records the periods that a recoverable socket has spent in rooms.

use std::sync::Arc;

use crate::state::change::log_position::LogPosition;
use crate::util::room_list::RoomList;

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

/// A later join has a higher number. The order decides which past intervals are dropped first.
#[derive(Clone, Debug)]
struct NumberedInterval {
    number: u64,
    interval: RoomInterval,
}

impl AsRef<str> for NumberedInterval {
    fn as_ref(&self) -> &str {
        &self.interval.room
    }
}

/// The few past intervals are stored separately, so that no join or leave visits all open ones.
#[derive(Clone, Debug, Default)]
pub(in crate::state) struct RoomIntervals {
    open: RoomList<NumberedInterval, 0>,
    /// Sorted by number.
    past: Vec<NumberedInterval>,
    next_number: u64,
}

impl RoomIntervals {
    /// Returns all intervals in the order of their joins.
    pub(in crate::state) fn iter(&self) -> impl Iterator<Item = &RoomInterval> {
        let mut open = self.open.iter().peekable();
        let mut past = self.past.iter().peekable();
        std::iter::from_fn(move || {
            let next_open = open.peek().map_or(u64::MAX, |it| it.number);
            let next = past.next_if(|it| it.number < next_open).or_else(|| open.next());
            next.map(|it| &it.interval)
        })
    }

    pub(super) fn push(&mut self, interval: RoomInterval) {
        let numbered = NumberedInterval { number: self.next_number, interval };
        self.next_number += 1;
        if numbered.interval.is_open() {
            self.open.push(numbered);
        } else {
            self.past.push(numbered);
        }
    }

    /// Does nothing if the socket is not in the room.
    pub(super) fn close(&mut self, room: &str, left: LogPosition, last: LogPosition) {
        let Some(mut closed) = self.open.remove(room) else { return };
        closed.interval.left = left;
        closed.interval.last = last;
        let position = self.past.partition_point(|it| it.number < closed.number);
        self.past.insert(position, closed);
    }

    pub(super) fn past_count(&self) -> usize {
        self.past.len()
    }

    /// Visits the past intervals in the order of their joins.
    pub(super) fn retain_past(&mut self, mut keeps: impl FnMut(&RoomInterval) -> bool) {
        self.past.retain(|it| keeps(&it.interval));
    }
}

impl FromIterator<RoomInterval> for RoomIntervals {
    fn from_iter<I: IntoIterator<Item = RoomInterval>>(intervals: I) -> Self {
        let mut collected = Self::default();
        intervals.into_iter().for_each(|interval| collected.push(interval));
        collected
    }
}

/// Ignores the numbers, which a snapshot does not store.
impl PartialEq for RoomIntervals {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intervals_stay_in_the_order_of_their_joins_whichever_ends_first() {
        let at = |index| LogPosition { index, position: 0 };
        let rooms = ["a", "b", "c", "d"];
        let mut intervals: RoomIntervals =
            rooms.into_iter().map(|room| RoomInterval::open(room.into(), at(1))).collect();
        intervals.close("c", at(2), at(0));
        intervals.close("a", at(3), at(0));
        assert!(intervals.iter().map(|it| &*it.room).eq(rooms));
        assert!(intervals.iter().map(RoomInterval::is_open).eq([false, true, false, true]));
        assert_eq!(intervals.iter().cloned().collect::<RoomIntervals>(), intervals);
    }
}
