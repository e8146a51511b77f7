//! What the leader remembers of the reports of nodes, in order to choose the voters.

use std::collections::{BTreeMap, BTreeSet};

use tokio::time::Instant;

use crate::state::{Incarnation, NodeId, Owner};

/// What the nodes have reported to this leader. A new leader starts without this, because the nodes
/// repeat their reports.
#[derive(Debug, Default)]
pub(crate) struct LeaderNotes {
    /// When this node became the leader; None while it does not lead.
    pub(super) leading_since: Option<Instant>,
    /// The nodes that start, and when each first reported this.
    pub(super) waiting: BTreeMap<Owner, Instant>,
    /// The nodes that stop, and will not come back with their ids.
    pub(super) leaving: BTreeSet<Owner>,
    /// Members that an operator removes, because they are gone for good.
    pub(super) removed: BTreeSet<NodeId>,
    /// How far the clock of each node is ahead of this one's. None: the node runs a version that
    /// does not report its clock.
    pub(super) clocks: BTreeMap<NodeId, Option<i64>>,
    /// The index of the last log entry at the last check, and at the one before.
    pub(super) log_ends: [u64; 2],
}

impl LeaderNotes {
    /// Notes that a node waits to become ready. A voter that has not answered this leader then
    /// counts as silent for at least as long as the node waits.
    pub(super) fn note_starting(&mut self, owner: Owner, now: Instant) {
        self.leading_since.get_or_insert(now);
        self.waiting.entry(owner).or_insert(now);
    }

    /// Notes that a node becomes a member. If an operator has removed it before, it is back.
    pub(super) fn note_joining(&mut self, node: NodeId) {
        self.removed.remove(&node);
    }

    /// Forgets starting processes that have ended, and nodes that left or were removed if another
    /// process now has their id.
    pub(super) fn forget_ended(&mut self, alive: impl Fn(NodeId) -> Option<Incarnation>) {
        self.leading_since.get_or_insert_with(Instant::now);
        self.waiting.retain(|owner, _| alive(owner.node) == Some(owner.incarnation));
        self.removed.retain(|node| alive(*node).is_none());
        self.leaving
            .retain(|owner| alive(owner.node).is_none_or(|alive| alive == owner.incarnation));
    }
}
