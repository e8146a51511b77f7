//! Decides when a cluster forms, and of which nodes. It does no I/O: `bootstrap` does.
//!
//! Nodes with empty disks tell each other which nodes they see. Once enough nodes see the same
//! set, the node with the lowest id becomes the founder. It takes the first nodes of the set, by
//! id, and asks each for a pledge to the new cluster. It starts the cluster when it has all
//! pledges.
//!
//! No node becomes a founding member of two clusters, because a cluster needs the pledges of all
//! its members, and a node gives only one. A node keeps its pledge on disk, and releases it only
//! when the founder itself reports that it has given up.
//!
//! Two clusters can still form from different nodes:
//!
//! - Two groups of at least `bootstrap_expect` nodes (two or more) cannot reach each other.
//! - Nodes with `bootstrap_expect = 1` and a DNS name as their seed start together, and the name
//!   does not lead to all of them in time.
//! - A member whose only seed is itself starts without its data, and no other member calls it in
//!   time (`discovery/callers.rs`).

use std::collections::{BTreeMap, BTreeSet};

use crate::raft::base::types::MemberInfo;
use crate::state::NodeId;

/// The answer of another node to a `Meet` call.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct PeerReport {
    pub(super) node: NodeId,
    pub(super) member: MemberInfo,
    /// The cluster that the node belongs to or has pledged itself to; 0: none.
    pub(super) cluster: u64,
    pub(super) formed: bool,
    /// The nodes that it saw, itself included.
    pub(super) seen: BTreeSet<NodeId>,
    /// The members of its cluster, as far as it knows.
    pub(super) members: BTreeMap<NodeId, MemberInfo>,
    /// The node holds a lease, so its cluster has a quorum.
    pub(super) has_lease: bool,
    /// Differs between two processes with one id. 0: the node's version does not report it.
    pub(super) process: u64,
    /// The node knows that the asking one has stored the log up to this index.
    pub(super) confirmed_index: u64,
}

/// The facts about this node that the decision needs.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct OwnReport {
    pub(super) node: NodeId,
    pub(super) member: MemberInfo,
    /// The cluster that this node has pledged itself to; 0: none.
    pub(super) cluster: u64,
    pub(super) founder: NodeId,
    /// How many nodes form a cluster (`cluster.bootstrap_expect`).
    pub(super) expect: usize,
    /// The node exits instead of founding a cluster, because that setting is missing.
    pub(super) may_only_join: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum FormingStep {
    /// Ask the peers again in a moment.
    Wait,
    /// There is a cluster. Send a request to join to the member at this address.
    Join { cluster: u64, node: NodeId, address: String },
    /// These two nodes belong to different clusters. Only an operator knows which one is right.
    TwoClusters(MemberInfo, MemberInfo),
    /// Form a cluster of these nodes. This node is the founder.
    Form(BTreeMap<NodeId, MemberInfo>),
    /// Continue to form the cluster that this node has begun.
    Resume,
    /// The founder has given up: release the pledge.
    ReleasePledge,
}

/// Whether all `addresses` of a seed have answered. A node may serve only one of IPv4 and
/// IPv6, so a family in which no address answers does not count.
pub(super) fn has_seed_answered(
    addresses: &[String],
    has_answered: impl Fn(&String) -> bool,
) -> bool {
    let (v6, others): (Vec<_>, Vec<_>) =
        addresses.iter().partition(|address| address.starts_with('['));
    let answers =
        |family: &[&String]| family.iter().filter(|address| has_answered(address)).count();
    let (of_v6, of_others) = (answers(&v6), answers(&others));
    let is_whole = |answered, family: &[&String]| answered == 0 || answered == family.len();
    of_v6 + of_others > 0 && is_whole(of_v6, &v6) && is_whole(of_others, &others)
}

/// Decides the next step after one round of `Meet` calls. `all_answered`: every seed and every
/// known member has answered.
pub(super) fn next_step(
    local: &OwnReport,
    reports: &[PeerReport],
    all_answered: bool,
) -> FormingStep {
    let formed = reports
        .iter()
        .find(|report| report.formed && (local.cluster == 0 || report.cluster == local.cluster));
    if let Some(report) = formed {
        let other = reports.iter().find(|other| other.formed && other.cluster != report.cluster);
        if let Some(other) = other.filter(|_| local.cluster == 0) {
            return FormingStep::TwoClusters(report.member.clone(), other.member.clone());
        }
        let address = report.member.address.clone();
        return FormingStep::Join { cluster: report.cluster, node: report.node, address };
    }
    if local.cluster != 0 {
        return pledged_step(local, reports);
    }
    if reports.iter().any(|report| report.formed || report.cluster != 0) {
        return FormingStep::Wait;
    }
    // A single node must not form a cluster beside one that a seed knows.
    if local.expect == 1 && !all_answered {
        return FormingStep::Wait;
    }
    let mut set: BTreeMap<NodeId, MemberInfo> =
        reports.iter().map(|report| (report.node, report.member.clone())).collect();
    set.insert(local.node, local.member.clone());
    let ids: BTreeSet<NodeId> = set.keys().copied().collect();
    let agreed = reports.iter().all(|report| report.node == local.node || report.seen == ids);
    if set.len() < local.expect || !agreed || ids.first() != Some(&local.node) {
        return FormingStep::Wait;
    }
    // The other nodes join once the cluster exists.
    FormingStep::Form(set.into_iter().take(local.expect).collect())
}

