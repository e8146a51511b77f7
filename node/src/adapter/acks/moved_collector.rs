//! The form in which a collector of acks travels to another node. `moved_acks.rs` has the steps.

use serde::{Deserialize, Serialize};

use super::{AckCollector, NodeAcks};
use crate::state::NodeId;

/// A collector on its way to another node, without the answers that it had.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct MovedCollector {
    pub(super) key: u64,
    /// Each node with `sent` and `settled` of [`NodeAcks`].
    pub(super) nodes: Vec<(NodeId, Option<u32>, u32)>,
    asked: bool,
    is_partial: bool,
}

impl MovedCollector {
    pub(super) fn new(key: u64, collector: &AckCollector) -> Self {
        let nodes = collector.nodes.iter().map(|acks| (acks.node, acks.sent, acks.settled));
        Self {
            key,
            nodes: nodes.collect(),
            asked: collector.asked,
            is_partial: collector.is_partial,
        }
    }

    pub(super) fn to_collector(&self) -> AckCollector {
        let nodes =
            self.nodes.iter().map(|&(node, sent, settled)| NodeAcks { node, sent, settled });
        AckCollector {
            nodes: nodes.collect(),
            answers: Vec::new(),
            asked: self.asked,
            is_partial: self.is_partial,
        }
    }
}
