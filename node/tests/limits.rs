//! Tests the limits for clients that connect or send too fast, and for idle HTTP connections.

use std::num::NonZeroUsize;
use std::time::Duration;

use flotilla::config::Config;
use flotilla::engineio::EngineConfig;
use flotilla::metrics;
use flotilla::server::{Ack, Args, Io};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::common::roaming::{self, Answer};
use crate::common::{TestNode, start_with, until};
use crate::support::{self, Node};

/// Enough attempts to exceed a rate limit: they arrive faster than the limit allows new ones.
const MANY: usize = 50;

async fn start(change: impl FnOnce(&mut Config)) -> TestNode {
    start_with("n1", Vec::new(), change, |io: &Io| {
        io.of("/").on("echo", async |args: Args, ack: Ack| ack.send_args(&args));
    })
    .await
}

fn refused(limit: &str) -> u64 {
    let samples = metrics::counters();
    let is_meant = |label: &(&str, String)| label.1 == limit;
    let sample = samples.iter().find(|sample| {
        sample.name == "flotilla_rate_limited_total" && sample.label.as_ref().is_some_and(is_meant)
    });
    sample.unwrap().value
}

#[tokio::test]
async fn events_beyond_the_rate_are_refused_and_the_client_stays() {
    let node = start(|config| config.limits.event_rate = NonZeroUsize::new(1)).await;
    let mut client = node.connect().await;
    let before = refused("event_rate");
    for id in 0..MANY {
        client.send(&format!(r#"2{id}["echo",{id}]"#)).await;
    }
    client.expect("30[0]").await;
    let mut count = 0;
    for id in 1..MANY {
        let error = r#"{"error":{"message":"too many events (limits.event_rate)"}}"#;
        match client.text().await {
            text if text == format!("3{id}[{error}]") => count += 1,
            text => assert_eq!(text, format!("3{id}[{id}]")),
        }
    }
    assert!(count > 0, "all {MANY} events were handled");
    assert_eq!(refused("event_rate"), before + count);
    until("the next event to be handled", async || {
        client.send(r#"21["echo","again"]"#).await;
        (client.text().await == r#"31["again"]"#).then_some(())
    })
    .await;
}

/// Opens many connections in a row. Returns the answers to the refused ones.
async fn refusals(node: &TestNode) -> Vec<Answer> {
    let mut refusals = Vec::new();
    for attempt in 0..MANY {
        let head = "GET /socket.io/?EIO=4&transport=polling HTTP/1.1\r\n";
        let stream = roaming::send(node.node.addresses().listen, head, b"").await;
        let answer = roaming::receive(stream).await;
        assert!(attempt > 0 || answer.status == 200, "{answer:?}");
        if answer.status != 200 {
            refusals.push(answer);
        }
    }
    assert!(!refusals.is_empty(), "all {MANY} connections were accepted");
    refusals
}

#[tokio::test]
async fn connections_beyond_the_rates_are_refused_with_the_limit() {
    let node = start(|config| config.limits.address_rate = NonZeroUsize::new(1)).await;
    let before = refused("address_rate");
    let answers = refusals(&node).await;
    let message = "too many new connections from this address (limits.address_rate)";
    let body = format!(r#"{{"code":4,"message":"{message}"}}"#);
    assert!(answers.iter().all(|answer| answer.status == 403 && answer.body == body));
    assert_eq!(refused("address_rate"), before + answers.len() as u64);

    let node = start(|config| config.limits.connection_rate = NonZeroUsize::new(1)).await;
    let before = refused("connection_rate");
    let answers = refusals(&node).await;
    let body = "too many new connections (limits.connection_rate)";
    assert!(answers.iter().all(|answer| answer.status == 503 && answer.body == body));
    assert_eq!(refused("connection_rate"), before + answers.len() as u64);
}

/// Starts a node that gives clients little time for the head of a request.
async fn impatient_node() -> Node {
    let ping_timeout = Duration::from_millis(200);
    Node::with(EngineConfig { ping_timeout, ..EngineConfig::default() }).await
}

/// Sends a request, and reads the response, which has no body. The stream stays open.
async fn request(stream: &mut TcpStream) {
    stream.write_all(b"GET /nowhere HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
    let mut response = Vec::new();
    while !response.ends_with(b"\r\n\r\n") {
        response.push(stream.read_u8().await.expect("the stream should be open"));
    }
    assert!(response.starts_with(b"HTTP/1.1 404 "));
}

async fn until_closed(stream: &mut TcpStream) {
    let read = tokio::time::timeout(support::PATIENCE, stream.read_u8()).await;
    assert!(read.expect("the node should close the stream").is_err());
}

#[tokio::test]
async fn idle_stream_may_be_silent_for_longer_than_a_new_one() {
    let node = impatient_node().await;
    let mut idle = TcpStream::connect(node.address).await.unwrap();
    request(&mut idle).await;
    let mut silent = TcpStream::connect(node.address).await.unwrap();
    until_closed(&mut silent).await;
    request(&mut idle).await;
    node.stop().await;
}

#[tokio::test]
async fn idle_stream_is_closed_after_the_time_that_is_set() {
    let node = impatient_node().await;
    node.transport.set_keep_alive(Duration::from_millis(50));
    let mut idle = TcpStream::connect(node.address).await.unwrap();
    request(&mut idle).await;
    until_closed(&mut idle).await;
    node.stop().await;
}
