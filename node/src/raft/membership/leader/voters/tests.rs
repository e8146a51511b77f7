//! Tests each rule, and restarts all nodes of a simulated cluster in every order.

use std::collections::BTreeMap;

use super::*;

const REPLACE_AFTER: Duration = Duration::from_secs(30);
const LEASE: Duration = Duration::from_secs(3);
const TICK: Duration = Duration::from_millis(100);

fn set(nodes: &[NodeId]) -> BTreeSet<NodeId> {
    nodes.iter().copied().collect()
}

fn serving(node: NodeId) -> MemberHealth {
    MemberHealth {
        node,
        address: format!("host:{node}"),
        silent: Duration::from_millis(50),
        caught_up: true,
        is_down: false,
        drains: false,
        leaves: false,
        waiting: None,
    }
}

fn starting(node: NodeId) -> MemberHealth {
    MemberHealth { waiting: Some(Duration::from_millis(200)), ..serving(node) }
}

fn silent(node: NodeId, silent: Duration) -> MemberHealth {
    MemberHealth { silent, caught_up: false, is_down: silent > LEASE, ..serving(node) }
}

/// A planner on node 1, which leads.
fn planner(voters: &[NodeId], members: Vec<MemberHealth>) -> VoterPlanner {
    let voters = set(voters);
    VoterPlanner {
        me: 1,
        voters,
        members,
        target: 3,
        wants_two: false,
        replace_after: REPLACE_AFTER,
    }
}

fn vote(nodes: &[NodeId]) -> Option<MembershipChange> {
    Some(MembershipChange::SetVoters(set(nodes)))
}

fn remove(nodes: &[NodeId]) -> Option<MembershipChange> {
    Some(MembershipChange::RemoveLearners(set(nodes)))
}

#[test]
fn complete_set_of_voters_does_not_change() {
    let members = (1..=4).map(serving).collect();
    assert_eq!(planner(&[1, 2, 3], members).next_change(), None);
}

#[test]
fn learners_are_promoted_to_an_odd_number() {
    assert_eq!(planner(&[1], vec![serving(1), serving(2)]).next_change(), None);
    let members: Vec<_> = (1..=3).map(serving).collect();
    assert_eq!(planner(&[1], members.clone()).next_change(), vote(&[1, 2, 3]));
    assert_eq!(planner(&[1, 2], members).next_change(), vote(&[1, 2, 3]));
}

#[test]
fn voter_that_drains_is_replaced_by_a_learner_that_stays() {
    let next = |voters: &[NodeId], draining: &[NodeId]| {
        let member = |node| MemberHealth { drains: draining.contains(&node), ..serving(node) };
        planner(voters, (1..=5).map(member).collect()).next_change()
    };
    assert_eq!(next(&[1, 2, 3], &[2, 3]), vote(&[1, 3, 4]));
    assert_eq!(next(&[1, 3, 4], &[2, 3]), vote(&[1, 4, 5]));
    assert_eq!(next(&[1, 2, 3], &[3, 4]), vote(&[1, 2, 5]));
    assert_eq!(next(&[1, 2, 3], &[3, 4, 5]), None, "without a successor it keeps its vote");
    assert_eq!(next(&[1, 2, 3], &[1]), None, "the leader hands over leadership first");
}

#[test]
fn node_of_two_that_drains_leaves_the_vote_to_the_other_one() {
    let next = |voters: &[NodeId], draining: &[NodeId]| {
        let member = |node| MemberHealth { drains: draining.contains(&node), ..serving(node) };
        planner(voters, (1..=2).map(member).collect()).next_change()
    };
    assert_eq!(next(&[1, 2], &[2]), vote(&[1]));
    assert_eq!(next(&[1], &[1]), vote(&[1, 2]), "only a voter can take over leadership");
    assert_eq!(next(&[1, 2], &[1]), None, "the leader hands over leadership first");
    assert_eq!(next(&[1, 2], &[1, 2]), None);
    assert_eq!(next(&[1], &[1, 2]), None);
}

#[test]
fn second_node_votes_only_if_the_operator_wants_two_voters() {
    let two = planner(&[1], vec![serving(1), serving(2)]);
    assert_eq!(VoterPlanner { wants_two: true, ..two }.next_change(), vote(&[1, 2]));
}

#[test]
fn silent_voter_is_replaced_after_a_while() {
    let with = |third, fourth| planner(&[1, 2, 3], vec![serving(1), serving(2), third, fourth]);
    let is_recent = silent(3, REPLACE_AFTER - TICK);
    let long = silent(3, REPLACE_AFTER + TICK);
    assert_eq!(with(is_recent, serving(4)).next_change(), None);
    assert_eq!(with(long.clone(), serving(4)).next_change(), vote(&[1, 2, 4]));
    assert_eq!(with(long, silent(4, LEASE)).next_change(), None, "no learner can replace it");
}

