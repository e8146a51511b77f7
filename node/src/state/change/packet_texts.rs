//! Reads the room names and the JSON of a packet that has them all in one string.

use std::ops::Range;

use smallvec::SmallVec;

/// Where each name ends in the string.
pub(in crate::state) type NameEnds = SmallVec<u32, 4>;

#[derive(Clone, Copy)]
pub(crate) struct PacketTexts<'a> {
    /// The names of the target's `rooms`, those of its `except`, and the JSON.
    pub(in crate::state) all: &'a str,
    pub(in crate::state) name_ends: &'a [u32],
    pub(in crate::state) room_count: u32,
}

impl<'a> PacketTexts<'a> {
    pub(crate) fn has_rooms(self) -> bool {
        self.room_count > 0
    }

    pub(crate) fn rooms(self) -> impl Iterator<Item = &'a str> {
        self.names(0..self.room_count as usize)
    }

    pub(crate) fn except(self) -> impl Iterator<Item = &'a str> {
        self.names(self.room_count as usize..self.name_ends.len())
    }

    pub(in crate::state) fn json(self) -> &'a str {
        &self.all[self.start_of(self.name_ends.len())..]
    }

    pub(in crate::state) fn names(self, numbers: Range<usize>) -> impl Iterator<Item = &'a str> {
        numbers.map(move |number| self.name(number))
    }

    pub(in crate::state) fn name(self, number: usize) -> &'a str {
        &self.all[self.start_of(number)..self.name_ends[number] as usize]
    }

    /// Where a text begins, by its number.
    fn start_of(self, number: usize) -> usize {
        number.checked_sub(1).map_or(0, |previous| self.name_ends[previous] as usize)
    }
}
