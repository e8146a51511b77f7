//! Tests that the metrics count the events, failures and ack times of each dialect.

use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use flotilla::apps::api::{Api, ApiError, Exports};
use flotilla::apps::controllers::{Error, SocketServer, State, controller};
use flotilla::apps::routes::{Request, Routes};
use flotilla::server::{ConnectError, Io, Session};

use super::controllers::Gate;
use crate::common::client::Client;
use crate::common::{TestNode, gauge, roaming, start, until};

async fn metric(node: &TestNode, name: &str) -> f64 {
    value(node, &format!("flotilla_{name}{{event=\"other\"}} ")).await
}

async fn value(node: &TestNode, series: &str) -> f64 {
    let sent = roaming::send(node.node.addresses().admin, "GET /metrics HTTP/1.1\r\n", b"").await;
    let text = roaming::receive(sent).await.body;
    text.lines().find_map(|line| line.strip_prefix(series)).unwrap().parse().unwrap()
}

/// The events, the failures, the timed acks and the awaited acks.
async fn counts(node: &TestNode) -> [f64; 4] {
    [
        metric(node, "events_total").await,
        metric(node, "events_failed_total").await,
        metric(node, "event_ack_duration_seconds_count").await,
        metric(node, "event_acks_awaited").await,
    ]
}

