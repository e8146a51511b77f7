//! Tests a rolling upgrade from the last release and a rollback, under load, and the stored data of
//! each release. No acknowledged change may be lost, and clients that reconnect must miss no
//! message.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use cluster_tests::client::Client;
use cluster_tests::cluster::{Builder, Cluster};
use cluster_tests::released::{self, newest};
use cluster_tests::{traffic, wait};
use flotilla::internals::state::FeatureLevel;
use serde_json::{Value, json};
use tokio::task::LocalSet;

use crate::load::{LoadedCluster, with_recovery};

/// No node is ready below this feature level.
const LOWEST_SERVING_LEVEL: u32 = 11;

/// Starts all nodes with the released program.
async fn start_released(builder: Builder, released: &Path) -> Cluster {
    let mut cluster = builder.prepare().unwrap();
    for id in cluster.ids() {
        cluster.set_binary(&id, Some(released.to_owned()));
        cluster.start_node(&id);
    }
    cluster.wait_all_ready().await;
    cluster
}

async fn level_at(cluster: &Cluster, id: &str) -> u32 {
    cluster.metrics(id).await.unwrap().sum("flotilla_feature_level") as u32
}

async fn expect_level(cluster: &Cluster, level: u32) {
    wait::until(&format!("feature level {level}"), async || {
        let mut levels = Vec::new();
        for id in cluster.running() {
            levels.push(level_at(cluster, &id).await);
        }
        wait::holds(levels.iter().all(|found| *found == level), format!("{levels:?}"))
    })
    .await;
}

struct Upgrade(LoadedCluster);

impl Upgrade {
    async fn start(nodes: usize, released: &Path) -> Self {
        let builder = with_recovery(Cluster::builder(nodes))
            // Snapshots of each version are read by the other.
            .setting(&["raft", "snapshot_interval"], 100);
        let cluster = start_released(builder, released).await;
        expect_level(&cluster, newest().level()).await;
        Self(LoadedCluster::new(cluster).await)
    }

    /// Stops a node gracefully and restarts it with `binary`, under load. `None` selects the
    /// current version.
    async fn replace(&mut self, id: &str, binary: Option<PathBuf>) {
        let load = &mut self.0;
        let before = load.reconnects();
        let status = load.cluster.terminate(id).await;
        assert!(status.success(), "{id} ended with {status}\n{}", load.cluster.logs());
        load.work().await;
        load.cluster.set_binary(id, binary);
        load.cluster.restart(id).await;
        load.cluster.wait_peers().await;
        load.work().await;
        // Nodes of both versions understand each other.
        load.assert_all_hear().await;
        assert!(load.reconnects() > before, "nobody was at {id}");
    }
}

#[tokio::test]
async fn last_release_is_upgraded_and_rolled_back_under_load_and_loses_nothing() {
    LocalSet::new().run_until(story_with_rollback()).await;
}

async fn story_with_rollback() {
    let Some(released) = newest().binary() else { return };
    let mut upgrade = Upgrade::start(3, &released).await;
    // A higher level would rule out the rollback.
    upgrade.0.cluster.set_setting(&["cluster", "max_feature_level"], newest().level());
    upgrade.0.work().await;
    for id in ["n1", "n2", "n3"] {
        upgrade.replace(id, None).await;
    }
    for id in ["n2", "n3", "n1"] {
        upgrade.replace(id, Some(released.clone())).await;
    }
    upgrade.0.assert_nothing_lost().await;
}

#[tokio::test]
async fn rollback_before_the_last_node_needs_no_setting() {
    LocalSet::new().run_until(story_with_early_rollback()).await;
}

async fn story_with_early_rollback() {
    let Some(released) = newest().binary() else { return };
    let mut upgrade = Upgrade::start(3, &released).await;
    upgrade.0.work().await;
    for id in ["n1", "n2"] {
        upgrade.replace(id, None).await;
    }
    // The old node restarts too, so that its clients move to the nodes that are rolled back.
    for id in ["n3", "n1", "n2"] {
        expect_level(&upgrade.0.cluster, newest().level()).await;
        upgrade.replace(id, Some(released.clone())).await;
    }
    upgrade.0.assert_nothing_lost().await;
}

#[tokio::test]
async fn last_release_is_upgraded_with_parcels_in_use_and_loses_nothing() {
    LocalSet::new().run_until(story_with_parcels()).await;
}

async fn story_with_parcels() {
    let Some(released) = newest().binary() else { return };
    let mut upgrade = Upgrade::start(5, &released).await;
    for id in upgrade.0.cluster.ids() {
        let mut room = ParcelRoom::join(&upgrade.0.cluster, &id).await;
        room.exchange_parcels(&upgrade.0.cluster).await;
        // The node stops right after its last parcel.
        let leaving = room.members.remove(&id).unwrap();
        room.send(&leaving).await;
        room.sent += 1;
        upgrade.replace(&id, None).await;
        room.assert_all_heard().await;
    }
    let cluster = &upgrade.0.cluster;
    expect_level(cluster, FeatureLevel::LATEST.number()).await;
    ParcelRoom::join(cluster, "upgraded").await.exchange_parcels(cluster).await;
    upgrade.0.assert_nothing_lost().await;
}

/// A room with a member on each node. On five nodes, each of its messages is enough for a parcel.
struct ParcelRoom {
    name: Value,
    members: BTreeMap<String, Client>,
    sent: usize,
}

