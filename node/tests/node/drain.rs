//! Tests that a drain ends in time, whatever the clients do.

use std::future::pending;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use flotilla::config::{Config, FullConfig, RecoveryConfig};
use flotilla::server::{Ack, Args, EmitError, Io};
use http::request::Parts;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::common::client::{Client, Packet};
use crate::common::roaming::{self, Roamer};
use crate::common::{Notes, TestNode, note, noted, spawn, start_full, start_with, until};

/// The clients have half of this time to leave.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(12);

async fn start(register: impl FnOnce(&Io)) -> TestNode {
    let limit = |config: &mut Config| config.drain_timeout = DRAIN_TIMEOUT;
    start_with("n1", Vec::new(), limit, register).await
}

/// No deadline of such a drain passes during a test.
pub(crate) const ENDLESS_DRAIN: Duration = Duration::from_secs(3600);

/// Only the drain ends a client that reads nothing, because no ping is due during a test.
pub(crate) fn without_pings(drain_timeout: Duration) -> impl Fn(&mut Config) {
    move |config: &mut Config| {
        config.drain_timeout = drain_timeout;
        config.engine.ping_interval = Duration::from_secs(3600);
        // Also limits how long a client may read nothing, and a flood is slow on a busy machine.
        config.engine.ping_timeout = Duration::from_secs(3600);
    }
}

/// Sends each client of the node more data than the buffers of a stream can hold.
pub(crate) async fn flood(node: &TestNode) {
    let text = "x".repeat(1 << 20);
    for _ in 0..32 {
        node.io().of("/").local().emit("flood", &text).await.unwrap();
    }
}

#[tokio::test]
async fn client_that_reads_nothing_is_cut_off_before_the_drain_timeout() {
    let ends = Notes::default();
    let noting = ends.clone();
    let node = start_with("n1", Vec::new(), without_pings(DRAIN_TIMEOUT), move |io: &Io| {
        io.of("/").on_disconnect(move || {
            note(&noting, "end");
            std::future::ready(())
        });
    })
    .await;
    let _client = node.connect().await;
    flood(&node).await;
    assert!(ends.lock().unwrap().is_empty(), "the flood alone must not end the socket");
    node.node.drain().await.unwrap();
    assert_eq!(*ends.lock().unwrap(), ["end"]);
}

#[tokio::test]
async fn client_that_reads_nothing_delays_no_other_client_in_a_drain() {
    let limit = without_pings(ENDLESS_DRAIN);
    let node = start_with("n1", Vec::new(), limit, |io: &Io| drop(io.of("/"))).await;
    let stalled = node.connect().await;
    flood(&node).await;
    let others = [node.connect().await, node.connect().await];
    let drained = spawn(node.node.drain());
    for mut client in others {
        client.expect_closed().await;
    }
    drop(stalled);
    until("the end of the drain", async || drained.is_finished().then_some(())).await;
    drained.await.unwrap().unwrap();
}

#[tokio::test]
async fn client_that_stops_polling_does_not_delay_the_drain() {
    let node = start(|io: &Io| drop(io.of("/"))).await;
    let address = node.node.addresses().listen;
    let roamer = Roamer::open(address).await;
    roamer.connect([address, address]).await;
    node.io().disconnect_sockets(true).await.unwrap();
    until("the socket to go", async || node.io().fetch_sockets().is_empty().then_some(())).await;
    let begun = Instant::now();
    node.node.drain().await.unwrap();
    assert!(begun.elapsed() < DRAIN_TIMEOUT / 2, "nobody is waited for who was sent away");
}

#[tokio::test]
async fn incomplete_requests_do_not_delay_the_drain() {
    let asked = Arc::new(AtomicBool::new(false));
    let asking = asked.clone();
    let node = start(move |io: &Io| {
        io.of("/");
        io.engine().allow_request(move |request: Parts| {
            let waits = request.headers.contains_key("x-wait");
            asking.fetch_or(waits, Ordering::Relaxed);
            async move { if waits { pending().await } else { Ok(()) } }
        });
    })
    .await;
    let address = node.node.addresses().listen;
    let roamer = Roamer::open(address).await;
    roamer.connect([address, address]).await;
    let silent = TcpStream::connect(address).await.unwrap();
    let mut head = TcpStream::connect(address).await.unwrap();
    head.write_all(b"GET /socket.io/?EIO=4&tran").await.unwrap();
    let mut body = TcpStream::connect(address).await.unwrap();
    let post = format!("{}Host: a\r\nContent-Length: 100\r\n\r\n42", roamer.head("POST"));
    body.write_all(post.as_bytes()).await.unwrap();
    let handshake = "GET /socket.io/?EIO=4&transport=polling HTTP/1.1\r\nx-wait: 1\r\n";
    let waiting = roaming::send(address, handshake, b"").await;
    until("the handshake", async || asked.load(Ordering::Relaxed).then_some(())).await;
    node.node.drain().await.unwrap();
    drop((silent, head, body, waiting));
}

