//! Fills in the rooms and users of the sockets of a snapshot.
//!
//! A snapshot is sorted by socket, so rooms and users come in random order, and each insertion into
//! their trees would miss the CPU's caches many times. The loader collects and sorts them first.

use std::collections::BTreeMap;
use std::sync::Arc;

use hashbrown::HashMap;

use super::rooms::{RoomRow, RoomTable};
use super::{SocketTable, is_own_room};
use crate::state::change::Namespace;
use crate::state::change::id::SocketBits;
use crate::state::change::login::UserHash;

#[derive(Default)]
pub(in crate::state) struct SocketLoader {
    rooms: BTreeMap<Namespace, HashMap<Arc<str>, Arc<RoomRow>>>,
    by_user: Vec<(UserHash, SocketBits)>,
}

impl SocketLoader {
    /// The socket must be new in `table`. The table is incomplete until [`finish`](Self::finish).
    pub(in crate::state) fn add(
        &mut self,
        table: &mut SocketTable,
        id: SocketBits,
        user: UserHash,
        names: &[String],
    ) {
        let row = table.rows.get_mut(&id).expect("the caller has inserted the socket");
        let rooms = self.rooms.entry(row.scope.namespace.clone()).or_default();
        for name in names.iter().filter(|name| !is_own_room(&id, name)) {
            let entry = rooms.entry(name.as_str().into());
            let shared = entry.key().clone();
            if Arc::make_mut(entry.or_default()).add_once(id, row.scope.owner.node) {
                row.rooms.push(shared);
            }
        }
        if user != 0 {
            table.users.insert(id, user);
            self.by_user.push((user, id));
        }
    }

    pub(in crate::state) fn finish(mut self, table: &mut SocketTable) {
        self.by_user.sort_unstable();
        table.by_user.extend(self.by_user);
        for (namespace, rooms) in self.rooms {
            let mut rooms: Vec<_> = rooms.into_iter().collect();
            rooms.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
            let row = table.namespaces.get_mut(&namespace).expect("it has a socket");
            Arc::make_mut(row).rooms = RoomTable::of(rooms);
        }
    }
}
