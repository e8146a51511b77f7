//! Keeps the rooms of one socket in the order of their joins, and removes any of them quickly.

use std::hash::BuildHasher as _;

use foldhash::fast::FixedState;
use imbl::{OrdMap, OrdSet};
use smallvec::SmallVec;

/// A list of up to this many rooms is searched, which needs no memory for an index.
const MAX_SHORT: usize = 32;

/// `T::as_ref` gives the name of a room. `INLINE` rooms need no allocation.
#[derive(Clone, Debug)]
pub(crate) enum RoomList<T, const INLINE: usize> {
    Short(SmallVec<T, INLINE>),
    Long(Box<IndexedRooms<T>>),
}

/// The maps are persistent, because the replicated state clones a row before it changes the row.
#[derive(Clone, Debug)]
pub(crate) struct IndexedRooms<T> {
    /// A later join has a higher number.
    by_number: OrdMap<u64, T>,
    /// The hash of each name, with the number of its room.
    numbers: OrdSet<(u64, u64)>,
}

fn hash_of(name: &str) -> u64 {
    FixedState::default().hash_one(name)
}

impl<T: AsRef<str> + Clone> IndexedRooms<T> {
    fn push(&mut self, room: T) {
        let number = self.by_number.get_max().map_or(0, |(last, _)| last + 1);
        self.numbers.insert((hash_of(room.as_ref()), number));
        self.by_number.insert(number, room);
    }

    fn remove(&mut self, name: &str) -> Option<T> {
        let hash = hash_of(name);
        let (_, number) = *self
            .numbers
            .range((hash, 0)..=(hash, u64::MAX))
            .find(|(_, number)| self.by_number[number].as_ref() == name)?;
        self.numbers.remove(&(hash, number));
        self.by_number.remove(&number)
    }
}

impl<T: AsRef<str> + Clone, const INLINE: usize> RoomList<T, INLINE> {
    pub(crate) fn push(&mut self, room: T) {
        match self {
            Self::Short(rooms) if rooms.len() < MAX_SHORT => rooms.push(room),
            Self::Short(rooms) => {
                let mut long = IndexedRooms { by_number: OrdMap::new(), numbers: OrdSet::new() };
                rooms.drain(..).chain([room]).for_each(|room| long.push(room));
                *self = Self::Long(Box::new(long));
            }
            Self::Long(long) => long.push(room),
        }
    }

    pub(crate) fn remove(&mut self, name: &str) -> Option<T> {
        match self {
            Self::Short(rooms) => {
                let position = rooms.iter().position(|room| room.as_ref() == name)?;
                Some(rooms.remove(position))
            }
            Self::Long(long) => {
                let removed = long.remove(name);
                if long.by_number.len() <= MAX_SHORT / 2 {
                    *self = Self::Short(long.by_number.values().cloned().collect());
                }
                removed
            }
        }
    }
}

impl<T, const INLINE: usize> RoomList<T, INLINE> {
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Short(rooms) => rooms.len(),
            Self::Long(long) => long.by_number.len(),
        }
    }

    pub(crate) fn iter(&self) -> RoomIter<'_, T> {
        match self {
            Self::Short(rooms) => RoomIter::Short(rooms.iter()),
            Self::Long(long) => RoomIter::Long(Box::new(long.by_number.values())),
        }
    }
}

impl<T, const INLINE: usize> Default for RoomList<T, INLINE> {
    fn default() -> Self {
        Self::Short(SmallVec::new())
    }
}

/// The rooms in the order of their joins.
pub(crate) enum RoomIter<'a, T> {
    Short(std::slice::Iter<'a, T>),
    Long(Box<dyn ExactSizeIterator<Item = &'a T> + 'a>),
}

impl<'a, T> Iterator for RoomIter<'a, T> {
    type Item = &'a T;

    fn next(&mut self) -> Option<&'a T> {
        match self {
            Self::Short(rooms) => rooms.next(),
            Self::Long(rooms) => rooms.next(),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        match self {
            Self::Short(rooms) => rooms.size_hint(),
            Self::Long(rooms) => rooms.size_hint(),
        }
    }
}

impl<T> ExactSizeIterator for RoomIter<'_, T> {}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn rooms_keep_their_order_while_the_list_grows_and_shrinks(
            toggled in prop::collection::vec(0..3 * MAX_SHORT, 0..10 * MAX_SHORT),
            left in Just((0..3 * MAX_SHORT).collect::<Vec<_>>()).prop_shuffle(),
        ) {
            let (mut list, mut model) = (RoomList::<String, 1>::default(), Vec::new());
            let steps = toggled.into_iter().map(|room| (room, true));
            for (room, may_join) in steps.chain(left.into_iter().map(|room| (room, false))) {
                let name = room.to_string();
                let expected = model.iter().position(|it| *it == name).map(|at| model.remove(at));
                prop_assert_eq!(&list.remove(&name), &expected);
                if expected.is_none() && may_join {
                    list.push(name.clone());
                    model.push(name);
                }
                prop_assert!(list.iter().eq(&model));
                prop_assert_eq!([list.len(), list.iter().len()], [model.len(); 2]);
            }
        }
    }
}
