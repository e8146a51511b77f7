//! Remembers this node's joins of matching sockets until they are applied, for `leave_all`.
//!
//! Only the log decides which sockets such a join selects. So a socket that leaves all its rooms
//! also leaves those that a pending join may give it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use crate::state::{Rooms, SocketId, Target};
use crate::util::lock::Lock as _;

/// The pending joins, in the order of their calls. The queue of proposals limits their number.
#[derive(Default)]
pub(super) struct MatchingJoins(Mutex<BTreeMap<u64, MatchingJoin>>);

#[derive(Clone)]
pub(super) struct MatchingJoin {
    /// The rooms of the target. Without any, it may select every socket.
    selected: Rooms,
    joined: Rooms,
}

/// Ends a pending join when it is dropped.
pub(super) struct MatchingJoinGuard(Arc<MatchingJoins>, u64);

impl MatchingJoins {
    pub(super) fn begin(self: &Arc<Self>, target: &Target, rooms: &Rooms) -> MatchingJoinGuard {
        let selected = target.rooms.iter().cloned().collect();
        let join = MatchingJoin { selected, joined: rooms.clone() };
        let mut joins = self.0.locked();
        let number = joins.last_key_value().map_or(0, |(last, _)| last + 1);
        joins.insert(number, join);
        MatchingJoinGuard(self.clone(), number)
    }

    pub(super) fn pending(&self) -> Vec<MatchingJoin> {
        self.0.locked().values().cloned().collect()
    }
}

impl MatchingJoin {
    /// Adds the joined rooms to the `rooms` of a socket, if the target may select that socket.
    pub(super) fn apply_if_possible(self, socket: SocketId, rooms: &mut Rooms) {
        let mut selected = self.selected.iter();
        if self.selected.is_empty()
            || selected.any(|it| it == socket.as_str() || rooms.contains(it))
        {
            rooms.extend(self.joined);
        }
    }
}

impl Drop for MatchingJoinGuard {
    fn drop(&mut self) {
        self.0.0.locked().remove(&self.1);
    }
}
