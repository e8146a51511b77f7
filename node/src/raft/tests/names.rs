//! Nodes with the same name can join, and each reports the other.

use std::fs;
use std::time::Duration;

use super::harness::{Machines, eventually};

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
