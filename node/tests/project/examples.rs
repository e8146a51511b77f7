//! Tests the examples.

use std::error::Error;
use std::net::SocketAddr;

use crate::common::client::Client;
use crate::common::{capture_log, spawn, start_full, until};
use flotilla::config::{AdminConfig, ClusterConfig, Config, Durability, FullConfig, RaftConfig};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

// These two examples bring their own tests.
#[allow(dead_code, reason = "the tests do not call `main`")]
#[path = "../../examples/axum.rs"]
mod axum_application;
#[allow(dead_code, reason = "the tests do not call `main`")]
#[path = "../../examples/deliveries.rs"]
mod deliveries;
#[allow(dead_code, reason = "the tests do not call `main`")]
#[path = "../../examples/from_socketio.rs"]
mod from_socketio;
#[allow(dead_code, reason = "the tests do not call `main`")]
#[path = "../../examples/from_socketioxide.rs"]
mod from_socketioxide;

type Failure = Box<dyn Error + Send + Sync>;

/// An example that serves a listener of the test.
struct Running {
    address: SocketAddr,
    serving: JoinHandle<Result<(), Failure>>,
    _data: TempDir,
}

/// Starts an example and waits until it accepts clients.
async fn run<F>(serve: impl FnOnce(TcpListener, FullConfig) -> F) -> Running
where
    F: Future<Output = Result<(), Failure>> + Send + 'static,
{
    capture_log();
    let data = tempfile::tempdir().unwrap();
    let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
    let config = Config {
        data_dir: data.path().to_owned(),
        admin: AdminConfig { address: any_port, ..AdminConfig::default() },
        cluster: ClusterConfig { address: any_port.to_string(), ..ClusterConfig::default() },
        raft: RaftConfig { durability: Durability::Memory, ..RaftConfig::default() },
        ..Config::default()
    };
    let listener = TcpListener::bind(any_port).await.unwrap();
    let address = listener.local_addr().unwrap();
    let serving = spawn(serve(listener, config.into()));
    let handshake = "GET /socket.io/?EIO=4&transport=polling HTTP/1.1";
    until("a handshake is taken", async || {
        request(address, handshake).await.starts_with("HTTP/1.1 200").then_some(())
    })
    .await;
    Running { address, serving, _data: data }
}

/// Sends a request on a new stream and returns the whole response.
async fn request(address: SocketAddr, head: &str) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let request = format!("{head}\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

async fn connect(address: SocketAddr, namespace: &str) -> Client {
    let mut client = Client::open(address).await;
    client.connect(namespace, r#"{"name":"ann"}"#).await;
    client
}

#[tokio::test]
async fn ported_socketioxide_application_works() {
    let app = run(from_socketioxide::serve).await;
    assert!(request(app.address, "GET / HTTP/1.1").await.ends_with("votes"));
    let mut nameless = Client::open(app.address).await;
    nameless.ask("/votes", "{}").await;
    nameless.expect(r#"4/votes,{"message":"who are you?"}"#).await;

    let [mut ann, mut bob] =
        [connect(app.address, "/votes").await, connect(app.address, "/votes").await];
    ann.send(r#"2/votes,1["follow","lunch"]"#).await;
    ann.expect("3/votes,1[true]").await;
    bob.send(r#"2/votes,["vote","lunch","soup"]"#).await;
    ann.expect(r#"2/votes,["voted","soup"]"#).await;
    assert!(request(app.address, "POST /close/lunch HTTP/1.1").await.contains("200 OK"));
    ann.expect(r#"2/votes,["closed"]"#).await;
    let left = format!(r#"2/votes,["left","{}"]"#, bob.id);
    drop(bob);
    ann.expect(&left).await;
    app.serving.abort();
}

#[tokio::test]
async fn ported_socket_io_application_works() {
    let node = start_full("n1", Vec::new(), from_socketio::options, from_socketio::votes).await;
    let address = node.node.addresses().listen;
    let head = "GET /socket.io/?EIO=4&transport=polling HTTP/1.1\r\nOrigin: https://app.example";
    let opened = request(address, head).await;
    for header in [
        "access-control-allow-origin: https://app.example",
        "access-control-allow-credentials: true",
        "set-cookie: io=",
        "x-served-by: votes",
    ] {
        assert!(opened.contains(header), "{header}: {opened}");
    }
    let mut nameless = Client::open(address).await;
    nameless.ask("/", "{}").await;
    nameless.expect(r#"4{"message":"who are you?"}"#).await;

    let [mut ann, mut bob] = [connect(address, "/").await, connect(address, "/").await];
    ann.send(r#"21["follow","lunch"]"#).await;
    ann.expect("31[true]").await;
    bob.send(r#"22["count","lunch"]"#).await;
    bob.expect("32[1]").await;
    bob.send(r#"2["vote","lunch","soup"]"#).await;
    ann.expect(r#"2["voted","soup"]"#).await;
    bob.send("1").await;
    ann.expect(&format!(r#"2["left","{}","client namespace disconnect"]"#, bob.id)).await;
}
