//! Finds the sockets that a target matches, and the nodes that have them.

use bytestring::ByteString;
use serde_json::{Map, Value};
use smallvec::SmallVec;

use crate::state::State;
use crate::state::change::feature_level::FeatureLevel;
use crate::state::change::id::{SocketBits, SocketId};
use crate::state::change::target::Target;
use crate::state::change::{NodeId, Owner};
use crate::state::sockets::{SocketRow, is_own_room};

/// The nodes of a target, sorted and without duplicates. In most cases there are few.
pub type NodeIds = SmallVec<[NodeId; 4]>;

impl State {
    /// The connected sockets that match a target, in an order that is the same on every node.
    /// Detached sockets are left out here, but packets and changes for matching sockets include
    /// them.
    pub fn matching(&self, namespace: &str, target: &Target) -> Vec<SocketId> {
        let is_connected = |id: &SocketBits| {
            let owner = self.sockets.get(id).and_then(|row| self.owner_of(id, row));
            owner.is_some_and(|owner| owner != Owner::NOBODY)
        };
        let selected = self.select(namespace, target).into_iter();
        selected.filter(is_connected).map(SocketId::from_bits).collect()
    }

    /// The nodes that have members of a room. After a restart, a node without members can be in
    /// the list until its old rows are removed.
    pub fn nodes_of_room(&self, namespace: &str, room: &str) -> NodeIds {
        let mut nodes = NodeIds::new();
        self.add_nodes_of_room(namespace, room, &mut nodes);
        sorted(nodes)
    }

    /// The nodes that have sockets in the target's rooms, or in the namespace if the target has no
    /// rooms. The function ignores `except` and the filter, and the receiving nodes evaluate them.
    /// It runs for each direct emit, so it must be fast.
    pub fn nodes_of_target(&self, namespace: &str, target: &Target) -> NodeIds {
        if target.rooms.is_empty() {
            let owners = self.sockets.scopes(namespace).map(|scope| scope.owner);
            let is_live = |owner: &Owner| *owner != Owner::NOBODY && !self.is_ended(*owner);
            return owners.filter(is_live).map(|owner| owner.node).collect();
        }
        let mut nodes = NodeIds::new();
        for room in &target.rooms {
            if self.selects_by_id(target) {
                nodes.extend(self.node_of_socket(namespace, room));
            } else {
                self.add_nodes_of_room(namespace, room, &mut nodes);
            }
        }
        sorted(nodes)
    }

    fn add_nodes_of_room(&self, namespace: &str, room: &str, nodes: &mut NodeIds) {
        if let Some(room) = self.sockets.room(namespace, room) {
            let is_live = |node: &NodeId| self.ended.is_empty() || self.alive(*node).is_some();
            nodes.extend(room.nodes().filter(is_live));
        }
        nodes.extend(self.node_of_socket(namespace, room));
    }

    /// The node of the socket whose id is the room's name.
    fn node_of_socket(&self, namespace: &str, room: &str) -> Option<NodeId> {
        let (id, row) = self.own_room(namespace, room)?;
        self.owner_of(&id, row).map(|owner| owner.node)
    }

    /// The socket whose id is the room's name.
    fn own_room(&self, namespace: &str, room: &str) -> Option<(SocketBits, &SocketRow)> {
        let id = room.parse::<SocketId>().ok()?.to_bits();
        let row = self.sockets.get(&id)?;
        (*row.scope.namespace == *namespace).then_some((id, row))
    }

    pub(in crate::state) fn select(&self, namespace: &str, target: &Target) -> Vec<SocketBits> {
        if target.rooms.is_empty() {
            if let Some(selected) = self.select_indexed(namespace, target) {
                return selected;
            }
            return self
                .sockets
                .iter()
                .filter(|(_, row)| *row.scope.namespace == *namespace)
                .filter(|(id, row)| self.passes(id, row, target))
                .map(|(id, _)| *id)
                .collect();
        }
        let mut selected: Vec<SocketBits> = Vec::new();
        for room in &target.rooms {
            if !self.selects_by_id(target)
                && let Some(room) = self.sockets.room(namespace, room)
            {
                selected.extend(room.members());
            }
            selected.extend(self.own_room(namespace, room).map(|(id, _row)| id));
        }
        selected.sort_unstable();
        selected.dedup();
        if !target.except.is_empty() || target.filter.is_some() || !self.ended.is_empty() {
            selected
                .retain(|id| self.sockets.get(id).is_some_and(|row| self.passes(id, row, target)));
        }
        selected
    }

    /// Version 0.1.0 does not know such targets, and all nodes must select the same sockets.
    fn selects_by_id(&self, target: &Target) -> bool {
        self.feature_level >= FeatureLevel::SECOND && target.is_by_id()
    }

    /// Selects the sockets of a target without rooms by the session index. None if the filter uses
    /// no indexed key.
    fn select_indexed(&self, namespace: &str, target: &Target) -> Option<Vec<SocketBits>> {
        let candidates = self.sessions.indexed(target.filter.as_ref()?)?;
        let is_match = |id: &&SocketBits| {
            self.sockets.get(id).is_some_and(|row| {
                *row.scope.namespace == *namespace && self.passes(id, row, target)
            })
        };
        let sockets = candidates.flat_map(|session| self.sessions.sockets_of(session));
        let mut selected: Vec<SocketBits> = sockets.filter(is_match).copied().collect();
        // Sorted, so that the order is the same without an index.
        selected.sort_unstable();
        Some(selected)
    }

    /// Whether a socket has not ended with its incarnation, is not excluded, and matches the
    /// filter. The caller checks the target's rooms.
    fn passes(&self, id: &SocketBits, row: &SocketRow, target: &Target) -> bool {
        let is_in = |room: &ByteString| {
            row.rooms.iter().any(|joined| **joined == **room) || is_own_room(id, room)
        };
        let except =
            if self.selects_by_id(target) { target.excluded_rooms() } else { &target.except };
        self.owner_of(id, row).is_some()
            && !except.iter().any(is_in)
            && target.filter.as_ref().is_none_or(|filter| match self.sessions.get(&row.session) {
                Some(session) => filter.matches(&session.value.object),
                None => filter.matches(&EMPTY),
            })
    }
}

/// The value of a session that nobody has written.
static EMPTY: std::sync::LazyLock<Map<String, Value>> = std::sync::LazyLock::new(Map::new);

/// Sorts the nodes and removes duplicates. Also removes node 0, which stands for detached sockets.
fn sorted(mut nodes: NodeIds) -> NodeIds {
    nodes.retain(|node| *node != Owner::NOBODY.node);
    nodes.sort_unstable();
    nodes.dedup();
    nodes
}
