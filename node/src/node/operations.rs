//! Tells operators about the cluster and what is wrong with it, and takes members out of it.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;

use super::admin_view::AdminView;
use crate::config::FullConfig;
use crate::node::admin::{ClusterReport, MemberReport, Operations};
use crate::push::presence;
use crate::raft::{CatchUp, GroupMember, Raft, RaftStats, Status};
use crate::state::{NodeId, NodeStatus, State};

/// What operators see and change through the admin port of a node.
pub(super) struct NodeOperations {
    name: String,
    admin_view: AdminView,
}

impl NodeOperations {
    pub(super) fn new(config: &FullConfig, admin_view: AdminView) -> Self {
        Self { name: config.base.node.name.clone(), admin_view }
    }

    /// The role `leader` is that of the last leader that this node knows.
    fn members(&self, view: &State) -> Vec<MemberReport> {
        let raft = &self.admin_view.backbone.raft;
        let leader = raft.leader();
        let members = raft.members().into_iter().map(|member| {
            let is_reachable =
                member.node == raft.node_id() || self.admin_view.backbone.peers.is_up(member.node);
            member_report(member, view, leader, is_reachable)
        });
        members.collect()
    }
}

impl Operations for NodeOperations {
    fn report(&self) -> ClusterReport {
        let raft = &self.admin_view.backbone.raft;
        let (view, stats) = (raft.view(), raft.stats());
        let mut members = self.members(&view);
        let reaches_quorum = has_quorum(&members);
        for leader in members.iter_mut().filter(|member| member.role == LEADER) {
            // A follower that reaches only the leader can still be part of a quorum.
            let may_lead = reaches_quorum || (leader.id != raft.node_id() && is_reachable(leader));
            if !may_lead || raft.current_status() == Status::Fenced {
                VOTER.clone_into(&mut leader.role);
            }
        }
        let leader = members.iter().find(|member| member.role == LEADER).map(|it| it.name.clone());
        if leader.is_none()
            && let Some(own) = members.iter_mut().find(|member| member.id == raft.node_id())
        {
            // The replicated state does not change without a leader.
            own.sockets = self.admin_view.backbone.cluster.local_socket_count();
        }
        let readiness = self.admin_view.readiness();
        let mut report = ClusterReport {
            node: self.name.clone(),
            ready: readiness.is_ok(),
            clients: self.admin_view.transport.connection_count(),
            feature_level: stats.feature_level,
            leader,
            members,
            problems: Vec::new(),
        };
        let (mut findings, mut others) = (raft.wait_reasons(), raft.findings());
        others.retain(|other| !findings.contains(other));
        findings.extend(others);
        let missing = missing_voters(&report.members, &raft.running_members());
        let missing = missing.filter(|_| !raft.has_withdrawn());
        report.problems = match &missing {
            Some(instruction) if report.leader.is_none() => {
                outage(&report.node, instruction, readiness.err().as_deref(), findings)
            }
            _ => problems(&report, readiness.err(), findings, &raft.catching_up(), &stats),
        };
        report.problems.extend(self.admin_view.keys_status().problem(&self.name));
        report.problems.extend(presence::backlog_problem(&view.presence().queue, raft.now_ms()));
        if raft.has_withdrawn() {
            // The other problems only come from its outdated view of the cluster.
            report.problems.truncate(1);
        } else if let Some(instruction) = missing.filter(|_| report.leader.is_some()) {
            let problem =
                format!("{} cannot reach a majority of the voting nodes. {instruction}", self.name);
            report.problems.insert(0, problem);
        }
        report
    }

    fn remove(&self, member: String) -> BoxFuture<'static, Result<String, String>> {
        Box::pin(remove(self.admin_view.backbone.raft.clone(), member))
    }

    fn leave(&self) -> Result<BoxFuture<'static, String>, String> {
        let (name, raft) = (&self.name, &self.admin_view.backbone.raft);
        let checked = if self.admin_view.drain_requested.is_cancelled() {
            Err("it is already stopping. Afterwards, run flotilla remove on another node")
        } else {
            check_leave(&self.members(&raft.view()), raft.node_id())
        };
        checked.map_err(|reason| format!("{name} stays a member: {reason}"))?;
        let result = format!("{name} has left the cluster, and is stopping");
        Ok(Box::pin(raft.leave_with_next_drain().map(|()| result)))
    }
}

