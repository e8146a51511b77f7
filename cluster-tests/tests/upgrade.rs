//! Tests a rolling upgrade from each release, and a partial rollback, under load. No
//! acknowledged change may be lost, and clients that reconnect must miss no message.

use std::fs;
use std::path::{Path, PathBuf};

use cluster_tests::cluster::Cluster;
use cluster_tests::released::{Release, V0_1_0, V0_1_1};
use cluster_tests::{traffic, wait};
use flotilla::raft::state::FeatureLevel;
use serde_json::Value;
use tokio::task::LocalSet;

use crate::load::{LoadedCluster, with_recovery};

struct Upgrade(LoadedCluster);

impl Upgrade {
    /// Stops a node gracefully and restarts it with `binary`, under load. `None` selects the
    /// current version.
    async fn replace(&mut self, id: &str, binary: Option<PathBuf>) {
        let load = &mut self.0;
        let before = load.reconnects();
        let status = load.cluster.terminate(id).await;
        assert!(status.success(), "{id} ended with {status}\n{}", load.cluster.logs());
        load.work().await;
        // 0.1.0 can fail if it writes a snapshot while it installs the leader's. So a node that is
        // rolled back writes none. The releases have written theirs before their first stop.
        let interval = if binary.is_some() { 1_000_000 } else { 100 };
        load.cluster.set_setting(&["raft", "snapshot_interval"], interval);
        load.cluster.set_binary(id, binary);
        load.cluster.restart(id).await;
        load.cluster.wait_peers().await;
        load.work().await;
        // Nodes of both versions understand each other.
        load.assert_all_hear().await;
        assert!(load.reconnects() > before, "nobody was at {id}");
    }

    async fn expect_level(&self, level: u32) {
        wait::until(&format!("feature level {level}"), async || {
            let mut levels = Vec::new();
            for id in self.0.cluster.running() {
                let metrics =
                    self.0.cluster.metrics(&id).await.map_err(|error| error.to_string())?;
                levels.push(metrics.sum("flotilla_feature_level"));
            }
            wait::holds(
                levels.iter().all(|found| *found == f64::from(level)),
                format!("{levels:?}"),
            )
        })
        .await;
    }
}

#[tokio::test]
async fn cluster_of_0_1_0_is_upgraded_and_rolled_back_under_load_and_loses_nothing() {
    LocalSet::new().run_until(story(V0_1_0)).await;
}

#[tokio::test]
async fn cluster_of_0_1_1_is_upgraded_and_rolled_back_under_load_and_loses_nothing() {
    LocalSet::new().run_until(story(V0_1_1)).await;
}

async fn story(release: Release) {
    let released = release.binary();
    let mut cluster = with_recovery(Cluster::builder(3))
        // Snapshots of each version are read by the other.
        .setting(&["raft", "snapshot_interval"], 100)
        .prepare()
        .unwrap();
    for id in cluster.ids() {
        cluster.set_binary(&id, Some(released.clone()));
        cluster.start_node(&id);
    }
    cluster.wait_all_ready().await;

    let mut upgrade = Upgrade(LoadedCluster::new(cluster).await);
    // 0.1.0 has no metric for its level.
    if release.level > 1 {
        upgrade.expect_level(release.level).await;
    }
    upgrade.0.work().await;
    upgrade.replace("n1", None).await;
    upgrade.replace("n2", None).await;
    // A rollback is possible as long as one node runs the old version.
    upgrade.replace("n1", Some(released.clone())).await;
    upgrade.replace("n2", Some(released)).await;
    upgrade.replace("n3", None).await;
    upgrade.replace("n2", None).await;
    let level = upgrade.0.cluster.metrics("n2").await.unwrap().sum("flotilla_feature_level");
    assert_eq!(level, f64::from(release.level), "one node has the old version");
    upgrade.replace("n1", None).await;
    upgrade.expect_level(FeatureLevel::LATEST.number()).await;
    upgrade.0.assert_nothing_lost().await;
}

/// Checks that `now` contains everything in `then`. Objects in `now` may have additional keys.
fn assert_has(now: &Value, then: &Value, place: &str) {
    match (now, then) {
        (Value::Object(now), Value::Object(then)) => {
            for (key, then) in then {
                assert_has(&now[key], then, &format!("{place}.{key}"));
            }
        }
        (Value::Array(now), Value::Array(then)) if now.len() == then.len() => {
            for (number, (now, then)) in now.iter().zip(then).enumerate() {
                assert_has(now, then, &format!("{place}[{number}]"));
            }
        }
        _ => assert_eq!(now, then, "{place}"),
    }
}

fn copy_directory(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let path = entry.unwrap().path();
        let copy = to.join(path.file_name().unwrap());
        if path.is_dir() {
            copy_directory(&path, &copy)
        } else {
            fs::copy(&path, copy).map(drop).unwrap()
        }
    }
}

#[tokio::test]
async fn data_of_0_1_0_opens_whole() {
    data_opens_whole(V0_1_0).await;
}

#[tokio::test]
async fn data_of_0_1_1_opens_whole() {
    data_opens_whole(V0_1_1).await;
}

async fn data_opens_whole(release: Release) {
    let kept = release.folder();
    let mut cluster = Cluster::builder(1).prepare().unwrap();
    copy_directory(&kept.join("data"), cluster.data_dir("n1"));
    let then: Value = serde_json::from_slice(&fs::read(kept.join("state.json")).unwrap()).unwrap();
    assert_has(&cluster.inspect("n1").await, &then, "state");

    cluster.restart("n1").await;
    let metrics = cluster.metrics("n1").await.unwrap();
    assert!(metrics.sum("flotilla_raft_applied_index") > then["index"].as_f64().unwrap());
    let client = cluster.client("n1", "/").await;
    traffic::last_word(&client, &[&client]).await;
}