async fn ask(client: &mut Client, id: u8, event: &str) {
    client.send(&format!(r#"2{id}["shop.{event}",{{}}]"#)).await;
    let ack = client.text().await;
    assert!(ack.starts_with(&format!("3{id}[")), "{event}: {ack}");
}

/// The handler of `shop.waits` passes `gate`. Its ack comes after those of later events.
async fn check_counts(node: &TestNode, mut client: Client, gate: Gate) {
    client.send(r#"21["shop.waits",{}]"#).await;
    ask(&mut client, 2, "works").await;
    let held_since = tokio::time::Instant::now();
    assert_eq!(counts(node).await, [2.0, 0.0, 1.0, 1.0]);

    for (id, event) in [(3, "fails"), (4, "panics"), (5, "panics_later")] {
        ask(&mut client, id, event).await;
    }
    assert_eq!(counts(node).await, [5.0, 3.0, 4.0, 1.0]);

    client.send(r#"2["shop.fails",{}]"#).await;
    let expected = [6.0, 4.0, 4.0, 1.0];
    until("a failure without an ack", async || (counts(node).await == expected).then_some(()))
        .await;

    let before = metric(node, "event_ack_duration_seconds_sum").await;
    let held = held_since.elapsed();
    gate.open();
    assert!(client.text().await.starts_with("31["));
    assert_eq!(counts(node).await, [6.0, 4.0, 5.0, 0.0]);
    let measured = metric(node, "event_ack_duration_seconds_sum").await - before;
    assert!(measured >= held.as_secs_f64(), "{measured} s for {held:?}");
}

fn panic_now() {
    panic!("on purpose");
}

async fn panic_later() {
    tokio::task::yield_now().await;
    panic_now();
}

#[tokio::test]
async fn calls_of_an_api_are_measured() {
    const NO_NAMES: [&str; 0] = [];
    let gate = Gate::shut();
    let held = gate.clone();
    let exports = Exports::new()
        .function("works", NO_NAMES, async |_: Session, ()| Ok(()))
        .function("fails", NO_NAMES, async |_: Session, ()| Err::<(), _>(ApiError::new("no")))
        .function("panics", NO_NAMES, |_: Session, ()| {
            panic_now();
            async { Ok(()) }
        })
        .function("panics_later", NO_NAMES, async |_: Session, ()| {
            panic_later().await;
            Ok(())
        })
        .function("waits", NO_NAMES, move |_: Session, ()| {
            let gate = held.clone();
            async move {
                gate.pass().await;
                Ok(())
            }
        });
    let node = start(|io: &Io| drop(Api::new(io).register("shop", exports).unwrap())).await;
    let mut client = node.connect().await;
    assert!(client.text().await.starts_with(r#"2["ready""#));
    check_counts(&node, client, gate).await;
}

#[derive(Default)]
struct Closed;

#[controller("/")]
impl Closed {
    #[connect]
    async fn enter(&self) -> Result<(), Error> {
        Err(Error::new("no"))
    }
}

#[tokio::test]
async fn failures_of_connect_handlers_have_their_own_series() {
    let node = start(|io: &Io| {
        io.of("/")
            .on_connect(async || Err::<(), _>("no"))
            .on_connect(async || panic_now())
            .on_connect(panic_later);
        Api::new(io).on_connection(|_| panic_later());
        drop(SocketServer::new(io).controller::<Closed>().unwrap());
    })
    .await;
    let _client = node.connect().await;
    let failures = async || value(&node, "flotilla_connection_handlers_failed_total ").await;
    until("five failures", async || (failures().await == 5.0).then_some(())).await;
    assert_eq!(metric(&node, "events_failed_total").await, 0.0);
}

#[tokio::test]
async fn late_panic_counts_its_client_only_while_it_is_connected() {
    for leaves in [false, true] {
        let gate = Gate::shut();
        let held = gate.clone();
        let node = start(|io: &Io| {
            io.of("/").on("waits", move || {
                let gate = held.clone();
                async move {
                    gate.pass().await;
                    panic_now();
                }
            });
        })
        .await;
        let mut client = node.connect().await;
        for id in 0..5 {
            client.send(&format!(r#"2{id}["waits"]"#)).await;
        }
        gauge(&node, r#"event_acks_awaited{event="other"}"#, 5).await;
        if leaves {
            client.send("1").await;
            gauge(&node, r#"event_acks_awaited{event="other"}"#, 0).await;
        }
        gate.open();
        gauge(&node, r#"events_failed_total{event="other"}"#, 5).await;
        assert_eq!(metric(&node, "event_clients_failing").await, f64::from(!leaves));
    }
}

#[tokio::test]
async fn refusals_of_middleware_count_as_refused_logins() {
    static LOGINS: AtomicU8 = AtomicU8::new(0);
    let node = start(|io: &Io| {
        io.of("/").with(async |_socket| match LOGINS.fetch_add(1, Ordering::Relaxed) {
            0..3 => Ok(()),
            _ => Err(ConnectError::new("no")),
        });
    })
    .await;
    for packet_type in ['0', '4'] {
        for user in 0..3 {
            let mut client = node.open().await;
            client.ask("/", &format!(r#"{{"user":{user}}}"#)).await;
            assert!(client.text().await.starts_with(packet_type));
        }
    }
    until("the alarm", async || {
        // The alarm takes 10 s, so fewer scrapes save CPU.
        tokio::time::sleep(Duration::from_millis(200)).await;
        (value(&node, "flotilla_logins_failing ").await == 1.0).then_some(())
    })
    .await;
}

#[derive(Default)]
struct Shop;

#[controller("/")]
impl Shop {
    #[subscribe("shop.works")]
    fn works(&self) {}

    #[subscribe("shop.fails")]
    fn fails(&self) -> Result<(), Error> {
        Err(Error::new("no"))
    }

    #[subscribe("shop.panics")]
    fn panics(&self) {
        panic_now();
    }

    #[subscribe("shop.panics_later")]
    async fn panics_later(&self) {
        panic_later().await;
    }

    #[subscribe("shop.waits")]
    async fn waits(&self, gate: State<Gate>) {
        gate.pass().await;
    }
}

#[tokio::test]
async fn events_of_controllers_are_measured() {
    let gate = Gate::shut();
    let node = start(|io: &Io| {
        let server = SocketServer::new(io);
        server.state(gate.clone());
        drop(server.controller::<Shop>().unwrap());
    })
    .await;
    check_counts(&node, node.connect().await, gate).await;
}

#[tokio::test]
async fn requests_to_routes_are_measured() {
    let gate = Gate::shut();
    let held = gate.clone();
    let node = start(|io: &Io| {
        let app = Routes::new(io);
        app.route("shop.works", async |request: Request| request.io().respond(())).unwrap();
        app.route("shop.fails", async |_: Request| Err::<(), _>("no")).unwrap();
        app.route("shop.panics", async |_: Request| panic_now()).unwrap();
        app.route("shop.panics_later", |_: Request| panic_later()).unwrap();
        let waits = move |request: Request| {
            let gate = held.clone();
            async move {
                gate.pass().await;
                request.io().respond(());
            }
        };
        app.route("shop.waits", waits).unwrap();
    })
    .await;
    check_counts(&node, node.connect().await, gate).await;
}
