//! Tests clients that read too slowly: they do not delay others, and are disconnected or lose
//! volatile packets.

use std::net::SocketAddr;
use std::time::Duration;

use flotilla::ErrorKind;
use flotilla::config::{Config, OutboxPolicy};
use flotilla::server::{Io, Reason, Socket};
use futures_util::{SinkExt, StreamExt};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::mpsc;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;

use crate::common::client::Packet;
use crate::common::{PATIENCE, TestNode, until};
use crate::turn;

const MAX_BYTES: usize = 400_000;

async fn start(policy: OutboxPolicy, max_packets: usize) -> (TestNode, mpsc::Receiver<String>) {
    let (reasons, left) = mpsc::channel(8);
    let register = move |io: &Io| {
        io.of("/")
            .on_disconnect(move |Reason(reason): Reason| {
                let reasons = reasons.clone();
                async move { reasons.send(reason.to_owned()).await.unwrap() }
            })
            .on("burst", async |socket: Socket| {
                // Nothing is written during these loops, because they run in the connection's task.
                for number in 0..100 {
                    socket.itself().volatile().emit("msg", ("volatile", number));
                }
                for number in 0..60 {
                    socket.itself().direct().emit("msg", ("kept", number));
                }
            });
    };
    let config = move |config: &mut Config| {
        config.engine.max_payload_bytes = 100_000;
        config.engine.ping_timeout = Duration::from_secs(600);
        config.outbox.max_bytes = MAX_BYTES;
        config.outbox.max_packets = max_packets;
        config.outbox.policy = policy;
    };
    (crate::common::start_with("n1", Vec::new(), config, register).await, left)
}

/// A client with a small receive buffer. It reads only when the test calls `text`.
struct Slow(WebSocketStream<TcpStream>);

impl Slow {
    async fn connect(address: SocketAddr) -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(4096).unwrap();
        let stream = socket.connect(address).await.unwrap();
        let url = format!("ws://{address}/socket.io/?EIO=4&transport=websocket");
        let (mut stream, _) = tokio_tungstenite::client_async(url, stream).await.unwrap();
        stream.send(Message::text("40")).await.unwrap();
        let mut slow = Self(stream);
        assert!(slow.text().await.unwrap().starts_with("0{"));
        assert!(slow.text().await.unwrap().starts_with("40{"));
        slow
    }

    /// Returns the next text, or `None` if the connection has ended.
    async fn text(&mut self) -> Option<String> {
        let next = tokio::time::timeout(PATIENCE, self.0.next()).await;
        match next.expect("the server should send something")? {
            Ok(Message::Text(text)) => Some(text.to_string()),
            _ => None,
        }
    }
}

/// Returns a metric of the node, or 0 if it does not exist yet.
async fn metric(node: &TestNode, name: &str) -> u64 {
    let mut stream = TcpStream::connect(node.node.addresses().admin).await.unwrap();
    let request = b"GET /metrics HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n";
    stream.write_all(request).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    let line = answer.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.map_or(0, |value| value.parse::<f64>().unwrap() as u64)
}