#[tokio::test]
async fn clients_leave_one_after_the_other() {
    const CLIENTS: usize = 15;
    let left = Arc::new(Mutex::new(Vec::new()));
    let leaving = left.clone();
    let node = start(move |io: &Io| {
        io.of("/").on_disconnect(move || {
            leaving.lock().unwrap().push(Instant::now());
            std::future::ready(())
        });
    })
    .await;
    let mut clients = Vec::new();
    for _ in 0..CLIENTS {
        clients.push(node.connect().await);
    }
    let begun = Instant::now();
    node.node.drain().await.unwrap();
    let left = left.lock().unwrap();
    assert_eq!(left.len(), CLIENTS);
    // With so few clients, the node disconnects ten per second.
    for (turn, left) in (0..).zip(left.iter()) {
        let earliest = Duration::from_millis(100) * turn;
        assert!(*left - begun >= earliest, "client {turn} left after {:?}", *left - begun);
    }
}

#[tokio::test]
async fn node_that_will_drain_is_not_ready_but_still_takes_clients() {
    let change = |config: &mut Config| config.drain_delay = Duration::from_secs(3600);
    let node = start_with("n1", Vec::new(), change, |io: &Io| drop(io.of("/"))).await;
    let (listen, admin) = (node.node.addresses().listen, node.node.addresses().admin);
    let ready = async || {
        roaming::receive(roaming::send(admin, "GET /readyz HTTP/1.1\r\n", b"").await).await
    };
    assert_eq!(ready().await.status, 200);
    let _drained = spawn(node.node.drain());
    until("/readyz to tell", async || (ready().await.status == 503).then_some(())).await;
    assert_eq!(ready().await.body, "draining\n");
    Client::open(listen).await.connect("/", "").await;
}

/// Waits until a node refuses new clients.
async fn drains(node: SocketAddr) {
    let handshake = "GET /socket.io/?EIO=4&transport=polling HTTP/1.1\r\n";
    until("the drain", async || {
        let answer = roaming::receive(roaming::send(node, handshake, b"").await).await;
        (answer.status == 503).then_some(())
    })
    .await;
}

