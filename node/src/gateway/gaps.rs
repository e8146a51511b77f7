//! Gives all clients new sockets when calls of a worker are lost, so that none stays connected or
//! recovers across the gap.
//!
//! A worker reports the calls that it has dropped. But it neither keeps its immediate effects nor
//! knows their fate: if they are lost, the next worker normally gets their events. That fails in a
//! long outage, in which a `done` overtakes these effects. So the agent announces a
//! [`Checkpoint`], and queues it behind them when the outage ends. Each node that it can reach
//! watches whether the checkpoint is committed.

use std::sync::Arc;

use tracing::warn;

use super::protocol::TICK;
use crate::adapter::Cluster;
use crate::state::{CallerLink, Change, Once, Outcome, Owner, ReconnectMode, State, Target};
use crate::util::ticks::every;

/// One change for each namespace.
pub(super) fn gap_changes(cluster: &Cluster) -> Vec<Change> {
    let reconnect = |namespace| Change::ReconnectMatching {
        namespace,
        target: Target::default().into(),
        mode: ReconnectMode::NewSocket,
    };
    cluster.view().namespaces().cloned().map(reconnect).collect()
}

/// An idempotency key that enters the state only after the earlier changes of a worker's link.
#[derive(Clone, Copy)]
pub(crate) struct Checkpoint {
    pub(super) id: u64,
    /// The worker's node.
    pub(super) owner: Owner,
    pub(super) link: CallerLink,
}

impl Checkpoint {
    fn key(self) -> [u8; 16] {
        ((u128::from(self.link.process) << 64) | u128::from(self.id)).to_be_bytes()
    }

    /// Records the key. If the state has it already, it skips the next `count` changes.
    pub(super) fn change(self, count: u32) -> Change {
        Change::Once(Once { key: self.key(), digest: 0, count, max_keys: Some(u32::MAX) })
    }

    /// Whether the state applies no further change of the link. An incarnation is a log index.
    fn is_link_shut_out(self, state: &State) -> bool {
        let Owner { node, incarnation } = self.owner;
        state.is_link_replaced(self.link)
            || (state.index() >= incarnation && state.alive(node) != Some(incarnation))
    }

    /// Proposes a gap if the checkpoint is lost. The gap records the same key, so it happens once.
    pub(super) async fn watch(self, cluster: Arc<Cluster>) {
        let raft = cluster.raft();
        let incarnation = raft.incarnation();
        let mut ticks = every(TICK);
        // If this node is declared dead, it was cut off, and the other nodes have repeated the events.
        while incarnation.is_some() && raft.incarnation() == incarnation {
            let (is_committed, is_shut_out) = raft.read_state(|state| {
                (state.has_once_key(&self.key()), self.is_link_shut_out(state))
            });
            if is_committed {
                return;
            }
            if is_shut_out {
                self.propose_gap(&cluster).await;
            }
            ticks.tick().await;
        }
    }

    async fn propose_gap(self, cluster: &Cluster) {
        let mut changes = gap_changes(cluster);
        changes.insert(0, self.change(changes.len() as u32));
        let receipts = cluster.raft().proposals().enqueue_all(changes).unwrap_or_default();
        if let Some(first) = receipts.into_iter().next()
            && first.await == Ok(Outcome::Applied)
        {
            warn!(
                worker_node = self.owner.node,
                "a worker's calls were lost while they waited for the quorum, so all clients must reconnect"
            );
        }
    }
}
