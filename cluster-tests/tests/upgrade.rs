//! Tests a rolling upgrade from each release, and a partial rollback, under load. No
//! acknowledged change may be lost, and clients that reconnect must miss no message.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use cluster_tests::client::Client;
use cluster_tests::cluster::Cluster;
use cluster_tests::released::{self, Release, newest, release};
use cluster_tests::{traffic, wait};
use flotilla::raft::state::FeatureLevel;
use serde_json::{Value, json};
use tokio::task::LocalSet;

use crate::load::{LoadedCluster, with_recovery};

const NO_COMPATIBILITY: &str = "";

struct Upgrade(LoadedCluster);

impl Upgrade {
    async fn start(nodes: usize, released: &Path, compatibility: &str) -> Self {
        let mut cluster = with_recovery(Cluster::builder(nodes))
            .setting(&["compatibility"], compatibility)
            // Snapshots of each version are read by the other.
            .setting(&["raft", "snapshot_interval"], 100)
            .prepare()
            .unwrap();
        for id in cluster.ids() {
            cluster.set_binary(&id, Some(released.to_owned()));
            cluster.start_node(&id);
        }
        cluster.wait_all_ready().await;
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
async fn last_release_is_upgraded_and_rolled_back_with_its_compatibility_and_loses_nothing() {
    LocalSet::new().run_until(story_with(newest(), Route::WithRollback, newest().version)).await;
}

#[tokio::test]
#[ignore = "`make upgrades-test` runs it"]
async fn last_release_is_upgraded_and_rolled_back_under_load_and_loses_nothing() {
    LocalSet::new().run_until(story(newest(), Route::WithRollback)).await;
}

/// A rollback more than doubles the restarts. So `make test-all` rolls back only to the oldest and
/// the two newest releases.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Route {
    Direct,
    WithRollback,
}

async fn story(release: Release, route: Route) {
    story_with(release, route, NO_COMPATIBILITY).await;
}

async fn story_with(release: Release, route: Route, compatibility: &str) {
    let Some(released) = release.binary() else { return };
    let mut upgrade = Upgrade::start(3, &released, compatibility).await;
    // 0.1.0 has no metric for its level.
    if release.level() > 1 {
        upgrade.expect_level(release.level()).await;
    }
    upgrade.0.work().await;
    if route == Route::WithRollback {
        upgrade.replace("n1", None).await;
        upgrade.replace("n2", None).await;
        // A rollback is possible as long as one node runs the old version.
        upgrade.replace("n1", Some(released.clone())).await;
        upgrade.replace("n2", Some(released)).await;
    }
    upgrade.replace("n3", None).await;
    upgrade.replace("n2", None).await;
    let level = upgrade.0.cluster.metrics("n2").await.unwrap().sum("flotilla_feature_level");
    assert_eq!(level, f64::from(release.level()), "one node has the old version");
    upgrade.replace("n1", None).await;
    upgrade.expect_level(FeatureLevel::LATEST.number()).await;
    upgrade.0.assert_nothing_lost().await;
}

#[tokio::test]
async fn last_release_is_upgraded_with_parcels_in_use_and_loses_nothing() {
    LocalSet::new().run_until(story_with_parcels(newest())).await;
}

async fn story_with_parcels(release: Release) {
    let Some(released) = release.binary() else { return };
    let mut upgrade = Upgrade::start(5, &released, NO_COMPATIBILITY).await;
    upgrade.expect_level(release.level()).await;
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
    upgrade.expect_level(FeatureLevel::LATEST.number()).await;
    let cluster = &upgrade.0.cluster;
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
    for release in released::all() {
        data_opens_whole(release).await;
    }
}

async fn data_opens_whole(release: Release) {
    let kept = release.folder();
    let mut cluster = Cluster::builder(1).prepare().unwrap();
    copy_directory(&kept.join("data"), cluster.data_dir("n1"));
    let then = release.state();
    assert_has(&cluster.inspect("n1").await, &then, release.version);

    cluster.restart("n1").await;
    let metrics = cluster.metrics("n1").await.unwrap();
    assert!(metrics.sum("flotilla_raft_applied_index") > then["index"].as_f64().unwrap());
    let client = cluster.client("n1", "/").await;
    traffic::last_word(&client, &[&client]).await;
}

/// The upgrades from the releases before the last one. CI skips this module by its name.
mod older_releases {
    use super::Route::{Direct, WithRollback};
    use super::*;