/// Says why the member `me` must not leave now.
fn check_leave(members: &[MemberReport], me: NodeId) -> Result<(), &'static str> {
    let others = || members.iter().filter(|member| member.id != me);
    if others().next().is_none() {
        return Err("it knows no other member. To stop it, run flotilla drain");
    }
    let stays = |member: &&MemberReport| member.state == NodeStatus::Alive.as_str();
    let drains = |member: &&MemberReport| member.state == NodeStatus::Draining.as_str();
    let voters = || others().filter(|member| member.role != LEARNER);
    let votes = members.iter().any(|member| member.id == me && member.role != LEARNER);
    // The leader gives the vote of each node that stops to a learner, as long as there is one.
    let learners = others().filter(|member| member.role == LEARNER).filter(stays).count();
    let for_others = learners.min(voters().filter(drains).count());
    let for_me = usize::from(votes && learners > for_others);
    if (voters().filter(stays).count() + for_others + for_me) * 2 <= voters().count() + for_me {
        // With a quorum, a missing leader is no reason: the election ends, and the drain waits for it.
        return Err(if !members.iter().any(|member| member.role == LEADER) {
            "it knows no leader. If it is gone for good, run flotilla remove elsewhere, on a node that has a quorum"
        } else if others().all(|other| stays(&other) || drains(&other)) {
            "the others would have no quorum, because some of them are stopping. Wait until they \
             have stopped"
        } else if has_quorum(members) {
            "the others would have no quorum. First start or remove the missing members"
        } else {
            "the others would have no quorum. First start the missing members"
        });
    }
    Ok(())
}

async fn remove(raft: Arc<Raft>, member: String) -> Result<String, String> {
    let node = find(&raft.members(), &member)?;
    match raft.remove_member(node).await {
        Ok(()) => Ok(format!("{member} was removed from the cluster")),
        Err(error) => Err(format!("{member} stays a member: {error}")),
    }
}

const LEADER: &str = "leader";
const VOTER: &str = "voter";
const LEARNER: &str = "learner";
const DOWN: &str = "down";
const UNREACHABLE: &str = "unreachable";

/// A member that lacks more entries than this has fallen behind.
const MAX_LAG: u64 = 1000;

/// A clock that differs from the cluster's time by more than this is reported as a problem.
const MAX_CLOCK_DIFFERENCE_MS: u64 = 1000;

fn member_report(
    member: GroupMember,
    view: &State,
    leader: Option<NodeId>,
    is_reachable: bool,
) -> MemberReport {
    let row = view.node(member.node);
    let state = match row.map(|row| row.status) {
        None | Some(NodeStatus::Down) => DOWN,
        Some(_) if !is_reachable => UNREACHABLE,
        Some(status) => status.as_str(),
    };
    let role = if leader == Some(member.node) {
        LEADER
    } else if member.votes {
        VOTER
    } else {
        LEARNER
    };
    MemberReport {
        id: member.node,
        name: member.name,
        address: member.address,
        admin_port: None,
        version: row.map(|row| row.up.version.to_string()).unwrap_or_default(),
        role: role.to_owned(),
        state: state.to_owned(),
        sockets: view.sockets_of(member.node),
        lag: member.lag,
    }
}

/// Finds the member with this name or id.
fn find(members: &[GroupMember], wanted: &str) -> Result<NodeId, String> {
    let matches =
        |member: &&GroupMember| member.name == wanted || member.node.to_string() == wanted;
    let found: Vec<NodeId> = members.iter().filter(matches).map(|member| member.node).collect();
    match found[..] {
        [node] => Ok(node),
        [] => Err(format!("{wanted:?} is neither the name nor the id of a member")),
        _ => Err(format!("{wanted} is the name of the members {found:?}: send an id")),
    }
}

/// Describes the loss of the quorum as one problem, and adds only what does not follow from it.
fn outage(
    node: &str,
    instruction: &str,
    unready: Option<&str>,
    findings: Vec<String>,
) -> Vec<String> {
    let problem = format!(
        "the service is down at {node}, because it cannot reach a majority of the voting nodes. \
         {instruction}"
    );
    let reason = unready.filter(|reason| *reason != "no quorum");
    let reason = reason.map(|reason| reason.trim_start_matches("no quorum; "));
    let reason = reason.filter(|reason| findings.iter().all(|finding| finding != reason));
    let unready = reason.map(|reason| format!("{node} accepts no clients: {reason}"));
    [problem].into_iter().chain(unready).chain(findings).collect()
}

