//! Tests which workers, handshakes, namespaces and sockets are accepted.

use std::time::Duration;

use flotilla::config::{Config, RecoveryConfig};
use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::Message;

use super::raw_worker::RawWorker;
use super::{KEY, gauge, start, start_two};
use crate::common::{TestNode, roaming};

#[tokio::test]
async fn refusal_of_a_worker_names_the_setting() {
    let node = start(|config| config.gateway.max_workers = 1).await;
    let _first = RawWorker::open(&node).await;
    for (key, status, setting) in
        [("wrong", 401, "gateway.keys"), (KEY, 503, "gateway.max_workers")]
    {
        let refusal = RawWorker::dial(&node, ("authorization", &format!("Bearer {key}")))
            .await
            .err()
            .unwrap();
        assert!(refusal.0 == status && refusal.1.contains(setting), "{refusal:?}");
    }
}

#[tokio::test]
async fn node_without_keys_accepts_programs_but_no_web_page() {
    let node = start(|config| config.gateway.keys.clear()).await;
    RawWorker::open(&node).await;
    assert!(matches!(RawWorker::dial(&node, ("origin", "http://page.test")).await, Err((401, _))));
}

async fn expect_close(mut worker: RawWorker, reason: &str) {
    loop {
        if let Message::Close(Some(close)) = worker.read().await {
            return assert!(
                u16::from(close.code) == 4400 && close.reason.contains(reason),
                "{close}"
            );
        }
    }
}

