//! Finds the kept packets that exclude a room.
//!
//! When the state forgets that a socket was in a room, such packets look as if they were meant for
//! the socket. Without this index, each forgotten room would cost a scan of the window.

use std::ops::Range;
use std::sync::Arc;

use imbl::{OrdMap, Vector};

use crate::state::change::log_position::LogPosition;

/// For each room, the positions of the kept packets that exclude it, ascending.
///
/// A packet may be left out if the room had no members at its position. So the common packet that
/// excludes only its sender adds nothing.
#[derive(Clone, Debug, Default)]
pub(super) struct ExclusionIndex(OrdMap<Arc<str>, Vector<LogPosition>>);

impl ExclusionIndex {
    /// Adds the newest packet.
    pub(super) fn insert(&mut self, room: &str, position: LogPosition) {
        match self.0.get_mut(room) {
            Some(positions) => positions.push_back(position),
            None => drop(self.0.insert(room.into(), Vector::unit(position))),
        }
    }

    /// Removes the oldest packet, unless it was left out.
    pub(super) fn remove(&mut self, room: &str, position: LogPosition) {
        if self.0.get(room).and_then(Vector::front) != Some(&position) {
            return;
        }
        let positions = self.0.get_mut(room).expect("the room was found above");
        positions.pop_front();
        if positions.is_empty() {
            self.0.remove(room);
        }
    }

    /// The last packet that excludes `room`, in a range in which the room always had a member.
    pub(super) fn last_in(&self, room: &str, range: Range<LogPosition>) -> Option<LogPosition> {
        let positions = self.0.get(room)?;
        let (Ok(end) | Err(end)) = positions.binary_search(&range.end);
        positions.get(end.checked_sub(1)?).copied().filter(|last| *last >= range.start)
    }
}

/// The index does not count when states are compared. After a snapshot was decoded, it leaves no
/// packet out, but gives the same answers.
impl PartialEq for ExclusionIndex {
    fn eq(&self, _other: &Self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn room_is_removed_with_its_last_packet() {
        let at = |index| LogPosition { index, position: 0 };
        let mut index = ExclusionIndex::default();
        index.insert("a", at(2));
        index.remove("a", at(1));
        assert_eq!(index.last_in("a", at(0)..at(3)), Some(at(2)));
        index.remove("a", at(2));
        assert!(index.0.is_empty());
    }
}
