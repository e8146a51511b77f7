//! Nodes leave, are removed, come back as new members, or lose their cluster.

use std::fs;
use std::time::Duration;

use super::harness::{Machines, TestNode, eventually, leader, packet};
use crate::net::Dialer;
use crate::raft::config::Durability;
use crate::raft::membership::leader::timekeeping::keep_time;
use crate::raft::{Options, RemoveError, inspect, last_entry, recover};
use crate::state::{Change, Outcome, SessionId, State};

fn session_put(session: SessionId) -> Change {
    Change::SessionPut { session, expected: 0, salt: 0, value: r#"{"a":1}"#.into() }
}

/// Restarts all nodes. Each restarts when the one before is ready.
async fn restart_all(machines: &mut Machines, nodes: &mut Vec<TestNode>, drains: bool) {
    for machine in 0..nodes.len() {
        let node = nodes.remove(0);
        if drains {
            node.raft.drain().await;
        }
        node.kill().await;
        let node = machines.start(machine).await;
        node.ready().await;
        nodes.push(node);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn state_survives_a_rolling_restart_of_nodes_without_disks() {
    for drains in [true, false] {
        let mut machines = Machines::new(3, 3).await;
        machines.tune = |options| options.raft.durability = Durability::Memory;
        let mut nodes = machines.start_all().await;
        let cluster = nodes[0].raft.cluster_id();
        let session = SessionId::random();
        nodes[0].raft.proposals().enqueue(session_put(session)).await.unwrap();
        restart_all(&mut machines, &mut nodes, drains).await;
        let ids: Vec<_> = nodes.iter().map(|node| node.raft.node_id()).collect();
        for node in &nodes {
            assert_eq!(node.raft.cluster_id(), cluster);
            assert!(node.raft.view().session(session).is_some());
            assert_eq!(node.raft.proposals().enqueue(packet("on")).await, Ok(Outcome::Applied));
            eventually("all of them vote", || {
                let voters = node.raft.voters();
                voters.len() == 3 && voters.iter().all(|voter| ids.contains(voter))
            })
            .await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn drained_node_is_declared_dead_before_its_lease_ends() {
    let mut machines = Machines::new(3, 3).await;
    // With this lease, the cluster does not notice a missing node during the test.
    machines.tune = |options| options.cluster.lease = Duration::from_secs(600);
    let mut nodes = machines.start_all().await;
    let node = nodes.pop().unwrap();
    let id = node.raft.node_id();
    node.raft.drain().await;
    nodes[0].view("it is down", |view| view.alive(id).is_none()).await;
    node.kill().await;
    let node = machines.start(2).await;
    node.ready().await;
    assert_eq!(node.raft.node_id(), id, "it keeps its id");
}

#[tokio::test(flavor = "multi_thread")]
async fn member_that_was_removed_while_it_was_away_joins_again() {
    // The leader is the only voter. On a busy machine, this short time would replace healthy ones.
    let mut machines = Machines::new(2, 1).await;
    machines.tune = |options| options.raft.replace_voter_after = Duration::from_millis(100);
    let nodes = machines.start_all().await;
    let learner = machines.start(1).await;
    learner.ready().await;
    let id = learner.raft.node_id();
    learner.kill().await;
    let is_member = || nodes[0].raft.members().iter().any(|member| member.node == id);
    eventually("it is no member", || !is_member()).await;
    let learner = machines.start(1).await;
    learner.ready().await;
    assert_eq!(learner.raft.node_id(), id);
    assert_eq!(learner.raft.proposals().enqueue(packet("back")).await, Ok(Outcome::Applied));
}

#[tokio::test(flavor = "multi_thread")]
async fn member_that_was_removed_during_its_start_joins_again() {
    let mut machines = Machines::new(4, 3).await;
    let mut nodes = machines.start_all().await;
    let learner = machines.start(3).await;
    learner.ready().await;
    let id = learner.raft.node_id();
    learner.kill().await;
    // A learner does not become ready while a voter is missing, and nobody can replace that one.
    let missing = nodes.remove((leader(&nodes).await + 1) % 3);
    let locks = nodes.iter().map(|node| node.raft.shared.leader_state.membership_change.lock());
    let locks = futures_util::future::join_all(locks).await;
    missing.kill().await;
    let learner = machines.start(3).await;
    eventually("it has a lease", || !learner.raft.lease_left().is_zero()).await;
    loop {
        let consensus = &nodes[leader(&nodes).await].raft.shared.consensus;
        let removal = openraft::ChangeMembers::RemoveNodes([id].into());
        if consensus.change_membership(removal, false).await.is_ok() {
            break;
        }
    }
    drop(locks);
    learner.ready().await;
    eventually("it votes", || nodes[0].raft.voters().contains(&id)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn operator_removes_a_voter_that_is_gone_and_it_can_come_back() {
    let mut machines = Machines::new(3, 3).await;
    let mut nodes = machines.start_all().await;
    let gone = nodes.pop().unwrap();
    let id = gone.raft.node_id();
    for node in &nodes {
        assert_eq!(node.raft.remove_member(id).await, Err(RemoveError::Alive));
    }
    gone.raft.drain().await;
    gone.kill().await;
    for node in &nodes {
        node.view("it is down", |view| view.alive(id).is_none()).await;
        node.raft.remove_member(id).await.unwrap();
        assert!(node.raft.members().iter().all(|member| member.node != id));
        assert_eq!(node.raft.voters().len(), 2);
    }
    let back = machines.start(2).await;
    back.ready().await;
    assert_eq!(back.raft.node_id(), id);
    eventually("it votes again", || nodes[0].raft.voters().len() == 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn recovered_survivor_forms_a_new_cluster_with_its_state() {
    let mut machines = Machines::new(3, 3).await;
    let nodes = machines.start_all().await;
    let before = nodes[0].raft.cluster_id();
    let session = SessionId::random();
    nodes[0].raft.proposals().enqueue(session_put(session)).await.unwrap();
    nodes[2].view("it is there", |view| view.session(session).is_some()).await;
    for node in nodes {
        node.kill().await;
    }
    let (_term, last) = last_entry(&machines.data_dir(2)).await.unwrap().unwrap();
    assert!(last >= inspect(&machines.data_dir(2)).await.unwrap().index());
    let recovered = recover(&machines.data_dir(2), |_damage| {}).await.unwrap();
    assert_eq!(recovered.sessions, 1);
    assert!(recovered.before.join("log").is_dir());
    let error = recover(&machines.data_dir(2), |_damage| {}).await.unwrap_err();
    assert!(format!("{error:?}").contains("move it away"), "{error:?}");
    let survivor = machines.start(2).await;
    survivor.ready().await;
    assert_ne!(survivor.raft.cluster_id(), before);
    let mut others = Vec::new();
    for machine in 0..2 {
        fs::remove_dir_all(machines.data_dir(machine)).unwrap();
        let node = machines.start(machine).await;
        node.ready().await;
        assert_eq!(node.raft.cluster_id(), survivor.raft.cluster_id());
        assert!(node.raft.view().session(session).is_some());
        others.push(node);
    }
    eventually("all three vote", || survivor.raft.voters().len() == 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_find_each_other_by_one_dns_name() {
    let mut machines = Machines::new(3, 3).await;
    machines.tune = |options| options.cluster.seeds = vec!["service.example:7000".to_owned()];
    let addresses: Vec<String> = machines.seeds.iter().map(ToString::to_string).collect();
    let dialer = Dialer::tcp().with_names(move |name| {
        assert_eq!(name, "service.example:7000");
        std::future::ready(Ok(addresses.clone()))
    });
    let mut nodes = Vec::new();
    for machine in 0..3 {
        nodes.push(machines.start_with(machine, dialer.clone()).await);
    }
    for node in &nodes {
        node.ready().await;
        assert_eq!(node.raft.cluster_id(), nodes[0].raft.cluster_id());
        assert_eq!(node.raft.voters().len(), 3);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_wrong_clock_does_not_change_the_cluster_time() {
    const HOUR_MS: u64 = 3_600_000;
    let set_ahead = |options: &mut Options| {
        let clock = options.name == "n1";
        options.clock = clock.then(|| -> crate::raft::Clock {
            std::sync::Arc::new(|| {
                let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
                now.unwrap().as_millis() as u64 + HOUR_MS
            })
        });
    };
    let mut machines = Machines::new(3, 3).await;
    machines.tune = set_ahead;
    let nodes = machines.start_all().await;
    eventually("all go by the clock of most", || {
        let differences = nodes.iter().map(|node| node.raft.stats().clock_difference_ms);
        let is_ahead = |ms: i64| (ms - HOUR_MS as i64).abs() < HOUR_MS as i64 / 2;
        differences.map(is_ahead).eq([false, true, false])
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_clock_of_three_voters_does_not_start_the_time_before_the_others_have_registered() {
    let mut machines = Machines::new(3, 3).await;
    for node in machines.start_all().await {
        node.kill().await;
    }
    let node = machines.start(0).await;
    eventually("it knows the voters", || node.raft.voters().len() == 3).await;
    // The first leader of a new cluster has such a state.
    keep_time(&node.raft.shared, &State::default());
    assert!(!node.raft.shared.clock.is_known());
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_time_follows_most_clocks_and_all_name_the_other_one() {
    use std::sync::atomic::{AtomicU64, Ordering};
    const HOUR_MS: u64 = 3_600_000;
    static STEP_MS: AtomicU64 = AtomicU64::new(0);
    fn now_ms() -> u64 {
        std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64
    }
    let mut machines = Machines::new(3, 3).await;
    machines.tune = |options| {
        options.cluster.lease = Duration::from_secs(3);
        let step_ms = STEP_MS.load(Ordering::Relaxed);
        options.clock = Some(std::sync::Arc::new(move || now_ms() - HOUR_MS + step_ms));
    };
    let mut nodes = machines.start_all().await;
    eventually("all know the time", || nodes.iter().all(|it| it.raft.shared.clock.is_known()))
        .await;
    STEP_MS.store(HOUR_MS, Ordering::Relaxed);
    for machine in 0..2 {
        nodes.remove(0).kill().await;
        nodes.push(machines.start(machine).await);
        nodes[2].ready().await;
    }
    for node in &nodes {
        let is_right = || node.raft.calendar()().abs_diff(now_ms()) < HOUR_MS / 2;
        eventually("the time is corrected", is_right).await;
        let names_it = || node.raft.findings().iter().any(|it| it.contains("clock of n2"));
        eventually("the wrong clock is named", names_it).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn either_node_of_two_can_stop_and_be_removed() {
    // With 1, only the leader votes.
    for (expect, is_leader_stopping) in [(2, true), (2, false), (1, true)] {
        let mut machines = Machines::new(2, expect).await;
        let mut nodes = machines.start_all().await;
        if expect == 1 {
            nodes.push(machines.start(1).await);
            nodes[1].ready().await;
        }
        let stopping = nodes.remove(leader(&nodes).await ^ usize::from(!is_leader_stopping));
        let (id, last) = (stopping.raft.node_id(), &nodes[0]);
        stopping.raft.drain().await;
        stopping.kill().await;
        last.view("it is down", |view| view.alive(id).is_none()).await;
        last.raft.remove_member(id).await.unwrap();
        assert_eq!(last.raft.proposals().enqueue(packet("on")).await, Ok(Outcome::Applied));
    }
}