#[tokio::test]
async fn invalid_message_ends_the_link_and_an_invalid_frame_does_not() {
    let node = start(|config| config.gateway.max_message_bytes = 100).await;
    expect_close(RawWorker::with_hello(&node, json!({"version": 2})).await, "version 1").await;
    let mut outdated =
        RawWorker::dial(&node, ("authorization", &format!("Bearer {KEY}"))).await.unwrap();
    outdated.write(r#"{"version":1}"#).await;
    expect_close(outdated, "the field calls").await;
    for (message, reason) in [("[0,[".to_owned(), "JSON"), ("0".repeat(101), "max_message_bytes")] {
        let mut worker = RawWorker::open(&node).await;
        worker.send([json!(["dance"])]).await;
        assert_eq!(worker.take("warning").await[2], "InvalidFrame");
        worker.write(message).await;
        expect_close(worker, reason).await;
    }
}

const HANDSHAKE: &str = "GET /socket.io/?EIO=4&transport=polling HTTP/1.1\r\n";

/// A node that also serves a namespace without workers, so that handshakes need none.
async fn start_beside_own_namespace(change: impl FnOnce(&mut Config)) -> TestNode {
    let node = start(change).await;
    node.io().of("/own").on_connect(async || {});
    node
}

#[tokio::test]
async fn handshake_waits_for_a_worker_and_then_gets_503() {
    let node = start(|config| config.gateway.no_worker_timeout = Duration::from_millis(20)).await;
    let request = roaming::send(node.node.addresses().listen, HANDSHAKE, b"").await;
    let answer = roaming::receive(request).await;
    assert_eq!((answer.status, &*answer.body), (503, "no backend"));

    let node = start(|_config| {}).await;
    let request = roaming::send(node.node.addresses().listen, HANDSHAKE, b"").await;
    let _worker = RawWorker::open(&node).await;
    assert_eq!(roaming::receive(request).await.status, 200);
}

#[tokio::test]
async fn connect_without_a_worker_gets_no_final_answer_and_leaves_nothing() {
    let impatient =
        |config: &mut Config| config.gateway.no_worker_timeout = Duration::from_millis(20);
    let node = start_beside_own_namespace(impatient).await;
    for namespace in ["/", "/chat"] {
        let mut client = node.open().await;
        client.ask(namespace, "").await;
        client.expect_closed().await;
    }
    assert!(!node.io().has_namespace("/chat"));
    gauge(&node, "worker_sockets", 0).await;
    gauge(&node, "worker_waiting_connections", 0).await;
}

#[tokio::test]
async fn client_with_another_socket_stays_until_a_worker_comes() {
    let impatient =
        |config: &mut Config| config.gateway.no_worker_timeout = Duration::from_millis(20);
    let node = start_beside_own_namespace(impatient).await;
    let mut client = node.open().await;
    client.connect("/own", "").await;
    client.ask("/", "").await;
    // This client asks later, so the time of the first one has also run out.
    let mut other = node.open().await;
    other.ask("/chat", "").await;
    other.expect_closed().await;
    let mut worker = RawWorker::open(&node).await;
    worker.accept().await;
    client.accepted().await;
}

#[tokio::test]
async fn namespace_is_made_only_if_a_worker_knows_it() {
    let nodes = start_two(|_config| {}).await;
    let (mut worker, mut client) = (RawWorker::open(&nodes[0]).await, nodes[1].open().await);
    client.ask("/invented", "").await;
    let question = worker.take("namespace").await;
    worker.send([json!(["verdict", question[1], "no"])]).await;
    client.expect(r#"4/invented,{"message":"Invalid namespace"}"#).await;
    assert!(nodes.iter().all(|node| !node.io().has_namespace("/invented")));

    client.ask("/chat", r#"{"name":"ann"}"#).await;
    let question = worker.take("namespace").await;
    assert_eq!(question, json!(["namespace", question[1], "/chat", {"name": "ann"}]));
    worker.send([json!(["verdict", question[1], null])]).await;
    worker.accept().await;
    client.accepted().await;
}

#[tokio::test]
async fn refusal_reaches_the_client_before_the_close_that_follows_it() {
    let node = start(|_config| {}).await;
    let (mut worker, mut client) = (RawWorker::open(&node).await, node.open().await);
    client.ask("/", "").await;
    let connect = worker.take("connect").await;
    let error = json!({"message": "no", "data": 7});
    worker.send([json!(["refuse", connect[1], error]), json!(["close", connect[2]])]).await;
    client.expect(&format!("4{error}")).await;
    client.expect_closed().await;
    worker.take("disconnected").await;
    worker.take("closed").await;
    worker.send([]).await;
    gauge(&node, "worker_sockets", 0).await;
}

#[tokio::test]
async fn client_is_turned_away_after_two_workers_were_lost_over_it() {
    let node = start_beside_own_namespace(|config| config.gateway.no_worker_timeout *= 10).await;
    for (namespace, kind) in [("/chat", "namespace"), ("/", "connect")] {
        let mut client = node.open().await;
        client.ask(namespace, "").await;
        for _ in 0..2 {
            RawWorker::open(&node).await.take(kind).await;
        }
        client.expect_closed().await;
    }
}

#[tokio::test]
async fn recovery_waits_for_the_verdict_if_middleware_is_not_skipped() {
    let recovery = Some(RecoveryConfig { skip_middlewares: false, ..RecoveryConfig::default() });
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
    let auth = json!({"pid": accepted["pid"], "offset": seen[1]}).to_string();
    client.ask("/", &auth).await;
    let connect = worker.take("connect").await;
    assert_eq!(connect[11]["check"], "required");
    worker.send([json!(["refuse", connect[1], {"message": "no"}])]).await;
    assert!(client.text().await.starts_with('4'));
    worker.take("disconnected").await;
    worker.send([]).await;

    client.ask("/", &auth).await;
    let connect = worker.take("connect").await;
    assert_eq!(connect[3], accepted["sid"]);
    worker.send([json!(["admit", connect[1]]), json!(["accept", connect[1]])]).await;
    worker.take("admitted").await;
    worker.send([]).await;
    assert!(client.text().await.starts_with('0'));
}

#[tokio::test]
async fn worker_gets_the_recovered_data_for_its_check_and_can_add_to_it() {
    let recovery = Some(RecoveryConfig { skip_middlewares: false, ..RecoveryConfig::default() });
    let node =
        start(|config| config.namespaces.entry("/".into()).or_default().recovery = recovery).await;
    let (mut worker, mut client) = (RawWorker::open(&node).await, node.open().await);
    client.ask("/", "").await;
    let socket = &worker.take("connect").await[1];
    worker.send([json!(["data", socket, {"old": 1}]), json!(["accept", socket])]).await;
    worker.take("connected").await;
    worker.send([]).await;
    let accepted: Value = serde_json::from_str(&client.text().await[1..]).unwrap();
    node.io().emit("seen", ());
    let seen: Value = serde_json::from_str(&client.text().await[1..]).unwrap();
    drop(client);
    for kind in ["disconnected", "closed"] {
        worker.take(kind).await;
    }
    worker.send([]).await;

    let mut client = node.open().await;
    client.ask("/", &json!({"pid": accepted["pid"], "offset": seen[1]}).to_string()).await;
    let connect = worker.take("connect").await;
    assert_eq!(connect[9], json!({"old": 1}));
    let (socket, both) = (&connect[1], json!({"old": 1, "new": 2}));
    let verdict = [json!(["admit", socket]), json!(["accept", socket])];
    worker.send([json!(["data", socket, both])].into_iter().chain(verdict)).await;
    worker.take("admitted").await;
    worker.send([]).await;
    assert!(client.text().await.starts_with('0'));
    assert_eq!(json!(*node.io().of("/").sockets()[0].data()), both);
}

#[tokio::test]
async fn namespaces_of_refused_clients_are_freed_beyond_a_few() {
    let node = start(|_config| {}).await;
    let (mut worker, mut client) = (RawWorker::open(&node).await, node.open().await);
    for number in 0..270 {
        client.ask(&format!("/n{number}"), "").await;
        let socket = worker.allow_namespace().await;
        worker.send([json!(["refuse", socket, {"message": "no"}])]).await;
        client.expect(&format!(r#"4/n{number},{{"message":"no"}}"#)).await;
    }
    let is_freed = || node.io().namespaces().len() == 1 + 256;
    crate::common::until("freed namespaces", async || is_freed().then_some(())).await;
}
