//! Tests the effects and questions of a worker, for clients of its own node and of another one.

use flotilla::config::DeliveryMode;
use serde_json::json;

use super::raw_worker::RawWorker;
use super::{gauge, start_two, with_delivery};

async fn client_sees_the_written_order(delivery: DeliveryMode) {
    let nodes = start_two(with_delivery(delivery)).await;
    let mut worker = RawWorker::open(&nodes[0]).await;
    for node in &nodes {
        let (mut client, socket) = worker.serve(node).await;
        let mut expected = Vec::new();
        // All combinations of a join, an emit before the ack, and an emit after it.
        for n in 0..64 {
            client.send(&format!(r#"2{n}["go"]"#)).await;
            let ack = worker.take("event").await[4].take();
            let (mut frames, mut room) = (Vec::new(), client.id.clone());
            if n & 1 != 0 {
                room = format!("room {n}");
                frames.push(json!(["join", socket, [room]]));
            }
            if n & 2 != 0 {
                frames.push(json!(["emit", "/", [room], [], ["before"], 0, 0, 0, 0]));
                expected.push(r#"2["before"]"#.to_owned());
            }
            frames.push(json!(["ack", socket, [], 0, ack]));
            expected.push(format!("3{n}[]"));
            if n & 4 != 0 {
                frames.push(json!(["send", socket, ["after"], 0, 0, 0]));
                expected.push(r#"2["after"]"#.to_owned());
            }
            worker.send(frames).await;
        }
        for packet in expected {
            client.expect(&packet).await;
        }
        client.send(r#"299["bye"]"#).await;
        let ack = worker.take("event").await[4].take();
        let join = json!(["join", socket, ["last"]]);
        worker
            .send([join, json!(["ack", socket, [], 0, ack]), json!(["disconnect", socket, true])])
            .await;
        client.expect("399[]").await;
        client.expect("1").await;
        worker.expect(json!(["disconnected", socket, "server namespace disconnect"])).await;
        worker.take("closed").await;
    }
}

#[tokio::test]
async fn replicated_emits_joins_and_acks_keep_their_order() {
    client_sees_the_written_order(DeliveryMode::Replicated).await;
}

#[tokio::test]
async fn direct_emits_joins_and_acks_keep_their_order() {
    client_sees_the_written_order(DeliveryMode::Direct).await;
}

#[tokio::test]
async fn attachments_travel_to_a_worker_of_another_node_and_back() {
    let nodes = start_two(|_config| {}).await;
    let mut worker = RawWorker::open(&nodes[0]).await;
    let (mut client, socket) = worker.serve(&nodes[1]).await;
    let args = json!(["file", {"_placeholder": true, "num": 0}]);
    client.send(&format!("51-0{args}")).await;
    client.send_binary(b"up").await;
    worker.expect(json!(["event", socket, args, 1, 1])).await;
    assert_eq!(worker.read().await.into_data(), "up");
    worker.write(json!([1, ["ack", socket, args, 1, 1]]).to_string()).await;
    worker.write(&b"down"[..]).await;
    client.expect(&format!("61-0{args}")).await;
    client.expect_binary(b"down").await;
}

#[tokio::test]
async fn answers_of_a_broadcast_come_one_by_one() {
    let nodes = start_two(|_config| {}).await;
    let mut worker = RawWorker::open(&nodes[0]).await;
    let mut clients = [worker.serve(&nodes[1]).await.0, worker.serve(&nodes[0]).await.0];
    worker.send([json!(["emit", "/", [], [], ["vote"], 0, 0, 7, 0])]).await;
    for (n, client) in clients.iter_mut().enumerate() {
        client.answer(r#"["vote"]"#, &format!("[{n}]")).await;
        worker.expect(json!(["answer", 7, [n], 0])).await;
    }
    worker.expect(json!(["answered", 7, true])).await;
    worker.send([json!(["emit", "/", [], [], ["ignored"], 0, 0, 8, 1])]).await;
    worker.expect(json!(["answered", 8, false])).await;
}

#[tokio::test]
async fn fetch_sees_the_joins_and_the_data_before_it() {
    let nodes = start_two(|_config| {}).await;
    let mut worker = RawWorker::open(&nodes[0]).await;
    let (client, socket) = worker.serve(&nodes[1]).await;
    let (join, data) = (json!(["join", socket, ["deck"]]), json!(["data", socket, {"n": 1}]));
    worker.send([join, data, json!(["fetch", "/", ["deck"], [], 1])]).await;
    let found = worker.take("sockets").await[2][0].take();
    assert_eq!(found["rooms"], json!([client.id, "deck"]));
    assert_eq!(found["data"], json!({"n": 1}));
    nodes[1].io().to("deck").sockets_leave("deck");
    worker.expect(json!(["room", socket, "deck", false])).await;
}

#[tokio::test]
async fn server_side_event_reaches_the_other_workers() {
    let nodes = start_two(|_config| {}).await;
    let (mut requester, mut other) =
        (RawWorker::open(&nodes[0]).await, RawWorker::open(&nodes[1]).await);
    gauge(&nodes[0], "remote_workers", 1).await;
    requester.send([json!(["server_emit", "/", ["count"], 5])]).await;
    let event = other.take("server_event").await;
    other.send([json!(["server_answer", event[3], [3]])]).await;
    requester.expect(json!(["answer", 5, [3], 0])).await;
    requester.expect(json!(["answered", 5, true])).await;
}

#[tokio::test]
async fn member_of_a_sockets_room_gets_nothing_that_is_for_the_socket_alone() {
    let nodes = start_two(|_config| {}).await;
    let mut worker = RawWorker::open(&nodes[0]).await;
    let (mut ann, socket) = worker.serve(&nodes[1]).await;
    let (mut bob, member) = worker.serve(&nodes[1]).await;
    let emit = |room: &str, name: &str| json!(["emit", "/", [room], [], [name], 0, 0, 0, 0]);
    worker
        .send([
            json!(["join", member, [ann.id]]),
            json!(["join", socket, ["cabin"]]),
            json!(["fetch", "/", [bob.id], [], 1]),
        ])
        .await;
    assert_eq!(worker.take("sockets").await[2][0]["rooms"], json!([bob.id, ann.id]));
    worker
        .send([
            json!(["send", socket, ["private"], 0, 0, 0]),
            emit("cabin", "private"),
            emit(&ann.id, "both"),
            json!(["disconnect", socket, false]),
            emit(&ann.id, "still here"),
        ])
        .await;
    for packet in [r#"2["private"]"#, r#"2["private"]"#, r#"2["both"]"#, "1"] {
        ann.expect(packet).await;
    }
    bob.expect(r#"2["both"]"#).await;
    bob.expect(r#"2["still here"]"#).await;
}

#[tokio::test]
async fn answer_of_a_client_comes_before_its_next_event() {
    let nodes = start_two(|_config| {}).await;
    let mut worker = RawWorker::open(&nodes[0]).await;
    let mut clients = [worker.serve(&nodes[0]).await, worker.serve(&nodes[1]).await];
    for ask in 1..20 {
        let (client, socket) = &mut clients[ask % 2];
        worker.send([json!(["send", socket, ["ready?"], 0, 0, ask])]).await;
        client.answer(r#"["ready?"]"#, "[]").await;
        client.send(r#"2["after"]"#).await;
        for kind in ["answer", "answered", "event"] {
            worker.take(kind).await;
        }
    }
}
