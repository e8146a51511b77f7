//! Tests that a cluster keeps its quorum when several voters stop at once, and learners stay.

use cluster_tests::cluster::{Cluster, DRAIN_PATIENCE};
use cluster_tests::traffic::{self, Talker, heard};
use cluster_tests::{properties, wait};

#[tokio::test]
async fn five_nodes_become_three_when_the_leader_and_another_voter_stop() {
    shrink_to_three(2).await;
}

#[tokio::test]
async fn six_nodes_become_three_when_all_voters_stop() {
    shrink_to_three(3).await;
}

async fn shrink_to_three(stopping: usize) {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let mut voters = cluster.ids();
    voters.sort_by_key(|id| *id != leader);
    for _ in 0..stopping {
        cluster.add_node().await;
    }
    let bob = cluster.client("n4", "/").await;
    let ann = Talker::start("ann", cluster.client("n5", "/").await);
    ann.progress(20).await;

    for id in &voters[..stopping] {
        cluster.process(id).terminate();
    }
    for id in &voters[..stopping] {
        let status = cluster.process(id).wait_exit(DRAIN_PATIENCE).await.unwrap();
        assert!(status.success(), "{}", cluster.logs());
    }
    cluster.take_ended();
    ann.progress(20).await;
    for id in cluster.running() {
        wait::until(&format!("{id} to know that it votes"), async || {
            let metrics = cluster.metrics(&id).await.unwrap();
            let is_learner = metrics.value(r#"flotilla_raft_role{role="learner"}"#) != 0.0;
            wait::holds(!is_learner, cluster.logs())
        })
        .await;
    }
    let (ann, sent) = ann.stop().await;
    traffic::last_word(&ann, &[&ann, &bob]).await;
    properties::assert_kept(&sent, &[heard("ann", &ann), heard("bob", &bob)]);
}
