//! Tests that delay and a limited rate between the nodes add latency, and nothing else.

use std::time::Duration;

use cluster_tests::cluster::Cluster;
use cluster_tests::proxy::Shape;
use cluster_tests::traffic::{self, Talker, heard};
use cluster_tests::{properties, wait};
use serde_json::Value;

/// A round trip takes longer than the time between two heartbeats.
const SLOW: Shape = Shape { delay: Duration::from_millis(50), bytes_per_second: 2_000_000 };

/// It takes 3 s to the leader, and 6 s from there: longer than `raft.propose_timeout`.
const LARGE_BYTES: usize = 6_000_000;

/// The sum of a metric over all nodes.
async fn total(cluster: &Cluster, name: &str) -> f64 {
    let mut sum = 0.0;
    for id in cluster.running() {
        sum += cluster.metrics(&id).await.unwrap().sum(name);
    }
    sum
}

#[tokio::test]
async fn large_emit_and_snapshot_cross_slow_links_once() {
    let mut cluster = Cluster::builder(3)
        .proxied()
        .durability("os")
        .setting(&["engine", "max_payload_bytes"], 8_000_000)
        .setting(&["session", "max_bytes"], 8_000_000)
        .setting(&["raft", "snapshot_interval"], 100)
        // A busy machine must cause no election.
        .setting(&["raft", "election_timeout_min"], "750ms")
        .setting(&["raft", "election_timeout_max"], "1500ms")
        .start()
        .await;
    let (leader, follower) = cluster.roles().await;
    let large = Value::from("x".repeat(LARGE_BYTES));
    let cat = cluster.client(&follower, "/").await;
    // The leader's log loses its beginning with the second snapshot, which has this session.
    cat.confirm("login", std::slice::from_ref(&large)).await.unwrap();
    let ann = Talker::start("ann", cluster.client(&leader, "/").await);
    wait::until("two snapshots of the leader", async || {
        let log = std::fs::read_to_string(cluster.log(&leader)).unwrap();
        let taken = log.matches("snapshot taken").count();
        wait::holds(taken >= 2, taken)
    })
    .await;

    cluster.links().shape(SLOW);
    ann.progress(3).await;
    let bob = Talker::start("bob", cluster.client(&follower, "/").await);
    let terms = total(&cluster, "flotilla_raft_term").await;
    let before = cluster.links().shaped_bytes();
    cat.emit("bcast", std::slice::from_ref(&large)).await.unwrap();
    wait::until("the large packet", async || wait::holds(cat.received("msg").contains(&large), ()))
        .await;
    tokio::join!(ann.progress(3), bob.progress(3));
    let copies = (cluster.links().shaped_bytes() - before) / LARGE_BYTES as u64;
    assert!(copies <= 3, "the packet has crossed the links {copies} times");

    let before = cluster.links().shaped_bytes();
    let fourth = cluster.start_new_node();
    cluster.wait_started().await;
    wait::until("/readyz to show the snapshot", async || match cluster.ready(&fourth).await {
        Err(reason) if reason.contains("receiving a snapshot: ") => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
    cluster.wait_ready(&fourth).await;
    let copies = (cluster.links().shaped_bytes() - before) / LARGE_BYTES as u64;
    assert!(copies <= 2, "the snapshot and the packet after it count {copies} times");
    let fourth_term = cluster.metrics(&fourth).await.unwrap().sum("flotilla_raft_term");
    assert_eq!(3.0 * fourth_term, terms, "there was an election\n{}", cluster.logs());

    let ((ann, mut sent), (bob, by_bob)) = tokio::join!(ann.stop(), bob.stop());
    sent.extend(by_bob);
    assert_eq!(sent.iter().find(|sent| sent.outcome.is_err()), None, "{}", cluster.logs());
    traffic::last_word(&ann, &[&ann, &bob, &cat]).await;
    properties::assert_kept(&sent, &[heard("ann", &ann), heard("cat", &cat)]);
    for client in [&ann, &bob, &cat] {
        assert_eq!(client.received("msg").iter().filter(|data| **data == large).count(), 1);
    }
}
