//! Tests that a message is delivered exactly once if a follower misses its commit and proposes it
//! again.

use cluster_tests::client::EmitError;
use cluster_tests::cluster::Cluster;
use cluster_tests::proxy::Flow;
use cluster_tests::{traffic, wait};
use serde_json::{Value, json};

#[tokio::test]
async fn a_message_whose_reply_was_lost_comes_exactly_once() {
    // The follower gets nothing from the leader for a moment. Long timeouts keep its lease valid
    // and prevent an election.
    let builder = Cluster::builder(3)
        .proxied()
        .setting(&["cluster", "lease"], "10s")
        .setting(&["raft", "election_timeout_min"], "3s")
        .setting(&["raft", "election_timeout_max"], "5s");
    let cluster = builder.start().await;
    let (leader, follower) = cluster.roles().await;
    let ann = cluster.client(&follower, "/").await;
    let bob = cluster.client(&leader, "/").await;
    for number in 0..3 {
        lose_one_reply(&cluster, [&follower, &leader], [&ann, &bob], &json!(number)).await;
    }
    traffic::last_word(&ann, &[&ann, &bob]).await;
    let expected: Vec<Value> = (0..3).map(Value::from).collect();
    assert_eq!(ann.received("msg")[..3], expected);
    assert_eq!(bob.received("msg")[..3], expected);
    assert_eq!((ann.received("msg").len(), bob.received("msg").len()), (4, 4));
}

async fn lose_one_reply(
    cluster: &Cluster,
    [follower, leader]: [&str; 2],
    [ann, bob]: [&cluster_tests::client::Client; 2],
    word: &Value,
) {
    let links = cluster.links();
    let repeated = async || {
        let metrics = cluster.metrics(follower).await.unwrap();
        metrics.sum("flotilla_raft_proposals_repeated_total")
    };
    let peers = async || cluster.metrics(follower).await.unwrap().sum("flotilla_peers_up");
    wait::until("both links of the follower", async || {
        let up = peers().await;
        wait::holds(up > 1.0, up)
    })
    .await;
    let before = repeated().await;
    // A follower learns of commits only through the log, which arrives in the leader's requests.
    links.requests(leader, follower, Flow::Hold);
    let say = ann.confirm("bcast", std::slice::from_ref(word));
    let lose = async {
        // Bob is connected to the leader. So the message is committed when Bob receives it.
        wait::until("the message to be committed", async || {
            let heard = bob.received("msg");
            wait::holds(heard.contains(word), heard)
        })
        .await;
        // A proposal is repeated only after its stream has broken.
        links.cut(leader, follower);
        wait::until("the connections to end", async || {
            let up = peers().await;
            wait::holds(up < 2.0, up)
        })
        .await;
        links.heal();
        links.requests(leader, follower, Flow::Hold);
        wait::until("the message to be proposed again", async || {
            let now = repeated().await;
            wait::holds(now > before, now)
        })
        .await;
        links.heal();
    };
    let (said, ()) = tokio::join!(say, lose);
    // The emit may time out, but it must not be delivered twice.
    let honest = match &said {
        Ok(()) => true,
        Err(EmitError::Refused(reason)) => reason == "Timeout",
        Err(EmitError::Lost | EmitError::TimedOut) => false,
    };
    assert!(honest, "{said:?}");
    wait::until("the link to work again", async || {
        let probe = ann.confirm("join", &[json!("probe")]).await;
        wait::holds(probe.is_ok(), probe)
    })
    .await;
}