/// Lists what is wrong, the most important first. `unready` is the reason why the node accepts no
/// clients.
fn problems(
    report: &ClusterReport,
    unready: Option<String>,
    mut findings: Vec<String>,
    catching_up: &[CatchUp],
    stats: &RaftStats,
) -> Vec<String> {
    let ClusterReport { node, members, .. } = report;
    let mut problems = Vec::new();
    if let Some(reason) = unready {
        findings.retain(|finding| !reason.contains(finding));
        problems.push(format!("{node} accepts no clients: {reason}"));
    }
    problems.extend(findings);
    if report.leader.is_none() {
        problems
            .push(format!("{node} knows no leader. Its view of the other members may be outdated"));
    }
    problems.extend(quorum_problem(members));
    problems.extend(members.iter().filter_map(|member| {
        match catching_up.iter().find(|catch_up| catch_up.node == member.id) {
            Some(catch_up) => Some(format!("{} is {catch_up}", member.name)),
            None => problem_of(member, node, members),
        }
    }));
    if stats.namesakes > 0 {
        problems.push(format!("another node also has the name {node}"));
    }
    let clock_ms = stats.clock_difference_ms.unsigned_abs();
    if clock_ms > MAX_CLOCK_DIFFERENCE_MS {
        let seconds = clock_ms / 1000;
        // The leader reports the same without the figure.
        problems.retain(|problem| !problem.starts_with(&format!("the clock of {node} ")));
        problems.push(format!("the clock of {node} is {seconds} s from the cluster's time"));
    }
    if !members.is_empty() && stats.feature_level < stats.known_feature_level {
        let (agreed, known) = (stats.feature_level, stats.known_feature_level);
        problems.push(format!(
            "the cluster stays at feature level {agreed} until all members agree to {known}"
        ));
    }
    problems
}

/// Says what is wrong with a member, as the node `seen_from` sees it.
fn problem_of(member: &MemberReport, seen_from: &str, all: &[MemberReport]) -> Option<String> {
    let MemberReport { name, id, .. } = member;
    if member.state == DOWN && !has_quorum(all) {
        // A removal needs a quorum.
        return Some(format!("{name} is down"));
    }
    if member.state == DOWN {
        // A node that lost its data has its old name, but a new id.
        let is_unique = all.iter().filter(|other| other.name == *name).count() == 1;
        let name_or_id = if is_unique { name.clone() } else { id.to_string() };
        return Some(format!(
            "{name} is down. Start it, or read its log. If it never comes back: flotilla remove \
             {name_or_id}"
        ));
    }
    if member.state == UNREACHABLE {
        return Some(format!("{seen_from} has no connection to {name}"));
    }
    let lag = member.lag.filter(|lag| *lag > MAX_LAG)?;
    Some(format!("{name} is {lag} log entries behind"))
}

fn is_reachable(member: &MemberReport) -> bool {
    ![DOWN, UNREACHABLE].contains(&&*member.state)
}

fn has_quorum(members: &[MemberReport]) -> bool {
    let voters = || members.iter().filter(|member| member.role != LEARNER);
    voters().filter(|member| is_reachable(member)).count() * 2 > voters().count()
}

/// Says how many voters are missing, if the cluster cannot lose another one.
fn quorum_problem(members: &[MemberReport]) -> Option<String> {
    let voters: Vec<_> = members.iter().filter(|member| member.role != LEARNER).collect();
    let (all, reachable) = (voters.len(), voters.iter().filter(|it| is_reachable(it)).count());
    if let [only] = voters[..]
        && reachable == 1
        && members.len() > 1
    {
        Some(format!("only {} votes: if it fails, the quorum is lost", only.name))
    } else if reachable == all {
        (all == 2).then(|| "there are only 2 voters: if one fails, the quorum is lost".to_owned())
    } else if reachable * 2 <= all {
        Some(format!("there is no quorum: {reachable} of {all} voters are reachable"))
    } else if (reachable - 1) * 2 <= all {
        Some(format!(
            "{reachable} of {all} voters are reachable: if one more fails, the quorum is lost"
        ))
    } else {
        None
    }
}