    /// Makes a test of each row.
    macro_rules! tests {
        ($($(#[$attribute:meta])* $name:ident: $story:expr;)*) => {$(
            #[tokio::test]
            $(#[$attribute])*
            async fn $name() {
                LocalSet::new().run_until($story).await;
            }
        )*};
    }

    macro_rules! long_tests {
        ($($name:ident: $story:expr;)*) => {
            tests! { $(#[ignore = "`make upgrades-test` runs it"] $name: $story;)* }
        };
    }

    async fn without_compatibility(version: &str, route: Route) {
        story(release(version), route).await;
    }

    async fn with_compatibility(version: &str, route: Route) {
        story_with(release(version), route, version).await;
    }

    tests! {
        from_0_1_0_and_back: without_compatibility("0.1.0", WithRollback);
        from_0_1_1: without_compatibility("0.1.1", Direct);
        from_0_1_2: without_compatibility("0.1.2", Direct);
        from_0_1_3: without_compatibility("0.1.3", Direct);
        from_0_1_4: without_compatibility("0.1.4", Direct);
        from_0_1_5_with_compatibility: with_compatibility("0.1.5", Direct);
        from_0_1_6_with_compatibility: with_compatibility("0.1.6", Direct);
        from_0_1_7_with_compatibility: with_compatibility("0.1.7", Direct);
        from_0_1_8_with_compatibility: with_compatibility("0.1.8", Direct);
        from_0_1_9_and_back_with_compatibility: with_compatibility("0.1.9", WithRollback);
        from_0_1_9_with_parcels: story_with_parcels(release("0.1.9"));
    }

    long_tests! {
        from_0_1_1_and_back: without_compatibility("0.1.1", WithRollback);
        from_0_1_2_and_back: without_compatibility("0.1.2", WithRollback);
        from_0_1_3_and_back: without_compatibility("0.1.3", WithRollback);
        from_0_1_4_and_back: without_compatibility("0.1.4", WithRollback);
        from_0_1_5_and_back_with_compatibility: with_compatibility("0.1.5", WithRollback);
        from_0_1_5_and_back: without_compatibility("0.1.5", WithRollback);
        from_0_1_6_and_back_with_compatibility: with_compatibility("0.1.6", WithRollback);
        from_0_1_6_and_back: without_compatibility("0.1.6", WithRollback);
        from_0_1_7_and_back_with_compatibility: with_compatibility("0.1.7", WithRollback);
        from_0_1_7_and_back: without_compatibility("0.1.7", WithRollback);
        from_0_1_8_and_back_with_compatibility: with_compatibility("0.1.8", WithRollback);
        from_0_1_8_and_back: without_compatibility("0.1.8", WithRollback);
        from_0_1_9_and_back: without_compatibility("0.1.9", WithRollback);
        from_0_1_2_with_parcels: story_with_parcels(release("0.1.2"));
        from_0_1_3_with_parcels: story_with_parcels(release("0.1.3"));
        from_0_1_4_with_parcels: story_with_parcels(release("0.1.4"));
        from_0_1_5_with_parcels: story_with_parcels(release("0.1.5"));
        from_0_1_6_with_parcels: story_with_parcels(release("0.1.6"));
        from_0_1_7_with_parcels: story_with_parcels(release("0.1.7"));
        from_0_1_8_with_parcels: story_with_parcels(release("0.1.8"));
    }
}
