//! The table of nodes: registrations, incarnations, and each node's last applied change.

use std::sync::Arc;

use imbl::OrdMap;

use super::change::outcome::Outcome;
use super::change::{Incarnation, NodeId, NodeUp, Owner};

/// The row of one node.
#[derive(Clone, Debug, PartialEq)]
pub struct Node {
    /// What the node said about itself when it registered.
    pub up: Arc<NodeUp>,
    pub incarnation: Incarnation,
    pub status: NodeStatus,
    /// The sequence number of this incarnation's last applied change.
    pub last_seq: u64,
    /// `last_seq` of the previous incarnation. The state needs it to give a repeated registration
    /// the same answer.
    pub previous_seq: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeStatus {
    Alive,
    /// The node takes no new clients, but still proposes changes.
    Draining,
    /// The node was declared dead. The state accepts no more changes of this incarnation.
    Down,
}

impl NodeStatus {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Alive => "alive",
            Self::Draining => "draining",
            Self::Down => "down",
        }
    }
}

/// The result of a registration.
pub(super) struct RegistrationResult {
    pub(super) outcome: Outcome,
    /// The new incarnation. None if the process had already registered and repeated its request.
    pub(super) new: Option<Owner>,
    /// The previous incarnation, if this registration ended it. None if it was declared dead
    /// before.
    pub(super) ended: Option<Owner>,
}

/// One row for each node id that has ever registered.
///
/// Rows are never removed: that would need a new kind of change, and a row takes only a few
/// hundred bytes with its texts.
/// Only a node that starts without data has a new id, and so adds a row.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct NodeTable {
    rows: OrdMap<NodeId, Node>,
}

impl NodeTable {
    /// The node's incarnation, unless it is down or unknown.
    pub(super) fn alive(&self, node: NodeId) -> Option<Incarnation> {
        let row = self.rows.get(&node)?;
        (row.status != NodeStatus::Down).then_some(row.incarnation)
    }

    pub(super) fn is_alive(&self, owner: Owner) -> bool {
        self.alive(owner.node) == Some(owner.incarnation)
    }

    pub(super) fn last_seq(&self, node: NodeId) -> u64 {
        self.rows.get(&node).map_or(0, |row| row.last_seq)
    }

    pub(super) fn set_last_seq(&mut self, node: NodeId, seq: u64) {
        if let Some(row) = self.rows.get_mut(&node) {
            row.last_seq = seq;
        }
    }

    pub(super) fn register(&mut self, node: NodeId, up: NodeUp, index: u64) -> RegistrationResult {
        let before = self.rows.get(&node);
        if let Some(row) = before
            && row.up.boot == up.boot
            && row.status != NodeStatus::Down
        {
            let outcome =
                Outcome::Registered { incarnation: row.incarnation, last_seq: row.previous_seq };
            return RegistrationResult { outcome, new: None, ended: None };
        }
        let previous_seq = before.map_or(0, |row| row.last_seq);
        let ended = self.alive(node).map(|incarnation| Owner { node, incarnation });
        let row = Node {
            up: Arc::new(deep_copy(&up)),
            incarnation: index,
            status: NodeStatus::Alive,
            last_seq: 0,
            previous_seq,
        };
        self.rows.insert(node, row);
        let outcome = Outcome::Registered { incarnation: index, last_seq: previous_seq };
        RegistrationResult { outcome, new: Some(Owner { node, incarnation: index }), ended }
    }

    pub(super) fn set_status(&mut self, owner: Owner, status: NodeStatus) {
        if let Some(row) = self.rows.get_mut(&owner.node)
            && row.incarnation == owner.incarnation
        {
            row.status = status;
        }
    }

    pub(super) fn restore(&mut self, id: NodeId, node: Node) {
        self.rows.insert(id, node);
    }

    pub(super) fn get(&self, id: NodeId) -> Option<&Node> {
        self.rows.get(&id)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (NodeId, &Node)> {
        self.rows.iter().map(|(id, node)| (*id, node))
    }
}

/// Copies the texts. They can be slices of a log entry, and would keep the whole entry in memory.
fn deep_copy(up: &NodeUp) -> NodeUp {
    NodeUp {
        boot: up.boot,
        name: up.name.to_string().into(),
        address: up.address.to_string().into(),
        version: up.version.to_string().into(),
    }
}

/// An incarnation that has ended but still has rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EndedIncarnation {
    pub(super) owner: Owner,
    /// When the incarnation ended, in the cluster's time.
    pub(super) stamp_ms: u64,
    /// Whether any application had a hook for departed sockets when the incarnation ended. If so,
    /// the hook runs for these sockets.
    pub(super) had_listener: bool,
}