fn pledged_step(local: &OwnReport, reports: &[PeerReport]) -> FormingStep {
    if local.founder == local.node {
        return FormingStep::Resume;
    }
    let founder = reports.iter().find(|report| report.node == local.founder);
    match founder {
        Some(report) if report.cluster != local.cluster => FormingStep::ReleasePledge,
        Some(_) | None => FormingStep::Wait,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(node: NodeId) -> MemberInfo {
        MemberInfo { name: format!("n{node}"), address: format!("host:{node}") }
    }

    fn local(node: NodeId) -> OwnReport {
        OwnReport {
            node,
            member: member(node),
            cluster: 0,
            founder: 0,
            expect: 3,
            may_only_join: false,
        }
    }

    fn report(node: NodeId, seen: &[NodeId]) -> PeerReport {
        let seen = seen.iter().copied().collect();
        PeerReport {
            node,
            member: member(node),
            cluster: 0,
            formed: false,
            seen,
            ..PeerReport::default()
        }
    }

    fn forms(step: FormingStep) -> Vec<NodeId> {
        let FormingStep::Form(set) = step else { panic!("{step:?} forms no cluster") };
        set.into_keys().collect()
    }

    #[test]
    fn lowest_id_forms_the_cluster_once_all_see_the_same_nodes() {
        let all = [1, 2, 3];
        let reports = [report(1, &all), report(2, &all), report(3, &all)];
        assert_eq!(forms(next_step(&local(1), &reports, true)), all);
        assert_eq!(next_step(&local(2), &reports, true), FormingStep::Wait);
        assert_eq!(next_step(&local(3), &reports, true), FormingStep::Wait);
    }

    #[test]
    fn too_few_nodes_never_form_a_cluster() {
        assert_eq!(next_step(&local(1), &[], false), FormingStep::Wait);
        let reports = [report(1, &[1, 2]), report(2, &[1, 2])];
        assert_eq!(next_step(&local(1), &reports, true), FormingStep::Wait);
    }

    #[test]
    fn nodes_that_see_different_nodes_form_no_cluster() {
        let reports = [report(2, &[1, 2, 3]), report(3, &[2, 3])];
        assert_eq!(next_step(&local(1), &reports, true), FormingStep::Wait);
    }

    #[test]
    fn cluster_forms_from_the_lowest_ids_and_other_nodes_wait() {
        let all = [1, 2, 3, 4];
        let reports = [report(2, &all), report(3, &all), report(4, &all)];
        assert_eq!(forms(next_step(&local(1), &reports, true)), [1, 2, 3]);
    }

    #[test]
    fn node_joins_an_existing_cluster_and_forms_no_second_one() {
        let all = [1, 2, 3];
        let mut formed = report(3, &all);
        formed.formed = true;
        formed.cluster = 9;
        let reports = [report(2, &all), formed];
        let join = FormingStep::Join { cluster: 9, node: 3, address: "host:3".to_owned() };
        assert_eq!(next_step(&local(1), &reports, true), join);
    }

    #[test]
    fn node_chooses_none_of_two_clusters() {
        let formed = |node, cluster| PeerReport { cluster, formed: true, ..report(node, &[]) };
        let reports = [formed(2, 8), formed(3, 8), formed(4, 9)];
        let step = next_step(&local(1), &reports, true);
        assert_eq!(step, FormingStep::TwoClusters(member(2), member(4)));
        let pledged = OwnReport { cluster: 9, ..local(1) };
        assert!(matches!(next_step(&pledged, &reports, true), FormingStep::Join { node: 4, .. }));
    }

    #[test]
    fn node_waits_while_others_form_a_cluster() {
        let all = [1, 2, 3];
        let mut pledged = report(2, &all);
        pledged.cluster = 9;
        assert_eq!(next_step(&local(1), &[pledged, report(3, &all)], true), FormingStep::Wait);
    }

    #[test]
    fn pledge_holds_until_its_founder_gives_up() {
        let pledged = OwnReport { cluster: 9, founder: 1, ..local(2) };
        let all = [2, 3, 4];
        let others = [report(3, &all), report(4, &all)];
        assert_eq!(next_step(&pledged, &others, true), FormingStep::Wait, "the founder is silent");
        let mut founder = report(1, &[1]);
        founder.cluster = 9;
        assert_eq!(next_step(&pledged, &[founder.clone()], true), FormingStep::Wait);
        founder.cluster = 0;
        assert_eq!(next_step(&pledged, &[founder], true), FormingStep::ReleasePledge);
    }

    #[test]
    fn pledged_node_joins_no_other_cluster() {
        let pledged = OwnReport { cluster: 9, founder: 1, ..local(2) };
        let mut formed = report(3, &[3]);
        formed.formed = true;
        formed.cluster = 8;
        assert_eq!(next_step(&pledged, &[formed], true), FormingStep::Wait);
    }

    #[test]
    fn seed_has_answered_once_every_node_behind_its_name_has() {
        let answered = |addresses: &[(&str, bool)]| {
            let names: Vec<String> = addresses.iter().map(|(name, _)| (*name).to_owned()).collect();
            has_seed_answered(&names, |name| addresses.contains(&(name.as_str(), true)))
        };
        assert!(answered(&[("10.0.0.1:1", true), ("10.0.0.2:1", true)]));
        assert!(!answered(&[("10.0.0.1:1", true), ("10.0.0.2:1", false)]));
        assert!(answered(&[("127.0.0.1:1", true), ("[::1]:1", false)]), "it serves IPv4 only");
        assert!(!answered(&[("127.0.0.1:1", false), ("[::1]:1", false)]));
        assert!(!answered(&[]), "the name has no address");
    }

    #[test]
    fn cluster_of_one_forms_only_after_every_seed_was_asked() {
        let single = OwnReport { expect: 1, ..local(1) };
        assert_eq!(next_step(&single, &[], false), FormingStep::Wait);
        assert_eq!(forms(next_step(&single, &[], true)), [1]);
    }
}
