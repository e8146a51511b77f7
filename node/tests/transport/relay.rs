//! Tests requests that reach another node than the owner of their connection, with three nodes in
//! this process.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use flotilla::config::{Config, FullConfig};
use flotilla::internals::metrics;
use flotilla::server::{Args, Data, Io, Reason, Socket};
use futures_util::{SinkExt, StreamExt};
use http::Method;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::error::ProtocolError::ResetWithoutClosingHandshake;
use tokio_tungstenite::tungstenite::{Error, Message};

use crate::common::roaming::{Answer, Roamer, receive, send};
use crate::common::{PATIENCE, TestNode, spawn, start_full, until};
use crate::node::drain::{ENDLESS_DRAIN, REFUSED, answer_late, flood, without_pings};

/// The reasons of all disconnects, on all nodes.
type Ends = Arc<Mutex<Vec<String>>>;

/// Counts GET requests when they arrive at the owners of their connections.
#[derive(Clone, Default)]
struct Polls(Arc<AtomicUsize>);

impl Polls {
    fn count_at(&self, io: &Io) {
        let Self(polls) = self.clone();
        io.engine().with(move |exchange| {
            if exchange.request.method == Method::GET {
                polls.fetch_add(1, Ordering::Relaxed);
            }
            async { Ok(exchange) }
        });
    }

    /// Sends a poll to `node`, and waits until it has reached the owner of the connection.
    async fn begin(&self, client: &Roamer, node: SocketAddr) -> TcpStream {
        let Self(polls) = self;
        let before = polls.load(Ordering::Relaxed);
        let poll = client.begin_poll(node).await;
        let arrived = async || (polls.load(Ordering::Relaxed) > before).then_some(());
        until("the poll to reach its owner", arrived).await;
        poll
    }
}

struct Cluster {
    nodes: [TestNode; 3],
    /// The addresses for clients.
    at: [SocketAddr; 3],
    ends: Ends,
    polls: Polls,
}

impl Cluster {
    async fn start() -> Self {
        Self::with(|_config| {}).await
    }

    async fn with(change: impl Fn(&mut Config)) -> Self {
        Self::with_full(|config| change(&mut config.base)).await
    }

    async fn with_full(change: impl Fn(&mut FullConfig)) -> Self {
        let ends = Ends::default();
        let polls = Polls::default();
        let register = |io: &Io| {
            application(io, &ends);
            polls.count_at(io);
        };
        let first = start_full("n1", Vec::new(), &change, register).await;
        let seeds = vec![first.node.addresses().cluster.to_string()];
        let change = |config: &mut FullConfig| {
            config.base.cluster.bootstrap_expect = 3;
            change(config);
        };
        let second = start_full("n2", seeds.clone(), change, register).await;
        let third = start_full("n3", seeds, change, register).await;
        let nodes = [first, second, third];
        let at = nodes.each_ref().map(|node| node.node.addresses().listen);
        let cluster = Self { nodes, at, ends, polls };
        cluster.linked().await;
        cluster
    }

    /// Waits until each node can relay requests to each of the others.
    async fn linked(&self) {
        for owner in self.at {
            for other in self.at.into_iter().filter(|other| *other != owner) {
                until("the nodes to know one another", async || {
                    let client = Roamer::open(owner).await;
                    (client.post(other, "1").await.status == 200).then_some(())
                })
                .await;
            }
        }
    }

    /// Waits for the next disconnect and returns its reason.
    async fn end(&self) -> String {
        until("a socket's end", async || self.ends.lock().unwrap().pop()).await
    }
}

fn application(io: &Io, ends: &Ends) {
    let ends = ends.clone();
    io.of("/")
        .on("echo", async |socket: Socket, args: Args| {
            socket.emit_payload(args.into_event("echo"));
        })
        .on("kick", async |socket: Socket| {
            socket.emit("last", ());
            socket.disconnect(true);
        })
        .on("flood", async |socket: Socket, Data(count): Data<u32>| {
            let text = "x".repeat(10_000);
            for _ in 0..count {
                socket.namespace().local().to(socket.id().to_string()).emit("flood", &text);
            }
        })
        .on_disconnect(move |Reason(reason): Reason| {
            ends.lock().unwrap().push(reason.to_string());
            async {}
        });
}

