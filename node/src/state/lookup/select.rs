//! Finds the sockets that a target matches, and the nodes that have them.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use bytestring::ByteString;
use serde_json::{Map, Value};
use smallvec::SmallVec;

use crate::state::State;
use crate::state::change::exclusions::Exclusions;
use crate::state::change::feature_level::FeatureLevel;
use crate::state::change::id::{SocketBits, SocketId};
use crate::state::change::target::Target;
use crate::state::change::{NodeId, Owner};
use crate::state::sockets::rooms::RoomMembers;
use crate::state::sockets::{SocketRow, is_own_room};

/// The nodes of a target, sorted and without duplicates. In most cases there are few.
pub(crate) type NodeIds = SmallVec<NodeId, 4>;

/// To visit more sockets than this takes milliseconds. Such work must not run on a thread that
/// serves clients or sends heartbeats.
pub(crate) const MANY_SOCKETS: usize = 2000;

impl State {
    /// The connected sockets that match a target, in an order that is the same on every node.
    /// Detached sockets are left out here, but packets and changes for matching sockets include
    /// them.
    pub fn matching(&self, namespace: &str, target: &Target) -> Vec<SocketId> {
        self.matching_page(namespace, target, None, usize::MAX)
    }

    /// The first `limit` of the [`matching`](Self::matching) sockets whose ids follow `after`.
    pub(crate) fn matching_page(
        &self,
        namespace: &str,
        target: &Target,
        after: Option<SocketId>,
        limit: usize,
    ) -> Vec<SocketId> {
        let passes = self.check_of(target);
        let is_match = |id: &SocketBits| {
            self.sockets
                .get(id)
                .is_some_and(|row| self.owner_of(id, row) != Some(Owner::NOBODY) && passes(id, row))
        };
        let candidates = self.candidates(namespace, target, after.map(|id| id.to_bits()), limit);
        candidates.filter(is_match).take(limit).map(SocketId::from_bits).collect()
    }

    /// Whether a target matches any socket, also a detached one.
    pub(crate) fn selects_any(&self, namespace: &str, target: &Target) -> bool {
        let passes = self.check_of(target);
        self.candidates(namespace, target, None, 1)
            .any(|id| self.sockets.get(&id).is_some_and(|row| passes(&id, row)))
    }

    /// Whether all rooms of a target are empty. For a target without rooms, whether the session
    /// index has no match for its filter. Each node checks its own emits with this, so it costs one
    /// lookup and no allocation if the first room has a member.
    pub(crate) fn is_empty_target(&self, namespace: &str, target: &Target) -> bool {
        // The rows of a dead node's sockets stay for a moment. A larger room counts as not empty.
        const MAX_CHECKED_ROWS: usize = 64;
        let has_ended = |id: &SocketBits| {
            !self.ended.is_empty()
                && self.sockets.get(id).is_some_and(|row| self.owner_of(id, row).is_none())
        };
        if target.rooms.is_empty() {
            let lacks_match = |filter| self.sessions.lacks_match(filter, |id| !has_ended(id));
            return target.filter.as_ref().is_some_and(lacks_match);
        }
        target.rooms.iter().all(|name| {
            self.own_room(namespace, name).is_none_or(|(id, _)| has_ended(&id))
                && self.sockets.room(namespace, name).is_none_or(|room| {
                    !self.ended.is_empty()
                        && room.len() <= MAX_CHECKED_ROWS
                        && room.members().all(has_ended)
                })
        })
    }

    /// About how many sockets a selection visits. Counts no further than [`MANY_SOCKETS`].
    pub(crate) fn selection_cost(&self, namespace: &str, target: &Target) -> usize {
        let members = self.members_len_of(namespace, target).min(MANY_SOCKETS);
        self.indexed_sockets(target).map_or(members, |indexed| indexed.take(members).count())
    }

    /// A quick test that is true whenever [`visits_more_than`](Self::visits_more_than) is.
    pub(crate) fn may_visit_more_than(
        &self,
        most: usize,
        namespace: &str,
        target: &Target,
    ) -> bool {
        self.members_len_of(namespace, target) > most
            && self.selection_cost(namespace, target) >= most.min(MANY_SOCKETS)
    }

