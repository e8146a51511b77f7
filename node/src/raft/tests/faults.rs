//! Nodes die, drain or lose their connections, and the cluster goes on.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::Instant;

use super::harness::{
    Machines, ReceivedPackets, TEST_TIMEOUT, TestNode, eventually, leader, packet, socket_up,
};
use super::links::Links;
use crate::raft::Status;
use crate::raft::proposals::leader_client::{KnownLeader, LeaderClient, Propose};
use crate::state::{Change, NodeStatus, Outcome, SocketId};
use crate::util::errors::ErrorKind;

async fn start_linked(links: &Links, machines: &mut Machines) -> Vec<TestNode> {
    let mut nodes = Vec::new();
    for machine in 0..machines.expect {
        let dialer = links.dialer(machines.seeds[machine]);
        nodes.push(machines.start_with(machine, dialer).await);
    }
    for node in &nodes {
        node.ready().await;
    }
    nodes
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_node_is_declared_down_and_its_sockets_are_removed() {
    let mut machines = Machines::new(3, 3).await;
    let mut nodes = machines.start_all().await;
    let socket = SocketId::random();
    let victim = (leader(&nodes).await + 1) % 3;
    nodes[victim].raft.proposals().enqueue(socket_up(socket)).await.unwrap();
    let victim = nodes.remove(victim);
    let id = victim.raft.node_id();
    let killed = Instant::now();
    victim.kill().await;
    for node in &nodes {
        node.view("the socket is gone", |view| view.socket(socket).is_none()).await;
        assert_eq!(node.raft.view().node(id).unwrap().status, NodeStatus::Down);
    }
    assert!(killed.elapsed() >= Duration::from_secs(2), "before its lease was over");
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_leader_is_replaced_and_declared_down() {
    let mut machines = Machines::new(3, 3).await;
    let mut nodes = machines.start_all().await;
    let at = leader(&nodes).await;
    let victim = nodes.remove(at);
    let outputs: Vec<_> = nodes.iter().map(ReceivedPackets::of).collect();
    let id = victim.raft.node_id();
    let flow = async {
        for round in 0..300 {
            for (at, node) in nodes.iter().enumerate() {
                let sent = node.raft.proposals().enqueue(packet(&format!("{at}-{round}")));
                assert_eq!(sent.await, Ok(Outcome::Applied));
            }
        }
    };
    tokio::join!(flow, victim.kill());
    for delivered in &outputs {
        eventually("all packets are there", || delivered.texts().len() >= 600).await;
    }
    let order = outputs[0].texts();
    assert_eq!(order.len(), 600, "none is doubled");
    assert_eq!(order.iter().collect::<BTreeSet<_>>().len(), 600);
    assert_eq!(outputs[1].texts(), order);
    nodes[0].view("the leader is down", |view| view.alive(id).is_none()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn packet_is_delivered_once_if_the_reply_to_its_proposal_is_lost() {
    let links = Links::default();
    let mut machines = Machines::new(3, 3).await;
    let nodes = start_linked(&links, &mut machines).await;
    let lead = leader(&nodes).await;
    let follower = (lead + 1) % 3;
    let outputs: Vec<_> = nodes.iter().map(ReceivedPackets::of).collect();
    let (from, to) = (machines.seeds[follower], machines.seeds[lead]);
    for round in 0..200 {
        let sent = nodes[follower].raft.proposals().enqueue(packet(&round.to_string()));
        // Cut the connection while the answer is on its way, each time at another moment.
        for _ in 0..round % 20 {
            tokio::task::yield_now().await;
        }
        links.cut(from, to);
        tokio::task::yield_now().await;
        links.heal();
        assert_eq!(sent.await, Ok(Outcome::Applied));
    }
    let wanted: Vec<_> = (0..200).map(|round| format!("[\"{round}\"]")).collect();
    for delivered in &outputs {
        eventually("all packets are there", || delivered.texts().len() >= 200).await;
        assert_eq!(delivered.texts(), wanted);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn isolated_node_fences_itself_and_returns_as_a_new_incarnation() {
    let links = Links::default();
    let mut machines = Machines::new(3, 3).await;
    machines.tune = |options| options.cluster.lease = Duration::from_secs(5);
    let nodes = start_linked(&links, &mut machines).await;
    let leading = leader(&nodes).await;
    for victim in [leading, (leading + 1) % 3] {
        let node = &nodes[victim];
        let socket = SocketId::random();
        node.raft.proposals().enqueue(socket_up(socket)).await.unwrap();
        let before = node.raft.incarnation().unwrap();
        links.isolate(machines.seeds[victim], &machines.seeds);
        node.status(Status::Fenced).await;
        assert!(!node.raft.is_fresh());
        let refused = node.raft.proposals().enqueue(packet("lost")).await;
        assert_eq!(refused, Err(ErrorKind::NoQuorum));
        let other = &nodes[(victim + 1) % 3];
        other.ready().await;
        other.view("the socket is gone", |view| view.socket(socket).is_none()).await;
        let elsewhere = other.raft.proposals().enqueue(packet("goes on")).await;
        assert_eq!(elsewhere, Ok(Outcome::Applied));
        links.heal();
        eventually("there is a new incarnation", || {
            node.raft.incarnation().is_some_and(|incarnation| incarnation > before)
        })
        .await;
        node.ready().await;
        assert_eq!(node.raft.proposals().enqueue(packet("back")).await, Ok(Outcome::Applied));
        assert!(node.raft.view().socket(socket).is_none());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn short_network_failure_does_not_end_an_incarnation() {
    let links = Links::default();
    let mut machines = Machines::new(3, 3).await;
    let nodes = start_linked(&links, &mut machines).await;
    let victim = (leader(&nodes).await + 1) % 3;
    let before = nodes[victim].raft.incarnation();
    links.isolate(machines.seeds[victim], &machines.seeds);
    let sent = nodes[victim].raft.proposals().enqueue(packet("waits"));
    eventually("connections broke and were refused", || links.failures() > 20).await;
    links.heal();
    assert_eq!(sent.await, Ok(Outcome::Applied));
    assert_eq!(nodes[victim].raft.incarnation(), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn proposals_fail_without_a_quorum() {
    let mut machines = Machines::new(3, 3).await;
    let mut nodes = machines.start_all().await;
    let survivor = nodes.remove(0);
    for node in nodes {
        node.kill().await;
    }
    let answer = survivor.raft.proposals().enqueue(packet("nobody agrees")).await;
    assert!(matches!(answer, Err(ErrorKind::NoQuorum | ErrorKind::Timeout)), "{answer:?}");
    survivor.status(Status::Fenced).await;
    let answer = survivor.raft.proposals().enqueue(packet("still nobody")).await;
    assert_eq!(answer, Err(ErrorKind::NoQuorum));
}

#[tokio::test(flavor = "multi_thread")]
async fn draining_leader_transfers_leadership_and_loses_no_change() {
    let mut machines = Machines::new(3, 3).await;
    let mut nodes = machines.start_all().await;
    let at = leader(&nodes).await;
    let leaving = nodes.remove(at);
    let outputs = ReceivedPackets::of(&nodes[0]);
    let receipts: Vec<_> = (0..500)
        .map(|round| leaving.raft.proposals().enqueue(packet(&round.to_string())))
        .collect();
    leaving.raft.announce_drain().await;
    let id = leaving.raft.node_id();
    nodes[0]
        .view("it is draining", |view| {
            view.node(id).is_some_and(|row| row.status == NodeStatus::Draining)
        })
        .await;
    leaving.raft.drain().await;
    for receipt in receipts {
        assert_eq!(receipt.await, Ok(Outcome::Applied));
    }
    assert_eq!(leaving.raft.proposals().enqueue(packet("late")).await, Err(ErrorKind::Draining));
    assert!(!leaving.raft.stats().is_leader, "it has handed over");
    leader(&nodes).await;
    leaving.kill().await;
    eventually("all packets are there", || outputs.texts().len() == 500).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_drain_together_do_not_wait_for_each_other() {
    let mut machines = Machines::new(3, 3).await;
    // With this timeout, a node that waits for a reply that cannot come exceeds the limit of this
    // test.
    machines.tune = |options| options.raft.propose_timeout = TEST_TIMEOUT * 2;
    let nodes = machines.start_all().await;
    let receipts: Vec<_> =
        nodes.iter().map(|node| node.raft.proposals().enqueue(packet("a"))).collect();
    for receipt in receipts {
        assert_eq!(receipt.await, Ok(Outcome::Applied));
    }
    let ends = nodes.into_iter().map(|node| async move {
        node.raft.drain().await;
        // After the drain, a proposal is refused at once.
        let late = node.raft.proposals().enqueue(packet("late")).await;
        node.kill().await;
        late
    });
    let drained = tokio::time::timeout(TEST_TIMEOUT, futures_util::future::join_all(ends)).await;
    assert!(drained.unwrap().iter().all(|late| *late == Err(ErrorKind::Draining)));
}

#[tokio::test(flavor = "multi_thread")]
async fn draining_leader_does_not_transfer_leadership_to_a_dead_node() {
    let mut machines = Machines::new(3, 3).await;
    machines.tune = |options| options.raft.propose_timeout = TEST_TIMEOUT * 2;
    let mut nodes = machines.start_all().await;
    let at = leader(&nodes).await;
    let leaving = nodes.remove(at);
    nodes.remove(0).kill().await;
    leaving.raft.drain().await;
    let stays = nodes[0].raft.node_id();
    eventually("the other leads", || leaving.raft.leader() == Some(stays)).await;
    leaving.kill().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_does_not_campaign_while_it_waits_for_a_successor() {
    let mut nodes = Machines::new(3, 3).await.start_all().await;
    let at = leader(&nodes).await;
    let leaving = nodes.remove(at);
    for node in &nodes {
        node.raft.shared.consensus.runtime_config().elect(false);
    }
    let dead = nodes.remove(0);
    let target = dead.raft.node_id();
    dead.kill().await;
    let term = leaving.raft.stats().term;
    tokio::select! {
        biased;
        () = leaving.raft.hand_over(target) => {}
        () = eventually("a campaign", || leaving.raft.stats().term > term) => panic!("it campaigns"),
    }
    eventually("it campaigns afterwards", || leaving.raft.stats().term > term).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_whose_consensus_has_ended_reports_it_and_drains_at_once() {
    let mut machines = Machines::new(1, 1).await;
    machines.tune = |options| {
        options.raft.propose_timeout = TEST_TIMEOUT * 2;
        // A node whose lease has ended refuses the change with `NoQuorum`.
        options.cluster.lease = Duration::from_secs(600);
    };
    let node = machines.start_all().await.remove(0);
    // The change would wait behind any other proposal, such as this one.
    let (proposals, any) = (node.raft.proposals(), Change::NodeDraining);
    eventually("nothing is in flight", || proposals.is_idle_and_accepts(&any)).await;
    node.raft.shared.consensus.shutdown().await.unwrap();
    let reason = tokio::time::timeout(TEST_TIMEOUT, node.raft.failed()).await.unwrap();
    assert!(!reason.is_empty());
    eventually("nobody leads", || node.raft.leader().is_none()).await;
    let open = proposals.enqueue(packet("in vain"));
    // A change that is still queued at the end gets `Draining` instead.
    eventually("the change is in flight", || proposals.queued().0 == 0).await;
    tokio::time::timeout(TEST_TIMEOUT, node.raft.drain()).await.unwrap();
    node.kill().await;
    assert_eq!(open.await, Err(ErrorKind::Timeout));
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_proposal_without_a_leader_pauses_before_it_returns() {
    let mut machines = Machines::new(1, 1).await;
    let node = machines.start_all().await.remove(0);
    let shared = &node.raft.shared;
    shared.consensus.shutdown().await.unwrap();
    let own =
        KnownLeader { leader: Some((shared.me, shared.member.clone())), ..KnownLeader::default() };
    for lead in [KnownLeader::default(), own] {
        let (_, closed) = watch::channel(lead);
        let (client_pool, consensus) = (shared.client_pool.clone(), shared.consensus.clone());
        let mut proposer = LeaderClient::new(client_pool, consensus, closed);
        // The first attempt may still see the leader from before the end.
        for _ in 0..2 {
            let began = Instant::now();
            let attempt = proposer.propose(Bytes::new(), 0, false, began + TEST_TIMEOUT).await;
            assert!(attempt.is_err());
            let pause = began.elapsed();
            assert!(pause >= Duration::from_millis(10), "{pause:?}");
        }
    }
    node.kill().await;
}
