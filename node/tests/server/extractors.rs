//! Tests shared state and extensions as parameters, and the middleware that takes them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use flotilla::apps::controllers::{self, SocketServer, controller};
use flotilla::apps::routes::{Request, RouteError, Routes};
use flotilla::extractors::{Extension, HttpExtension, Rejection, State};
use flotilla::prelude::*;
use flotilla::server::Exchange;
use flotilla::testing::{TestClient, TestError};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::common::roaming::{self, Roamer};
use crate::common::{TestNode, start, start_three, until};
use crate::node::disconnect_logs::Log;

#[derive(Clone)]
struct Pool(Arc<AtomicU32>);

#[derive(Clone, Deserialize)]
struct User {
    name: String,
}

#[derive(Clone)]
struct Tenant(&'static str);

async fn connect(node: &TestNode, auth: Value) -> Result<TestClient, TestError> {
    TestClient::builder(node.node.addresses().listen).auth(auth).connect().await
}

fn rejection(result: Result<TestClient, TestError>) -> ConnectError {
    match result {
        Err(TestError::Rejected(error)) => error,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn handlers_and_middleware_take_state_and_both_kinds_of_extensions() {
    let node = start(|io: &Io| {
        io.set_state(Pool(Arc::default()));
        io.engine().with(async |mut exchange: Exchange| {
            exchange.request.extensions.insert(Tenant("acme"));
            Ok(exchange)
        });
        io.guard(
            async |socket: Socket,
                   Auth(user): Auth<User>,
                   State(pool): State<Pool>,
                   _: HttpExtension<Tenant>| {
                pool.0.fetch_add(10, Ordering::Relaxed);
                socket.session().set("user", &user.name).await?;
                socket.set_extension(user);
                Ok(())
            },
        );
        io.of("/").on(
            "order",
            async |State(pool): State<Pool>,
                   Extension(user): Extension<User>,
                   HttpExtension(tenant): HttpExtension<Tenant>,
                   ack: Ack| {
                ack.send((pool.0.fetch_add(1, Ordering::Relaxed), user.name, tenant.0))
            },
        );
    })
    .await;
    let mut client = connect(&node, json!({"name": "ann"})).await.unwrap();
    for count in [10, 11] {
        let answer: (u32, String, String) = client.ask("order", ()).await.unwrap();
        assert_eq!(answer, (count, "ann".into(), "acme".into()));
    }
    let nameless = rejection(connect(&node, json!({})).await);
    assert!(nameless.message.contains("missing field `name`"), "{nameless}");
}

#[tokio::test]
async fn missing_value_is_named_by_its_type_but_not_to_the_client() {
    type Optional<T> = Result<T, ExtractError>;
    let log = Log::start();
    let node = start(|io: &Io| {
        io.of("/")
            .on(
                "errors",
                async |a: Optional<State<Pool>>,
                       b: Optional<Extension<Vec<User>>>,
                       c: Optional<HttpExtension<Tenant>>,
                       d: Optional<Reason>,
                       ack: Ack| {
                    ack.send([a.err(), b.err(), c.err(), d.err()].map(|it| it.unwrap().to_string()))
                },
            )
            .on("order", async |_: State<Pool>, ack: Ack| ack.send("ran"));
        io.of("/guarded").guard(async |Auth(auth): Auth<Value>| match auth["retry"].as_str() {
            Some(cause) => Err(Rejection::retry(cause)),
            None => Ok(()),
        });
        io.of("/guarded").guard(async |_: State<Pool>| Ok(()));
    })
    .await;
    let mut client = connect(&node, json!({})).await.unwrap();
    let [state, extension, http, other]: [String; 4] = client.ask("errors", ()).await.unwrap();
    let is_named = |text: &str, start, end| text.starts_with(start) && text.contains(end);
    assert!(
        is_named(&state, "State<", "::Pool> is missing; store it with Io::set_state"),
        "{state}"
    );
    assert!(
        is_named(&extension, "Extension<", "::User>> is missing; store it with Socket::"),
        "{extension}"
    );
    assert!(is_named(&http, "HttpExtension<", "::Tenant> is missing; add the layer"), "{http}");
    assert_eq!(other, "Reason is not available in this kind of handler");

    let answer: Value = client.ask("order", ()).await.unwrap();
    assert_eq!(answer, json!({"error": {"message": "internal server error"}}));
    let guarded = TestClient::builder(node.node.addresses().listen).namespace("/guarded");
    assert_eq!(rejection(guarded.clone().connect().await).message, "internal server error");
    assert_eq!(log.text().matches("::Pool> is missing").count(), 2, "{}", log.text());

    // The warning about the missing value must not hide this one.
    guarded.auth(json!({"retry": "no database"})).connect().await.unwrap_err();
    let is_warning = |line: &str| line.contains("WARN") && line.contains("no database");
    assert!(log.text().lines().any(is_warning), "{}", log.text());
}

#[tokio::test]
async fn log_has_the_causes_of_an_error_and_the_ack_has_not() {
    let log = Log::start();
    let node = start(|io: &Io| {
        let failure = || anyhow::anyhow!("disk full").context("not saved");
        io.of("/").on("save", move || std::future::ready(Err::<(), _>(failure())));
        Routes::new(io)
            .route("route", move |_: Request| {
                std::future::ready(Err::<(), _>(RouteError::Failed(failure().into())))
            })
            .unwrap();
    })
    .await;
    let mut client = connect(&node, json!({})).await.unwrap();
    for event in ["save", "route"] {
        let answer: Value = client.ask(event, ()).await.unwrap();
        assert_eq!(answer, json!({"error": {"message": "internal server error"}}));
    }
    assert_eq!(log.text().matches("not saved: disk full").count(), 2, "{}", log.text());
}

#[tokio::test]
async fn failed_registration_stops_an_embedded_node() {
    let data = tempfile::tempdir().unwrap();
    let config = flotilla::testing::config(data.path());
    let failed = Node::try_embed(config.clone(), |_io| anyhow::bail!("no schema")).await;
    assert_eq!(failed.err().unwrap().to_string(), "no schema");
    // The data directory is free again.
    Node::try_embed(config, |_io| anyhow::Ok(())).await.unwrap().drain().await.unwrap();
}

struct Prices;

#[controller(regex = "^/prices$")]
impl Prices {
    #[create]
    fn new() -> Self {
        Self
    }

    #[subscribe("get")]
    fn get(
        &self,
        own: controllers::State<u8>,
        shared: controllers::State<u16>,
        State(plain): State<u8>,
    ) -> Value {
        json!([*own, *shared, plain])
    }
}

#[tokio::test]
async fn controllers_prefer_their_own_state_to_the_shared_one() {
    let node = start(|io: &Io| {
        io.set_state(1_u8).set_state(2_u16);
        let server = SocketServer::new(io);
        let routed = server.state(3_u8).controller::<Prices>().unwrap();
        routed.guard(async |Auth(user): Auth<User>| match &*user.name {
            "ann" => Ok(()),
            name => Err(Rejection::with_data("unknown", json!(name))),
        });
    })
    .await;
    let prices = TestClient::builder(node.node.addresses().listen).namespace("/prices");
    let mut client = prices.clone().auth(json!({"name": "ann"})).connect().await.unwrap();
    assert_eq!(client.ask::<Value>("get", ()).await.unwrap(), json!({"result": [3, 2, 1]}));
    let stranger = rejection(prices.auth(json!({"name": "bob"})).connect().await);
    assert_eq!(stranger, ConnectError::with_data("unknown", json!("bob")));
}

/// The middleware asks for a retry while the state is true.
fn flaky_login(io: &Io) {
    io.set_state(Arc::new(AtomicBool::new(true)));
    let recovery = RecoveryConfig { skip_middlewares: false, ..RecoveryConfig::default() };
    io.of_recoverable("/", recovery)
        .guard(async |socket: Socket, State(is_down): State<Arc<AtomicBool>>| {
            socket.set_extension(is_down.load(Ordering::Relaxed));
            if is_down.load(Ordering::Relaxed) {
                Err(Rejection::retry("no database"))
            } else {
                Ok(())
            }
        })
        .guard(async |Extension(was_down): Extension<bool>| {
            assert!(!was_down, "later middleware must not run");
            Ok(())
        });
}

fn set_down(node: &TestNode, is_down: bool) {
    node.io().get_state::<Arc<AtomicBool>>().unwrap().store(is_down, Ordering::Relaxed);
}

#[tokio::test]
async fn retry_closes_the_connection_without_a_connect_error_on_both_transports() {
    let node = start(flaky_login).await;
    let address = node.node.addresses().listen;
    let mut websocket = node.open().await;
    websocket.ask("/", "").await;
    websocket.expect_closed().await;

    let roamer = Roamer::open(address).await;
    let poll = roamer.begin_poll(address).await;
    roamer.post(address, "40").await;
    let answer = roaming::receive(poll).await;
    assert!(answer.status == 400 || answer.body == "1", "{answer:?}");
    assert!(node.io().fetch_sockets().is_empty());

    set_down(&node, false);
    node.connect().await;
}

#[tokio::test]
async fn client_that_must_retry_still_recovers_its_socket() {
    let [first, second, _third] = start_three(flaky_login).await;
    set_down(&first, false);
    let mut client = first.open().await;
    client.ask("/", "").await;
    let connected: Value = serde_json::from_str(&client.text().await[1..]).unwrap();
    until("the socket", async || (!first.io().fetch_sockets().is_empty()).then_some(())).await;
    first.io().emit("n", 1).await.unwrap();
    let event: Value = serde_json::from_str(&client.text().await[1..]).unwrap();
    let auth = json!({"pid": connected["pid"], "offset": event[2]}).to_string();
    drop(client);
    first.io().emit("n", 2).await.unwrap();

    let mut client = second.open().await;
    client.ask("/", &auth).await;
    client.expect_closed().await;

    set_down(&second, false);
    let mut client = second.open().await;
    client.ask("/", &auth).await;
    let mut packets = [client.text().await, client.text().await];
    packets.sort();
    assert!(packets[0].contains(connected["sid"].as_str().unwrap()), "{packets:?}");
    assert!(packets[1].starts_with(r#"2["n",2,"#), "{packets:?}");
}

#[tokio::test]
async fn metrics_of_the_program_follow_those_of_the_node_even_if_a_function_panics() {
    let node = start(|io: &Io| {
        io.add_metrics(|| "shop_orders_total 7".to_owned())
            .add_metrics(|| panic!("a bug"))
            .add_metrics(|| "shop_carts 2\n".to_owned());
    })
    .await;
    let request = roaming::send(node.node.addresses().admin, "GET /metrics HTTP/1.1\r\n", b"");
    let text = roaming::receive(request.await).await.body;
    assert!(text.contains("\nflotilla_connections 0\n"), "{text}");
    assert!(text.ends_with("\nshop_orders_total 7\n\nshop_carts 2\n"), "{text}");
}

/// Programs of the releases may import everything, beside the names of axum.
#[test]
fn glob_imports_do_not_shadow_the_names_of_axum() {
    #![allow(unused_imports, unused_qualifications, reason = "the test is that this compiles")]
    use axum::extract::*;
    use axum::*;
    use flotilla::prelude::*;
    use flotilla::server::*;
    use flotilla::*;

    let (axum::extract::State(state), axum::Extension(extension)) = (State(1), Extension(2));
    let extract::Path(path) = Path(3);
    assert_eq!(state + extension, path);
}