/// The WebSocket of a connection. It can go to another node than the owner.
struct Ws(WebSocketStream<TcpStream>);

impl Ws {
    /// Begins an upgrade at `node`.
    async fn open(client: &Roamer, node: SocketAddr) -> Self {
        let stream = TcpStream::connect(node).await.unwrap();
        let url = format!("ws://{node}/socket.io/?EIO=4&transport=websocket&sid={}", client.sid);
        let (stream, _) = tokio_tungstenite::client_async(url, stream).await.unwrap();
        Self(stream)
    }

    /// Begins an upgrade and waits for the answer to the probe. Tries again if the node refuses it,
    /// because the owner may not know yet that an earlier WebSocket has ended.
    async fn probe(client: &Roamer, node: SocketAddr) -> Self {
        until("an answer to a probe", async || {
            let mut ws = Self::open(client, node).await;
            let _ = ws.0.send(Message::text("2probe")).await;
            match ws.next().await {
                Some(Ok(Message::Text(text))) => {
                    assert_eq!(text, "3probe");
                    Some(ws)
                }
                _ => None,
            }
        })
        .await
    }

    /// Upgrades a connection at `node` while a poll is open at `poller`. The poll must be answered
    /// with a noop.
    async fn upgrade(client: &Roamer, node: SocketAddr, poller: SocketAddr) -> Self {
        let poll = client.begin_poll(poller).await;
        let mut ws = Self::probe(client, node).await;
        assert_eq!(receive(poll).await.packets(), ["6"]);
        ws.send("5").await;
        ws
    }

    /// Sends all of `texts` in one write.
    async fn feed(&mut self, texts: &[&str]) {
        for text in texts {
            self.0.feed(Message::text(*text)).await.unwrap();
        }
        self.0.flush().await.unwrap();
    }

    async fn send(&mut self, text: &str) {
        self.0.send(Message::text(text)).await.unwrap();
    }

    async fn next(&mut self) -> Option<Result<Message, Error>> {
        let next = tokio::time::timeout(PATIENCE, self.0.next()).await;
        next.expect("the server should send something")
    }

    async fn text(&mut self) -> String {
        match self.next().await {
            Some(Ok(Message::Text(text))) => text.to_string(),
            other => panic!("text should have come, not {other:?}"),
        }
    }

    /// Expects the close and returns its code: 1005 for an empty close frame, 1006 without a frame.
    async fn close_code(&mut self) -> u16 {
        match self.next().await {
            Some(Ok(Message::Close(frame))) => frame.map_or(1005, |frame| frame.code.into()),
            Some(Err(Error::Protocol(ResetWithoutClosingHandshake))) => 1006,
            other => panic!("the close should have come, not {other:?}"),
        }
    }
}

