//! Operators mix up names, seeds or data directories, and the nodes say what is wrong.

use std::fs;
use std::path::Path;
use std::time::Duration;

use flotilla_proto::raft as proto;

use super::harness::{Machines, TEST_TIMEOUT, TestNode, eventually, leader, packet, start_raft};
use super::links::Links;
use crate::net::Dialer;
use crate::raft::{RaftStartError, Status, membership, recover};
use crate::state::{FeatureLevel, Outcome};

async fn reports(node: &TestNode, text: &str) {
    eventually(text, || node.raft.findings().iter().any(|finding| finding.contains(text))).await;
}

async fn is_kept_out(node: &TestNode, text: &str) {
    eventually(text, || node.raft.obstacle().is_some_and(|cause| cause.contains(text))).await;
    assert_ne!(*node.raft.status().borrow(), Status::Ready);
}

fn copy_directory(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        if entry.path().is_dir() {
            copy_directory(&entry.path(), &to.join(entry.file_name()));
        } else {
            fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn two_nodes_with_one_name_join_and_both_report_it() {
    let mut machines = Machines::new(4, 3).await;
    machines.tune = |options| {
        if options.name == "n3" {
            options.name = "n0".to_owned();
        }
    };
    let mut nodes = machines.start_all().await;
    let duplicate = machines.start(3).await;
    duplicate.ready().await;
    nodes.push(duplicate);
    eventually("both know of one another", || {
        nodes.iter().map(|node| node.raft.stats().namesakes).eq([1, 0, 0, 1])
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_that_lost_its_disk_comes_back_under_its_name_and_address() {
    let mut machines = Machines::new(3, 3).await;
    machines.tune = |options| options.cluster.lease = Duration::from_secs(1);
    let mut nodes = machines.start_all().await;
    let lost = nodes.remove(2);
    let before = lost.raft.node_id();
    lost.kill().await;
    fs::remove_dir_all(machines.data_dir(2)).unwrap();
    let back = machines.start(2).await;
    back.ready().await;
    assert_ne!(back.raft.node_id(), before);
    eventually("its old incarnation is dead", || back.raft.stats().namesakes == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn first_node_without_its_data_joins_again_or_says_that_there_are_two_clusters() {
    let mut machines = Machines::new(3, 1).await;
    machines.tune = |options| {
        options.cluster.lease = Duration::from_secs(3);
        // The connections to a node end with its threads.
        options.raft.threads = Some(1);
    };
    let links = Links::default();
    let mut nodes = Vec::new();
    for machine in 0..3 {
        nodes.push(machines.start_with(machine, links.dialer(machines.seeds[machine])).await);
        nodes[machine].ready().await;
    }
    eventually("all vote", || nodes.iter().all(|node| node.raft.voters().len() == 3)).await;
    // This is committed after the change of the voters.
    nodes[1].raft.proposals().enqueue(packet("three")).await.unwrap();

    links.isolate(machines.seeds[0], &machines.seeds);
    nodes.remove(0).kill().await;
    fs::remove_dir_all(machines.data_dir(0)).unwrap();
    let alone = machines.start(0).await;
    alone.ready().await;
    links.heal();
    alone.status(Status::Fenced).await;
    is_kept_out(&alone, "n0 has founded a second cluster").await;
    for node in &nodes {
        reports(node, "there are two clusters").await;
    }

    alone.kill().await;
    fs::remove_dir_all(machines.data_dir(0)).unwrap();
    // It waits for a call as long as it may, because the machine may be busy.
    machines.tune = |options| options.cluster.lease = Duration::from_secs(12);
    let back = machines.start(0).await;
    back.ready().await;
    assert_eq!(back.raft.cluster_id(), nodes[0].raft.cluster_id());
}

#[tokio::test(flavor = "multi_thread")]
async fn node_with_a_dns_seed_and_no_number_of_founders_joins_but_forms_no_cluster() {
    let mut machines = Machines::new(3, 1).await;
    let member = machines.start_all().await.remove(0);
    // The system's resolver reads this name as 127.0.0.1, without asking a server.
    let names: Vec<_> = machines.seeds.iter().map(|it| format!("127.1:{}", it.port())).collect();
    let mut start = async |machine, seed: &String| {
        let mut options = machines.options(machine, Dialer::tcp());
        options.cluster.seeds = vec![seed.clone()];
        options.cluster.bootstrap_expect = 0;
        TestNode::start(options, machines.listener(machine).await).await
    };
    let (joining, alone) = (start(1, &names[0]).await, start(2, &names[2]).await);
    joining.ready().await;
    assert_eq!(joining.raft.cluster_id(), member.raft.cluster_id());
    let reason = tokio::time::timeout(TEST_TIMEOUT, alone.raft.failed()).await.unwrap();
    assert!(reason.contains("cluster.bootstrap_expect is not set"), "{reason}");
}

#[tokio::test(flavor = "multi_thread")]
async fn seeds_of_two_clusters_are_reported_by_an_empty_node_and_by_both_clusters() {
    let mut machines = Machines::new(3, 1).await;
    let seeds: Vec<String> = machines.seeds[..2].iter().map(ToString::to_string).collect();
    let mut start = async |machine, seeds: &[String]| {
        let mut options = machines.options(machine, Dialer::tcp());
        options.cluster.seeds = seeds.to_vec();
        TestNode::start(options, machines.listener(machine).await).await
    };
    let (one, other) = (start(0, &[]).await, start(1, &[]).await);
    one.ready().await;
    other.ready().await;
    let empty = start(2, &seeds).await;
    is_kept_out(&empty, "belong to two clusters").await;
    assert_eq!(empty.raft.cluster_id(), None);

    other.kill().await;
    let other = start(1, &seeds).await;
    for node in [&one, &other] {
        reports(node, "there are two clusters").await;
        node.ready().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_of_a_data_directory_stays_out_beside_its_original_and_in_its_place() {
    let mut machines = Machines::new(4, 3).await;
    let mut nodes = machines.start_all().await;
    let machine = (leader(&nodes).await + 1) % 3;
    nodes.remove(machine).kill().await;
    copy_directory(&machines.data_dir(machine), &machines.data_dir(3));
    let original = machines.start(machine).await;
    original.ready().await;
    let incarnation = original.raft.incarnation();

    let copy = machines.start(3).await;
    is_kept_out(&copy, &format!("the data_dir of n3 is a copy of the data_dir of n{machine}"))
        .await;
    reports(&nodes[0], "is a copy").await;
    assert_eq!(original.raft.proposals().enqueue(packet("on")).await, Ok(Outcome::Applied));
    assert_eq!(original.raft.incarnation(), incarnation);
    assert!(nodes[0].raft.members().iter().all(|member| member.name != "n3"));
    nodes[0].view("it has the packet", |view| view.index() >= original.raft.applied_index()).await;

    copy.kill().await;
    original.kill().await;
    fs::remove_dir_all(machines.data_dir(machine)).unwrap();
    fs::rename(machines.data_dir(3), machines.data_dir(machine)).unwrap();
    let restored = machines.start(machine).await;
    is_kept_out(&restored, "has lost entries").await;
    reports(&nodes[1], "has lost entries").await;
}

/// A clone makes these calls if it cannot reach its original, or runs a version without the check.
#[tokio::test(flavor = "multi_thread")]
async fn clone_gets_the_address_of_no_member_that_responds() {
    let mut machines = Machines::new(4, 3).await;
    let nodes = machines.start_all().await;
    let leading = leader(&nodes).await;
    let address = machines.seeds[3].to_string();
    let clone_of = |machine: usize| {
        let (node, name) = (nodes[machine].raft.node_id(), format!("clone{machine}"));
        Some(proto::Member { node, name, address: address.clone() })
    };
    let (follower, witness) = ((leading + 1) % 3, &nodes[(leading + 2) % 3]);

    let request = proto::MeetRequest { from: clone_of(leading), ..Default::default() };
    membership::meet(&witness.raft.shared, request).await;
    reports(witness, &format!("clone{leading} is a copy of the data_dir of n{leading}")).await;
    assert!(!witness.raft.shared.client_pool.has_learned(nodes[leading].raft.node_id(), &address));

    let shared = &nodes[leading].raft.shared;
    for (machine, text) in [(follower, "is a copy of"), (leading, "have the same id")] {
        let feature_level = FeatureLevel::LATEST.number();
        let request = proto::JoinRequest { member: clone_of(machine), feature_level };
        assert!(!membership::join(shared, request).await.unwrap().accepted);
        assert!(!shared.client_pool.has_learned(nodes[machine].raft.node_id(), &address));
        reports(&nodes[machine], text).await;
    }
    assert!(shared.members().values().all(|member| member.address != address));
}

#[tokio::test(flavor = "multi_thread")]
async fn single_node_with_a_shortened_log_starts_only_after_a_recovery() {
    let mut machines = Machines::new(1, 1).await;
    let node = machines.start_all().await.remove(0);
    for round in 0..20 {
        node.raft.proposals().enqueue(packet(&round.to_string())).await.unwrap();
    }
    node.kill().await;
    let files = fs::read_dir(machines.data_dir(0).join("log")).unwrap();
    let mut files = files.map(|file| file.unwrap().path());
    let file = files.find(|path| path.extension().is_some_and(|name| name == "wal")).unwrap();
    let file = fs::OpenOptions::new().write(true).open(file).unwrap();
    file.set_len(file.metadata().unwrap().len() - 200).unwrap();
    let error = start_raft(machines.options(0, Dialer::tcp())).await.unwrap_err();
    assert!(matches!(error, RaftStartError::Damaged { .. }), "{error:?}");
    recover(&machines.data_dir(0), |_damage| {}).await.unwrap();
    machines.start_all().await.remove(0).kill().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_stops_if_the_others_have_lost_entries_that_it_has_applied() {
    let mut machines = Machines::new(4, 3).await;
    let mut nodes = machines.start_all().await;
    nodes.remove(2).kill().await;
    copy_directory(&machines.data_dir(1), &machines.data_dir(3));
    for round in 0..60 {
        nodes[0].raft.proposals().enqueue(packet(&round.to_string())).await.unwrap();
    }
    let old_term = nodes[0].raft.stats().term;
    for node in nodes {
        node.kill().await;
    }
    // The disk of machine 1 loses these entries, and its marks.
    let log = |machine| machines.data_dir(machine).join("log");
    fs::remove_dir_all(machines.data_dir(1).join("log")).unwrap();
    fs::rename(log(3), log(1)).unwrap();
    for mark in ["log-end", "vote-term"] {
        fs::remove_file(machines.data_dir(1).join(mark)).unwrap();
    }
    let others = loop {
        let others = [machines.start(1).await, machines.start(2).await];
        others[0].ready().await;
        if others[0].raft.stats().term > old_term {
            break others;
        }
        for node in others {
            node.kill().await;
        }
    };

    let witness = machines.start(0).await;
    let reason = tokio::time::timeout(TEST_TIMEOUT, witness.raft.failed()).await.unwrap();
    assert!(reason.contains("n0 is damaged") && reason.contains("have lost"), "{reason}");
    assert_eq!(others[0].raft.proposals().enqueue(packet("on")).await, Ok(Outcome::Applied));
}

#[tokio::test(flavor = "multi_thread")]
async fn saved_vote_never_counts_as_a_torn_write() {
    let mut machines = Machines::new(1, 1).await;
    machines.start_all().await.remove(0).kill().await;
    let data_dir = machines.data_dir(0);
    let files = fs::read_dir(data_dir.join("log")).unwrap().map(|file| file.unwrap().path());
    let file = files.filter(|path| path.extension().is_some_and(|it| it == "wal")).max().unwrap();
    let before = fs::metadata(&file).unwrap().len() as usize;
    let log_end = fs::read(data_dir.join("log-end")).unwrap();
    machines.start_all().await.remove(0).kill().await;
    // As without a quorum, this mark has stood still since before the vote.
    fs::write(data_dir.join("log-end"), log_end).unwrap();
    let mut bytes = fs::read(&file).unwrap();
    bytes[before..].fill(0);
    for damaged in [&bytes[..], &bytes[..before]] {
        fs::write(&file, damaged).unwrap();
        let error = start_raft(machines.options(0, Dialer::tcp())).await.unwrap_err();
        assert!(matches!(error, RaftStartError::Damaged { .. }), "{error:?}");
        assert_eq!(fs::read(&file).unwrap(), damaged);
    }
}
