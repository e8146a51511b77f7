//! The rooms of one namespace: their members, and the number of members on each node.
//!
//! Membership is also stored elsewhere, and all copies must change together:
//!
//! - `SocketRow::rooms` lists the rooms of each socket. `SocketTable` updates it with this table.
//! - `recovery/socket_history.rs` records when a recoverable socket was in each room.
//! - `adapter/local/` has the rooms of this node's sockets, for delivery. Effects update it.
//!
//! A snapshot stores only the rooms of each socket. Decoding rebuilds this table from them.
//!
//! For a join or a leave, `State::apply_room_action` updates the state and creates the effect.

use std::ops::Bound;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use smallvec::SmallVec;

use super::{MAX_ROOM_NAMES_BYTES, MAX_ROOMS};
use crate::state::change::id::SocketBits;
use crate::state::change::{NodeId, Owner};

/// Only a socket with a long name among its rooms can exceed [`MAX_ROOM_NAMES_BYTES`].
pub(super) fn is_long_name(name: &str) -> bool {
    name.len() > MAX_ROOM_NAMES_BYTES / MAX_ROOMS
}

/// The rooms of a namespace that have members. A socket is always in the room named after its own
/// id, so the table does not store this membership. It stores such a room only if other sockets
/// join it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::state) struct RoomTable {
    rooms: OrdMap<Arc<str>, Arc<RoomRow>>,
    /// The number of rooms for which [`is_long_name`] is true.
    long_names: usize,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::state) struct RoomRow {
    members: RoomMembers,
    nodes: CountByNode,
}

impl RoomTable {
    pub(super) fn of(rooms: Vec<(Arc<str>, Arc<RoomRow>)>) -> Self {
        let long_names = rooms.iter().filter(|(name, _)| is_long_name(name)).count();
        Self { rooms: rooms.into_iter().collect(), long_names }
    }

    pub(super) fn has_long_names(&self) -> bool {
        self.long_names > 0
    }

    /// Adds a socket to a room. Returns the room's name, which all members share. The socket must
    /// not be in the room yet.
    pub(in crate::state) fn join(
        &mut self,
        name: &str,
        socket: SocketBits,
        owner: Owner,
    ) -> Arc<str> {
        if let Some((shared, room)) = self.rooms.get_key_value_mut(name) {
            let shared = shared.clone();
            Arc::make_mut(room).add(socket, owner.node);
            return shared;
        }
        let shared: Arc<str> = name.into();
        let mut room = RoomRow::default();
        room.add(socket, owner.node);
        self.rooms.insert(shared.clone(), Arc::new(room));
        self.long_names += usize::from(is_long_name(name));
        shared
    }

    /// Removes a socket from a room. The socket must be in the room.
    pub(in crate::state) fn leave(&mut self, name: &str, socket: &SocketBits, owner: Owner) {
        let Some(room) = self.rooms.get_mut(name) else { return };
        let room = Arc::make_mut(room);
        room.members.remove(socket);
        room.nodes.remove(owner.node);
        if room.nodes.is_empty() {
            self.rooms.remove(name);
            self.long_names -= usize::from(is_long_name(name));
        }
    }

    /// Counts a member for its new owner.
    pub(in crate::state) fn change_owner(&mut self, name: &str, before: Owner, owner: Owner) {
        let Some(room) = self.rooms.get_mut(name) else { return };
        let nodes = &mut Arc::make_mut(room).nodes;
        nodes.add(owner.node);
        nodes.remove(before.node);
    }

    pub(in crate::state) fn get(&self, name: &str) -> Option<&RoomRow> {
        self.rooms.get(name).map(|room| &**room)
    }

    /// The shared name of a room, if the socket is in it.
    pub(in crate::state) fn name_for_member(
        &self,
        name: &str,
        socket: &SocketBits,
    ) -> Option<&Arc<str>> {
        let (shared, room) = self.rooms.get_key_value(name)?;
        room.members.contains(socket).then_some(shared)
    }

    pub(in crate::state) fn iter(&self) -> impl Iterator<Item = (&str, &RoomRow)> {
        self.rooms.iter().map(|(name, room)| (&**name, &**room))
    }

    pub(in crate::state) fn iter_from(
        &self,
        first: &str,
    ) -> impl Iterator<Item = (&str, &RoomRow)> {
        let rooms = self.rooms.range::<_, str>((Bound::Included(first), Bound::Unbounded));
        rooms.map(|(name, room)| (&**name, &**room))
    }

    pub(in crate::state) fn len(&self) -> usize {
        self.rooms.len()
    }
}

