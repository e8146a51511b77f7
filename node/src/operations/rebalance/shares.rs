//! Calculates how many connections each node should have. No I/O.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use crate::state::{Incarnation, NodeId};

/// A surplus of this size is not worth more disconnects.
pub(super) const TINY_SURPLUS: usize = 2;

/// What a node reports about its clients.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Load {
    pub(super) id: NodeId,
    pub(super) incarnation: Option<Incarnation>,
    pub(super) name: String,
    pub(super) connections: usize,
    /// All connections that the process has ever had.
    pub(super) opened: usize,
    pub(super) waiting_connects: usize,
    /// How many connections the node may close in a second.
    pub(super) rate: usize,
    /// Why no client may move now, as a sentence for operators.
    pub(super) obstacle: Option<String>,
}

/// The loads of all members, in the order of their ids. It is never empty.
#[derive(Clone, Debug)]
pub(super) struct Loads(pub(super) Vec<Load>);

/// Changes whenever a node joins, leaves or restarts.
pub(super) type Members = Vec<(NodeId, Option<Incarnation>)>;

impl Loads {
    pub(super) fn members(&self) -> Members {
        self.0.iter().map(|node| (node.id, node.incarnation)).collect()
    }

    pub(super) fn obstacle(&self) -> Option<String> {
        self.0.iter().find_map(|node| node.obstacle.clone())
    }

    pub(super) fn total(&self) -> usize {
        self.0.iter().map(|node| node.connections).sum()
    }

    pub(super) fn opened(&self) -> usize {
        self.0.iter().map(|node| node.opened).sum()
    }

    pub(super) fn fullest(&self) -> &Load {
        self.0.iter().max_by_key(|node| node.connections).expect("a cluster has a node")
    }

    pub(super) fn emptiest(&self) -> &Load {
        self.0.iter().min_by_key(|node| node.connections).expect("a cluster has a node")
    }

    /// Each node's connections above its share. The fullest nodes keep the remainder of the
    /// division.
    pub(super) fn surpluses(&self) -> Vec<usize> {
        let (total, nodes) = (self.total(), self.0.len());
        let mut counts: Vec<usize> = self.0.iter().map(|node| node.connections).collect();
        let mut ranked: Vec<&mut usize> = counts.iter_mut().collect();
        ranked.sort_by_key(|count| Reverse(**count));
        for (rank, count) in ranked.into_iter().enumerate() {
            *count = count.saturating_sub(total / nodes + usize::from(rank < total % nodes));
        }
        counts
    }

    /// How many clients must change their node, for all nodes to have the same number.
    pub(super) fn surplus(&self) -> usize {
        self.surpluses().iter().sum()
    }

    /// Whether each node is within 10 % of the mean, or the surplus is tiny.
    pub(super) fn is_even(&self) -> bool {
        self.surplus() <= TINY_SURPLUS.min(self.total() / 10)
            || self.deviation() <= self.mean() / 10.0
    }

    /// Whether an automatic rebalance is worth its disconnects. The limit lies above that of
    /// `is_even`, and above the chance differences between nodes with few clients.
    pub(super) fn is_clearly_uneven(&self) -> bool {
        let limit = (self.mean() * 0.15).max(2.0 * self.mean().sqrt());
        !self.is_even() && self.deviation() > limit
    }

    fn mean(&self) -> f64 {
        self.total() as f64 / self.0.len() as f64
    }

    fn deviation(&self) -> f64 {
        let (most, least) = (self.fullest().connections as f64, self.emptiest().connections as f64);
        (most - self.mean()).max(self.mean() - least)
    }
}

/// Shrinks the counts in proportion, so that their sum is at most `limit`.
pub(super) fn scale_down(counts: &[usize], limit: usize) -> Vec<usize> {
    let mut sum: usize = counts.iter().sum();
    let mut left = limit.min(sum);
    let scale = |&count: &usize| {
        let part = (count * left).checked_div(sum).unwrap_or(0);
        (sum, left) = (sum - count, left - part);
        part
    };
    counts.iter().map(scale).collect()
}
