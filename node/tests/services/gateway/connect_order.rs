//! Tests that a client gets its CONNECT after the changes of the worker's `connection` handlers.

use flotilla::config::RecoveryConfig;
use flotilla::server::ConnectError;
use serde_json::{Value, json};

use super::raw_worker::RawWorker;
use super::{start, start_two};
use crate::common::TestNode;
use crate::common::client::Client;

/// Returns when the worker has got the frame `connected`.
async fn begin_handlers(worker: &mut RawWorker, node: &TestNode) -> (Client, Value) {
    let mut client = node.open().await;
    client.ask("/", "").await;
    let socket = worker.take("connect").await[1].take();
    worker.send([json!(["accept", socket])]).await;
    worker.take("connected").await;
    (client, socket)
}

/// A refusal needs no worker, so it shows that no other packet has come before it.
async fn expect_nothing_yet(client: &mut Client, node: &TestNode) {
    node.io().of("/closed").with(async |_socket| Err(ConnectError::new("no")));
    client.ask("/closed", "").await;
    client.expect(r#"4/closed,{"message":"no"}"#).await;
}

#[tokio::test]
async fn connect_follows_the_joins_of_the_handlers_and_precedes_their_emits() {
    let nodes = start_two(|_config| {}).await;
    let mut worker = RawWorker::open(&nodes[0]).await;
    let mut clients = Vec::new();
    for node in &nodes {
        let (mut client, socket) = begin_handlers(&mut worker, node).await;
        expect_nothing_yet(&mut client, node).await;
        let hello = json!(["send", socket, ["hello"], 0, 0, 0]);
        worker.send([hello, json!(["join", socket, ["user"]])]).await;
        client.accepted().await;
        client.expect(r#"2["hello"]"#).await;
        assert!(node.io().to("user").all_sockets().iter().any(|id| id.as_str() == client.id));
        clients.push(client);
    }
}

#[tokio::test]
async fn client_gets_no_connect_if_the_worker_is_lost_during_its_handlers() {
    let nodes = start_two(|_config| {}).await;
    let mut worker = RawWorker::open(&nodes[0]).await;
    let (own, _) = begin_handlers(&mut worker, &nodes[0]).await;
    let mut remote = nodes[1].open().await;
    remote.ask("/", "").await;
    let socket = worker.take("connect").await[1].take();
    // Without a `done`, which would confirm the handlers of the first client.
    worker.write(json!([0, ["accept", socket]]).to_string()).await;
    worker.take("connected").await;
    drop(worker);
    for mut client in [own, remote] {
        client.expect_closed().await;
    }
}

#[tokio::test]
async fn recovered_client_waits_for_the_handlers_that_follow_a_late_admit() {
    let recovery = Some(RecoveryConfig::default());
    let node =
        start(|config| config.namespaces.entry("/".into()).or_default().recovery = recovery).await;
    let (mut worker, mut client) = (RawWorker::open(&node).await, node.open().await);
    client.ask("/", "").await;
    worker.accept().await;
    let accepted: Value = serde_json::from_str(&client.text().await[1..]).unwrap();
    node.io().emit("seen", ());
    let seen: Value = serde_json::from_str(&client.text().await[1..]).unwrap();
    drop(client);
    worker.take("disconnected").await;
    worker.take("closed").await;

    let mut client = node.open().await;
    client.ask("/", &json!({"pid": accepted["pid"], "offset": seen[1]}).to_string()).await;
    let socket = worker.take("connect").await[1].take();
    // The `done` of `connect` arrives after `admit`, as it does when it waits behind emits.
    worker.send([json!(["admit", socket])]).await;
    worker.expect(json!(["admitted", socket])).await;
    expect_nothing_yet(&mut client, &node).await;
    worker.send([json!(["join", socket, ["user"]]), json!(["accept", socket])]).await;
    client.accepted().await;
    assert_eq!(node.io().to("user").all_sockets().len(), 1);
}
