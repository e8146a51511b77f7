//! Tests which worker gets a client with `gateway.placement`, and the names of applications.

use flotilla::config::{FullConfig, Placement};
use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::Message;

use super::raw_worker::RawWorker;
use super::{gauge, with_gateway};
use crate::common::client::Client;
use crate::common::{TestNode, start_full};

pub(super) async fn start_two(placement: Option<Placement>) -> [TestNode; 2] {
    start_two_with(|config| config.base.gateway.placement = placement.clone()).await
}

/// The second node is the first of the cluster.
pub(super) async fn start_two_with(change: impl Fn(&mut FullConfig)) -> [TestNode; 2] {
    let change = &change;
    let settings = |bootstrap_expect| {
        move |config: &mut FullConfig| {
            with_gateway(&mut config.base);
            config.base.cluster.bootstrap_expect = bootstrap_expect;
            change(config);
        }
    };
    let first = start_full("n1", Vec::new(), settings(1), |_io| {}).await;
    let seeds = vec![first.node.addresses().cluster.to_string()];
    [start_full("n2", seeds, settings(3), |_io| {}).await, first]
}

async fn named(node: &TestNode, name: &str) -> RawWorker {
    let mut worker = RawWorker::with_hello(node, json!({"version": 1, "name": name})).await;
    worker.take("welcome").await;
    worker
}

/// Connects a client with this key to `node`. `worker` must get it.
async fn serve(worker: &mut RawWorker, node: &TestNode, key: &str) -> (Client, Value) {
    let query = format!("EIO=4&doc={key}");
    let (mut client, _) = Client::open_by(node.node.addresses().listen, &query, &[]).await;
    let ((), socket) = tokio::join!(client.connect("/", ""), worker.accept());
    (client, socket)
}

#[tokio::test]
async fn key_has_one_worker_from_any_node_and_moves_only_after_its_release() {
    let nodes = start_two(Some(Placement::Query("doc".to_owned()))).await;
    let mut first = named(&nodes[0], "first").await;
    let (mut old_client, _) = serve(&mut first, &nodes[0], "a").await;
    let mut second = named(&nodes[1], "second").await;
    let _same_key = serve(&mut first, &nodes[1], "a").await;
    let _new_key = serve(&mut second, &nodes[0], "b").await;
    let _by_name = serve(&mut second, &nodes[0], "second").await;

    first.send([json!(["drain"])]).await;
    first.take("drained").await;
    old_client.send(r#"2["meanwhile"]"#).await;
    let (mut new_client, _) =
        Client::open_by(nodes[1].node.addresses().listen, "EIO=4&doc=a", &[]).await;
    new_client.ask("/", "").await;
    gauge(&nodes[1], "worker_waiting_connections", 1).await;
    // The next frame of this worker is not for the client that waits.
    let _other_key = serve(&mut second, &nodes[1], "b").await;

    first.send([json!(["release"])]).await;
    first.take("released").await;
    let mut stages = Vec::new();
    for _ in 0..3 {
        stages.push(second.take("connect").await[5].as_u64());
    }
    stages.sort_unstable();
    assert_eq!(stages, [0, 2, 2].map(Some));
}

#[tokio::test]
async fn worker_that_returns_takes_the_key_of_its_name_from_another_worker() {
    let nodes = start_two(Some(Placement::Query("doc".to_owned()))).await;
    let mut other = named(&nodes[0], "other").await;
    let (mut stray, _) = serve(&mut other, &nodes[0], "away").await;
    let mut returned = named(&nodes[1], "away").await;
    stray.expect_closed().await;
    serve(&mut returned, &nodes[0], "away").await;
}

#[tokio::test]
async fn standby_gets_all_clients_when_the_active_worker_is_lost() {
    let nodes = start_two(Some(Placement::Single)).await;
    let mut active = named(&nodes[0], "active").await;
    let _first = active.serve(&nodes[0]).await;
    let mut standby = named(&nodes[1], "standby").await;
    let _second = active.serve(&nodes[1]).await;
    drop(active);
    standby.take_over().await;
    standby.take_over().await;
}

/// Reads leases until the worker is the active one. Returns its epoch.
async fn become_active(worker: &mut RawWorker) -> u64 {
    loop {
        let lease = worker.next_lease().await;
        assert!(lease[1].as_u64().unwrap() > 1000, "{lease}");
        if lease[2] == true {
            return lease[3].as_u64().unwrap();
        }
    }
}

#[tokio::test]
async fn worker_is_active_before_any_client_comes_and_its_standby_gets_a_higher_epoch() {
    let nodes = start_two(Some(Placement::Single)).await;
    let mut active = named(&nodes[0], "active").await;
    let epoch = become_active(&mut active).await;
    let mut standby = named(&nodes[1], "standby").await;
    assert_eq!(standby.next_lease().await.as_array().unwrap()[2..], [json!(false), Value::Null]);
    drop(active);
    assert!(become_active(&mut standby).await > epoch);
}

#[tokio::test]
async fn all_connections_of_a_key_have_one_epoch_until_it_moves() {
    let nodes = start_two(Some(Placement::Single)).await;
    let mut first = named(&nodes[0], "first").await;
    let (mut clients, mut epochs) = (Vec::new(), Vec::new());
    for node in &nodes {
        clients.push(node.open().await);
        clients.last_mut().unwrap().ask("/", "").await;
        epochs.push(first.take("connect").await[7]["epoch"].as_u64().unwrap());
    }
    let mut second = named(&nodes[1], "second").await;
    drop(first);
    for _ in &clients {
        epochs.push(second.take("connect").await[7]["epoch"].as_u64().unwrap());
    }
    assert!(
        epochs[0] == epochs[1] && epochs[1] < epochs[2] && epochs[2] == epochs[3],
        "{epochs:?}"
    );
}

#[tokio::test]
async fn namespaces_of_one_connection_can_have_different_workers() {
    let nodes = start_two_with(|config| {
        config.base.gateway.placement = Some(Placement::Namespace);
        // So the first worker gets the question about the namespace.
        config.base.gateway.prefer_own_workers = Some(true);
    })
    .await;
    let mut workers = [named(&nodes[0], "first").await, named(&nodes[1], "second").await];
    let (mut client, _) = workers[0].serve(&nodes[0]).await;
    client.ask("/other", "").await;
    let question = workers[0].take("namespace").await;
    workers[0].send([json!(["verdict", question[1], null])]).await;
    let ((), socket) = tokio::join!(client.accepted(), workers[1].accept());
    client.send(r#"2/other,["there"]"#).await;
    client.send(r#"2["here"]"#).await;
    workers[1].expect(json!(["event", socket, ["there"], 0, 0])).await;
    assert_eq!(workers[0].take("event").await[2], json!(["here"]));
}

#[tokio::test]
async fn worker_of_another_application_is_refused_on_any_node() {
    let nodes = start_two(None).await;
    let hello = |application| json!({"version": 1, "application": application});
    let mut chat = RawWorker::with_hello(&nodes[0], hello("chat")).await;
    chat.take("welcome").await;
    let mut game = RawWorker::with_hello(&nodes[1], hello("game")).await;
    let Message::Close(Some(close)) = game.read().await else { panic!("it was let in") };
    assert_eq!(u16::from(close.code), 4409);
    assert!(close.reason.contains("chat"), "{close}");
    RawWorker::with_hello(&nodes[1], hello("chat")).await.take("welcome").await;
}
