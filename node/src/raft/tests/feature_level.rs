//! Clusters of nodes with different versions. A node that agrees only to level 1 stands for one of
//! the first release. The settings refuse that value, but raft's options take it.

use bytes::Bytes;
use flotilla_proto::raft as proto;
use futures_util::FutureExt;
use openraft::EntryPayload;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::TypeConfigExt;
use proto::raft_client::RaftClient;
use tonic::Code;

use super::harness::{Machines, eventually, packet, start_raft};
use crate::raft::base::types::{EncodedProposal, Entry, LogId, TypeConfig};
use crate::raft::config::Durability;
use crate::raft::network::client_pool::FEATURE_LEVEL_KEY;
use crate::raft::storage::log::LogStore;
use crate::raft::{Status, membership};
use crate::state::{Change, FeatureLevel, Outcome};
use crate::util::errors::ErrorKind;

#[tokio::test(flavor = "multi_thread")]
async fn node_of_a_new_cluster_has_all_features_when_it_is_ready() {
    for size in [1, 3] {
        let mut machines = Machines::new(size, size).await;
        let mut nodes = Vec::new();
        for machine in 0..size {
            nodes.push(machines.start(machine).await);
        }
        let checks = nodes.iter().map(async |node| {
            node.ready().await;
            assert_eq!(node.raft.feature_level(), FeatureLevel::LATEST);
        });
        futures_util::future::join_all(checks).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_node_is_ready_until_the_live_members_agree_to_the_floor() {
    let mut machines = Machines::new(3, 3).await;
    machines.tune = |options| {
        options.cluster.max_feature_level = Some(1);
        options.version = "0.1.0".to_owned();
    };
    let mut nodes = Vec::new();
    for machine in 0..3 {
        nodes.push(machines.start(machine).await);
    }
    // A member that has not registered yet would count as down.
    eventually("all have registered", || nodes.iter().all(|it| it.raft.incarnation().is_some()))
        .await;
    machines.tune = |_| {};
    for machine in 0..2 {
        nodes.remove(machine).kill().await;
        nodes.insert(machine, machines.start(machine).await);
    }
    let levels = |node: &super::harness::TestNode| {
        let stats = node.raft.stats();
        (stats.feature_level, stats.known_feature_level)
    };
    let expected = "the cluster has feature level 1, below 11; upgrade these members: n2";
    eventually("the old member is named", || {
        nodes[..2].iter().all(|node| node.raft.obstacle().as_deref() == Some(expected))
    })
    .await;
    assert_eq!(levels(&nodes[0]), (1, FeatureLevel::LATEST.number()));
    assert_eq!(nodes[0].raft.current_status(), Status::Starting);
    for change in [packet("early"), Change::NextSlice { budget: 1 }] {
        assert_eq!(nodes[0].raft.proposals().enqueue(change).await, Err(ErrorKind::NoQuorum));
    }

    // A member that is down does not keep the others below the floor.
    nodes.pop().unwrap().kill().await;
    nodes[0].ready().await;
    assert_eq!(nodes[0].raft.feature_level(), FeatureLevel::FLOOR);
    assert_eq!(nodes[0].raft.proposals().enqueue(packet("goes on")).await, Ok(Outcome::Applied));

    nodes.push(machines.start(2).await);
    nodes[2].ready().await;
    let latest = FeatureLevel::LATEST.number();
    eventually("all have the new level", || {
        nodes.iter().all(|node| levels(node) == (latest, latest))
    })
    .await;

    // The level is in the log, so a node that restarts learns it from there.
    nodes.pop().unwrap().kill().await;
    let back = machines.start(2).await;
    back.ready().await;
    assert_eq!(levels(&back), (latest, latest));
}

#[tokio::test(flavor = "multi_thread")]
async fn call_with_an_unknown_feature_level_is_refused() {
    let mut machines = Machines::new(1, 1).await;
    let nodes = machines.start_all().await;
    let address = format!("http://{}", machines.seeds[0]);
    let mut client = RaftClient::connect(address).await.unwrap();
    let later = FeatureLevel::LATEST.number() + 1;
    let mut request = tonic::Request::new(proto::RenewRequest::default());
    request.metadata_mut().insert(FEATURE_LEVEL_KEY, later.into());
    let refused = client.renew(request).await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert!(refused.message().contains(&format!("has feature level {later}")), "{refused}");
    drop(nodes);
}

#[tokio::test(flavor = "multi_thread")]
async fn node_that_does_not_know_the_feature_level_cannot_join() {
    let mut machines = Machines::new(2, 1).await;
    let nodes = machines.start_all().await;
    let address = format!("http://{}", machines.seeds[0]);
    let mut client = RaftClient::connect(address).await.unwrap();
    let (node, name, address) = (7, "old".to_owned(), machines.seeds[1].to_string());
    let member = Some(proto::Member { node, name, address });
    let mut request = tonic::Request::new(proto::JoinRequest { member, feature_level: 0 });
    let cluster = nodes[0].raft.cluster_id().unwrap();
    request.metadata_mut().insert("flotilla-cluster", cluster.into());
    request.metadata_mut().insert("flotilla-to", nodes[0].raft.node_id().into());
    let reply = client.join(request).await.unwrap().into_inner();
    assert!(!reply.accepted);
    assert_eq!(reply.needs_feature_level, FeatureLevel::LATEST.number());
    assert_eq!(nodes[0].raft.stats().learners, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn old_node_is_refused_if_the_level_rises_while_its_join_waits() {
    let mut machines = Machines::new(2, 1).await;
    // The test raises the level itself.
    machines.tune = |options| options.cluster.max_feature_level = Some(1);
    let nodes = [machines.start(0).await];
    let shared = &nodes[0].raft.shared;
    eventually("the queue is open", || shared.has_lease() && !shared.proposals.is_fenced()).await;
    let address = machines.seeds[1].to_string();
    let member = Some(proto::Member { node: 7, name: "old".to_owned(), address });
    let request = proto::JoinRequest { member, feature_level: 0 };

    let other_change = shared.leader_state.membership_change.lock().await;
    let mut join = Box::pin(membership::join(shared, request));
    assert!(join.as_mut().now_or_never().is_none());
    let level = FeatureLevel::LATEST;
    shared.proposals.enqueue(Change::RaiseFeatureLevel { level }).await.unwrap();
    nodes[0].view("the level is raised", |state| state.feature_level() == level).await;
    drop(other_change);

    let reply = join.await.unwrap();
    assert_eq!((reply.accepted, reply.needs_feature_level), (false, level.number()));
}

/// This happens if an older version starts with the data of a newer one.
#[tokio::test(flavor = "multi_thread")]
async fn log_with_an_unknown_change_ends_the_node_and_names_the_reason() {
    let mut machines = Machines::new(1, 1).await;
    machines.start_all().await.remove(0).kill().await;
    let options = machines.options(0, crate::net::Dialer::tcp());
    let mut log = LogStore::open(&options.data_dir.join("log"), Durability::Os).unwrap();
    // An encoded `Proposal` whose field `changes` has one empty change of kind 99.
    let unknown = Bytes::from_static(&[0x2a, 0x03, 0x9a, 0x06, 0x00]);
    let log_id = LogId::new_term_index(1, log.last_index().unwrap() + 1);
    let (sender, written) = TypeConfig::oneshot();
    let entry = Entry { log_id, payload: EntryPayload::Normal(EncodedProposal(unknown)) };
    log.append([entry], IOFlushed::signal(sender)).await.unwrap();
    written.await.unwrap().unwrap();
    drop(log);

    let reason = match start_raft(options).await {
        Ok(raft) => raft.failed().await,
        Err(error) => error.to_string(),
    };
    assert!(reason.contains("change 99 is not known to this version"), "{reason}");
}
