//! Tests that SIGTERM stops a node gracefully and loses no acknowledged message.

use cluster_tests::cluster::Cluster;
use cluster_tests::properties;
use cluster_tests::traffic::{self, Talker, heard};
use serde_json::{Value, json};

#[tokio::test]
async fn a_node_that_is_terminated_exits_with_zero_while_messages_flow() {
    let mut cluster = Cluster::start(3).await;
    let (leader, stays) = cluster.roles().await;
    let [ann, bob, cat] = [&stays, &leader, &stays].map(|node| cluster.client(node, "/"));
    let (ann, bob, cat) = tokio::join!(ann, bob, cat);
    let (ann, bob) = (Talker::start("ann", ann), Talker::start("bob", bob));
    ann.progress(50).await;
    bob.progress(50).await;

    let status = cluster.terminate(&leader).await;
    assert_eq!(status.code(), Some(0), "{}", cluster.logs());
    ann.progress(50).await;

    let (ann, sent_by_ann) = ann.stop().await;
    let (bob, sent_by_bob) = bob.stop().await;
    bob.closed().await;
    traffic::last_word(&ann, &[&ann, &cat]).await;
    let sent: Vec<_> = sent_by_ann.into_iter().chain(sent_by_bob).collect();
    properties::assert_kept(&sent, &[heard("ann", &ann), heard("cat", &cat)]);
}

#[tokio::test]
async fn a_whole_cluster_that_is_terminated_exits_with_zero() {
    let mut cluster = Cluster::start(3).await;
    let _ann = cluster.client("n1", "/").await;
    for id in cluster.ids() {
        let status = cluster.terminate(&id).await;
        assert_eq!(status.code(), Some(0), "{id}\n{}", cluster.logs());
    }
}

#[tokio::test]
async fn nodes_that_are_terminated_together_do_not_wait_for_each_other() {
    // With these timeouts, a node that waits for its stopped peers makes `terminate_all` fail.
    let builder = Cluster::builder(3).setting(&["raft", "propose_timeout"], "5m");
    let mut cluster = builder.setting(&["drain_timeout"], "10m").start().await;
    let mut joined = 0;
    for round in 0..6 {
        let mut clients = Vec::new();
        // Every second round has no clients, so nothing delays the drain.
        for id in cluster.ids().iter().filter(|_| round % 2 == 0) {
            let client = cluster.client(id, "/").await;
            client.confirm("join", &[json!("den")]).await.unwrap();
            joined += 1;
            clients.push(client);
        }
        for (id, status) in cluster.terminate_all().await {
            assert_eq!(status.code(), Some(0), "{id} in round {round}\n{}", cluster.logs());
        }
        for id in cluster.ids() {
            cluster.start_node(&id);
        }
        cluster.wait_all_ready().await;
    }
    let late = cluster.client("n1", "/").await;
    late.confirm("join", &[json!("den")]).await.unwrap();
    cluster.terminate_all().await;
    let mut states: Vec<Value> = Vec::new();
    for id in cluster.ids() {
        states.push(cluster.inspect(&id).await);
    }
    let kept = |state: &&Value| state["applied_changes"]["join"] == joined + 1;
    let disks = states.iter().filter(kept).count();
    assert!(disks >= 2, "{joined} joins and a late one were acknowledged: {states:#?}");
}

/// Clients get half of the short `drain_timeout`. The nodes must finish their own shutdown steps in
/// the other half.
#[tokio::test]
async fn nodes_that_are_terminated_together_end_well_in_a_short_time_too() {
    let mut cluster = Cluster::builder(3).setting(&["drain_timeout"], "10s").start().await;
    for round in 0..3 {
        for (id, status) in cluster.terminate_all().await {
            assert_eq!(status.code(), Some(0), "{id} in round {round}\n{}", cluster.logs());
        }
        for id in cluster.ids() {
            cluster.start_node(&id);
        }
        cluster.wait_all_ready().await;
    }
}
