//! Kills a follower and then the leader with `kill -9` under load. No acknowledged message may be
//! lost, duplicated or reordered.

use cluster_tests::client::Client;
use cluster_tests::cluster::Cluster;
use cluster_tests::properties::{self, stretch};
use cluster_tests::traffic::{self, Talker, heard};

/// Two clients of one node: one emits continuously, the other only receives.
struct ClientPair {
    node: String,
    talker: Talker,
    listener: Client,
}

// Connects all clients before the first emit, so that each must receive every message.
async fn connect_pairs(cluster: &Cluster) -> Vec<ClientPair> {
    let mut connected = Vec::new();
    for node in cluster.ids() {
        let talker = cluster.client(&node, "/").await;
        let listener = cluster.client(&node, "/").await;
        connected.push((node, talker, listener));
    }
    let start = |(node, talker, listener)| {
        let talker = Talker::start(&format!("talker at {node}"), talker);
        ClientPair { node, talker, listener }
    };
    connected.into_iter().map(start).collect()
}

#[tokio::test]
async fn acknowledged_messages_survive_a_follower_and_then_the_leader() {
    survive_a_follower_and_then_the_leader("fsync").await;
}

/// With the durability `os`, nodes acknowledge log entries without an `fsync`.
#[tokio::test]
async fn acknowledged_messages_survive_a_follower_and_then_the_leader_where_nothing_is_synced() {
    survive_a_follower_and_then_the_leader("os").await;
}

async fn survive_a_follower_and_then_the_leader(durability: &str) {
    let mut cluster = Cluster::builder(3).durability(durability).start().await;
    let pairs = connect_pairs(&cluster).await;
    let follower = cluster.follower().await;
    progress(&pairs, &[]).await;

    cluster.kill(&follower);
    progress(&pairs, &[&follower]).await;
    cluster.restart(&follower).await;
    // A client that connects later must receive all messages from then on.
    let late = cluster.client(&follower, "/").await;
    progress(&pairs, &[&follower]).await;

    let leader = cluster.leader().await;
    cluster.kill(&leader);
    progress(&pairs, &[&follower, &leader]).await;
    cluster.restart(&leader).await;
    progress(&pairs, &[&follower, &leader]).await;

    let (mut sent, mut always, mut sometimes) = (Vec::new(), Vec::new(), Vec::new());
    sometimes.push(("late".to_owned(), late));
    for ClientPair { node, talker, listener } in pairs {
        let (talker, its_sent) = talker.stop().await;
        sent.extend(its_sent);
        let lasting = node != follower && node != leader;
        let group = if lasting { &mut always } else { &mut sometimes };
        group.push((format!("talker at {node}"), talker));
        group.push((format!("listener at {node}"), listener));
    }
    let listeners: Vec<&Client> = always.iter().map(|(_, client)| client).collect();
    traffic::last_word(listeners[0], &listeners).await;

    let whole: Vec<_> = always.iter().map(|(name, client)| heard(name, client)).collect();
    properties::assert_kept(&sent, &whole);
    for (name, client) in &sometimes {
        let part = heard(name, client);
        assert!(!part.labels.is_empty(), "{name} was there for a while");
        stretch::check(&part, &whole[0]).unwrap_or_else(|gap| panic!("{gap}"));
    }
}

// Waits for 50 more acks at each talker whose node was never killed.
async fn progress(pairs: &[ClientPair], victims: &[&str]) {
    for pair in pairs.iter().filter(|pair| !victims.contains(&pair.node.as_str())) {
        pair.talker.progress(50).await;
    }
}
