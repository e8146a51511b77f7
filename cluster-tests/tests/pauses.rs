//! Pauses all nodes for longer than a lease, as if their host were frozen, and resumes them.

use std::time::Duration;

use cluster_tests::client::Client;
use cluster_tests::cluster::Cluster;
use cluster_tests::{traffic, wait};

/// On a busy machine, a shorter lease also ends without a pause.
const LEASE: &str = "3s";
const PAUSE: Duration = Duration::from_secs(4);

#[tokio::test]
async fn cluster_is_whole_again_after_all_nodes_stood_still() {
    let mut cluster = Cluster::builder(3).setting(&["cluster", "lease"], LEASE).start().await;
    for _ in 0..3 {
        for id in cluster.ids() {
            cluster.process(&id).pause();
        }
        // The length of the pause is the subject of this test.
        tokio::time::sleep(PAUSE).await;
        for id in cluster.ids() {
            cluster.process(&id).resume();
        }
        let clients = wait::until("all nodes to take clients and agree", async || {
            let mut clients = Vec::new();
            for id in cluster.ids() {
                let client = Client::connect(&cluster.url(&id)).await;
                let client = client.map_err(|error| format!("{id}: {error}"))?;
                let joined = client.confirm("join", &["den".into()]).await;
                joined.map_err(|error| format!("{id}: {error:?}"))?;
                clients.push(client);
            }
            Ok::<_, String>(clients)
        })
        .await;
        let all: Vec<_> = clients.iter().collect();
        for client in &clients {
            traffic::last_word(client, &all).await;
        }
    }
}

#[tokio::test]
async fn node_whose_lease_ran_out_in_a_pause_is_not_ready() {
    let mut cluster = Cluster::builder(3).setting(&["cluster", "lease"], LEASE).start().await;
    let follower = cluster.follower().await;
    for id in cluster.ids() {
        cluster.process(&id).pause();
    }
    // The length of the pause is the subject of this test.
    tokio::time::sleep(PAUSE).await;
    cluster.process(&follower).resume();
    let url = cluster.url(&follower);
    let (ready, client) = tokio::join!(cluster.ready(&follower), Client::connect(&url));
    assert!(ready.is_err() && client.is_err(), "{ready:?}");
}
