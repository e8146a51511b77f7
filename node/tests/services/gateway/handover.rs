//! Tests how connections move from one worker to the next.

use std::time::Duration;

use serde_json::json;

use super::raw_worker::RawWorker;
use super::{gauge, start, start_two};
use crate::common::{PATIENCE, spawn};

#[tokio::test]
async fn next_worker_gets_rooms_data_and_exactly_the_unfinished_events() {
    for (client_at, redeliver) in [(0, false), (1, false), (0, true), (1, true)] {
        let nodes = start_two(|config| config.gateway.redeliver = redeliver).await;
        let mut old = RawWorker::open(&nodes[0]).await;
        let (mut client, socket) = old.serve(&nodes[client_at]).await;
        for event in [r#"20["answered"]"#, r#"21["begun"]"#] {
            client.send(event).await;
            old.take("event").await;
        }
        let (join, data) = (json!(["join", socket, ["deck"]]), json!(["data", socket, {"n": 1}]));
        old.send([join, data, json!(["ack", socket, [], 0, 1])]).await;
        client.send(r#"22["unfinished"]"#).await;
        old.take("event").await;
        drop(old);
        gauge(&nodes[client_at], "worker_waiting_connections", 1).await;
        client.send(r#"2["later"]"#).await;

        let mut new = RawWorker::open(&nodes[0]).await;
        let connect = new.take_over().await;
        assert_eq!(connect[3], client.id);
        assert_eq!((&connect[8], &connect[9]), (&json!(["deck"]), &json!({"n": 1})));
        if redeliver {
            new.expect(json!(["event", connect[1], ["begun"], 0, 2])).await;
        }
        new.expect(json!(["event", connect[1], ["unfinished"], 0, 3])).await;
        new.expect(json!(["event", connect[1], ["later"], 0, 0])).await;
        new.send([json!(["ack", connect[1], [], 0, 3])]).await;
        client.expect("30[]").await;
        client.expect("32[]").await;
    }
}

#[tokio::test]
async fn events_reach_a_worker_that_never_accepts_the_socket_it_takes_over() {
    let node = start(|config| config.engine.ping_interval = PATIENCE * 10).await;
    let mut old = RawWorker::open(&node).await;
    let (mut client, _socket) = old.serve(&node).await;
    drop(old);
    gauge(&node, "worker_waiting_connections", 1).await;
    let mut new = RawWorker::open(&node).await;
    let connect = new.take("connect").await;
    client.send(r#"2["held"]"#).await;
    // The deadline is the subject of this test: 30 to 45 seconds.
    tokio::time::sleep(Duration::from_secs(25)).await;
    new.expect(json!(["event", connect[1], ["held"], 0, 0])).await;
}

#[tokio::test]
async fn worker_can_answer_after_its_release_and_learns_that_its_node_stops() {
    let [staying, stopping] = start_two(|_config| {}).await;
    let mut old = RawWorker::open(&stopping).await;
    let (mut client, socket) = old.serve(&staying).await;
    let mut new = RawWorker::open(&staying).await;
    client.send(r#"20["slow"]"#).await;
    old.take("event").await;
    old.send([json!(["drain"])]).await;
    old.take("drained").await;
    client.send(r#"2["meanwhile"]"#).await;
    old.send([json!(["release"])]).await;
    old.take("released").await;
    let connect = new.take_over().await;
    new.expect(json!(["event", connect[1], ["meanwhile"], 0, 0])).await;
    old.send([json!(["ack", socket, [], 0, 1])]).await;
    client.expect("30[]").await;

    let stopped = spawn(stopping.node.drain());
    old.take("stopping").await;
    drop(old);
    stopped.await.unwrap().unwrap();
    gauge(&staying, "remote_workers", 0).await;
}

#[tokio::test]
async fn socket_moves_at_each_stage_and_its_end_waits_for_a_worker() {
    let node = start(|_config| {}).await;
    let (mut first, mut client) = (RawWorker::open(&node).await, node.open().await);
    client.ask("/", "").await;
    assert_eq!(first.take("connect").await[5], 0);
    drop(first);

    let mut second = RawWorker::open(&node).await;
    let connect = second.take("connect").await;
    assert_eq!(connect[5], 0);
    second.send([json!(["accept", connect[1]])]).await;
    second.take("connected").await;
    // A client need not wait for the answer to its CONNECT.
    client.send(r#"2["last"]"#).await;
    second.take("event").await;
    drop(second);
    client.expect_closed().await;
    gauge(&node, "connections", 0).await;

    let mut third = RawWorker::open(&node).await;
    let connect = third.take("connect").await;
    assert_eq!(connect[5], 1);
    third.send([json!(["accept", connect[1]])]).await;
    for kind in ["event", "disconnected", "closed"] {
        third.take(kind).await;
        third.send([]).await;
    }
}

#[tokio::test]
async fn worker_that_answers_no_ping_is_lost() {
    let node = start(|config| config.gateway.worker_timeout = Duration::from_millis(200)).await;
    let _silent = RawWorker::open(&node).await;
    gauge(&node, "workers", 0).await;
}

#[tokio::test]
async fn worker_that_has_asked_for_a_longer_timeout_outlasts_the_setting() {
    let node = start(|config| config.gateway.worker_timeout = Duration::from_millis(200)).await;
    let hello = json!({"version": 1, "timeout_ms": 600_000});
    let mut patient = RawWorker::with_hello(&node, hello).await;
    assert_eq!(patient.take("welcome").await[1]["timeout_ms"], 600_000);
    let _silent = RawWorker::open(&node).await;
    gauge(&node, "workers", 1).await;
    patient.serve(&node).await;
}