impl RoomRow {
    /// Returns false if the socket is a member already.
    pub(super) fn add_once(&mut self, socket: SocketBits, node: NodeId) -> bool {
        let is_new = !self.members.contains(&socket);
        if is_new {
            self.add(socket, node);
        }
        is_new
    }

    fn add(&mut self, socket: SocketBits, node: NodeId) {
        self.members.insert(socket);
        self.nodes.add(node);
    }

    pub(in crate::state) fn members(&self) -> impl Iterator<Item = &SocketBits> {
        self.members.after(None)
    }

    pub(in crate::state) fn member_set(&self) -> &RoomMembers {
        &self.members
    }

    pub(in crate::state) fn len(&self) -> usize {
        self.members.len()
    }

    pub(in crate::state) fn len_at(&self, node: NodeId) -> usize {
        self.nodes.0.iter().find(|(at, _)| *at == node).map_or(0, |(_, count)| *count as usize)
    }

    pub(in crate::state) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.nodes()
    }
}

/// A sorted set of sockets. Most rooms are small, and a tree would need several times as much
/// memory.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::state) enum RoomMembers {
    /// Up to [`FEW`] sockets.
    Few(SmallVec<SocketBits, 1>),
    Many(OrdSet<SocketBits>),
}

/// The maximum size of [`RoomMembers::Few`]. For larger sets, copying the slice costs more than
/// copying a path of the tree.
///
/// The size alone decides between the two forms, so that equal sets are also equal values.
const FEW: usize = 32;

impl Default for RoomMembers {
    fn default() -> Self {
        Self::Few(SmallVec::new())
    }
}

impl RoomMembers {
    pub(in crate::state) fn len(&self) -> usize {
        match self {
            Self::Few(few) => few.len(),
            Self::Many(many) => many.len(),
        }
    }

    /// The sockets whose ids are greater than `last`, in order.
    pub(in crate::state) fn after(
        &self,
        last: Option<SocketBits>,
    ) -> impl Iterator<Item = &SocketBits> {
        let range = (last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let (few, many) = match self {
            Self::Few(few) => (&few[few.partition_point(|id| Some(*id) <= last)..], None),
            Self::Many(many) => (&[][..], Some(many.range(range))),
        };
        few.iter().chain(many.into_iter().flatten())
    }

    pub(in crate::state) fn contains(&self, socket: &SocketBits) -> bool {
        match self {
            Self::Few(few) => few.binary_search(socket).is_ok(),
            Self::Many(many) => many.contains(socket),
        }
    }

    pub(super) fn insert(&mut self, socket: SocketBits) {
        match self {
            Self::Few(few) => {
                if let Err(at) = few.binary_search(&socket) {
                    few.insert(at, socket);
                }
                if few.len() > FEW {
                    *self = Self::Many(few.iter().copied().collect());
                }
            }
            Self::Many(many) => {
                many.insert(socket);
            }
        }
    }

    pub(super) fn remove(&mut self, socket: &SocketBits) {
        match self {
            Self::Few(few) => {
                if let Ok(at) = few.binary_search(socket) {
                    few.remove(at);
                }
            }
            Self::Many(many) => {
                many.remove(socket);
                if many.len() <= FEW {
                    *self = Self::Few(many.iter().copied().collect());
                }
            }
        }
    }
}

/// The number of members on each node, sorted by node. A node without members has no entry.
#[derive(Clone, Debug, Default, PartialEq)]
struct CountByNode(SmallVec<(NodeId, u32), 1>);

impl CountByNode {
    fn add(&mut self, node: NodeId) {
        match self.0.binary_search_by_key(&node, |(node, _)| *node) {
            Ok(at) => self.0[at].1 += 1,
            Err(at) => self.0.insert(at, (node, 1)),
        }
    }

    fn remove(&mut self, node: NodeId) {
        if let Ok(at) = self.0.binary_search_by_key(&node, |(node, _)| *node) {
            self.0[at].1 -= 1;
            if self.0[at].1 == 0 {
                self.0.remove(at);
            }
        }
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.0.iter().map(|(node, _)| *node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_has_long_names_only_while_such_a_room_has_members() {
        let (mut table, owner) = (RoomTable::default(), Owner { node: 1, incarnation: 1 });
        let short = "x".repeat(MAX_ROOM_NAMES_BYTES / MAX_ROOMS);
        let long = format!("{short}x");
        table.join(&short, [1; 15], owner);
        assert!(!table.has_long_names());
        let sockets = [[1; 15], [2; 15]];
        for socket in sockets {
            table.join(&long, socket, owner);
        }
        assert_eq!(RoomTable::of(table.rooms.clone().into_iter().collect()), table);
        for socket in &sockets {
            assert!(table.has_long_names());
            table.leave(&long, socket, owner);
        }
        assert!(!table.has_long_names());
    }
}
