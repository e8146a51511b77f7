//! The names of the rooms that one socket has joined.

use std::ops::Deref;
use std::sync::Arc;

use thin_vec::{ThinVec, thin_vec};

/// A list that takes 16 bytes in a row, and allocates only for two names or more. A `SmallVec`
/// takes 24 bytes. The nodes of the tree of rows would then need a larger size class of jemalloc.
#[derive(Clone, Debug)]
pub(in crate::state) enum JoinedRooms {
    One(Arc<str>),
    Any(ThinVec<Arc<str>>),
}

impl JoinedRooms {
    pub(super) fn push(&mut self, name: Arc<str>) {
        match self {
            Self::One(first) => *self = Self::Any(thin_vec![first.clone(), name]),
            Self::Any(names) if names.is_empty() => *self = Self::One(name),
            Self::Any(names) => names.push(name),
        }
    }

    /// `name` must be the shared one of the room's row. Returns whether it was in the list.
    pub(super) fn remove(&mut self, name: &Arc<str>) -> bool {
        let Some(at) = self.iter().position(|joined| Arc::ptr_eq(joined, name)) else {
            return false;
        };
        match self {
            Self::One(_) => *self = Self::default(),
            Self::Any(names) if names.len() == 2 => *self = Self::One(names.remove(1 - at)),
            Self::Any(names) => drop(names.remove(at)),
        }
        true
    }
}

impl Default for JoinedRooms {
    fn default() -> Self {
        Self::Any(ThinVec::new())
    }
}

impl Deref for JoinedRooms {
    type Target = [Arc<str>];

    fn deref(&self) -> &[Arc<str>] {
        match self {
            Self::One(name) => std::slice::from_ref(name),
            Self::Any(names) => names,
        }
    }
}

impl PartialEq for JoinedRooms {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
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
                prop_assert_eq!(&*rooms, &model[..]);
            }
        }
    }
}
