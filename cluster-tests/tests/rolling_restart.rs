//! Tests that a cluster survives a rolling restart, whether or not the nodes keep their data. Each
//! node restarts when `/readyz` of the previous one returns 200.

use cluster_tests::cluster::Cluster;
use cluster_tests::traffic;
use serde_json::{Value, json};

/// What happens to a node's data when its process ends.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Disk {
    Kept,
    Lost,
}

/// With the durability `memory`, a node loses its log at each restart.
#[tokio::test]
async fn nodes_in_memory_are_restarted_one_after_the_other() {
    restart_all(Cluster::builder(3).durability("memory").start().await, Disk::Kept, true).await;
}

/// Simulates containers without volumes.
#[tokio::test]
async fn nodes_that_lose_their_disks_are_restarted_one_after_the_other() {
    restart_all(Cluster::start(3).await, Disk::Lost, true).await;
}

/// Simulates the replacement of machines.
#[tokio::test]
async fn nodes_that_are_killed_and_lose_their_disks_are_replaced_one_after_the_other() {
    restart_all(Cluster::start(3).await, Disk::Lost, false).await;
}

async fn restart_all(mut cluster: Cluster, disk: Disk, in_good_order: bool) {
    let writer = cluster.client("n1", "/").await;
    writer.confirm("login", &[json!("ann")]).await.unwrap();
    drop(writer);
    for id in cluster.ids() {
        if in_good_order {
            assert!(cluster.terminate(&id).await.success(), "{}", cluster.logs());
        } else {
            cluster.kill(&id);
        }
        if disk == Disk::Lost {
            cluster.wipe(&id);
        }
        cluster.restart(&id).await;
        assert_serving(&cluster).await;
    }
    assert_serving(&cluster).await;
}

/// Checks that joins and a broadcast work for clients of all nodes.
async fn assert_serving(cluster: &Cluster) {
    let mut clients = Vec::new();
    for id in cluster.ids() {
        clients.push(cluster.client(&id, "/").await);
    }
    let all: Vec<_> = clients.iter().collect();
    for client in &clients {
        client.confirm("join", &[json!("den")]).await.unwrap();
    }
    traffic::expect_room("den", &all, &all).await;
    traffic::last_word(&clients[0], &all).await;
}

/// Changes `raft.durability` node by node. Committed changes must stay on every disk.
#[tokio::test]
async fn nodes_keep_their_data_when_their_durability_changes() {
    let mut cluster = Cluster::builder(3).durability("fsync").start().await;
    let writer = cluster.client("n1", "/").await;
    writer.confirm("login", &[json!("ann")]).await.unwrap();
    for durability in ["os", "fsync"] {
        cluster.set_setting(&["raft", "durability"], durability);
        for id in cluster.ids() {
            let before = identity(&cluster, &id);
            assert!(cluster.terminate(&id).await.success(), "{}", cluster.logs());
            cluster.restart(&id).await;
            assert_eq!(identity(&cluster, &id), before, "it is the same node");
        }
        assert_serving(&cluster).await;
    }
    for id in cluster.ids() {
        cluster.kill(&id);
        let state = cluster.inspect(&id).await;
        assert_eq!(state["applied_changes"]["session_put"], 1, "{id}: {state:#}");
    }
}

/// Reads the node id from the data directory.
fn identity(cluster: &Cluster, id: &str) -> Value {
    let file = std::fs::read(cluster.data_dir(id).join("identity.json")).unwrap();
    serde_json::from_slice::<Value>(&file).unwrap()["node"].clone()
}
