//! Decides which changes of a socket's rooms its worker must be told.

use std::collections::{BTreeSet, VecDeque};

use bytestring::ByteString;
use serde::{Deserialize, Serialize};

use crate::state::MAX_ROOMS;

/// The rooms of a socket as its worker knows them.
///
/// The router reports every change, also the worker's own. The agent must not pass those back to
/// the worker, because a late report of a join would undo the leave that followed it.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct KnownRooms {
    rooms: BTreeSet<ByteString>,
    /// The changes of the worker that the router has not reported yet.
    own_changes: VecDeque<(ByteString, bool)>,
}

impl KnownRooms {
    pub(crate) fn new(rooms: impl IntoIterator<Item = ByteString>) -> Self {
        Self { rooms: rooms.into_iter().collect(), own_changes: VecDeque::new() }
    }

    pub(crate) fn contains(&self, room: &ByteString) -> bool {
        self.rooms.contains(room)
    }

    pub(crate) fn all(&self) -> &BTreeSet<ByteString> {
        &self.rooms
    }

    /// Whether a join of `rooms` would certainly exceed [`MAX_ROOMS`].
    pub(crate) fn is_too_many(&self, rooms: &[ByteString]) -> bool {
        self.rooms.len() + rooms.len() > MAX_ROOMS && {
            let new: BTreeSet<_> = rooms.iter().filter(|room| !self.contains(room)).collect();
            self.rooms.len() + new.len() > MAX_ROOMS
        }
    }

    /// Returns whether this changes the rooms.
    pub(crate) fn set(&mut self, room: &ByteString, is_member: bool) -> bool {
        if is_member {
            self.rooms.len() < MAX_ROOMS && self.rooms.insert(room.clone())
        } else {
            self.rooms.remove(room)
        }
    }

    pub(crate) fn handle_own_change(&mut self, room: &ByteString, is_member: bool) {
        if self.set(room, is_member) {
            self.own_changes.push_back((room.clone(), is_member));
        }
        // A change that failed is never reported, so its entry would stay for ever.
        if self.own_changes.len() > 2 * MAX_ROOMS {
            self.own_changes.pop_front();
        }
    }

    /// Handles a change that the router reports. Returns whether the worker must be told.
    pub(crate) fn handle_report(&mut self, room: &ByteString, is_member: bool) -> bool {
        let Some(position) = self.own_changes.iter().position(|(own, _)| own == room) else {
            return self.set(room, is_member);
        };
        if self.own_changes[position].1 == is_member {
            self.own_changes.remove(position);
        }
        false
    }

    pub(crate) fn replace(&mut self, rooms: Vec<ByteString>) {
        self.rooms = rooms.into_iter().collect();
        for (room, is_member) in std::mem::take(&mut self.own_changes) {
            self.set(&room, is_member);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worker_is_told_only_the_changes_of_others() {
        let (mut known, deck) = (KnownRooms::default(), "deck".into());
        for is_member in [true, true, false] {
            known.handle_own_change(&deck, is_member);
        }
        let told = [true, false, true, true].map(|is_member| known.handle_report(&deck, is_member));
        assert_eq!(told, [false, false, true, false]);
    }

    #[test]
    fn list_of_all_rooms_keeps_the_changes_that_are_on_their_way() {
        let mut known = KnownRooms::default();
        known.handle_own_change(&"deck".into(), true);
        known.replace(vec!["hold".into()]);
        assert!(known.rooms.iter().eq(["deck", "hold"]));
    }
}
