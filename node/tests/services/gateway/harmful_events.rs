//! Tests that a large event, or one that ends its workers, harms only its sender.

use serde_json::{Value, json};

use super::raw_worker::RawWorker;
use super::{gauge, start, start_two};

#[tokio::test]
async fn event_beyond_the_size_of_a_message_between_nodes_reaches_its_worker() {
    const BYTES: usize = 11 << 20;
    let nodes = start_two(|config| config.engine.max_payload_bytes = 16 << 20).await;
    gauge(
        &nodes[1],
        "feature_level",
        flotilla::internals::state::FeatureLevel::LATEST.number().into(),
    )
    .await;
    let mut worker = RawWorker::open(&nodes[0]).await;
    let (mut client, socket) = worker.serve(&nodes[1]).await;
    let files = [0, 1, 2].map(|num| json!({"_placeholder": true, "num": num}));
    client.send(&format!("53-{}", json!(["upload", files]))).await;
    let file = Vec::leak(vec![7; BYTES]);
    for _ in &files {
        client.send_binary(file).await;
    }
    worker.expect(json!(["event", socket, ["upload", files], 3, 0])).await;
    for _ in &files {
        assert!(worker.read().await.into_data() == *file);
    }
    worker.send([]).await;
    client.send(r#"2["next"]"#).await;
    worker.expect(json!(["event", socket, ["next"], 0, 0])).await;
}

/// Handles frames as a worker does, until `is_last` holds for one. That frame stays unhandled.
async fn serve_until(worker: &mut RawWorker, mut is_last: impl FnMut(&Value) -> bool) {
    loop {
        let frame = worker.next_frame().await;
        if is_last(&frame) {
            return;
        }
        let reply = match frame[0].as_str() {
            Some("connect") => Some(json!(["accept", frame[1]])),
            Some("event") => Some(json!(["ack", frame[1], [], 0, frame[4]])),
            _ => None,
        };
        worker.send(reply).await;
    }
}

#[tokio::test]
async fn event_that_ends_two_workers_is_dropped_and_those_beside_it_are_not() {
    for sender_at in [0, 1] {
        let nodes = start_two(|_config| {}).await;
        let mut first = RawWorker::open(&nodes[0]).await;
        let (mut sender, _) = first.serve(&nodes[sender_at]).await;
        let (mut other, _) = first.serve(&nodes[1 - sender_at]).await;
        sender.send(r#"20["poison"]"#).await;
        sender.send(r#"2["behind"]"#).await;
        other.send(r#"20["innocent"]"#).await;
        for _ in 0..3 {
            first.take("event").await;
        }
        drop(first);

        let mut second = RawWorker::open(&nodes[0]).await;
        serve_until(&mut second, |frame| frame[2][0] == "poison").await;
        second.close().await;
        sender.expect_closed().await;

        let mut third = RawWorker::open(&nodes[0]).await;
        other.send(r#"21["last"]"#).await;
        let mut missing = vec!["behind", "last"];
        serve_until(&mut third, |frame| {
            assert_ne!(frame[2][0], "poison");
            missing.retain(|name| frame[2][0] != *name);
            missing.is_empty()
        })
        .await;
        other.expect("30[]").await;
    }
}

#[tokio::test]
async fn workers_that_are_killed_together_cost_no_event() {
    let node = start(|_config| {}).await;
    let mut first = RawWorker::open(&node).await;
    let (mut client, _) = first.serve(&node).await;
    let mut others = Vec::new();
    for _ in 0..3 {
        // These workers never answer, as if they were dead already.
        others.push(RawWorker::with_hello(&node, json!({"version": 1})).await);
    }
    gauge(&node, "workers", 4).await;
    client.send(r#"20["innocent"]"#).await;
    first.take("event").await;
    for (worker, left) in [first].into_iter().chain(others).zip([3, 2, 1, 0]) {
        drop(worker);
        gauge(&node, "workers", left).await;
    }
    let mut next = RawWorker::open(&node).await;
    let socket = next.take_over().await[1].take();
    next.expect(json!(["event", socket, ["innocent"], 0, 1])).await;
    next.send([json!(["ack", socket, [], 0, 1])]).await;
    client.expect("30[]").await;
}

#[tokio::test]
async fn redelivery_and_adoption_end_after_three_lost_workers() {
    for accepts in [true, false] {
        let node = start(|config| config.gateway.redeliver = true).await;
        let mut worker = RawWorker::open(&node).await;
        let (mut client, _) = worker.serve(&node).await;
        if accepts {
            client.send(r#"20["fails after a wait"]"#).await;
        } else {
            worker.close().await;
            worker = RawWorker::open(&node).await;
        }
        for attempt in 0..3 {
            if attempt > 0 && accepts {
                worker.take_over().await;
            }
            worker.take(if accepts { "event" } else { "connect" }).await;
            worker.send([]).await;
            worker.close().await;
            worker = RawWorker::open(&node).await;
        }
        client.expect_closed().await;
    }
}

#[tokio::test]
async fn backlog_that_a_worker_reports_shows_in_the_gauges() {
    let node = start(|_config| {}).await;
    let mut worker = RawWorker::open(&node).await;
    worker.send([json!(["backlog", 700_000, 9000.5, 0])]).await;
    gauge(&node, "worker_backlog_bytes", 700_000).await;
    gauge(&node, "workers_overloaded", 1).await;
    drop(worker);
    gauge(&node, "workers_overloaded", 0).await;
}
