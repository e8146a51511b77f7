//! Warns if another live node has the same name as this one.
//!
//! Names are only for operators: the cluster decides nothing by them, and refuses no node because
//! of its name. A node that lost its disk comes back with the same name and another id, while its
//! old id still counts as alive.

use std::collections::BTreeSet;
use std::time::Duration;

use tracing::warn;

use crate::raft::membership::raft_shared::RaftShared;
use crate::state::{NodeId, State};
use crate::util::ticks::every;

/// How long after the end of its lease a replaced node may still count as alive.
const GRACE: Duration = Duration::from_secs(2);

/// The other live nodes with this `name`.
pub(crate) fn duplicate_names<'a>(
    view: &'a State,
    me: NodeId,
    name: &'a str,
) -> impl Iterator<Item = NodeId> + 'a {
    let others = view.nodes().filter(move |(node, row)| *node != me && row.up.name == name);
    others.map(|(node, _row)| node).filter(|node| view.alive(*node).is_some())
}

/// Warns once about each node that keeps the name of this one.
pub(in crate::raft::membership) async fn warn_of_duplicates(shared: &RaftShared) {
    let mut ticks = every(shared.cluster.lease + shared.stall_grace() + GRACE);
    let mut tracker = DuplicateTracker::default();
    loop {
        ticks.tick().await;
        let view = shared.view.load();
        let name = &shared.member.name;
        for other in tracker.confirm(duplicate_names(&view, shared.me, name).collect()) {
            let address = view.node(other).map(|row| row.up.address.to_string());
            warn!(name, other, address, "another node has this node's name; set node.name");
        }
    }
}

/// Remembers which duplicates the last check found, and which were already logged.
#[derive(Default)]
struct DuplicateTracker {
    last: BTreeSet<NodeId>,
    reported: BTreeSet<NodeId>,
}

impl DuplicateTracker {
    /// Returns the nodes that the last check found, too. Each is returned once, as long as it
    /// stays.
    fn confirm(&mut self, duplicate_names: BTreeSet<NodeId>) -> Vec<NodeId> {
        self.reported.retain(|node| duplicate_names.contains(node));
        let stayed = self.last.intersection(&duplicate_names).copied();
        let confirmed: Vec<NodeId> = stayed.filter(|node| !self.reported.contains(node)).collect();
        self.reported.extend(&confirmed);
        self.last = duplicate_names;
        confirmed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_name_is_reported_once_if_it_stays() {
        let mut tracker = DuplicateTracker::default();
        let looks: [(&[NodeId], &[NodeId]); 7] = [
            // This may be the former incarnation of the node itself.
            (&[7], &[]),
            (&[7], &[7]),
            (&[7, 8], &[]),
            (&[7, 8], &[8]),
            (&[8], &[]),
            // Node 7 has left, and comes back.
            (&[7, 8], &[]),
            (&[7, 8], &[7]),
        ];
        for (duplicate_names, confirmed) in looks {
            assert_eq!(tracker.confirm(duplicate_names.iter().copied().collect()), confirmed);
        }
    }
}
