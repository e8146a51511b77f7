//! Tests the zeros ahead of the log's records with kills, stops and rollbacks.

use std::fs;

use cluster_tests::client::Client;
use cluster_tests::cluster::Cluster;
use cluster_tests::released;
use cluster_tests::wait;
use serde_json::json;

pub(crate) fn has_zeros(cluster: &Cluster) -> bool {
    let files = fs::read_dir(cluster.data_dir("n1").join("log")).unwrap();
    files.flat_map(|file| fs::read(file?.path())).any(|bytes| bytes.ends_with(&[0; 4096]))
}

/// Makes changes until the mark has moved twice. The log has its zeros by then, if it gets any.
pub(crate) async fn write_for_two_marks(cluster: &Cluster, client: &Client) {
    let mark = || fs::read(cluster.data_dir("n1").join("log-end")).unwrap_or_default();
    for _ in 0..2 {
        let before = mark();
        wait::until("a new mark", async || {
            let has_moved = mark() != before;
            client.confirm("login", &[json!("ann")]).await.unwrap();
            wait::holds(has_moved, &before)
        })
        .await;
    }
}

/// The node stays at the level of the last release, which can then open its data.
async fn start_with_zeros() -> Cluster {
    let builder = Cluster::builder(1).durability("fsync");
    let level = released::newest().level();
    let cluster = builder.setting(&["cluster", "max_feature_level"], level).start().await;
    write_for_two_marks(&cluster, &cluster.client("n1", "/").await).await;
    assert!(has_zeros(&cluster));
    cluster
}

#[tokio::test]
async fn a_kill_is_no_torn_write_and_a_stop_leaves_no_zeros() {
    let mut cluster = start_with_zeros().await;
    cluster.kill("n1");
    cluster.restart("n1").await;
    assert_eq!(cluster.metrics("n1").await.unwrap().sum("flotilla_raft_torn_writes_total"), 0.0);
    write_for_two_marks(&cluster, &cluster.client("n1", "/").await).await;
    assert!(has_zeros(&cluster));
    assert!(cluster.terminate("n1").await.success());
    assert!(!has_zeros(&cluster));
}

#[tokio::test]
async fn last_release_opens_the_log_of_a_killed_node() {
    let Some(binary) = released::newest().binary() else { return };
    let mut cluster = start_with_zeros().await;
    let client = cluster.client("n1", "/").await;
    client.confirm("login", &[json!("last login")]).await.unwrap();
    cluster.kill("n1");
    cluster.set_binary("n1", Some(binary));
    cluster.restart("n1").await;
    assert!(cluster.terminate("n1").await.success());
    let state = cluster.inspect("n1").await.to_string();
    assert!(state.contains("last login"), "{state}");
}