impl ParcelRoom {
    async fn join(cluster: &Cluster, name: &str) -> Self {
        let mut members = BTreeMap::new();
        for id in cluster.ids() {
            let client = cluster.client(&id, "/").await;
            client.confirm("join", &[json!(name)]).await.unwrap();
            members.insert(id, client);
        }
        Self { name: json!(name), members, sent: 0 }
    }

    async fn send(&self, client: &Client) {
        let name = format!("{} after {}", client.id(), self.sent);
        let message = json!({ "name": name, "padding": "x".repeat(20_000) });
        client.confirm("room", &[self.name.clone(), message]).await.unwrap();
    }

    /// Sends until each node has made a parcel, and parcels were fetched. On a slow machine
    /// keepers confirm too late, and some packets go through the log.
    async fn exchange_parcels(&mut self, cluster: &Cluster) {
        let sent_before = parcel_packets(cluster, "sent").await;
        let fetched_before = parcel_packets(cluster, "fetched").await;
        wait::until("parcels of each node", async || {
            for client in self.members.values() {
                self.send(client).await;
                self.sent += 1;
            }
            self.assert_all_heard().await;
            let sent = parcel_packets(cluster, "sent").await;
            let fetched = parcel_packets(cluster, "fetched").await;
            let have_all_sent = sent.iter().zip(&sent_before).all(|(now, before)| now > before);
            wait::holds(have_all_sent && fetched != fetched_before, (sent, fetched))
        })
        .await;
    }

    /// Each member has got each message once, and all of them in the same order.
    async fn assert_all_heard(&self) {
        let mut orders = Vec::new();
        for client in self.members.values() {
            // `assert_all_hear` broadcasts to these clients, too.
            let names = wait::until("all messages of the room", async || {
                let messages = client.received("msg");
                let names = messages.iter().filter_map(|message| message["name"].as_str());
                let names: Vec<_> = names.map(str::to_owned).collect();
                if names.len() >= self.sent { Ok(names) } else { Err(names) }
            })
            .await;
            assert_eq!(names.iter().collect::<BTreeSet<_>>().len(), names.len(), "{names:?}");
            orders.push(names);
        }
        assert!(orders.iter().all(|order| *order == orders[0]), "{orders:?}");
    }
}

/// For each node, the packets that it has counted with this event.
async fn parcel_packets(cluster: &Cluster, event: &str) -> Vec<f64> {
    let series = format!("flotilla_parcel_packets_total{{event=\"{event}\"}}");
    let mut counts = Vec::new();
    for id in cluster.ids() {
        counts.push(cluster.metrics(&id).await.unwrap().value(&series));
    }
    counts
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
async fn data_of_each_release_opens_whole() {
    for folder in released::data_folders() {
        data_opens_whole(&folder).await;
    }
}

async fn data_opens_whole(folder: &Path) {
    let name = folder.display().to_string();
    let mut cluster = Cluster::builder(1).prepare().unwrap();
    copy_directory(&folder.join("data"), cluster.data_dir("n1"));
    let then = released::recorded_state(folder);
    assert_has(&cluster.inspect("n1").await, &then, &name);

    cluster.restart("n1").await;
    assert!(level_at(&cluster, "n1").await >= LOWEST_SERVING_LEVEL, "{name}");
    let metrics = cluster.metrics("n1").await.unwrap();
    assert!(metrics.sum("flotilla_raft_applied_index") > then["index"].as_f64().unwrap(), "{name}");
    let client = cluster.client("n1", "/").await;
    traffic::last_word(&client, &[&client]).await;
}

#[tokio::test]
async fn stopped_cluster_of_an_old_level_rises_before_it_serves_and_keeps_its_data() {
    let Some(released) = newest().binary() else { return };
    // With this limit, the last release writes the formats of 0.1.11.
    let old_level: u32 = 10;
    let builder = Cluster::builder(3).setting(&["cluster", "max_feature_level"], old_level);
    let mut cluster = start_released(builder, &released).await;
    expect_level(&cluster, old_level).await;
    let client = cluster.client("n1", "/").await;
    client.confirm("login", &[json!("early login")]).await.unwrap();
    // A stop would end the session with its socket.
    cluster.kill("n1");
    assert!(cluster.stop().await.is_empty(), "{}", cluster.logs());

    cluster.set_setting(&["cluster", "max_feature_level"], FeatureLevel::LATEST.number());
    for id in cluster.ids() {
        cluster.set_binary(&id, None);
    }
    // A member that is down must not hold the level back.
    cluster.start_node("n1");
    cluster.start_node("n2");
    for id in ["n1", "n2"] {
        cluster.wait_ready(id).await;
        assert!(level_at(&cluster, id).await >= LOWEST_SERVING_LEVEL, "{id}");
    }
    cluster.restart("n3").await;
    assert!(level_at(&cluster, "n3").await >= LOWEST_SERVING_LEVEL);
    cluster.wait_peers().await;
    let first = cluster.client("n1", "/").await;
    let last = cluster.client("n3", "/").await;
    traffic::last_word(&first, &[&first, &last]).await;

    cluster.kill("n3");
    let state = cluster.inspect("n3").await.to_string();
    assert!(state.contains("early login"), "{state}");
}
