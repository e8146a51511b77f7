//! Tests that a partitioned leader loses no acknowledged message, and rejoins afterwards.

use cluster_tests::cluster::Cluster;
use cluster_tests::properties::{self, stretch};
use cluster_tests::proxy::Flow;
use cluster_tests::traffic::{self, Sent, Talker, heard};
use cluster_tests::wait;

#[tokio::test]
async fn a_leader_that_is_cut_off_acknowledges_nothing_that_is_lost() {
    cut_off_a_leader("fsync").await;
}

/// With the durability `os`, nodes acknowledge log entries without an `fsync`.
#[tokio::test]
async fn a_leader_that_is_cut_off_acknowledges_nothing_that_is_lost_where_nothing_is_synced() {
    cut_off_a_leader("os").await;
}

async fn cut_off_a_leader(durability: &str) {
    let mut cluster = Cluster::builder(3).proxied().durability(durability).start().await;
    let leader = cluster.leader().await;
    let others: Vec<String> = cluster.ids().into_iter().filter(|id| *id != leader).collect();
    let [ann, bob, cat] = [&others[0], &leader, &others[1]].map(|node| cluster.client(node, "/"));
    let (ann, bob, cat) = tokio::join!(ann, bob, cat);
    let (ann, bob) = (Talker::start("ann", ann), Talker::start("bob", bob));
    ann.progress(50).await;
    bob.progress(50).await;

    cluster.links().isolate(&leader, &others);
    // The majority elects another leader and goes on.
    ann.progress(50).await;
    wait::until("the cut off node to say that it is not ready", async || {
        cluster.ready(&leader).await.err().ok_or("ready")
    })
    .await;

    // If it declared the others dead, the new leader would commit that after the partition.
    let log = std::fs::read_to_string(cluster.log(&leader)).unwrap();
    assert!(!log.contains("declaring a node dead"), "{log}");

    cluster.links().heal();
    cluster.wait_all_ready().await;
    ann.progress(20).await;
    let (ann, sent_by_ann) = ann.stop().await;
    let (bob, sent_by_bob) = bob.stop().await;
    traffic::last_word(&ann, &[&ann, &cat]).await;
    let sent: Vec<Sent> = sent_by_ann.into_iter().chain(sent_by_bob).collect();
    let whole = heard("cat", &cat);
    properties::assert_kept(&sent, &[heard("ann", &ann), whole.clone()]);
    // Bob's connection may have been closed. The messages up to that point must have no gap.
    stretch::check(&heard("bob", &bob), &whole).unwrap_or_else(|gap| panic!("{gap}"));
}

#[tokio::test]
async fn a_node_that_gets_no_entries_turns_unready_and_lets_its_clients_go() {
    let mut cluster = Cluster::builder(3).proxied().start().await;
    let (leader, deaf) = cluster.roles().await;
    let bob = cluster.client(&deaf, "/").await;
    let ann = Talker::start("ann", cluster.client(&leader, "/").await);
    ann.progress(20).await;

    for other in cluster.ids().iter().filter(|id| **id != deaf) {
        cluster.links().requests(other, &deaf, Flow::Drop);
    }
    bob.closed().await;
    let reason = cluster.ready(&deaf).await.unwrap_err();
    assert!(reason.contains("no log entries arrive"), "{reason}");
    ann.progress(20).await;

    cluster.links().heal();
    cluster.wait_all_ready().await;
    let cat = cluster.client(&deaf, "/").await;
    let (ann, _sent) = ann.stop().await;
    traffic::last_word(&ann, &[&ann, &cat]).await;
}

#[tokio::test]
async fn a_node_without_a_link_to_the_leader_lets_its_clients_go_and_says_why() {
    let mut cluster = Cluster::builder(3).proxied().start().await;
    let (leader, cut) = cluster.roles().await;
    let (ann, bob) = tokio::join!(cluster.client(&leader, "/"), cluster.client(&cut, "/"));

    cluster.links().isolate(&cut, std::slice::from_ref(&leader));
    bob.closed().await;
    let reason = cluster.ready(&cut).await.unwrap_err();
    assert!(reason.contains("link between this node and the leader"), "{reason}");

    cluster.links().heal();
    cluster.wait_all_ready().await;
    traffic::last_word(&ann, &[&ann, &cluster.client(&cut, "/").await]).await;
}