    pub(crate) fn visits_more_than(&self, most: usize, namespace: &str, target: &Target) -> bool {
        self.indexed_sockets(target).is_none_or(|mut indexed| indexed.nth(most).is_some())
            && self.merge_members(namespace, target, None, None).nth(most).is_some()
    }

    /// The nodes that have members of a room. After a restart, a node without members can be in
    /// the list until its old rows are removed.
    pub(crate) fn nodes_of_room(&self, namespace: &str, room: &str) -> NodeIds {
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

    /// An estimate. For a target without rooms, it follows a few matches in the session index.
    pub(crate) fn likely_nodes_of_target(&self, namespace: &str, target: &Target) -> NodeIds {
        const SAMPLED_SOCKETS: usize = 16;
        let Some(indexed) = self.indexed_sockets(target).filter(|_| target.rooms.is_empty()) else {
            return self.nodes_of_target(namespace, target);
        };
        let owners = indexed.take(SAMPLED_SOCKETS).filter_map(|id| {
            let row = self.sockets.get(id).filter(|row| *row.scope.namespace == *namespace)?;
            self.owner_of(id, row)
        });
        sorted(owners.map(|owner| owner.node).collect())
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
    pub(super) fn own_room(&self, namespace: &str, room: &str) -> Option<(SocketBits, &SocketRow)> {
        let id = room.parse::<SocketId>().ok()?.to_bits();
        let row = self.sockets.get(&id)?;
        (*row.scope.namespace == *namespace).then_some((id, row))
    }

    /// All sockets that match a target, in the order of their ids.
    pub(in crate::state) fn select(&self, namespace: &str, target: &Target) -> Vec<SocketBits> {
        let mut selected: Vec<_> = self.candidates(namespace, target, None, usize::MAX).collect();
        if !target.except.is_empty() || target.filter.is_some() || !self.ended.is_empty() {
            let passes = self.check_of(target);
            selected.retain(|id| self.sockets.get(id).is_some_and(|row| passes(id, row)));
        }
        selected
    }

    /// A stored log of the first level must select the same sockets as when it was written.
    fn selects_by_id(&self, target: &Target) -> bool {
        self.feature_level >= FeatureLevel::SECOND && target.is_by_id()
    }

    /// The members of the target's rooms whose ids follow `after`, in order and each once. Members
    /// that the filter excludes may be missing. `wanted` is the number of matches that the caller
    /// needs, and only decides whether the session index is used.
    fn candidates(
        &self,
        namespace: &str,
        target: &Target,
        after: Option<SocketBits>,
        wanted: usize,
    ) -> impl Iterator<Item = SocketBits> {
        self.merge_members(
            namespace,
            target,
            after,
            self.indexed_members(namespace, target, wanted),
        )
    }

    /// All members of the target's rooms whose ids follow `after`, and whether each one matches.
    /// Nodes may index different keys, so this uses no index, and is the same on every node.
    pub(in crate::state) fn visit_after(
        &self,
        namespace: &str,
        target: &Target,
        after: Option<SocketBits>,
    ) -> impl Iterator<Item = (SocketBits, bool)> {
        let all_match =
            target.except.is_empty() && target.filter.is_none() && self.ended.is_empty();
        let passes = self.check_of(target);
        self.merge_members(namespace, target, after, None).map(move |id| {
            (id, all_match || self.sockets.get(&id).is_some_and(|row| passes(&id, row)))
        })
    }

    /// Reads the `indexed` sockets if there is such a list, and otherwise the rooms.
    fn merge_members(
        &self,
        namespace: &str,
        target: &Target,
        after: Option<SocketBits>,
        indexed: Option<Vec<SocketBits>>,
    ) -> impl Iterator<Item = SocketBits> {
        let (single, mut sets) = match indexed {
            Some(indexed) => (indexed, Vec::new()),
            None => {
                let by_id = target.rooms.iter().filter_map(|room| self.own_room(namespace, room));
                let sets = self.member_sets(namespace, target).map(|set| set.after(after));
                (by_id.map(|(id, _row)| id).collect(), sets.collect())
            }
        };
        // The heap has the single sockets, and the next socket of each set with that set's index.
        let single = single.into_iter().filter(|id| Some(*id) > after).map(|id| (id, None));
        let heads =
            sets.iter_mut().enumerate().filter_map(|(at, set)| Some((*set.next()?, Some(at))));
        let mut heap: BinaryHeap<_> = single.chain(heads).map(Reverse).collect();
        let merged = std::iter::from_fn(move || {
            let Reverse((id, set)) = heap.pop()?;
            if let Some(next) = set.and_then(|at| sets[at].next()) {
                heap.push(Reverse((*next, set)));
            }
            Some(id)
        });
        let mut last = None;
        merged.filter(move |id| last.replace(*id) != Some(*id))
    }

    /// The members of each room of the target. Without rooms, the sockets of the namespace.
    fn member_sets(&self, namespace: &str, target: &Target) -> impl Iterator<Item = &RoomMembers> {
        let rooms = if self.selects_by_id(target) { &[][..] } else { &target.rooms };
        let rooms = rooms.iter().filter_map(|room| self.sockets.room(namespace, room));
        let everyone = target.rooms.is_empty().then(|| self.sockets.of_namespace(namespace));
        rooms.map(|room| room.member_set()).chain(everyone.flatten())
    }

    /// An upper bound: each name of a room may also be the id of a socket.
    fn members_len_of(&self, namespace: &str, target: &Target) -> usize {
        self.member_sets(namespace, target).map(RoomMembers::len).sum::<usize>()
            + target.rooms.len()
    }

    /// The sockets of all namespaces that may match the filter. None if it has no indexed key.
    fn indexed_sockets(&self, target: &Target) -> Option<impl Iterator<Item = &SocketBits>> {
        let sessions = self.sessions.indexed(target.filter.as_ref()?)?;
        Some(sessions.flat_map(|session| self.sessions.sockets_of(session)))
    }

    /// The members of the target's rooms that the session index finds, in no order. None if it is
    /// cheaper to read the rooms.
    fn indexed_members(
        &self,
        namespace: &str,
        target: &Target,
        wanted: usize,
    ) -> Option<Vec<SocketBits>> {
        let indexed = self.indexed_sockets(target).filter(|_| !self.selects_by_id(target))?;
        // The index must be read to its end, because it is not sorted by socket. With n sockets in
        // the index, the rooms give the wanted matches after about `members * wanted / n` sockets.
        let members = self.members_len_of(namespace, target);
        let most = members.saturating_mul(wanted).isqrt().min(members) / target.rooms.len().max(1);
        let mut found: Vec<SocketBits> = indexed.take(most + 1).copied().collect();
        if found.len() > most {
            return None;
        }
        found.retain(|id| {
            let is_in = |room: &ByteString| {
                self.sockets.joined_name(id, room).is_some() || is_own_room(id, room)
            };
            self.sockets.get(id).is_some_and(|row| *row.scope.namespace == *namespace)
                && (target.rooms.is_empty() || target.rooms.iter().any(is_in))
        });
        Some(found)
    }

    /// Tells whether a socket has not ended with its incarnation, is not excluded, and matches the
    /// filter. The caller checks the target's rooms.
    fn check_of(&self, target: &Target) -> impl Fn(&SocketBits, &SocketRow) -> bool {
        let except =
            if self.selects_by_id(target) { target.excluded_rooms() } else { &target.except };
        let except = Exclusions::new(except);
        move |id, row| {
            let is_in =
                |room: &str| is_own_room(id, room) || self.sockets.joined_name(id, room).is_some();
            self.owner_of(id, row).is_some()
                && !except.exclude(|| SocketId::from_bits(*id), || row.rooms.iter(), is_in)
                && target.filter.as_ref().is_none_or(|filter| {
                    match self.sessions.get(&row.session) {
                        Some(session) => session.matches(filter),
                        None => filter.matches(&EMPTY),
                    }
                })
        }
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
