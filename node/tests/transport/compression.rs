//! Tests `compress(false)`: which responses to polls and which WebSocket messages are compressed,
//! on one node and across nodes.

use std::net::SocketAddr;

use flate2::{Decompress, FlushDecompress};
use flotilla::config::{CompressionConfig, FullConfig};
use flotilla::server::{Ack, Io, Operator};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use crate::common::roaming::{self, Roamer};
use crate::common::{PATIENCE, TestNode, start, start_full, start_three, until};

/// A text that is longer than the threshold for compression.
fn long() -> String {
    "so it goes, ".repeat(200)
}

fn address(node: &TestNode) -> SocketAddr {
    node.node.addresses().listen
}

/// Polls as a client that accepts gzip. Returns whether the response is compressed, and its body.
async fn poll(roamer: &Roamer, node: SocketAddr) -> (bool, String) {
    let head = format!("{}Accept-Encoding: gzip\r\n", roamer.head("GET"));
    let answer = roaming::receive(roaming::send(node, &head, b"").await).await;
    assert_eq!(answer.status, 200, "{answer:?}");
    let gzip = ("content-encoding".to_owned(), "gzip".to_owned());
    (answer.headers.contains(&gzip), answer.body)
}

#[tokio::test]
async fn poll_is_compressed_unless_all_its_packets_opt_out() {
    let node = start(|io: &Io| {
        io.of("/").on("ping", async |ack: Ack| ack.send(()).unwrap());
    })
    .await;
    let address = address(&node);
    let roamer = Roamer::open(address).await;
    roamer.connect([address, address]).await;
    let (io, text) = (node.io(), long());
    let wishes: [&[bool]; 6] =
        [&[false], &[true], &[false, false], &[false, true], &[true, false], &[]];
    for wishes in wishes {
        for wish in wishes {
            io.compress(*wish).emit("long", &text).await.unwrap();
        }
        // A short packet without `compress(false)` is enough to compress the whole response.
        if wishes.is_empty() {
            io.compress(false).emit("long", &text).await.unwrap();
            io.emit("short", ()).await.unwrap();
        }
        let wanted = wishes.is_empty() || wishes.contains(&true);
        let (is_compressed, body) = poll(&roamer, address).await;
        assert_eq!(is_compressed, wanted, "{wishes:?}");
        assert_eq!(body.contains(&text), !wanted, "{wishes:?}");
    }

    let socket = io.of("/").sockets().remove(0);
    let ways: [fn(Operator) -> Operator; 3] =
        [|operator| operator, Operator::direct, Operator::local];
    for way in ways {
        way(socket.compress(false)).emit("long", &text).await.unwrap();
        assert!(!poll(&roamer, address).await.0);
        drop(way(socket.compress(false)).emit_with_ack("long", &text));
        assert!(!poll(&roamer, address).await.0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn opting_out_of_compression_applies_on_other_nodes() {
    let nodes = start_three(|io: &Io| drop(io.of("/"))).await;
    let [owner, sender, entry] = [&nodes[0], &nodes[1], &nodes[2]];
    let roamer = Roamer::open(address(owner)).await;
    roamer.connect([address(owner), address(entry)]).await;
    until("the sender to see the socket", async || {
        (sender.io().fetch_sockets().len() == 1).then_some(())
    })
    .await;
    for compress in [false, true] {
        for operator in [sender.io().operator(), sender.io().direct()] {
            operator.compress(compress).emit("long", long()).await.unwrap();
            let (is_compressed, _) = poll(&roamer, address(entry)).await;
            assert_eq!(is_compressed, compress);
        }
    }
}

/// A WebSocket that offers `permessage-deflate`, which tungstenite's client does not know.
struct DeflateClient(BufReader<TcpStream>);

impl DeflateClient {
    /// Upgrades a connection through `node`.
    async fn upgrade(roamer: &Roamer, node: SocketAddr) -> Self {
        let mut stream = BufReader::new(TcpStream::connect(node).await.unwrap());
        let head = roamer.head("GET").replace("polling", "websocket")
            + "Host: test\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
               Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\
               Sec-WebSocket-Extensions: permessage-deflate\r\n\r\n";
        stream.write_all(head.as_bytes()).await.unwrap();
        let mut response = String::new();
        while !response.ends_with("\r\n\r\n") {
            assert_ne!(stream.read_line(&mut response).await.unwrap(), 0, "{response}");
        }
        let mut client = Self(stream);
        client.send("2probe").await;
        assert_eq!(client.next().await, (false, "3probe".to_owned()));
        client.send("5").await;
        client
    }

    async fn send(&mut self, text: &str) {
        let frame = [&[0x81, 0x80 | text.len() as u8, 0, 0, 0, 0], text.as_bytes()].concat();
        self.0.write_all(&frame).await.unwrap();
    }

    /// Whether the next message is compressed, and its text. Skips pings.
    async fn next(&mut self) -> (bool, String) {
        loop {
            let first = tokio::time::timeout(PATIENCE, self.0.read_u8()).await.unwrap().unwrap();
            let len = match self.0.read_u8().await.unwrap() {
                126 => self.0.read_u16().await.unwrap(),
                len => len.into(),
            };
            let mut content = vec![0; len.into()];
            self.0.read_exact(&mut content).await.unwrap();
            let is_compressed = first & 0x40 != 0;
            if is_compressed {
                let input = [&content[..], b"\0\0\xff\xff"].concat();
                content = Vec::with_capacity(1 << 16);
                let mut inflater = Decompress::new(false);
                inflater.decompress_vec(&input, &mut content, FlushDecompress::Sync).unwrap();
            }
            if content != b"2" {
                return (is_compressed, String::from_utf8(content).unwrap());
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn owner_of_a_websocket_compresses_long_packets_unless_they_opt_out() {
    let register = |io: &Io| drop(io.of("/"));
    let compress = |config: &mut FullConfig| {
        config.base.engine.websocket_compression = Some(CompressionConfig::default());
    };
    let on = start_full("n1", Vec::new(), compress, register).await;
    let seeds = vec![on.node.addresses().cluster.to_string()];
    let join = |config: &mut FullConfig| config.base.cluster.bootstrap_expect = 3;
    let off = start_full("n2", seeds, join, register).await;
    let mut clients = Vec::new();
    for (owner, entry) in [(&on, &off), (&off, &on)] {
        until("the link", async || (entry.node.peers_up() == 1).then_some(())).await;
        let roamer = Roamer::open(address(owner)).await;
        roamer.connect([address(owner); 2]).await;
        clients.push(DeflateClient::upgrade(&roamer, address(entry)).await);
    }
    for sender in [&on, &off] {
        let io = sender.io();
        until("both sockets", async || (io.fetch_sockets().len() == 2).then_some(())).await;
        for (text, wish, is_compressed) in
            [(long(), true, true), (long(), false, false), ("x".repeat(1000), true, false)]
        {
            for operator in [io.operator(), io.direct()] {
                operator.compress(wish).emit("news", &text).await.unwrap();
                let packet = format!(r#"42["news","{text}"]"#);
                assert_eq!(clients[0].next().await, (is_compressed, packet.clone()));
                assert_eq!(clients[1].next().await, (false, packet));
            }
        }
    }
}
