//! No ack confirms a call that has failed, and no client gets an error that is not meant for it.

use std::collections::HashMap;
use std::error::Error;
use std::io;
use std::time::Duration;

use flotilla::apps::api::{Api, ApiError, Exports};
use flotilla::apps::controllers::{self, SocketServer, controller};
use flotilla::apps::routes::{Request, Routes};
use flotilla::config::Config;
use flotilla::extractors::Rejection;
use flotilla::prelude::*;
use flotilla::{ErrorKind, server};
use futures_util::FutureExt as _;
use serde_json::{Value, json};

use crate::common::client::Client;
use crate::common::{PATIENCE, gauge, spawn, start, start_with, until};

type Done = Result<(), Box<dyn Error + Send + Sync>>;

fn insert() -> io::Result<()> {
    Err(io::Error::other("duplicate key ann@example.com"))
}

#[derive(Default)]
struct Shop;

#[controller("/controller")]
impl Shop {
    #[subscribe("order")]
    fn order(&self) -> Result<(), controllers::Error> {
        Ok(insert()?)
    }

    #[subscribe("order plainly")]
    fn order_plainly(&self) -> io::Result<()> {
        insert()
    }

    #[subscribe("say")]
    async fn say(&self, io: Io) -> Result<(), controllers::Error> {
        Ok(io.emit("said", ()).await?)
    }
}

fn application(io: &Io) {
    io.of("/")
        .on("ping", async |ack: Ack| ack.send(()))
        .on("order", async || -> Done { Ok(insert()?) })
        .on("order plainly", async || insert())
        .on("sold out", async || -> Done { Err("sold out".into()) })
        .on("database down", async || insert().map_err(Rejection::retry))
        .on("unencodable", async |io: Io, ack: Ack| {
            io.emit("board", HashMap::from([((1, 1), "x")]));
            ack.send("sent")
        })
        .on("log out", async |socket: Socket, ack: Ack| {
            socket.session().set("user", "nobody");
            socket.broadcast().emit("left", ());
            ack.send("bye").unwrap();
            socket.disconnect(false);
        })
        .on("emit", async |io: Io, ack: Ack| {
            io.to("others").emit("said", ());
            tokio::task::yield_now().await;
            ack.send("sent")
        })
        .on("emit in a task", async |io: Io, ack: Ack| {
            spawn(async move {
                io.to("others").emit("said", ());
                ack.send("sent")
            });
        })
        .on("write", async |session: Session, ack: Ack| {
            session.set("key", 1);
            ack.send("sent")
        })
        .on("emit and wrap", async |io: Io| io.emit("said", ()).await.map_err(io::Error::other))
        .on("emit and ask", async |io: Io, ack: Ack| ack.send(io.emit("said", ()).await.is_ok()));
    SocketServer::new(io).controller::<Shop>().unwrap();
    Routes::of(io, "/routes")
        .route("order", async |_: Request| insert())
        .and_then(|app| {
            app.route("say", async |it: Request| it.routes().broadcast("said", ()).await)
        })
        .unwrap();
    let exports = Exports::new()
        .function("order", [""; 0], async |_: Socket, (): ()| Ok::<_, ApiError>(insert()?))
        .function("say", [""; 0], async |io: Io, (): ()| {
            Ok::<_, ApiError>(io.emit("said", ()).await?)
        });
    Api::on(&io.of("/api")).register("shop", exports).unwrap();
}

async fn enter(client: &mut Client, namespace: &str, auth: &str) {
    client.connect(namespace, auth).await;
    if namespace == "/api" {
        assert!(client.text().await.contains("ready"));
    }
}

#[tokio::test]
async fn client_gets_only_the_errors_that_are_meant_for_it() {
    let node = start(application).await;
    let mut client = node.connect().await;
    let hidden = "internal server error";
    for (event, message) in [
        ("order", hidden),
        ("order plainly", hidden),
        ("unencodable", hidden),
        ("sold out", "sold out"),
    ] {
        assert_eq!(client.call(&json!([event])).await, json!({"error": {"message": message}}));
    }
    client.send(r#"21["database down"]"#).await;
    assert_eq!(client.so_far().await, [""; 0]);

    for (namespace, event) in [
        ("/controller", "order"),
        ("/controller", "order plainly"),
        ("/routes", "order"),
        ("/api", "shop.order"),
    ] {
        let mut client = node.open().await;
        enter(&mut client, namespace, "").await;
        client.send(&format!(r#"2{namespace},1["{event}",{{}}]"#)).await;
        let ack = client.text().await;
        assert!(ack.contains(hidden) && !ack.contains("ann"), "{ack}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ack_that_waits_for_its_calls_precedes_the_disconnect_after_it() {
    let node = start(application).await;
    for _ in 0..20 {
        let mut client = node.connect().await;
        assert_eq!(client.call(&json!(["log out"])).await, "bye");
        client.expect("1").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_quorum_only_a_reply_or_an_awaited_failure_gets_its_ack() {
    let impatient = |config: &mut Config| config.raft.propose_timeout = Duration::from_secs(3);
    let node = start_with("n1", Vec::new(), impatient, application).await;
    let seeds = vec![node.node.addresses().cluster.to_string()];
    let join = |config: &mut Config| {
        config.cluster.bootstrap_expect = 3;
        config.drain_delay = PATIENCE;
    };
    let second = start_with("n2", seeds.clone(), join, application).await;
    let third = start_with("n3", seeds, join, application).await;
    gauge(&node, r#"members{role="voter"}"#, 3).await;

    // This client is told of each temporary failure, so the test need not wait for a missing ack.
    let (mut told, mut plain) = (node.open().await, node.connect().await);
    for namespace in ["/", "/controller", "/routes", "/api"] {
        enter(&mut told, namespace, r#"{"flotilla":1}"#).await;
    }
    for other in [second, third] {
        assert!(other.node.drain().now_or_never().is_none(), "a dropped drain is a crash");
    }
    until("the failure of an emit", async || node.io().to("others").emit("probe", ()).await.err())
        .await;

    let own = ["emit", "emit in a task", "write", "emit and wrap"].map(|event| ("", event));
    let of_dialects = [("/controller,", "say"), ("/routes,", "say"), ("/api,", "shop.say")];
    for (_, event) in own {
        plain.send(&format!(r#"21["{event}"]"#)).await;
    }
    assert_eq!(plain.so_far().await, [""; 0]);
    for (prefix, event) in own.into_iter().chain(of_dialects) {
        told.send(&format!(r#"2{prefix}1["{event}",{{}}]"#)).await;
    }
    for _ in 0..own.len() + of_dialects.len() {
        let ack = told.text().await;
        assert!(ack.ends_with(r#""retry":true}}]"#), "{ack}");
    }
    assert_eq!(plain.call(&json!(["emit and ask"])).await, Value::Bool(false));
}

#[tokio::test]
async fn error_names_its_true_cause() {
    let node = start(application).await;
    let error = node.io().emit("large", "x".repeat(17 << 20)).await.unwrap_err();
    assert!(matches!(error, EmitError::Other(ErrorKind::ChangeTooLarge)), "{error:?}");
    let session = node.io().session(server::SessionId::random());
    let error = session.set("board", HashMap::from([((1, 1), "x")])).await;
    assert_eq!(error, Err(SessionError::Other(ErrorKind::Encode)));
}