#[test]
fn starting_node_replaces_a_dead_voter_at_once() {
    let with = |third| planner(&[1, 2, 3], vec![serving(1), serving(2), third, starting(4)]);
    let waits = with(silent(3, LEASE - TICK));
    assert_eq!((waits.next_change(), waits.may_become_ready(4)), (None, false), "it may be alive");
    let replaces = with(silent(3, LEASE + TICK));
    assert_eq!((replaces.next_change(), replaces.may_become_ready(4)), (vote(&[1, 2, 4]), false));
    assert!(with(serving(3)).may_become_ready(4), "nobody is missing");
}

#[test]
fn node_at_the_address_of_a_silent_voter_replaces_it() {
    let successor = MemberHealth { address: "host:3".to_owned(), ..starting(4) };
    let members = vec![serving(1), serving(2), silent(3, CONTACT_TIMEOUT), successor.clone()];
    assert_eq!(planner(&[1, 2, 3], members.clone()).next_change(), vote(&[1, 2, 4]));
    assert_eq!(planner(&[1, 2, 4], members).next_change(), remove(&[3]));
    let behind = MemberHealth { caught_up: false, ..successor };
    let members = vec![serving(1), serving(2), silent(3, CONTACT_TIMEOUT), behind];
    assert_eq!(
        planner(&[1, 2, 3], members).next_change(),
        vote(&[1, 2]),
        "fewer, until it can vote"
    );
}

#[test]
fn voter_that_leaves_for_good_is_removed() {
    let leaving = |node| MemberHealth { leaves: true, ..serving(node) };
    let members = vec![serving(1), serving(2), leaving(3)];
    assert_eq!(planner(&[1, 2, 3], members.clone()).next_change(), vote(&[1, 2]));
    assert_eq!(planner(&[1, 2], members).next_change(), remove(&[3]));
    let starts = planner(&[1, 2], vec![serving(1), serving(2), starting(4)]);
    assert_eq!((starts.next_change(), starts.may_become_ready(4)), (vote(&[1, 2, 4]), false));
    // A leader transfers leadership before it leaves. If it is the only voter, a learner must
    // become a voter first.
    let members = vec![leaving(1), serving(2)];
    assert_eq!(planner(&[1], members.clone()).next_change(), vote(&[1, 2]));
    assert_eq!(planner(&[1, 2], members).next_change(), None);
    assert_eq!(planner(&[1], vec![leaving(1)]).next_change(), None);
}

#[test]
fn learner_that_is_silent_for_very_long_is_removed() {
    let with = |silence| {
        planner(&[1, 2, 3], vec![serving(1), serving(2), serving(3), silent(4, silence)])
            .next_change()
    };
    assert_eq!(with(REPLACE_AFTER * REMOVE_FACTOR), None);
    assert_eq!(with(REPLACE_AFTER * REMOVE_FACTOR + TICK), remove(&[4]));
}

/// How a node is restarted.
#[derive(Clone, Copy, Debug)]
struct Restart {
    keeps_disk: bool,
    /// The node knows that it loses its data, and reports this while it drains.
    says_so: bool,
    drains: bool,
    keeps_address: bool,
}

/// A cluster of processes that restart one after the other. Each restarts when the one before is
/// ready.
struct Model {
    now: Duration,
    leader: (NodeId, Duration),
    voters: BTreeSet<NodeId>,
    members: BTreeMap<NodeId, Process>,
    target: usize,
    addresses: u64,
}

#[derive(Clone, Debug)]
struct Process {
    address: String,
    started: Duration,
    ended: Option<Duration>,
    drained: bool,
    leaves: bool,
    is_ready: bool,
}

impl Model {
    fn new(nodes: u64, target: usize) -> Self {
        let members = (1..=nodes).map(|node| {
            let address = format!("host:{node}");
            let (started, ended) = (Duration::ZERO, None);
            (
                node,
                Process { address, started, ended, drained: false, leaves: false, is_ready: true },
            )
        });
        let votes = if nodes < 5 { 3 } else { target as u64 };
        let voters = (1..=votes).collect();
        let leader = (1, Duration::ZERO);
        let now = Duration::from_secs(100);
        Self { now, leader, voters, members: members.collect(), target, addresses: nodes }
    }

    fn runs(&self, node: NodeId) -> bool {
        self.members.get(&node).is_some_and(|process| process.ended.is_none())
    }

    /// Whether a majority of these voters is running.
    fn agrees(&self, voters: &BTreeSet<NodeId>) -> bool {
        voters.iter().filter(|node| self.runs(**node)).count() * 2 > voters.len()
    }

