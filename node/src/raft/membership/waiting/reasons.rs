//! Puts into words for whom a node without a cluster waits. It does no I/O.

use std::net::SocketAddr;

use crate::raft::membership::forming::{FormingStep, OwnReport, PeerReport};

/// Says for whom the node waits at this `step`. None if a finding says it. `reports` are those of
/// the other nodes.
pub(super) fn awaited(
    local: &OwnReport,
    reports: &[PeerReport],
    all_answered: bool,
    step: &FormingStep,
) -> Option<String> {
    let awaited = match step {
        FormingStep::TwoClusters(..) => return None,
        FormingStep::Join { cluster, address, .. } => {
            let has_quorum = reports.iter().any(|it| it.cluster == *cluster && it.has_lease);
            let awaited = if has_quorum { "to admit it" } else { "to get a quorum" };
            format!("the cluster of the node at {address} {awaited}")
        }
        FormingStep::Form(_) | FormingStep::Wait if local.may_only_join && local.cluster == 0 => {
            "a cluster at its seeds. To form a new one, set cluster.bootstrap_expect".to_owned()
        }
        FormingStep::Form(members) if members.len() == 1 => {
            "other nodes to appear, before it forms a cluster alone".to_owned()
        }
        FormingStep::Form(_) | FormingStep::Resume => {
            "the other nodes to agree to the cluster that it is forming".to_owned()
        }
        FormingStep::Wait | FormingStep::ReleasePledge if local.cluster != 0 => {
            match reports.iter().find(|report| report.node == local.founder) {
                Some(founder) => format!("{} to start the new cluster", founder.member.name),
                None => "the cluster that it has agreed to join, but reaches neither a member nor \
                         its founder. If that cluster is gone for good, empty this data_dir"
                    .to_owned(),
            }
        }
        FormingStep::Wait | FormingStep::ReleasePledge => {
            awaited_without_pledge(local, reports, all_answered)
        }
    };
    Some(format!("{} waits for {awaited}", local.member.name))
}

/// Follows the order of the conditions in `next_step`.
fn awaited_without_pledge(local: &OwnReport, reports: &[PeerReport], all_answered: bool) -> String {
    if let Some(pledged) = reports.iter().find(|report| report.cluster != 0) {
        return format!("the cluster that {} has agreed to join", pledged.member.name);
    }
    if local.expect == 1 && !all_answered {
        return "all seeds to respond, because one of them may have a cluster".to_owned();
    }
    let others = reports.iter().map(|report| (report.node, report.member.name.as_str()));
    let mut nodes: Vec<_> = others.chain([(local.node, local.member.name.as_str())]).collect();
    nodes.sort_by_key(|(_, name)| *name);
    let names = nodes.iter().map(|(_, name)| *name).collect::<Vec<_>>().join(", ");
    if nodes.len() < local.expect {
        let advice = if all_answered {
            ". All seeds respond, so check cluster.seeds and cluster.bootstrap_expect"
        } else {
            ""
        };
        return format!("{} nodes to form a cluster, and sees only {names}{advice}", local.expect);
    }
    for report in reports {
        let name = &report.member.name;
        if let Some((_, unseen)) = nodes.iter().find(|(node, _)| !report.seen.contains(node)) {
            return format!("{name}, which does not see {unseen}. See the status of {name}");
        }
        if report.seen.len() > nodes.len() {
            return format!(
                "another node that {name} sees, besides {names}. Give all nodes the same \
                 cluster.seeds"
            );
        }
    }
    let founder = nodes.iter().min().map_or("", |(_, name)| name);
    format!("{founder} to form the cluster. See the status of {founder}")
}

pub(super) fn is_loopback(address: &str) -> bool {
    address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback())
}

/// Whether a machine's `name` has resolved to a loopback `address`. Debian's /etc/hosts gives the
/// machine's own name the address 127.0.1.1.
pub(super) fn is_loopback_by_mistake(name: &str, address: &str) -> bool {
    is_loopback(address) && name.parse::<SocketAddr>().is_err() && !name.starts_with("localhost:")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::base::types::MemberInfo;
    use crate::raft::membership::forming::next_step;
    use crate::state::NodeId;

    fn member(node: NodeId) -> MemberInfo {
        MemberInfo { name: format!("n{node}"), address: format!("host:{node}") }
    }

    fn report(node: NodeId, seen: &[NodeId]) -> PeerReport {
        let seen = seen.iter().copied().collect();
        PeerReport { node, member: member(node), seen, ..PeerReport::default() }
    }

    #[test]
    fn each_wait_of_an_empty_node_names_what_is_missing() {
        let empty = OwnReport {
            node: 2,
            member: member(2),
            cluster: 0,
            founder: 0,
            expect: 3,
            may_only_join: false,
        };
        let pledged = OwnReport { cluster: 9, founder: 1, ..empty.clone() };
        let single = OwnReport { expect: 1, ..empty.clone() };
        let joining = OwnReport { may_only_join: true, ..single.clone() };
        let all = [1, 2, 3];
        let founder = PeerReport { cluster: 9, ..report(1, &all) };
        let formed = PeerReport { formed: true, ..founder.clone() };
        let cases = [
            (&empty, vec![report(1, &[1, 2])], "3 nodes to form a cluster, and sees only n1, n2"),
            (&empty, vec![report(1, &all), report(3, &[2, 3])], "n3, which does not see n1"),
            (&empty, vec![report(1, &[1, 2, 3, 4]), report(3, &all)], "another node that n1"),
            (&empty, vec![report(1, &all), report(3, &all)], "n1 to form the cluster"),
            (&empty, vec![founder.clone()], "the cluster that n1 has agreed to join"),
            (&empty, vec![formed], "the cluster of the node at host:1 to get a quorum"),
            (&joining, vec![], "a cluster at its seeds. To form a new one, set cluster.bootstrap_"),
            (&single, vec![], "all seeds to respond"),
            (&pledged, vec![founder], "n1 to start the new cluster"),
            (&pledged, vec![], "the cluster that it has agreed to join, but"),
        ];
        for (local, reports, expected) in cases {
            let text = awaited(local, &reports, false, &next_step(local, &reports, false)).unwrap();
            assert!(text.starts_with(&format!("n2 waits for {expected}")), "{text}");
        }
    }

    #[test]
    fn only_the_name_of_a_machine_is_at_loopback_by_mistake() {
        assert!(is_loopback_by_mistake("chat1:5001", "127.0.1.1:5001"));
        assert!(!is_loopback_by_mistake("chat1:5001", "10.0.0.1:5001"));
        assert!(!is_loopback_by_mistake("localhost:5001", "[::1]:5001"));
        assert!(!is_loopback_by_mistake("127.0.0.2:5001", "127.0.0.2:5001"));
    }
}
