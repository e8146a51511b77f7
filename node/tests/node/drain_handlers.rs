//! Tests that a drain lets the application finish its work.

use std::future::pending;
use std::net::SocketAddr;
use std::time::Duration;

use axum::Router;
use axum::routing::post;
use flotilla::apps::controllers::{self, SocketServer, controller};
use flotilla::extractors::State;
use flotilla::node::RunError;
use flotilla::prelude::*;
use flotilla::testing::{self, TestClient};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::disconnect_logs::Log;
use super::drain::ENDLESS_DRAIN;
use crate::common::{Notes, TestNode, capture_log, note, noted, roaming, spawn, start_full, until};

/// Holds handlers until the test opens it.
#[derive(Clone, Default)]
struct Gate {
    opened: CancellationToken,
    arrived: Notes,
    results: Notes,
}

impl Gate {
    /// Waits, and then makes each kind of call that needs the log.
    async fn work(&self, io: &Io, name: &str) {
        note(&self.arrived, name);
        self.opened.cancelled().await;
        let calls = async {
            let watchers = io.of("/watch");
            watchers.operator().sockets_join(name).await?;
            for socket in watchers.fetch_sockets() {
                io.session(socket.session).set(name, true).await?;
            }
            io.of("/").to("nobody").disconnect_sockets(false).await?;
            watchers.to(name).emit("saved", name).await?;
            anyhow::Ok(())
        };
        note(&self.results, format!("{name}: {:?}", calls.await));
    }
}

struct Saver;

#[controller(regex = "^/controller$")]
impl Saver {
    #[create]
    fn new() -> Self {
        Self
    }

    #[subscribe("save")]
    async fn save(&self, io: Io, gate: controllers::State<Gate>) {
        gate.work(&io, "controller").await;
    }
}

fn application(io: &Io, gate: &Gate) {
    io.set_state(gate.clone());
    io.of("/watch");
    io.of("/")
        .on("save", async |io: Io, State(gate): State<Gate>| gate.work(&io, "event").await)
        .on_disconnect(async |io: Io, State(gate): State<Gate>| gate.work(&io, "disconnect").await);
    io.of("/login").guard(async |io: Io, State(gate): State<Gate>| {
        gate.work(&io, "middleware").await;
        Ok(())
    });
    SocketServer::new(io).controller::<Saver>().unwrap();
}

struct Embedded {
    address: SocketAddr,
    admin: SocketAddr,
    io: Io,
    /// Cancelled when `Drained` resolves.
    drained: CancellationToken,
    running: JoinHandle<Result<(), RunError>>,
    _data: tempfile::TempDir,
}

/// Joins the cluster of `other`, as the node of an axum application with the route `/export`.
async fn embed(other: &TestNode, gate: &Gate, change: impl FnOnce(&mut FullConfig)) -> Embedded {
    capture_log();
    let data = tempfile::tempdir().unwrap();
    let mut config = testing::config(data.path());
    config.base.node.name = "embedded".to_owned();
    config.base.cluster.seeds = vec![other.node.addresses().cluster.to_string()];
    config.base.cluster.bootstrap_expect = 3;
    config.base.cluster.lease = crate::common::PATIENCE;
    config.base.raft.durability = flotilla::config::Durability::Memory;
    config.base.raft.propose_timeout = crate::common::PATIENCE;
    change(&mut config);
    let node = Node::embed_full(config, |io| application(io, gate)).await.unwrap();
    node.ready().await;
    let (io, admin) = (node.io().clone(), node.addresses().admin);
    let export = async |axum::extract::State(io): axum::extract::State<Io>| {
        io.get_state::<Gate>().unwrap().work(&io, "request").await;
    };
    let app =
        Router::new().route("/export", post(export)).with_state(io.clone()).layer(node.layer());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let drained = CancellationToken::new();
    let seen = drained.clone();
    let running = spawn(node.run_with(|drained| {
        axum::serve(listener, app).with_graceful_shutdown(async move {
            drained.await;
            seen.cancel();
        })
    }));
    Embedded { address, admin, io, drained, running, _data: data }
}

impl Embedded {
    async fn connect(&self, namespace: &str) -> TestClient {
        TestClient::builder(self.address).namespace(namespace).connect().await.unwrap()
    }

    /// Begins the drain, and waits until the server is asked to end.
    async fn drain(&self) {
        let asked = roaming::send(self.admin, "POST /drain HTTP/1.1\r\n", b"").await;
        assert_eq!(roaming::receive(asked).await.status, 202);
        until("Drained", async || self.drained.is_cancelled().then_some(())).await;
    }
}

