//! Tests that acknowledged changes are in the log after `kill -9` and a restart of all nodes.

use cluster_tests::client::Client;
use cluster_tests::cluster::Cluster;
use serde_json::{Value, json};

#[tokio::test]
async fn acknowledged_sessions_and_memberships_outlive_all_nodes() {
    outlive_all_nodes("fsync").await;
}

/// With the durability `os`, nodes acknowledge log entries without an `fsync`.
#[tokio::test]
async fn acknowledged_sessions_and_memberships_outlive_all_nodes_where_nothing_is_synced() {
    outlive_all_nodes("os").await;
}

async fn outlive_all_nodes(durability: &str) {
    let mut cluster = Cluster::builder(3).durability(durability).start().await;
    let names = ["ann", "bob", "cat", "dan", "eve", "fay"];
    let mut clients: Vec<Client> = Vec::new();
    for (name, id) in names.iter().zip(cluster.ids().iter().cycle()) {
        let client = cluster.client(id, "/").await;
        client.confirm("login", &[json!(name)]).await.unwrap();
        client.confirm("join", &[json!("den")]).await.unwrap();
        client.confirm("join", &[json!("attic")]).await.unwrap();
        client.confirm("leave", &[json!("attic")]).await.unwrap();
        clients.push(client);
    }
    let ids: Vec<String> = clients.iter().map(|client| client.id().to_owned()).collect();

    for id in cluster.ids() {
        cluster.kill(&id);
    }
    // Changes that are known to be committed are on a majority of the disks. The last change may
    // not be marked as committed yet, so it is counted after the restart.
    let states = inspect_all(&cluster).await;
    for id in &ids {
        expect_majority(&states, id, |state| rooms(state, id).contains(&"den".to_owned()));
    }

    for id in cluster.ids() {
        cluster.start_node(&id);
    }
    cluster.wait_all_ready().await;
    let late = cluster.client("n1", "/").await;
    late.confirm("login", &[json!("late")]).await.unwrap();
    for id in cluster.ids() {
        assert!(cluster.terminate(&id).await.success());
    }
    let states = inspect_all(&cluster).await;
    for name in names {
        expect_majority(&states, name, |state| has_session(state, name));
    }
    // Each acknowledged change was applied exactly once. The login of `late` adds a session write.
    let counts =
        [("join", 2 * names.len()), ("leave", names.len()), ("session_put", names.len() + 1)];
    for (kind, count) in counts {
        expect_majority(&states, kind, |state| state["applied_changes"][kind] == count);
    }
}

async fn inspect_all(cluster: &Cluster) -> Vec<Value> {
    let mut states = Vec::new();
    for id in cluster.ids() {
        states.push(cluster.inspect(&id).await);
    }
    states
}

fn expect_majority(states: &[Value], what: &str, holds: impl Fn(&Value) -> bool) {
    let count = states.iter().filter(|state| holds(state)).count();
    assert!(count * 2 > states.len(), "{what} is right on {count} disks only: {states:#?}");
}

fn has_session(state: &Value, username: &str) -> bool {
    let sessions = state["sessions"].as_array().unwrap();
    sessions.iter().any(|session| session["value"]["username"] == username)
}

fn rooms(state: &Value, socket: &str) -> Vec<String> {
    let sockets = state["sockets"].as_array().unwrap();
    let found = sockets.iter().find(|row| row["id"] == socket);
    let rooms = found.and_then(|row| row["rooms"].as_array()).cloned().unwrap_or_default();
    rooms.iter().filter_map(|room| room.as_str().map(str::to_owned)).collect()
}
