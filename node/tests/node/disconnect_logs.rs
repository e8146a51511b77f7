//! Tests that the log tells why a connection was closed (docs/operations/troubleshooting.md#why-was-a-client-disconnected).

use std::fs;
use std::time::Duration;

use flotilla::config::EngineConfig;
use flotilla::internals::adapter::OutboxLimits;
use flotilla::internals::transport::Pages;
use tempfile::NamedTempFile;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::protocol::CloseFrame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tracing::subscriber::DefaultGuard;

use crate::common::roaming::Roamer;
use crate::common::{capture_log, start_with, until};
use crate::support::{Node, message};

/// The debug log of this thread, which also runs the tasks of the node.
pub(crate) struct Log {
    file: NamedTempFile,
    _guard: DefaultGuard,
}

impl Log {
    pub(crate) fn start() -> Self {
        Self::with_filter("flotilla=debug")
    }

    fn with_filter(filter: &str) -> Self {
        // If ours were the only subscriber, the thread of another test could disable log lines.
        capture_log();
        let file = NamedTempFile::new().unwrap();
        let log = tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false);
        let log = log.with_writer(file.reopen().unwrap()).finish();
        Self { file, _guard: tracing::subscriber::set_default(log) }
    }

    pub(crate) fn text(&self) -> String {
        fs::read_to_string(self.file.path()).unwrap()
    }

    /// Waits until all connections have ended, and checks the line about the newest one.
    async fn expect_close(&self, node: &Node, reason: &str, cause: &str) {
        let handshakes = node.echo.handshakes.lock().unwrap().clone();
        node.echo.closed(handshakes.len()).await;
        let sid = &handshakes.last().unwrap().sid;
        let start = format!("connection closed sid={sid} reason={reason} cause=");
        let log = self.text();
        let is_logged = log.lines().any(|line| line.contains(&start) && line.contains(cause));
        assert!(is_logged, "no line with {start:?} and {cause:?} in:\n{log}");
    }
}

async fn node_with_small_payloads() -> Node {
    Node::with(EngineConfig { max_payload_bytes: 1024, ..EngineConfig::default() }).await
}

/// Sends a POST with an incomplete body.
async fn begin_post(node: &Node, sid: &str) -> TcpStream {
    let head = format!("POST /socket.io/?EIO=4&transport=polling&sid={sid} HTTP/1.1");
    let request = format!("{head}\r\nHost: x\r\nContent-Length: 100\r\n\r\n4");
    let mut stream = TcpStream::connect(node.address).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    stream
}

#[tokio::test]
async fn packet_that_ends_a_connection_is_explained_on_both_transports() {
    let log = Log::start();
    let node = node_with_small_payloads().await;
    let too_long = "4".repeat(1025);
    for (packet, reason, cause) in [
        ("1", "transport close", "sent a close packet"),
        ("2", "transport error", "sent a ping in Engine.IO 4"),
        ("x", "parse error", "unknown packet type 'x'"),
        (too_long.as_str(), "transport error", "engine.max_payload_bytes"),
    ] {
        node.post(&node.open().await, packet).await;
        log.expect_close(&node, reason, cause).await;
        let mut websocket = node.websocket().await;
        websocket.send(packet).await;
        log.expect_close(&node, reason, cause).await;
    }
    node.stop().await;
}

#[tokio::test]
async fn overlapping_and_aborted_requests_have_different_causes() {
    let log = Log::start();
    let node = Node::start().await;
    let sid = node.open().await;
    let polls = [node.begin_poll(&sid).await, node.begin_poll(&sid).await];
    log.expect_close(&node, "transport error", "a second poll").await;

    let sid = node.open().await;
    let posts = [begin_post(&node, &sid).await, begin_post(&node, &sid).await];
    log.expect_close(&node, "transport error", "a second POST").await;
    drop((polls, posts));

    drop(node.begin_open_poll(&node.open().await).await);
    log.expect_close(&node, "transport error", "poll was aborted").await;

    drop(begin_post(&node, &node.open().await).await);
    log.expect_close(&node, "transport error", "POST was aborted").await;
    node.stop().await;
}