async fn start_other() -> TestNode {
    start_full("n1", Vec::new(), |_config| {}, |io: &Io| drop(io.of("/watch"))).await
}

/// Reads until the node closes the connection, as a real client does.
fn keep_reading(mut client: TestClient) {
    drop(spawn(async move { while client.next_event().await.is_ok() {} }));
}

#[tokio::test]
async fn each_kind_of_work_outlasts_the_clients_and_can_still_change_the_cluster() {
    for name in ["event", "disconnect", "middleware", "controller", "request"] {
        let (other, gate) = (start_other().await, Gate::default());
        let watcher = TestClient::builder(other.node.addresses().listen).namespace("/watch");
        let mut watcher = watcher.connect().await.unwrap();
        let node = embed(&other, &gate, |config| config.base.drain_timeout = ENDLESS_DRAIN).await;
        let mut request = None;
        match name {
            "event" | "controller" => {
                let mut client =
                    node.connect(if name == "event" { "/" } else { "/controller" }).await;
                client.emit("save", ()).await.unwrap();
                noted(&gate.arrived, 1).await;
                keep_reading(client);
            }
            "disconnect" => keep_reading(node.connect("/").await),
            "middleware" => {
                let login = spawn(TestClient::builder(node.address).namespace("/login").connect());
                noted(&gate.arrived, 1).await;
                login.abort();
            }
            _ => {
                request = Some(roaming::send(node.address, "POST /export HTTP/1.1\r\n", b"").await);
                noted(&gate.arrived, 1).await;
            }
        }
        node.drain().await;
        // A node that did not wait would have begun to refuse changes by now.
        node.io.of("/watch").to("nobody").emit("probe", ()).await.unwrap();
        gate.opened.cancel();
        node.running.await.unwrap().unwrap();

        let results = gate.results.lock().unwrap().clone();
        assert!(results.contains(&format!("{name}: Ok(())")), "{results:?}");
        while watcher.next_event().await.unwrap().data::<String>().unwrap() != name {}
        if let Some(request) = request {
            assert_eq!(roaming::receive(request).await.status, 200);
        }
    }
}

#[tokio::test]
async fn changes_are_accepted_while_a_client_waits_for_its_ack_until_the_cut_off() {
    let (other, gate) = (start_other().await, Gate::default());
    let node =
        embed(&other, &gate, |config| config.base.drain_timeout = Duration::from_secs(16)).await;
    node.io.of("/watch").on("hang", async |ack: Ack, State(gate): State<Gate>| {
        note(&gate.arrived, "hang");
        gate.opened.cancelled().await;
        drop(ack);
    });
    let mut client = node.connect("/watch").await;
    let asking = spawn(async move { client.ask::<()>("hang", ()).await });
    noted(&gate.arrived, 1).await;
    node.drain().await;
    assert!(asking.await.unwrap().is_err());
    node.io.of("/watch").emit("late", ()).await.unwrap();
    gate.opened.cancel();
    node.running.await.unwrap().unwrap();
}

#[tokio::test]
async fn endless_handler_and_endless_request_end_at_the_deadline_without_an_error() {
    let (other, gate) = (start_other().await, Gate::default());
    let node =
        embed(&other, &gate, |config| config.base.drain_timeout = Duration::from_secs(12)).await;
    keep_reading(node.connect("/").await);
    let _request = roaming::send(node.address, "POST /export HTTP/1.1\r\n", b"").await;
    noted(&gate.arrived, 1).await;
    node.drain().await;
    node.running.await.unwrap().unwrap();
    assert_eq!(noted(&gate.arrived, 2).await, ["request", "disconnect"]);
    assert!(gate.results.lock().unwrap().is_empty());
}

#[tokio::test]
async fn with_the_setting_off_the_drain_cancels_handlers_and_says_how_many() {
    let log = Log::start();
    let endless = |config: &mut FullConfig| {
        config.base.drain_timeout = ENDLESS_DRAIN;
        config.drain_handlers = false;
    };
    let node = start_full("n1", Vec::new(), endless, |io: &Io| {
        io.of("/")
            .on_connect(async || pending::<()>().await)
            .on_disconnect(async || pending::<()>().await);
    })
    .await;
    keep_reading(TestClient::connect(node.node.addresses().listen).await.unwrap());
    let drained = spawn(node.node.drain());
    until("the end of the drain", async || drained.is_finished().then_some(())).await;
    drained.await.unwrap().unwrap();
    let warning = "drain cancels running handlers handlers=2";
    assert!(log.text().contains(warning), "{}", log.text());
}