#[tokio::test]
async fn client_gets_its_pending_acks_before_it_is_disconnected() {
    let done = Arc::new(Notify::new());
    let waiting = done.clone();
    let node = start(move |io: &Io| {
        io.of("/")
            .on("wait", move |ack: Ack| {
                let done = waiting.clone();
                async move {
                    done.notified().await;
                    ack.send("done").unwrap();
                }
            })
            .on("echo", async |args: Args, ack: Ack| ack.send_args(&args));
    })
    .await;
    let address = node.node.addresses().listen;
    let mut client = node.connect().await;
    client.send(r#"21["wait"]"#).await;
    client.send(r#"22["echo",1]"#).await;
    client.expect("32[1]").await;
    // While a polling client is connected, the node's port stays open.
    let roamer = Roamer::open(address).await;
    roamer.connect([address, address]).await;
    let poll = roamer.begin_poll(address).await;
    roamer.say(address, r#"421["wait"]"#).await;

    let drained = spawn(node.node.drain());
    drains(address).await;
    client.send(r#"23["echo",2]"#).await;
    client.expect("33[2]").await;
    done.notify_waiters();
    client.expect(r#"31["done"]"#).await;
    client.expect_closed().await;
    assert_eq!(roaming::receive(poll).await.packets(), [r#"431["done"]"#]);
    assert_eq!(roamer.poll(address).await.status, 400);
    drained.await.unwrap().unwrap();
}

/// Acks each `overlap` only when the next one or `finish` arrives, so one ack is always pending.
pub(crate) fn answer_late(io: &Io) {
    let previous = Arc::new(Mutex::new(None::<Ack>));
    let last = previous.clone();
    let answer = |ack: Option<Ack>| {
        if let Some(ack) = ack {
            ack.send("done").unwrap();
        }
        std::future::ready(())
    };
    io.of("/")
        .on("overlap", move |ack: Ack| answer(previous.lock().unwrap().replace(ack)))
        .on("finish", move || answer(last.lock().unwrap().take()));
}

pub(crate) const REFUSED: &str =
    r#"[{"error":{"code":"Draining","message":"Draining","retry":true}}]"#;

#[tokio::test]
async fn client_with_error_acks_whose_events_always_overlap_gets_an_answer_to_each() {
    let settings = |config: &mut FullConfig| {
        config.base.drain_timeout = DRAIN_TIMEOUT * 2;
    };
    let node = start_full("n1", Vec::new(), settings, answer_late).await;
    let mut client = node.open().await;
    client.connect("/", r#"{"flotilla":1}"#).await;
    client.send(r#"20["overlap"]"#).await;
    client.send(r#"21["overlap"]"#).await;
    client.expect(r#"30["done"]"#).await;
    let drained = spawn(node.node.drain());
    let mut due = 1;
    until("an event to be refused", async || {
        client.send(&format!(r#"2{}["overlap"]"#, due + 1)).await;
        let answer = client.text().await;
        if answer == format!("3{}{REFUSED}", due + 1) {
            return Some(());
        }
        assert_eq!(answer, format!(r#"3{due}["done"]"#));
        due += 1;
        None
    })
    .await;
    client.send(r#"2["finish"]"#).await;
    client.expect(&format!(r#"3{due}["done"]"#)).await;
    client.expect_closed().await;
    drained.await.unwrap().unwrap();
}

#[tokio::test]
async fn event_that_the_drain_refuses_gets_no_ack() {
    let settings = |config: &mut FullConfig| {
        config.base.drain_timeout = DRAIN_TIMEOUT * 2;
    };
    let node = start_full("n1", Vec::new(), settings, |io: &Io| {
        answer_late(io);
        io.of("/probe").on("ping", async |ack: Ack| ack.send("pong"));
    })
    .await;
    let mut client = node.connect().await;
    client.connect("/probe", "").await;
    client.send(r#"20["overlap"]"#).await;
    client.send(r#"21["overlap"]"#).await;
    client.expect(r#"30["done"]"#).await;
    let drained = spawn(node.node.drain());
    let mut due = 1;
    until("an event to be refused", async || {
        client.send(&format!(r#"2{}["overlap"]"#, due + 1)).await;
        // The other socket's ack shows that the node has read the event.
        client.send(r#"2/probe,0["ping"]"#).await;
        let pong = r#"3/probe,0["pong"]"#;
        let answer = client.text().await;
        if answer == pong {
            return Some(());
        }
        assert_eq!(answer, format!(r#"3{due}["done"]"#));
        client.expect(pong).await;
        due += 1;
        None
    })
    .await;
    client.send(r#"2["finish"]"#).await;
    client.expect(&format!(r#"3{due}["done"]"#)).await;
    client.expect_closed().await;
    drained.await.unwrap().unwrap();
}

/// A client with the option `retries` would take a refusal for a confirmation.
#[tokio::test]
async fn events_that_do_not_overlap_are_served_until_the_cut_off() {
    let node = start(|io: &Io| {
        answer_late(io);
        io.of("/").on("echo", async |args: Args, ack: Ack| ack.send_args(&args));
    })
    .await;
    let mut client = node.connect().await;
    client.send(r#"20["overlap"]"#).await;
    client.send(r#"21["echo"]"#).await;
    client.expect("31[]").await;
    let drained = spawn(node.node.drain());
    until("the cut-off", async || {
        client.send(r#"21["echo"]"#).await;
        let Packet::Text(answer) = client.next().await else { return Some(()) };
        assert_eq!(answer, "31[]");
        None
    })
    .await;
    drained.await.unwrap().unwrap();
}

#[tokio::test]
async fn event_that_crosses_the_close_is_handled() {
    cross_the_close(|_io| {}).await;
}

#[tokio::test]
async fn event_that_crosses_the_close_is_handled_with_recovery() {
    cross_the_close(|io| drop(io.of_recoverable("/", RecoveryConfig::default()))).await;
}

async fn cross_the_close(prepare: fn(&Io)) {
    let notes = Notes::default();
    let heard = notes.clone();
    let node = start(move |io: &Io| {
        prepare(io);
        let gone = heard.clone();
        io.of("/")
            .on("late", move || {
                note(&heard, "late");
                std::future::ready(())
            })
            .on_disconnect(move || {
                note(&gone, "gone");
                std::future::ready(())
            });
    })
    .await;
    let mut client = node.connect().await;
    let drained = spawn(node.node.drain());
    client.is_closed_unread().await;
    client.send(r#"2["late"]"#).await;
    client.expect_closed().await;
    assert_eq!(noted(&notes, 2).await, ["late", "gone"]);
    drained.await.unwrap().unwrap();
}

#[tokio::test]
async fn handler_that_emits_for_ever_gets_an_error_from_a_drain_that_waits_for_no_handlers() {
    let settings = |config: &mut FullConfig| {
        config.base.drain_timeout = DRAIN_TIMEOUT;
        config.drain_handlers = false;
    };
    let node = start_full("n1", Vec::new(), settings, |io: &Io| {
        io.of("/").on("work", async |io: Io, ack: Ack| {
            let error = loop {
                if let Err(error) = io.emit("worked", ()).await {
                    break error;
                }
                tokio::time::sleep(Duration::from_millis(1)).await;
            };
            ack.send(matches!(error, EmitError::Draining)).unwrap();
        });
    })
    .await;
    let mut client = node.connect().await;
    client.send(r#"21["work"]"#).await;
    client.expect(r#"2["worked"]"#).await;
    let drained = spawn(node.node.drain());
    let answer = loop {
        match client.text().await {
            text if text == r#"2["worked"]"# => {}
            text => break text,
        }
    };
    assert_eq!(answer, "31[true]");
    client.expect_closed().await;
    drained.await.unwrap().unwrap();
}