#[tokio::test]
async fn missing_pong_names_the_timeout() {
    let log = Log::start();
    let (ping_interval, ping_timeout) = (Duration::from_millis(10), Duration::from_secs(1));
    let node =
        Node::with(EngineConfig { ping_interval, ping_timeout, ..EngineConfig::default() }).await;
    node.open().await;
    log.expect_close(&node, "ping timeout", "no pong within engine.ping_timeout").await;
    node.stop().await;
}

#[tokio::test]
async fn stalled_write_is_not_reported_as_a_missing_pong() {
    let log = Log::start();
    let config = EngineConfig { ping_timeout: Duration::from_secs(1), ..EngineConfig::default() };
    let limits = OutboxLimits { max_bytes: 100 << 20, ..OutboxLimits::default() };
    let node = Node::with_parts(config, limits, Pages::new()).await;
    let _websocket = node.websocket().await;
    // More than the buffers of the system hold.
    let packet = message(&"x".repeat(1 << 20));
    for _ in 0..64 {
        node.echo.outbox(0).push(packet.clone());
    }
    log.expect_close(&node, "ping timeout", "the client read nothing").await;
    node.stop().await;
}

#[tokio::test]
async fn exceeded_limit_is_logged_at_info_and_a_client_that_leaves_is_not() {
    let log = Log::start();
    let node = node_with_small_payloads().await;
    node.open().await;
    node.echo.outbox(0).push(message(&"x".repeat(5_000_000)));
    log.expect_close(&node, "slow consumer", "outbox.max_bytes").await;
    log.expect_close(&node, "slow consumer", " INFO ").await;
    node.post(&node.open().await, "1").await;
    log.expect_close(&node, "transport close", " DEBUG ").await;
    node.stop().await;
}

#[tokio::test]
async fn close_frame_is_logged_with_its_code() {
    let log = Log::start();
    let node = Node::start().await;
    let url = format!("ws://{}/socket.io/?EIO=4&transport=websocket", node.address);
    let (mut websocket, _response) = tokio_tungstenite::connect_async(url).await.unwrap();
    websocket.close(Some(CloseFrame { code: CloseCode::Away, reason: "".into() })).await.unwrap();
    node.echo.closed(1).await;
    log.expect_close(&node, "transport close", "close frame with code 1001").await;
    node.stop().await;
}

#[tokio::test]
async fn request_of_a_closed_connection_is_logged_with_its_sid() {
    let log = Log::start();
    let node = Node::start().await;
    let sid = node.open().await;
    node.post(&sid, "1").await;
    node.echo.closed(1).await;
    node.post(&sid, "4late").await;
    let text = log.text();
    let line = text.lines().find(|line| line.contains(&format!("request refused sid={sid}")));
    assert!(line.is_some_and(|line| line.contains("Session ID unknown")), "{text}");
    node.stop().await;
}

#[tokio::test]
async fn target_for_disconnects_has_one_line_for_each_connection_with_its_address() {
    let log = Log::with_filter("flotilla::disconnects=debug");
    let node = start_with("n1", Vec::new(), |_config| {}, |_io| {}).await;
    let address = node.node.addresses().listen;
    let client = Roamer::open(address).await;
    client.connect([address; 2]).await;
    let sockets = format!("sockets={}", node.io().of("/").sockets()[0].id());
    client.post(address, "1").await;
    let text = until("the line", async || Some(log.text()).filter(|text| !text.is_empty())).await;
    assert_eq!(text.lines().count(), 1, "{text}");
    for field in
        [&sockets, "reason=transport close", "address=127.0.0.1:", "transport=polling", "age="]
    {
        assert!(text.contains(field), "no {field} in {text}");
    }
}
