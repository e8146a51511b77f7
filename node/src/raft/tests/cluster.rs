//! Clusters form, and all nodes apply the same changes in the same order.

use std::collections::BTreeSet;

use super::harness::{
    Machines, ReceivedPackets, TEST_TIMEOUT, TestNode, eventually, leader, packet, socket_up,
};
use crate::raft::Role;
use crate::state::{Outcome, SocketId};

#[tokio::test(flavor = "multi_thread")]
async fn single_node_commits_its_changes() {
    let mut machines = Machines::new(1, 1).await;
    let nodes = machines.start_all().await;
    let outputs = ReceivedPackets::of(&nodes[0]);
    let socket = SocketId::random();
    let proposals = nodes[0].raft.proposals();
    assert_eq!(proposals.enqueue(socket_up(socket)).await, Ok(Outcome::Applied));
    assert!(nodes[0].raft.view().socket(socket).is_some());
    assert_eq!(proposals.enqueue(packet("hello")).await, Ok(Outcome::Applied));
    assert_eq!(outputs.texts(), [r#"["hello"]"#]);
}

/// A single node shares its replication rounds with nobody, so it does not wait for other
/// proposals.
#[tokio::test(flavor = "multi_thread")]
async fn single_node_does_not_wait_for_the_next_replication_round() {
    let mut machines = Machines::new(1, 1).await;
    machines.tune = |options| {
        options.raft.gather_interval = TEST_TIMEOUT;
        options.raft.heartbeat_interval = TEST_TIMEOUT;
        options.raft.election_timeout_min = TEST_TIMEOUT * 2;
        options.raft.election_timeout_max = TEST_TIMEOUT * 3;
        options.raft.propose_timeout = TEST_TIMEOUT;
    };
    let nodes = machines.start_all().await;
    let _deliveries = ReceivedPackets::of(&nodes[0]);
    for _ in 0..3 {
        let agreed = nodes[0].raft.proposals().enqueue(packet("at once")).await;
        assert_eq!(agreed, Ok(Outcome::Applied));
    }
}

/// The ids of the clusters to which the nodes belong.
fn clusters(nodes: &[TestNode]) -> BTreeSet<Option<u64>> {
    nodes.iter().map(|node| node.raft.cluster_id()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_form_one_cluster_in_any_order() {
    for order in [[0, 1, 2], [2, 1, 0], [1, 2, 0]] {
        let mut machines = Machines::new(3, 3).await;
        let mut nodes = Vec::new();
        for machine in order {
            nodes.push(machines.start(machine).await);
        }
        for node in &nodes {
            node.ready().await;
        }
        assert_eq!(clusters(&nodes).len(), 1);
        for node in &nodes {
            let stats = node.raft.stats();
            assert_eq!((stats.voters, stats.learners), (3, 0));
            assert_eq!(stats.namesakes, 0);
        }
        let has_roles = || {
            let roles = nodes.iter().map(|node| node.raft.stats().role);
            let leaders = roles.clone().filter(|role| *role == Some(Role::Leader)).count();
            let followers = roles.filter(|role| *role == Some(Role::Follower)).count();
            (leaders, followers) == (1, 2)
        };
        eventually("one leads and two follow", has_roles).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_of_any_node_are_seen_by_all_in_one_order() {
    let mut machines = Machines::new(3, 3).await;
    let nodes = machines.start_all().await;
    let outputs: Vec<_> = nodes.iter().map(ReceivedPackets::of).collect();
    let socket = SocketId::random();
    assert_eq!(nodes[0].raft.proposals().enqueue(socket_up(socket)).await, Ok(Outcome::Applied));
    for node in &nodes {
        node.view("the socket is known", |view| view.socket(socket).is_some()).await;
    }
    let mut receipts = Vec::new();
    for round in 0..200 {
        for (at, node) in nodes.iter().enumerate() {
            receipts.push(node.raft.proposals().enqueue(packet(&format!("{at}-{round}"))));
        }
    }
    for receipt in receipts {
        assert_eq!(receipt.await, Ok(Outcome::Applied));
    }
    for delivered in &outputs {
        eventually("all packets are there", || delivered.texts().len() == 600).await;
    }
    let order = outputs[0].texts();
    assert!(outputs.iter().all(|delivered| delivered.texts() == order));
    let positions = outputs[0].positions();
    assert!(positions.is_sorted_by(|earlier, later| earlier < later));
    assert!(outputs.iter().all(|delivered| delivered.positions() == positions));
    for at in 0..3 {
        let own = order.iter().filter(|text| text.starts_with(&format!("[\"{at}-")));
        let wanted = (0..200).map(|round| format!("[\"{at}-{round}\"]"));
        assert!(own.cloned().eq(wanted), "packets of node {at} are out of order");
    }
    leader(&nodes).await;
}