#[tokio::test]
async fn slow_reader_delays_nobody_and_is_disconnected_at_the_bound() {
    let _turn = turn().await;
    let (node, mut left) = start(OutboxPolicy::Disconnect, 1000).await;
    let mut quick = [node.connect().await, node.connect().await, node.connect().await];
    let slow = Slow::connect(node.node.addresses().listen).await;
    let closed = "flotilla_connections_closed_total{reason=\"slow_consumer\"}";
    let closed_before = metric(&node, closed).await;

    let text = "x".repeat(20_000);
    let mut number = 0;
    let mut largest = 0;
    let reason = loop {
        node.io().operator().direct().emit("msg", (number, &text));
        // The other clients get each message before the next one is sent.
        for client in &mut quick {
            let got = client.text().await;
            assert!(got.starts_with(&format!(r#"2["msg",{number},""#)), "{}", &got[..20]);
        }
        largest = largest.max(metric(&node, "flotilla_outbox_largest_bytes").await);
        if let Ok(reason) = left.try_recv() {
            break reason;
        }
        number += 1;
        assert!(number < 2000, "no stream holds 40 MB");
    };
    assert_eq!(reason, "slow consumer");
    assert!(largest <= MAX_BYTES as u64, "{largest} bytes waited");
    assert!(largest > MAX_BYTES as u64 / 2, "{largest} bytes waited before the end");
    // Other tests of this process may close connections too, so the exact count is unknown.
    assert!(metric(&node, closed).await > closed_before);
    let waiting = "flotilla_outbox_bytes";
    until("nothing waits any more", async || (metric(&node, waiting).await == 0).then_some(()))
        .await;
    assert_eq!(metric(&node, "flotilla_outbox_packets").await, 0);
    drop(slow);
}

#[tokio::test]
async fn slow_reader_loses_only_volatile_packets() {
    let _turn = turn().await;
    let (node, mut left) = start(OutboxPolicy::DropVolatile, 1000).await;
    let mut slow = Slow::connect(node.node.addresses().listen).await;
    let text = "x".repeat(20_000);
    let dropped = "flotilla_drops_total{reason=\"volatile\"}";
    let dropped_before = metric(&node, dropped).await;
    // Send until the stream is full and twice the limit of the outbox has been dropped.
    let mut number = 0;
    while metric(&node, dropped).await < dropped_before + 2 * (MAX_BYTES / text.len()) as u64 {
        node.io().operator().volatile().emit("msg", ("volatile", &text));
        node.io().operator().direct().emit("msg", ("kept", number));
        number += 1;
        assert!(metric(&node, "flotilla_outbox_largest_bytes").await <= MAX_BYTES as u64);
    }
    assert!(left.try_recv().is_err(), "volatile packets disconnect nobody");

    let mut volatile = 0;
    let mut kept = 0;
    while kept < number {
        let got = slow.text().await.unwrap();
        if got.starts_with(r#"42["msg","volatile""#) {
            volatile += 1;
        } else {
            assert_eq!(got, format!(r#"42["msg","kept",{kept}]"#));
            kept += 1;
        }
    }
    assert!(volatile < number, "all {number} volatile packets came");
}

#[tokio::test]
async fn queued_volatile_packets_are_dropped_for_others_if_the_policy_says_so() {
    let _turn = turn().await;
    let (node, _left) = start(OutboxPolicy::DropVolatile, 64).await;
    let mut client = node.connect().await;
    client.send(r#"2["burst"]"#).await;
    for number in 0..60 {
        client.expect(&format!(r#"2["msg","kept",{number}]"#)).await;
    }
}

#[tokio::test]
async fn queued_volatile_packets_stay_if_the_policy_is_to_disconnect() {
    let _turn = turn().await;
    let (node, mut left) = start(OutboxPolicy::Disconnect, 64).await;
    let mut client = node.connect().await;
    client.send(r#"2["burst"]"#).await;
    assert_eq!(left.recv().await.unwrap(), "slow consumer");
    assert_eq!(client.next().await, Packet::Closed);
}

#[tokio::test]
async fn producer_that_awaits_the_drain_can_send_more_than_an_outbox_holds() {
    const PARTS: usize = 100;
    let _turn = turn().await;
    let (ends, mut ended) = mpsc::channel(1);
    let register = move |io: &Io| {
        io.of("/").on("download", move |socket: Socket| {
            let ends = ends.clone();
            async move {
                let text = "x".repeat(MAX_BYTES / 4);
                for number in 0.. {
                    drop(socket.emit("part", (number, &text)));
                    if let Err(error) = socket.drained().await {
                        return ends.send(error.kind()).await.unwrap();
                    }
                }
            }
        });
    };
    let config = |config: &mut Config| {
        config.engine.max_payload_bytes = 100_000;
        config.engine.ping_interval = Duration::from_secs(600);
        config.outbox.max_bytes = MAX_BYTES;
        // With recovery, even a single node sends its packets through the log.
        config.namespaces.entry("/".into()).or_default().recovery = Some(Default::default());
    };
    let node = crate::common::start_with("n1", Vec::new(), config, register).await;
    let mut slow = Slow::connect(node.node.addresses().listen).await;
    slow.0.send(Message::text(r#"42["download"]"#)).await.unwrap();
    let waiting = "flotilla_outbox_bytes";
    until("a packet to wait", async || (metric(&node, waiting).await > 0).then_some(())).await;
    for number in 0..PARTS {
        let got = slow.text().await.expect("the client stays connected");
        assert!(got.starts_with(&format!(r#"42["part",{number},"#)), "{}", &got[..20]);
    }
    drop(slow);
    let end = tokio::time::timeout(PATIENCE, ended.recv()).await;
    assert_eq!(end, Ok(Some(ErrorKind::Gone)));
}

#[tokio::test]
async fn loop_of_70_000_short_emits_arrives() {
    const ROWS: usize = 70_000;
    let _turn = turn().await;
    let register = |io: &Io| {
        io.of("/").on("rows", async |socket: Socket| {
            // Nothing is written during this loop, because it runs in the connection's task.
            for row in 0..ROWS {
                socket.itself().direct().emit("row", row);
            }
        });
    };
    let config = |config: &mut Config| config.outbox = Default::default();
    let node = crate::common::start_with("n1", Vec::new(), config, register).await;
    let mut client = node.connect().await;
    client.send(r#"2["rows"]"#).await;
    for row in 0..ROWS {
        client.expect(&format!(r#"2["row",{row}]"#)).await;
    }
}
