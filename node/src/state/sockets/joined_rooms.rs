//! The names of the rooms that one socket has joined.

use std::sync::Arc;

use crate::util::room_list::{RoomIter, RoomList};

/// A list that takes 16 bytes in a row, and allocates only for two names or more. With 24 bytes,
/// the nodes of the tree of rows would need a larger size class of jemalloc.
#[derive(Clone, Debug)]
pub(in crate::state) enum JoinedRooms {
    One(Arc<str>),
    /// `None` without rooms.
    Other(Option<Box<RoomList<Arc<str>, 3>>>),
}

impl JoinedRooms {
    pub(super) fn push(&mut self, name: Arc<str>) {
        match self {
            Self::Other(None) => *self = Self::One(name),
            Self::Other(Some(names)) => names.push(name),
            Self::One(first) => {
                let mut names = Box::new(RoomList::default());
                names.push(first.clone());
                names.push(name);
                *self = Self::Other(Some(names));
            }
        }
    }

    /// Returns whether the name was in the list.
    pub(super) fn remove(&mut self, name: &str) -> bool {
        match self {
            Self::One(only) if **only == *name => {
                *self = Self::default();
                true
            }
            Self::One(_) | Self::Other(None) => false,
            Self::Other(Some(names)) => {
                let is_removed = names.remove(name).is_some();
                if names.len() == 1 {
                    let only = names.iter().next().cloned();
                    *self = only.map_or_default(Self::One);
                }
                is_removed
            }
        }
    }

    pub(in crate::state) fn len(&self) -> usize {
        match self {
            Self::One(_) => 1,
            Self::Other(names) => names.as_ref().map_or(0, |names| names.len()),
        }
    }

    pub(in crate::state) fn iter(&self) -> RoomIter<'_, Arc<str>> {
        match self {
            Self::One(name) => RoomIter::Short(std::slice::from_ref(name).iter()),
            Self::Other(None) => RoomIter::Short([].iter()),
            Self::Other(Some(names)) => names.iter(),
        }
    }
}

impl Default for JoinedRooms {
    fn default() -> Self {
        Self::Other(None)
    }
}

impl PartialEq for JoinedRooms {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn socket_row_is_small() {
        assert!(size_of::<crate::state::sockets::SocketRow>() <= 56);
    }

    proptest! {
        #[test]
        fn names_stay_in_the_order_of_their_joins(names in prop::collection::vec(0..4_usize, 0..30)) {
            let (mut rooms, mut model) = (JoinedRooms::default(), Vec::<Arc<str>>::new());
            let shared = ["a", "b", "c", "d"].map(Arc::<str>::from);
            for name in names.into_iter().map(|at| shared[at].clone()) {
                if rooms.remove(&name) {
                    model.retain(|other| **other != *name);
                } else {
                    rooms.push(name.clone());
                    model.push(name);
                }
                prop_assert!(rooms.iter().eq(&model) && rooms.len() == model.len());
            }
        }
    }
}