fn assert_unknown(answer: &Answer) {
    let expected = (400, r#"{"code":1,"message":"Session ID unknown"}"#);
    assert_eq!((answer.status, &*answer.body), expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_request_may_reach_another_node() {
    const COUNT: usize = 100;
    let cluster = Cluster::with(without_pings(Duration::from_secs(20))).await;
    let [a, b, c] = cluster.at;
    let client = Roamer::open(a).await;
    client.connect([b, c]).await;
    let mut received = Vec::new();
    for n in 0..COUNT {
        let body = format!(
            "42[\"echo\",{n},\"✓\"]\x1e451-[\"echo\",{n},{{\"_placeholder\":true,\"num\":0}}]\x1ebAQID"
        );
        client.say(cluster.at[n % 3], &body).await;
        if n % 5 == 0 {
            received.extend(client.poll(cluster.at[n / 5 % 3]).await.packets());
        }
    }
    while received.len() < 3 * COUNT {
        received.extend(client.poll(cluster.at[received.len() % 3]).await.packets());
    }
    let expected: Vec<_> = (0..COUNT)
        .flat_map(|n| {
            [
                format!("42[\"echo\",{n},\"✓\"]"),
                format!("451-[\"echo\",{n},{{\"_placeholder\":true,\"num\":0}}]"),
                "bAQID".to_owned(),
            ]
        })
        .collect();
    assert_eq!(received, expected);
    client.say(b, "1").await;
    assert_eq!(cluster.end().await, "transport close");
    assert_unknown(&client.poll(c).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn websocket_may_be_opened_at_any_node() {
    let cluster = Cluster::start().await;
    let [a, b, c] = cluster.at;
    for [ws_at, polls_at] in [[b, c], [c, a], [a, b]] {
        let client = Roamer::open(a).await;
        client.connect([b, a]).await;
        // Packets that are posted and emitted during the probe keep their order.
        let ws = Ws::probe(&client, ws_at).await;
        client.say(polls_at, "42[\"echo\",1]").await;
        let echo = until("the echo", async || {
            let packets = client.poll(c).await.packets();
            (packets != ["6"]).then_some(packets)
        });
        assert_eq!(echo.await, ["42[\"echo\",1]"]);
        drop(ws);
        let mut ws = Ws::upgrade(&client, ws_at, polls_at).await;
        let long = "y".repeat(900_000);
        for text in [r#"42["echo",2]"#, &format!(r#"42["echo","{long}"]"#), r#"42["echo",3]"#] {
            ws.send(text).await;
        }
        assert_eq!(ws.text().await, r#"42["echo",2]"#);
        assert_eq!(ws.text().await, format!(r#"42["echo","{long}"]"#));
        assert_eq!(ws.text().await, r#"42["echo",3]"#);
        let late = client.poll(polls_at).await;
        assert_eq!((late.status, &*late.body), (400, r#"{"code":3,"message":"Bad request"}"#));

        ws.send(r#"42["kick"]"#).await;
        assert_eq!(ws.text().await, r#"42["last"]"#);
        assert_eq!(ws.text().await, "41");
        assert_eq!(ws.close_code().await, 1005);
        assert_eq!(cluster.end().await, "server namespace disconnect");
    }
}

/// If the requests go through other nodes, a poll can arrive before an upgrade that the client has
/// sent earlier.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn poll_that_overtakes_a_relayed_upgrade_is_refused() {
    let cluster = Cluster::start().await;
    let [a, b, c] = cluster.at;
    for [ws_at, poll_at] in [[b, c], [b, a], [a, c], [a, a]] {
        let client = Roamer::open(a).await;
        client.connect([b, c]).await;
        let mut ws = Ws::open(&client, ws_at).await;
        let poll = client.begin_poll(poll_at).await;
        // This post is sent after the poll, to the same node. When it has been answered, the poll
        // has usually reached the owner too.
        client.say(poll_at, "3").await;
        ws.feed(&["2probe", "5", r#"42["echo",1]"#]).await;
        assert_eq!(ws.text().await, "3probe");
        assert_eq!(ws.text().await, r#"42["echo",1]"#);
        let late = receive(poll).await;
        assert_eq!((late.status, &*late.body), (400, r#"{"code":3,"message":"Bad request"}"#));
        ws.send(r#"42["echo",2]"#).await;
        assert_eq!(ws.text().await, r#"42["echo",2]"#);
        drop(ws);
        assert_eq!(cluster.end().await, "transport close");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn end_of_a_relayed_websocket_reaches_its_owner() {
    let cluster = Cluster::start().await;
    let [a, b, c] = cluster.at;
    let client = Roamer::open(a).await;
    client.connect([b, c]).await;
    let ws = Ws::upgrade(&client, b, c).await;
    drop(ws);
    assert_eq!(cluster.end().await, "transport close");

    // If a frame is too long, the owner closes the WebSocket, and the client gets its close code.
    let client = Roamer::open(a).await;
    client.connect([b, c]).await;
    let mut ws = Ws::upgrade(&client, c, b).await;
    ws.0.send(Message::text("z".repeat(1_000_001))).await.unwrap();
    assert_eq!(ws.close_code().await, 1009);
    assert_eq!(cluster.end().await, "transport error");
    let relayed = || cluster.nodes.iter().map(|node| node.node.relayed_count()).sum::<usize>();
    until("all tunnels to end", async || (relayed() == 0).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn second_poll_at_another_node_ends_the_connection() {
    let cluster = Cluster::start().await;
    let [a, b, c] = cluster.at;
    let client = Roamer::open(a).await;
    client.connect([b, c]).await;
    let first = client.begin_poll(b).await;
    // The owner refuses the poll that arrives second, and ends the other one.
    let second = client.begin_poll(c).await;
    let (first, second) = tokio::join!(receive(first), receive(second));
    let mut answers = [(first.status, first.body), (second.status, second.body)];
    answers.sort();
    assert_eq!(answers, [(200, "1".to_owned()), (400, String::new())]);
    assert_eq!(cluster.end().await, "transport error");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn poll_that_its_client_gives_up_ends_the_connection() {
    let cluster = Cluster::start().await;
    let [a, b, c] = cluster.at;
    let client = Roamer::open(a).await;
    client.connect([b, c]).await;
    drop(cluster.polls.begin(&client, b).await);
    assert_eq!(cluster.end().await, "transport error");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn relayed_responses_equal_those_of_the_owner() {
    let cluster = Cluster::with(|config| {
        config.engine.cors_origins = vec!["http://a.example".to_owned()];
        config.engine.max_payload_bytes = 4000;
    })
    .await;
    let [a, b, c] = cluster.at;
    let ask = async |node: SocketAddr, sid: &Roamer, method: &str, more: &str, body: &str| {
        let head = format!("{}Origin: http://a.example\r\n{more}", sid.head(method));
        receive(send(node, &head, body.as_bytes()).await).await
    };
    let long = "ü".repeat(1500);
    let cases = [
        ("POST", "", format!("42[\"echo\",\"{long}\"]")),
        ("GET", "Accept-Encoding: gzip\r\n", String::new()),
        ("POST", "", "x".repeat(4001)),
        ("PUT", "", String::new()),
        ("POST", "Content-Type: application/octet-stream\r\n", "42[1]".to_owned()),
    ];
    let mut clients = Vec::new();
    for _ in 0..3 {
        let client = Roamer::open(a).await;
        client.connect([a, a]).await;
        clients.push(client);
    }
    for (method, more, body) in cases {
        let mut answers = Vec::new();
        for (client, node) in clients.iter().zip([a, b, c]) {
            answers.push(ask(node, client, method, more, &body).await);
        }
        let [own, second, third] = answers.try_into().unwrap();
        for relayed in [second, third] {
            assert_eq!((relayed.status, &relayed.body), (own.status, &own.body), "{method}");
            assert_eq!(relayed.headers, own.headers, "{method}");
        }
        let allowed = ("access-control-allow-origin".to_owned(), "http://a.example".to_owned());
        assert!(own.headers.contains(&allowed), "{own:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_of_old_balancers_are_relayed_too() {
    let cluster = Cluster::start().await;
    let [a, b, _] = cluster.at;
    let client = Roamer::open(a).await;
    client.connect([a, a]).await;
    client.say(a, r#"42["echo",1]"#).await;
    let mut stream = TcpStream::connect(b).await.unwrap();
    let head = client.head("GET").replace("HTTP/1.1", "HTTP/1.0");
    stream.write_all(format!("{head}\r\n").as_bytes()).await.unwrap();
    assert_eq!(receive(stream).await.packets(), [r#"42["echo",1]"#]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_sids_are_unknown_at_every_node() {
    let cluster = Cluster::start().await;
    let [a, b, _] = cluster.at;
    let real = Roamer::open(a).await.sid;
    let failed = metrics::RELAY_FAILURES.unknown_owner.total();
    // The sid of a node that never existed, an unknown sid of an existing node, and an invalid sid.
    let unknown_node = format!("AAAAAAAA{}", &real[8..]);
    let guessed = format!("{}AAAAAAAAAAAA", &real[..8]);
    for sid in [unknown_node, guessed, "short".to_owned()] {
        let client = Roamer { sid };
        assert_unknown(&client.poll(b).await);
        assert_unknown(&client.post(b, "40").await);
    }
    assert!(metrics::RELAY_FAILURES.unknown_owner.total() >= failed + 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_that_does_not_read_fills_its_owners_queue_and_no_other() {
    let cluster = Cluster::with(|config| {
        config.outbox.max_bytes = 2_000_000;
        config.engine.ping_interval = Duration::from_secs(3600);
    })
    .await;
    let [a, b, c] = cluster.at;
    let client = Roamer::open(a).await;
    client.connect([b, c]).await;
    let mut slow = Ws::upgrade(&client, b, c).await;
    let neighbour = Roamer::open(a).await;
    neighbour.connect([b, c]).await;
    let mut fast = Ws::upgrade(&neighbour, b, c).await;

    // Much more data than the buffers between the nodes can hold. Without a limit, the rest would
    // fill the memory of a node.
    for _ in 0..40 {
        // This fails if the node has already closed the slow connection.
        let _ = slow.0.send(Message::text(r#"42["flood",100]"#)).await;
        fast.send(r#"42["echo",1]"#).await;
        assert_eq!(fast.text().await, r#"42["echo",1]"#);
    }
    assert_eq!(cluster.end().await, "slow consumer");
    fast.send(r#"42["echo",2]"#).await;
    assert_eq!(fast.text().await, r#"42["echo",2]"#);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn relayed_client_that_stops_reading_ends_with_the_reason_of_its_owner() {
    let cluster = Cluster::with(|config| {
        config.engine.ping_timeout = Duration::from_secs(3);
        config.outbox.max_bytes = 100 << 20;
    })
    .await;
    let [a, b, c] = cluster.at;
    let client = Roamer::open(a).await;
    client.connect([b, c]).await;
    let mut slow = Ws::upgrade(&client, b, c).await;
    // The buffers fill one after the other: first those of the relaying node, then the tunnel.
    let reason = until("the socket's end", async || {
        // This fails if a node has already closed the connection.
        let _ = slow.0.send(Message::text(r#"42["flood",5]"#)).await;
        cluster.ends.lock().unwrap().pop()
    });
    assert_eq!(reason.await, "ping timeout");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopping_node_ends_relayed_polls_and_websockets() {
    let cluster = Cluster::start().await;
    let Cluster { nodes, at: [a, b, c], ends, polls } = cluster;
    let [first, second, _third] = nodes;
    let polling = Roamer::open(a).await;
    polling.connect([b, c]).await;
    let upgraded = Roamer::open(a).await;
    upgraded.connect([b, c]).await;
    let mut ws = Ws::upgrade(&upgraded, b, c).await;
    ws.send(r#"42["echo",1]"#).await;
    assert_eq!(ws.text().await, r#"42["echo",1]"#);
    let poll = polls.begin(&polling, b).await;

    second.node.drain().await.unwrap();
    assert_eq!(receive(poll).await.packets(), ["6"], "the connection goes on");
    assert_eq!(ws.close_code().await, 1006);
    until("the websocket's end", async || {
        (*ends.lock().unwrap() == ["server shutting down"]).then_some(())
    })
    .await;
    polling.say(c, r#"42["echo",2]"#).await;
    assert_eq!(polling.poll(c).await.packets(), [r#"42["echo",2]"#]);

    // When an owner stops, its connections end, and their sids become unknown.
    let poll = polls.begin(&polling, c).await;
    first.node.drain().await.unwrap();
    assert_unknown(&receive(poll).await);
    assert_unknown(&polling.poll(c).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn relayed_event_that_crosses_the_close_is_handled_whichever_node_stops() {
    let Cluster { nodes: [first, second, third], at: [a, b, c], ends, .. } = Cluster::start().await;
    for node in [&first, &third] {
        let ends = ends.clone();
        node.io().of("/").on("late", move || {
            ends.lock().unwrap().push("late".to_owned());
            async {}
        });
    }
    let mut websockets = Vec::new();
    for (owner, relay) in [(a, b), (c, a)] {
        let client = Roamer::open(owner).await;
        client.connect([owner, owner]).await;
        let mut ws = Ws::upgrade(&client, relay, owner).await;
        ws.send(r#"42["echo",1]"#).await;
        assert_eq!(ws.text().await, r#"42["echo",1]"#);
        websockets.push(ws);
    }
    // The relaying node of the first WebSocket, and the owner of the second one.
    for (stopping, mut ws) in [second, third].into_iter().zip(websockets) {
        let drained = spawn(stopping.node.drain());
        let unread = tokio::time::timeout(PATIENCE, ws.0.get_ref().peek(&mut [0])).await;
        assert_eq!(unread.unwrap().unwrap(), 0, "the node has closed its side");
        ws.send(r#"42["late"]"#).await;
        drop(ws);
        until("the end", async || {
            ends.lock().unwrap().last().is_some_and(|end| end != "late").then_some(())
        })
        .await;
        assert_eq!(std::mem::take(&mut *ends.lock().unwrap()), ["late", "server shutting down"]);
        drained.await.unwrap().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn websocket_that_probes_while_its_relay_stops_is_closed_by_its_owner() {
    let Cluster { nodes: [_owner, relay, _third], at: [a, b, _], ends, polls } =
        Cluster::start().await;
    let client = Roamer::open(a).await;
    client.connect([a, a]).await;
    let mut ws = Ws::probe(&client, b).await;
    // The answer to this poll shows that the relaying node has announced its stop.
    let other = Roamer::open(a).await;
    other.connect([a, a]).await;
    let poll = polls.begin(&other, b).await;
    let drained = spawn(relay.node.drain());
    assert_eq!(receive(poll).await.packets(), ["6"]);
    ws.send("5").await;
    assert_eq!(ws.close_code().await, 1006);
    drop(ws);
    let reason = until("the end", async || ends.lock().unwrap().pop()).await;
    assert_eq!(reason, "server shutting down");
    drained.await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn relayed_client_whose_events_always_overlap_gets_an_answer_to_each() {
    let Cluster { nodes: [owner, relay, _third], at: [a, b, c], .. } = Cluster::with(|_| {}).await;
    answer_late(owner.io());
    let client = Roamer::open(a).await;
    // Only a client that asks for error acks gets one for a temporary failure.
    client.say(b, r#"40{"flotilla":1}"#).await;
    assert!(client.poll(c).await.packets()[0].starts_with("40{"));
    let mut ws = Ws::upgrade(&client, b, c).await;
    ws.send(r#"420["overlap"]"#).await;
    ws.send(r#"421["overlap"]"#).await;
    assert_eq!(ws.text().await, r#"430["done"]"#);
    let drained = spawn(relay.node.drain());
    let mut due = 1;
    until("an event to be refused", async || {
        ws.send(&format!(r#"42{}["overlap"]"#, due + 1)).await;
        let is_refused = ws.text().await == format!("43{}{REFUSED}", due + 1);
        due += u32::from(!is_refused);
        is_refused.then_some(())
    })
    .await;
    ws.send(r#"42["finish"]"#).await;
    assert_eq!(ws.text().await, format!(r#"43{due}["done"]"#));
    assert_eq!(ws.close_code().await, 1006);
    drained.await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn relayed_client_that_reads_nothing_is_cut_off_before_each_drain_timeout() {
    let cluster = Cluster::with(without_pings(Duration::from_secs(20))).await;
    let [_, b, c] = cluster.at;
    let _stalled = [relayed_client(&cluster, b).await, relayed_client(&cluster, c).await];
    let Cluster { nodes: [owner, entry, _other], ends, .. } = cluster;
    let ended = || ends.lock().unwrap().len();
    flood(&owner).await;
    assert_eq!(ended(), 0, "the flood alone must not end a socket");
    entry.node.drain().await.unwrap();
    until("the end of one socket", async || (ended() > 0).then_some(())).await;
    assert_eq!(ended(), 1, "the client of the other relay must stay");
    owner.node.drain().await.unwrap();
    assert_eq!(ended(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn relayed_client_that_reads_nothing_delays_no_other_client_in_a_drain() {
    let cluster = Cluster::with(without_pings(ENDLESS_DRAIN)).await;
    let stalled = relayed_client(&cluster, cluster.at[1]).await;
    flood(&cluster.nodes[0]).await;
    let mut other = relayed_client(&cluster, cluster.at[1]).await;
    let [_owner, entry, _third] = cluster.nodes;
    let drained = spawn(entry.node.drain());
    assert_eq!(other.close_code().await, 1006);
    drop((other, stalled));
    until("the end of the drain", async || drained.is_finished().then_some(())).await;
    drained.await.unwrap().unwrap();
}

/// A client of the first node, whose WebSocket goes through `entry`.
async fn relayed_client(cluster: &Cluster, entry: SocketAddr) -> Ws {
    let owner = cluster.at[0];
    let client = Roamer::open(owner).await;
    client.connect([entry, entry]).await;
    let mut ws = Ws::upgrade(&client, entry, owner).await;
    ws.send(r#"42["echo"]"#).await;
    assert_eq!(ws.text().await, r#"42["echo"]"#);
    ws
}
