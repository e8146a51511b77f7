//! Finds the rows of one owner without looking at the rows of the others.
//!
//! The index stores only the first 8 of an id's 15 bytes, which halves its size. The table of rows
//! is sorted by id, so it finds the rows that have such a prefix. Usually there is one.

use imbl::{OrdMap, OrdSet};

use super::Rows;
use crate::state::change::Owner;
use crate::state::change::id::SocketBits;

/// The id prefixes of each owner's sockets. An owner without sockets has no entry.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct OwnerIndex(OrdMap<Owner, OrdSet<u64>>);

impl OwnerIndex {
    pub(super) fn insert(&mut self, owner: Owner, id: &SocketBits) {
        self.0.entry(owner).or_default().insert(prefix_of(id));
    }

    /// Call this after the row was removed from `rows`, or got another owner.
    pub(super) fn remove(&mut self, owner: Owner, id: &SocketBits, rows: &Rows) {
        let prefix = prefix_of(id);
        if with_prefix(rows, owner, prefix).next().is_some() {
            return;
        }
        let Some(prefixes) = self.0.get_mut(&owner) else { return };
        prefixes.remove(&prefix);
        if prefixes.is_empty() {
            self.0.remove(&owner);
        }
    }

    pub(super) fn contains(&self, owner: Owner) -> bool {
        self.0.contains_key(&owner)
    }

    /// The sockets of an owner, in the order of their ids.
    pub(super) fn sockets(&self, owner: Owner, rows: &Rows) -> impl Iterator<Item = SocketBits> {
        let prefixes = self.0.get(&owner).into_iter().flatten();
        prefixes.flat_map(move |prefix| with_prefix(rows, owner, *prefix))
    }
}

fn prefix_of(id: &SocketBits) -> u64 {
    u64::from_be_bytes(*id.first_chunk().expect("an id has 15 bytes"))
}

fn with_prefix(rows: &Rows, owner: Owner, prefix: u64) -> impl Iterator<Item = SocketBits> {
    let mut first = SocketBits::default();
    first[..8].copy_from_slice(&prefix.to_be_bytes());
    rows.range(first..)
        .take_while(move |(id, _)| prefix_of(id) == prefix)
        .filter(move |(_, row)| row.scope.owner == owner)
        .map(|(id, _)| *id)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::state::sockets::SocketTable;

    proptest! {
        #[test]
        fn index_agrees_with_the_rows_when_ids_share_a_prefix(
            steps in prop::collection::vec((0..3, 0..3_u8, 0..3_u8, 0..3_u64), 0..60),
        ) {
            let owner = |node| Owner { node, incarnation: 1 };
            let mut sockets = SocketTable::default();
            for (action, prefix, rest, node) in steps {
                let mut id = [rest; 15];
                id[..8].fill(prefix);
                match action {
                    0 => drop(sockets.insert(id, id, id, "/", owner(node))),
                    1 => drop(sockets.remove(&id)),
                    _ => sockets.change_owner(&id, owner(node)),
                }
                for owner in (0..3).map(owner) {
                    let owned = sockets.iter().filter(|(_, row)| row.scope.owner == owner);
                    let owned: Vec<_> = owned.map(|(id, _)| *id).collect();
                    prop_assert_eq!(sockets.has_owner(owner), !owned.is_empty());
                    prop_assert_eq!(sockets.of_owner(owner).collect::<Vec<_>>(), owned);
                }
            }
        }
    }
}
