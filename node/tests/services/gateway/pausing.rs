//! Tests that a node stops reading from clients while the queue for their worker is full.

use serde_json::json;

use super::raw_worker::RawWorker;
use super::{gauge, start};
use crate::common::roaming::{self, Roamer};

#[tokio::test]
async fn clients_of_a_full_worker_wait_on_both_transports_and_lose_nothing() {
    let node = start(|config| config.gateway.max_pending_frames = 2).await;
    let address = node.node.addresses().listen;
    let mut worker = RawWorker::open(&node).await;
    let (mut websocket, _) = worker.serve(&node).await;
    let polling = Roamer::open(address).await;
    tokio::join!(polling.connect([address; 2]), worker.accept());
    gauge(&node, "worker_pending_frames", 0).await;
    websocket.send(r#"2["w",0]"#).await;
    websocket.send(r#"2["w",1]"#).await;
    gauge(&node, "worker_paused_connections", 1).await;
    polling.say(address, r#"42["p",0]"#).await;
    websocket.send(r#"2["w",2]"#).await;
    let post = roaming::send(address, &polling.head("POST"), br#"42["p",1]"#).await;

    // Paused clients still get packets.
    node.io().emit("news", ());
    websocket.expect(r#"2["news"]"#).await;
    assert_eq!(polling.poll(address).await.packets(), [r#"42["news"]"#]);
    gauge(&node, "worker_paused_connections", 2).await;
    gauge(&node, "worker_pending_frames", 3).await;

    let mut events = Vec::new();
    for _ in 0..5 {
        events.push(worker.take("event").await[2].take());
        worker.send([]).await;
    }
    events.sort_by_key(|event| event[0] == "p");
    assert_eq!(json!(events), json!([["w", 0], ["w", 1], ["w", 2], ["p", 0], ["p", 1]]));
    assert_eq!(roaming::receive(post).await.status, 200);
    gauge(&node, "worker_paused_connections", 0).await;
}

#[tokio::test]
async fn client_without_a_worker_is_paused_at_its_limit_of_bytes() {
    let node = start(|config| config.gateway.max_waiting_bytes = 8).await;
    let mut old = RawWorker::open(&node).await;
    let (mut client, _) = old.serve(&node).await;
    gauge(&node, "worker_pending_frames", 0).await;
    drop(old);
    client.send(r#"2["long enough"]"#).await;
    gauge(&node, "worker_paused_connections", 1).await;
    client.send(r#"2["next"]"#).await;
    let mut new = RawWorker::open(&node).await;
    new.take_over().await;
    for name in ["long enough", "next"] {
        assert_eq!(new.take("event").await[2][0], name);
    }
}

#[tokio::test]
async fn client_is_read_again_after_changes_of_its_rooms_have_filled_the_queue() {
    let node = start(|config| config.gateway.max_pending_frames = 1).await;
    let mut worker = RawWorker::open(&node).await;
    let (mut client, socket) = worker.serve(&node).await;
    gauge(&node, "worker_pending_frames", 0).await;
    node.io().of("/").sockets_join("deck");
    worker.expect(json!(["room", socket, "deck", true])).await;
    gauge(&node, "worker_paused_connections", 0).await;

    client.send(r#"2["fills the queue"]"#).await;
    worker.take("event").await;
    node.io().of("/").sockets_join(["hold", "mast"]).await.unwrap();
    gauge(&node, "worker_pending_frames", 2).await;
    worker.send([]).await;
    worker.expect(json!(["rooms", socket, ["deck", "hold", "mast"]])).await;
}

#[tokio::test]
async fn auth_counts_towards_the_limit_of_bytes() {
    let node = start(|config| config.gateway.max_pending_bytes = 2000).await;
    let (_worker, mut client) = (RawWorker::open(&node).await, node.open().await);
    client.ask("/", &json!({"token": "x".repeat(2000)}).to_string()).await;
    gauge(&node, "worker_paused_connections", 1).await;
}
