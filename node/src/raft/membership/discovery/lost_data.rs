//! Recognises a cluster that cannot get a quorum by itself, because its nodes have lost their data.

use std::collections::BTreeMap;

use crate::raft::base::types::MemberInfo;
use crate::raft::membership::forming::PeerReport;
use crate::state::NodeId;

/// Whether a node without data waits for a cluster that cannot admit it. `own_cluster` is the one
/// that this node has chosen, or 0.
pub(in crate::raft::membership) fn awaits_lost_cluster(
    own_cluster: u64,
    reports: &[PeerReport],
) -> bool {
    let is_awaited = |report: &&PeerReport| own_cluster == 0 || report.cluster == own_cluster;
    let has_cluster = own_cluster != 0 || reports.iter().any(|report| report.cluster != 0);
    has_cluster && !reports.iter().filter(is_awaited).any(|report| report.has_lease)
}

/// Whether so many voters have lost their data that the others are no majority. Such a voter
/// comes back with its name, but with a new id. `running` has the nodes that answer, and this one.
pub(in crate::raft::membership) fn is_majority_lost(
    voters: &BTreeMap<NodeId, MemberInfo>,
    running: &BTreeMap<NodeId, MemberInfo>,
) -> bool {
    let newcomers = || running.iter().filter(|(node, _)| !voters.contains_key(node));
    let is_replaced = |(node, voter): &(&NodeId, &MemberInfo)| {
        !running.contains_key(node) && newcomers().any(|(_, other)| other.name == voter.name)
    };
    let lost = voters.iter().filter(is_replaced).count().min(newcomers().count());
    lost > 0 && lost * 2 >= voters.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_node_waits_in_vain_only_for_a_cluster_without_a_quorum() {
        let node = |cluster, has_lease| PeerReport { cluster, has_lease, ..PeerReport::default() };
        assert!(!awaits_lost_cluster(0, &[node(0, false)]), "a first start");
        assert!(!awaits_lost_cluster(7, &[node(7, false), node(7, true)]));
        assert!(awaits_lost_cluster(0, &[node(7, false)]));
        assert!(awaits_lost_cluster(7, &[node(0, false)]));
        assert!(awaits_lost_cluster(7, &[node(9, true)]), "the cluster was recovered without it");
    }

    #[test]
    fn majority_is_lost_only_if_new_nodes_have_the_names_of_its_voters() {
        let nodes = |nodes: &[(NodeId, &str)]| -> BTreeMap<_, _> {
            let info = |name: &str| MemberInfo { name: name.to_owned(), ..MemberInfo::default() };
            nodes.iter().map(|(node, name)| (*node, info(name))).collect()
        };
        let voters = nodes(&[(1, "n1"), (2, "n2"), (3, "n3")]);
        assert!(is_majority_lost(&voters, &nodes(&[(1, "n1"), (8, "n2"), (9, "n3")])));
        assert!(!is_majority_lost(&voters, &nodes(&[(1, "n1"), (8, "n2")])), "n3 may return");
        assert!(!is_majority_lost(&voters, &nodes(&[(1, "n1"), (8, "n4"), (9, "n5")])));
        let namesakes = nodes(&[(1, "host"), (2, "host"), (3, "host")]);
        assert!(!is_majority_lost(&namesakes, &nodes(&[(1, "host"), (8, "host")])));
    }
}
