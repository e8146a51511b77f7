//! Tests the zeros ahead of the log's records with kills, stops and rollbacks.

use std::fs;

use cluster_tests::client::Client;
use cluster_tests::cluster::Cluster;
use cluster_tests::released::{self, Release};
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

async fn start_at_level_of(release: &Release) -> Cluster {
    let builder = Cluster::builder(1).durability("fsync").setting(&["compatibility"], "");
    let cluster = builder.setting(&["cluster", "max_feature_level"], release.level()).start().await;
    write_for_two_marks(&cluster, &cluster.client("n1", "/").await).await;
    cluster
}

#[tokio::test]
async fn a_kill_is_no_torn_write_and_a_stop_leaves_no_zeros() {
    let mut cluster = start_at_level_of(&released::release("0.1.5")).await;
    assert!(has_zeros(&cluster));
    cluster.kill("n1");
    cluster.restart("n1").await;
    assert_eq!(cluster.metrics("n1").await.unwrap().sum("flotilla_raft_torn_writes_total"), 0.0);
    write_for_two_marks(&cluster, &cluster.client("n1", "/").await).await;
    assert!(has_zeros(&cluster));
    assert!(cluster.terminate("n1").await.success());
    assert!(!has_zeros(&cluster));
}

#[tokio::test]
async fn releases_open_the_log_of_a_killed_node() {
    for release in released::selected().iter().filter(|it| it.level() >= 4) {
        let Some(binary) = release.binary() else { continue };
        let mut cluster = start_at_level_of(release).await;
        assert_eq!(has_zeros(&cluster), release.level() >= 5);
        let client = cluster.client("n1", "/").await;
        client.confirm("login", &[json!("last login")]).await.unwrap();
        cluster.kill("n1");
        cluster.set_binary("n1", Some(binary));
        cluster.restart("n1").await;
        assert!(cluster.terminate("n1").await.success());
        let state = cluster.inspect("n1").await.to_string();
        assert!(state.contains("last login"), "{state}");
    }
}
