//! Tests the limits for clients that connect or send too fast, and for idle HTTP connections.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use flotilla::config::{Config, EngineConfig, FullConfig};
use flotilla::internals::metrics;
use flotilla::server::{Ack, Args, Data, Io, Socket};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::common::roaming::{self, Answer};
use crate::common::{TestNode, start_full, start_with, until};
use crate::support::{self, Node};

/// Enough attempts to exceed a rate limit: they arrive faster than the limit allows new ones.
const MANY: usize = 50;

async fn start(change: impl FnOnce(&mut Config)) -> TestNode {
    start_with("n1", Vec::new(), change, echo).await
}

fn echo(io: &Io) {
    io.of("/").on("echo", async |args: Args, ack: Ack| ack.send_args(&args));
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
async fn events_beyond_the_rate_wait_or_are_refused_and_the_client_stays() {
    let settings = |config: &mut FullConfig| {
        config.base.limits.event_rate = NonZeroUsize::new(1);
    };
    let node = start_full("n1", Vec::new(), settings, echo).await;
    let mut client = node.open().await;
    client.connect("/", r#"{"flotilla":1}"#).await;
    let before = refused("event_rate");
    for id in 0..MANY {
        client.send(&format!(r#"2{id}["echo",{id}]"#)).await;
    }
    // Events within ten seconds of the rate wait for their turn, and the others are refused.
    let error = json!({"error": {
        "code": "RateLimited", "message": "too many events (limits.event_rate)", "retry": true
    }});
    let (mut handled, mut count) = (Vec::new(), 0);
    for _ in 0..MANY {
        let text = client.text().await;
        let (id, answer) = text[1..].split_once('[').unwrap();
        if answer == format!("{error}]") {
            count += 1;
        } else {
            assert_eq!(answer, format!("{id}]"));
            handled.push(id.parse::<usize>().unwrap());
        }
    }
    assert!(count > 0 && handled.len() > 2 && handled.is_sorted(), "{handled:?}");
    assert_eq!(refused("event_rate"), before + count);
    client.send(r#"21["echo","again"]"#).await;
    client.expect(r#"31["again"]"#).await;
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
    let engine =
        EngineConfig { ping_timeout: Duration::from_millis(200), ..EngineConfig::default() };
    let keep_alive = Duration::from_millis(50);
    let node = Node::with_keep_alive(
        engine,
        Default::default(),
        flotilla::internals::transport::Pages::new(),
        keep_alive,
    )
    .await;
    let mut idle = TcpStream::connect(node.address).await.unwrap();
    request(&mut idle).await;
    until_closed(&mut idle).await;
    node.stop().await;
}

#[tokio::test]
async fn events_that_piled_up_while_the_node_did_not_read_are_within_the_rate() {
    let node = start(|config| config.limits.event_rate = NonZeroUsize::new(10)).await;
    let mut client = node.connect().await;
    assert_eq!(client.call(&json!(["echo", 0])).await, 0);
    let conn = node.io().of("/").sockets()[0].conn();
    conn.pause(true);
    let started = Instant::now();
    for id in 1..=20 {
        // Eight events in a second.
        tokio::time::sleep_until(started + Duration::from_millis(125 * id)).await;
        client.send(&format!(r#"2{id}["echo",{id}]"#)).await;
    }
    conn.pause(false);
    for id in 1..=20 {
        client.expect(&format!("3{id}[{id}]")).await;
    }
}

fn client_limits(reason: &str) -> u64 {
    let is_meant = |sample: &metrics::Sample<u64>| {
        sample.name == "flotilla_client_limits_total"
            && sample.label.as_ref().is_some_and(|label| label.1 == reason)
    };
    metrics::counters().into_iter().find(is_meant).unwrap().value
}

/// The handlers of the event `wait` wait until the gate opens.
struct Gate {
    open: Semaphore,
    started: AtomicUsize,
}

async fn start_with_gate() -> (TestNode, Arc<Gate>) {
    let node = start(|_| {}).await;
    let gate = Arc::new(Gate { open: Semaphore::new(0), started: AtomicUsize::new(0) });
    let shared = gate.clone();
    node.io().of("/").on("wait", move |ack: Ack| {
        let gate = shared.clone();
        async move {
            gate.started.fetch_add(1, Ordering::SeqCst);
            drop(gate.open.acquire().await);
            ack.send(())
        }
    });
    (node, gate)
}

#[tokio::test]
async fn client_with_many_waiting_handlers_is_not_read_and_loses_nothing() {
    const EVENTS: usize = 20_000;
    let (node, gate) = start_with_gate().await;
    let (mut client, mut other) = (node.connect().await, node.connect().await);
    let pauses = client_limits("handlers_paused");
    let flood = async {
        for id in 0..EVENTS {
            client.send(&format!(r#"2{id}["wait"]"#)).await;
        }
        for _ in 0..EVENTS {
            assert!(client.text().await.ends_with("[]"));
        }
    };
    let observe = async {
        until("the pause", async || {
            let is_paused = client_limits("handlers_paused") > pauses;
            (is_paused && gate.started.load(Ordering::SeqCst) >= 2048).then_some(())
        })
        .await;
        for number in 0..200 {
            assert_eq!(other.call(&json!(["echo", number])).await, number);
        }
        // What one read has brought is still handled.
        assert!(gate.started.load(Ordering::SeqCst) < EVENTS / 2);
        gate.open.close();
    };
    tokio::join!(flood, observe);
}

#[tokio::test]
async fn surplus_event_gets_an_error_ack_on_request() {
    const ADMITTED: usize = 8 * 2048;
    let (node, gate) = start_with_gate().await;
    let mut client = node.open().await;
    client.connect("/", r#"{"flotilla":1}"#).await;
    let socket = until("the socket", async || node.io().of("/").sockets().pop()).await;
    let asked = socket.timeout(Duration::MAX).emit_with_ack("there?", ());
    let question = client.text().await;
    for id in 0..=ADMITTED {
        client.send(&format!(r#"2{id}["wait"]"#)).await;
    }
    let refusal = client.text().await;
    let end = r#""message":"too many events wait for their handlers","retry":true}}]"#;
    assert!(refusal.starts_with(&format!("3{ADMITTED}[")) && refusal.ends_with(end), "{refusal}");
    client.send(&question.replacen('2', "3", 1)).await;
    assert_eq!(asked.answer::<String>().await.unwrap(), "there?");
    assert_eq!(gate.started.load(Ordering::SeqCst), ADMITTED);
}

#[tokio::test]
async fn client_that_owes_an_ack_is_read_and_its_surplus_events_get_no_ack() {
    const ADMITTED: usize = 8 * 2048;
    let (node, gate) = start_with_gate().await;
    let mut client = node.connect().await;
    let socket = until("the socket", async || node.io().of("/").sockets().pop()).await;
    let asked = socket.timeout(Duration::MAX).emit_with_ack("there?", ());
    let question = client.text().await;
    for id in 0..=ADMITTED {
        client.send(&format!(r#"2{id}["wait"]"#)).await;
    }
    client.send(&question.replacen('2', "3", 1)).await;
    assert_eq!(asked.answer::<String>().await.unwrap(), "there?");
    node.io().emit("marker", 1).await.unwrap();
    client.expect(r#"2["marker",1]"#).await;
    assert_eq!(gate.started.load(Ordering::SeqCst), ADMITTED);
}

#[tokio::test]
async fn client_that_is_not_read_can_still_be_asked_for_an_ack() {
    let (node, gate) = start_with_gate().await;
    let mut client = node.connect().await;
    for _ in 0..2048 {
        client.send(r#"2["wait"]"#).await;
    }
    until("the limit", async || (gate.started.load(Ordering::SeqCst) == 2048).then_some(())).await;
    let asked = node.io().of("/").sockets()[0].timeout(crate::common::PATIENCE);
    let asked = asked.emit_with_ack("there?", ());
    client.answer(r#"["there?"]"#, "[true]").await;
    assert!(asked.answer::<bool>().await.unwrap());
}

#[tokio::test]
async fn room_with_a_long_name_is_refused_in_every_kind_of_join() {
    let (longest, too_long) = ("x".repeat(4096), "x".repeat(4097));
    let node = start(|_| {}).await;
    let (namespace, name) = (node.io().of("/"), too_long.clone());
    namespace.with(move |socket: Socket| {
        let joined = socket.join(&name);
        async move {
            assert_eq!(joined.await.unwrap_err().as_str(), "RoomNameTooLong");
            Ok(())
        }
    });
    namespace.on("join", async |socket: Socket, Data(room): Data<String>, ack: Ack| {
        ack.send(socket.join(room).await.is_ok())
    });
    let mut client = node.connect().await;
    assert_eq!(client.call(&json!(["join", longest])).await, true);
    assert_eq!(client.call(&json!(["join", too_long])).await, false);
    assert_eq!(namespace.sockets_join(&too_long).await.unwrap_err().as_str(), "RoomNameTooLong");
    let [remote] = &namespace.fetch_sockets()[..] else { panic!("one socket") };
    assert_eq!(remote.join(&too_long).await.unwrap_err().as_str(), "RoomNameTooLong");
    namespace.sockets()[0].leave(&too_long).await.unwrap();
    assert_eq!(remote.rooms, [longest]);
    assert!(client_limits("room_name") >= 4);
}
