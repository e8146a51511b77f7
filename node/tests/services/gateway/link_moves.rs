//! Tests that a worker moves its link to another node, and keeps its sockets.

use flotilla::config::Placement;
use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::Message;

use super::raw_worker::RawWorker;
use super::{gauge, placement, start_two};
use crate::common::client::Client;
use crate::common::{TestNode, spawn};

fn hello() -> Value {
    json!({"version": 1, "name": "mover", "calls": {"process": "mover", "link": 1, "sent": 0}})
}

/// Links a worker that can move to the first node, and waits until the second one knows it.
async fn open_mover([node, other]: [&TestNode; 2]) -> RawWorker {
    for node in [node, other] {
        gauge(
            node,
            "feature_level",
            flotilla::internals::state::FeatureLevel::LATEST.number().into(),
        )
        .await;
    }
    let mut worker = RawWorker::with_hello(node, hello()).await;
    worker.take("welcome").await;
    gauge(other, "remote_workers", 1).await;
    worker
}

/// Reads an event that expects an ack, and returns the id of that ack.
async fn ack_id(client: &mut Client, name: &str) -> String {
    let packet = client.text().await;
    packet.strip_suffix(&format!(r#"["{name}"]"#)).expect(&packet)[1..].to_owned()
}

#[tokio::test]
async fn worker_of_a_stopped_node_keeps_its_sockets_and_the_acks_of_both_directions() {
    let [staying, stopping] = start_two(|_config| {}).await;
    let mut worker = open_mover([&stopping, &staying]).await;
    let (mut client, socket) = worker.serve(&staying).await;
    client.send(r#"20["slow"]"#).await;
    worker.take("event").await;
    let send = json!(["send", socket, ["one"], 0, 0, 7, 0]);
    let emit = json!(["emit", "/", ["deck"], [], ["all"], 0, 0, 8, 600_000]);
    worker.send([json!(["join", socket, ["deck"]]), send, emit]).await;
    let ids = [ack_id(&mut client, "one").await, ack_id(&mut client, "all").await];

    let stopped = spawn(stopping.node.drain());
    let ticket = worker.take("move").await[1].take();
    worker.move_to(&staying, hello(), ticket).await;
    worker.take("moved").await;
    worker.expect(json!(["resumed", [socket]])).await;
    stopped.await.unwrap().unwrap();

    for (id, ask) in ids.iter().zip([7, 8]) {
        client.send(&format!("3{id}[{ask}]")).await;
        worker.expect(json!(["answer", ask, [ask], 0])).await;
        worker.expect(json!(["answered", ask, true])).await;
    }
    worker.send([json!(["ack", socket, ["late"], 0, 1])]).await;
    client.expect(r#"30["late"]"#).await;
    client.send(r#"2["after"]"#).await;
    worker.expect(json!(["event", socket, ["after"], 0, 0])).await;
    // 4 selects the sockets of this worker.
    worker.send([json!(["emit", "/", ["deck"], [], ["own"], 0, 4, 0, 0])]).await;
    client.expect(r#"2["own"]"#).await;
    gauge(&staying, "worker_pending_frames", 0).await;
}

#[tokio::test]
async fn surplus_worker_moves_with_its_epoch_and_gets_each_event_once() {
    let [full, empty] = placement::start_two(Some(Placement::Query("doc".to_owned()))).await;
    let mut worker = open_mover([&full, &empty]).await;
    let mut clients = Vec::new();
    let mut epochs = Vec::new();
    let mut connect = async |worker: &mut RawWorker, node: &TestNode| {
        let (mut client, _) =
            Client::open_by(node.node.addresses().listen, "EIO=4&doc=a", &[]).await;
        client.ask("/", "").await;
        let connect = worker.take("connect").await;
        epochs.push(connect[7]["epoch"].as_u64().unwrap());
        worker.send([json!(["accept", connect[1]])]).await;
        worker.take("connected").await;
        worker.send([]).await;
        client.accepted().await;
        (client, connect[1].clone(), connect[7]["remote"] == true)
    };
    for node in [&full, &empty] {
        clients.push(connect(&mut worker, node).await);
    }
    let _second = RawWorker::open(&full).await;

    let mut refused_hello = hello();
    refused_hello["ticket"] = worker.take("move").await[1].take();
    let refusal = RawWorker::with_hello(&full, refused_hello).await.read().await;
    assert!(matches!(refusal, Message::Close(Some(frame)) if u16::from(frame.code) == 1013));
    worker.send([json!(["moved", null])]).await;

    let ticket = worker.take("move").await[1].take();
    for (client, ..) in &mut clients {
        client.send(r#"20["during"]"#).await;
    }
    worker.move_to(&empty, hello(), ticket).await;
    let mut missing = vec!["event", "event", "moved", "resumed"];
    while !missing.is_empty() {
        let frame = worker.next_frame().await;
        missing.remove(missing.iter().position(|kind| frame[0] == *kind).expect("no other frame"));
    }
    for (client, socket, _) in &mut clients {
        worker
            .send([
                json!(["emit", "/", [], [], ["said"], 0, 0, 0, 0]),
                json!(["ack", socket, [], 0, 1]),
            ])
            .await;
        while client.text().await != "30[]" {}
    }
    for (node, is_remote) in [(&full, true), (&empty, false)] {
        let client = connect(&mut worker, node).await;
        assert_eq!(client.2, is_remote);
        worker.send([]).await;
        gauge(node, "workers", 1).await;
        gauge(node, "worker_pending_frames", 0).await;
        clients.push(client);
    }
    assert_eq!(epochs, [epochs[0]; 4]);
}

#[tokio::test]
async fn worker_that_cannot_move_hands_over_and_its_closes_end_before_drained() {
    let [stopping, staying] = placement::start_two_with(|_| {}).await;
    let mut worker = open_mover([&stopping, &staying]).await;
    let mut clients = [worker.serve(&staying).await, worker.serve(&staying).await];
    let stopped = spawn(stopping.node.drain());
    for _ in 0..2 {
        worker.take("move").await;
        worker.send([json!(["moved", null])]).await;
    }
    worker.take("stopping").await;
    let closes = clients.iter().map(|(_, socket)| json!(["close", socket]));
    worker.send(closes.chain([json!(["drain"])])).await;
    for (client, _) in &mut clients {
        client.expect_closed().await;
    }
    drop(clients);
    for kind in ["disconnected", "closed", "disconnected", "closed", "drained"] {
        let frame = worker.next_frame().await;
        assert_eq!(frame[0] == "drained", kind == "drained", "{frame}");
    }
    drop(worker);
    stopped.await.unwrap().unwrap();
}

#[tokio::test]
async fn link_that_its_worker_has_replaced_ends_at_once() {
    let nodes = start_two(|_config| {}).await;
    gauge(
        &nodes[1],
        "feature_level",
        flotilla::internals::state::FeatureLevel::LATEST.number().into(),
    )
    .await;
    let mut silent = RawWorker::with_hello(&nodes[0], json!({"version": 1})).await;
    let link = silent.take("welcome").await[1]["link"].take();
    let _client = silent.serve(&nodes[1]).await;
    let mut next = RawWorker::with_hello(&nodes[1], json!({"version": 1, "replaces": link})).await;
    next.take("welcome").await;
    next.take_over().await;
    gauge(&nodes[0], "workers", 0).await;
}