/// Names the voters that a cluster without a quorum waits for. A member in `running` can look
/// unreachable, because only a quorum can store its new address.
fn missing_voters(members: &[MemberReport], running: &BTreeSet<NodeId>) -> Option<String> {
    let runs = |member: &&MemberReport| is_reachable(member) || running.contains(&member.id);
    let voters = || members.iter().filter(|member| member.role != LEARNER);
    let needed = (voters().count() / 2 + 1).saturating_sub(voters().filter(runs).count());
    if needed == 0 || members.is_empty() {
        return None;
    }
    let names = |members: Vec<&MemberReport>| {
        let mut names: Vec<&str> = members.into_iter().map(|it| it.name.as_str()).collect();
        names.sort_by_key(|name| (name.len(), *name));
        names.join(", ")
    };
    let missing = names(voters().filter(|member| !runs(member)).collect());
    let mut text =
        format!("Start {needed} of these nodes, or repair the network to them: {missing}");
    let waiting = names(members.iter().filter(runs).filter(|it| !is_reachable(it)).collect());
    if !waiting.is_empty() {
        text += &format!(". These nodes are running, and only wait for the others: {waiting}");
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str, id: u64, role: &str, state: &str) -> MemberReport {
        let [name, role, state] = [name, role, state].map(str::to_owned);
        MemberReport { name, id, role, state, lag: Some(0), ..MemberReport::default() }
    }

    fn problems_of(members: Vec<MemberReport>) -> Vec<String> {
        let leader = members.iter().find(|member| member.role == LEADER);
        let leader = leader.map(|leader| leader.name.clone());
        let node = "n1".to_owned();
        let report = ClusterReport { node, leader, members, ..ClusterReport::default() };
        problems(&report, None, Vec::new(), &[], &RaftStats::default())
    }

    #[test]
    fn healthy_cluster_has_no_problems() {
        let mut members = vec![member("n1", 1, LEADER, "alive"), member("n2", 2, "voter", "alive")];
        members.push(member("n3", 3, "voter", "draining"));
        assert_eq!(problems_of(members), [""; 0]);
    }

    #[test]
    fn two_voters_are_reported_although_both_answer() {
        let members = vec![member("n1", 1, LEADER, "alive"), member("n2", 2, "voter", "alive")];
        assert_eq!(
            problems_of(members),
            ["there are only 2 voters: if one fails, the quorum is lost"]
        );
    }

    #[test]
    fn only_voter_is_reported_unless_it_is_a_single_node() {
        let first = member("n1", 1, LEADER, "alive");
        assert_eq!(problems_of(vec![first.clone()]), [""; 0]);
        let problems = problems_of(vec![first, member("n2", 2, LEARNER, "alive")]);
        assert_eq!(problems, ["only n1 votes: if it fails, the quorum is lost"]);
    }

    #[test]
    fn member_may_leave_only_if_the_others_keep_a_quorum() {
        let may_leave = |others: &[(&str, &str)]| {
            let others =
                others.iter().zip(2..).map(|((role, state), id)| member("n", id, role, state));
            let members: Vec<_> = others.chain([member("n1", 1, LEADER, "alive")]).collect();
            check_leave(&members, 1).is_ok()
        };
        let (voter, learner) = (("voter", "alive"), (LEARNER, "alive"));
        assert!(may_leave(&[voter, voter]) && may_leave(&[voter]) && may_leave(&[learner]));
        assert!(!may_leave(&[]) && !may_leave(&[(LEARNER, DOWN)]));
        for state in [DOWN, UNREACHABLE, "draining"] {
            assert!(!may_leave(&[voter, ("voter", state)]), "{state}");
            assert!(may_leave(&[voter, ("voter", state), learner]), "{state}");
        }
        let (leaving_voter, leaving_learner) = (("voter", "draining"), (LEARNER, "draining"));
        let others = [leaving_voter, leaving_voter, leaving_learner, learner, learner, learner];
        assert!(may_leave(&others), "four of seven leave at once");
        assert!(!may_leave(&others[..4]));
    }

    #[test]
    fn member_may_leave_during_an_election_but_not_when_it_is_cut_off() {
        let without_leader = |others: &str| {
            let voter = |id, state| member("n", id, "voter", state);
            check_leave(&[voter(1, "alive"), voter(2, others), voter(3, others)], 1)
        };
        assert_eq!(without_leader("alive"), Ok(()));
        assert!(without_leader(UNREACHABLE).unwrap_err().starts_with("it knows no leader"));
    }

    #[test]
    fn member_that_gets_a_snapshot_is_not_to_be_removed() {
        let members = vec![member("n1", 1, LEADER, "alive"), member("n4", 4, LEARNER, DOWN)];
        let report = ClusterReport { members, ..ClusterReport::default() };
        let catch_up = CatchUp { node: 4, bytes: 40_000_000, total_bytes: 146_000_000 };
        let problems = problems(&report, None, Vec::new(), &[catch_up], &RaftStats::default());
        assert_eq!(problems.last().unwrap(), "n4 is receiving a snapshot: 40.0 of 146.0 MB");
        assert!(!problems.concat().contains("remove"));
    }

    #[test]
    fn missing_voters_are_reported_before_the_quorum_is_lost() {
        let reachable = |id| member(&format!("n{id}"), id, "voter", "alive");
        let gone = |id| member(&format!("n{id}"), id, "voter", DOWN);
        let first = member("n1", 1, LEADER, "alive");
        let one_gone = problems_of(vec![first.clone(), reachable(2), gone(3)]);
        assert_eq!(
            one_gone,
            [
                "2 of 3 voters are reachable: if one more fails, the quorum is lost",
                "n3 is down. Start it, or read its log. If it never comes back: flotilla remove n3",
            ]
        );
        let two_gone = problems_of(vec![first.clone(), gone(2), gone(3)]);
        assert_eq!(
            two_gone,
            ["there is no quorum: 1 of 3 voters are reachable", "n2 is down", "n3 is down"]
        );
        let one_of_five =
            problems_of(vec![first, reachable(2), reachable(3), reachable(4), gone(5)]);
        assert_eq!(one_of_five.len(), 1, "{one_of_five:?}");
    }

    #[test]
    fn cluster_without_a_quorum_names_the_voters_that_must_start() {
        let members = [
            member("n1", 1, LEARNER, "alive"),
            member("n2", 2, LEARNER, UNREACHABLE),
            member("n3", 3, "voter", UNREACHABLE),
            member("n5", 5, "voter", DOWN),
            member("n4", 4, "voter", UNREACHABLE),
        ];
        assert_eq!(
            missing_voters(&members, &[2, 3].into()).unwrap(),
            "Start 1 of these nodes, or repair the network to them: n4, n5. These nodes are \
             running, and only wait for the others: n2, n3"
        );
        assert_eq!(missing_voters(&members, &[3, 4].into()), None);
        assert_eq!(missing_voters(&[], &BTreeSet::new()), None);
    }

    #[test]
    fn outage_is_one_problem_unless_it_has_another_cause() {
        let describe = |unready: &str, findings: &[&str]| {
            let findings = findings.iter().map(|it| (*it).to_owned()).collect();
            outage("n1", "Start n2", Some(unready), findings)
        };
        let down = "the service is down at n1, because it cannot reach a majority of the voting nodes. Start n2";
        assert_eq!(describe("no quorum", &[]), [down]);
        assert_eq!(describe("no quorum; wrong clock", &["wrong clock"]), [down, "wrong clock"]);
        assert_eq!(describe("hung disk", &[]), [down, "n1 accepts no clients: hung disk"]);
    }

    #[test]
    fn replaced_member_is_named_by_its_id() {
        let members = vec![
            member("n1", 1, LEADER, "alive"),
            member("n2", 7, LEARNER, DOWN),
            member("n2", 8, "voter", UNREACHABLE),
            MemberReport { lag: Some(MAX_LAG + 1), ..member("n3", 3, "voter", "alive") },
        ];
        let problems = problems_of(members);
        assert_eq!(
            problems[1..],
            [
                "n2 is down. Start it, or read its log. If it never comes back: flotilla remove 7",
                "n1 has no connection to n2",
                "n3 is 1001 log entries behind",
            ]
        );
    }

    #[test]
    fn member_is_found_by_its_name_if_no_other_has_it() {
        let member = |node, name: &str| GroupMember {
            node,
            name: name.to_owned(),
            address: String::new(),
            votes: true,
            lag: None,
        };
        let members = [member(7, "n1"), member(8, "n2"), member(9, "n2")];
        assert_eq!([find(&members, "n1"), find(&members, "8")], [Ok(7), Ok(8)]);
        assert!(find(&members, "n2").unwrap_err().contains("[8, 9]"));
        assert!(find(&members, "").is_err());
    }
}