    fn planner(&self) -> VoterPlanner {
        let (me, leads_since) = self.leader;
        let seen = |(node, process): (&NodeId, &Process)| {
            let since = |at: Duration| self.now - at.max(leads_since);
            let silent = process.ended.map_or(Duration::ZERO, since);
            MemberHealth {
                drains: false,
                node: *node,
                address: process.address.clone(),
                silent,
                caught_up: process.ended.is_none() && since(process.started) > TICK,
                is_down: process.ended.is_some_and(|at| process.drained || self.now - at > LEASE),
                leaves: process.leaves,
                waiting: (!process.is_ready).then(|| since(process.started)),
            }
        };
        let (voters, members) = (self.voters.clone(), self.members.iter().map(seen).collect());
        VoterPlanner {
            me,
            voters,
            members,
            target: self.target,
            wants_two: false,
            replace_after: REPLACE_AFTER,
        }
    }

    /// Advances the time. The leader makes one change, if both the old and the new voters have a
    /// majority.
    fn tick(&mut self) {
        self.now += TICK;
        assert!(
            self.agrees(&self.voters),
            "no quorum for ever: {:?} of {:?}",
            self.voters,
            self.members
        );
        if !self.runs(self.leader.0) || !self.voters.contains(&self.leader.0) {
            let next = self.voters.iter().find(|node| self.runs(**node));
            self.leader = (*next.expect("there is a majority"), self.now);
        }
        match self.planner().next_change() {
            Some(MembershipChange::SetVoters(voters)) if self.agrees(&voters) => {
                self.voters = voters;
            }
            Some(MembershipChange::RemoveLearners(nodes)) => {
                self.members.retain(|node, _| !nodes.contains(node));
            }
            Some(MembershipChange::SetVoters(_)) | None => {}
        }
    }

    /// Stops `node`, starts it again, and returns its id once it is ready.
    fn restart(&mut self, node: NodeId, how: Restart) -> NodeId {
        let process = self.members.get_mut(&node).expect("it is a member");
        let mut next = process.clone();
        if how.says_so {
            process.leaves = true;
            for _ in 0..20 {
                if self.leader.0 == node {
                    // The node transfers leadership.
                    let other = self.voters.iter().find(|other| **other != node);
                    self.leader = other.map_or(self.leader, |other| (*other, self.now));
                }
                self.tick();
            }
            assert!(!self.voters.contains(&node), "it does not vote any more when it ends");
        }
        if let Some(process) = self.members.get_mut(&node) {
            (process.ended, process.drained) = (Some(self.now), how.drains);
        }
        let id = if how.keeps_disk { node } else { node + 10 };
        if !how.keeps_address {
            self.addresses += 1;
            next.address = format!("host:{}", self.addresses);
        }
        next.started = self.now;
        next.is_ready = false;
        self.members.insert(id, next);
        for _ in 0..600 {
            self.tick();
            if self.planner().may_become_ready(id) {
                self.members.get_mut(&id).expect("it is a member").is_ready = true;
                return id;
            }
        }
        panic!("node {id} is not ready after a minute: {:?}", self.planner());
    }
}

fn orders(nodes: Vec<NodeId>) -> Vec<Vec<NodeId>> {
    if nodes.is_empty() {
        return vec![nodes];
    }
    let mut all = Vec::new();
    for first in &nodes {
        let rest = nodes.iter().copied().filter(|node| node != first).collect();
        all.extend(orders(rest).into_iter().map(|rest| [vec![*first], rest].concat()));
    }
    all
}

#[test]
fn rolling_restart_in_any_order_leaves_a_quorum_of_living_voters() {
    let (lost, kept) = (false, true);
    let ways = [
        Restart { keeps_disk: true, says_so: false, drains: true, keeps_address: true },
        Restart { keeps_disk: true, says_so: false, drains: false, keeps_address: true },
        Restart { keeps_disk: lost, says_so: true, drains: true, keeps_address: kept },
        Restart { keeps_disk: lost, says_so: true, drains: true, keeps_address: false },
        Restart { keeps_disk: lost, says_so: false, drains: true, keeps_address: kept },
        Restart { keeps_disk: lost, says_so: false, drains: true, keeps_address: false },
        Restart { keeps_disk: lost, says_so: false, drains: false, keeps_address: kept },
        Restart { keeps_disk: lost, says_so: false, drains: false, keeps_address: false },
    ];
    for (nodes, target) in [(3, 3), (4, 3), (5, 3), (5, 5)] {
        for (order, how) in orders((1..=nodes).collect())
            .into_iter()
            .flat_map(|order| ways.map(|how| (order.clone(), how)))
        {
            let mut model = Model::new(nodes, target);
            let ids: BTreeSet<NodeId> =
                order.iter().map(|node| model.restart(*node, how)).collect();
            let voters = &model.voters;
            assert!(voters.is_subset(&ids), "{order:?} {how:?}: {voters:?} are not all of {ids:?}");
            assert_eq!(voters.len(), target.min(nodes as usize), "{order:?} {how:?}");
        }
    }
}
