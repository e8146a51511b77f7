//! Tests with a whole node.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::{FutureExt as _, SinkExt as _, StreamExt as _, stream};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tokio_tungstenite::{MaybeTlsStream, WebSocketStream};

use super::*;
use crate::adapter::Encoded;
use crate::config::{AdminConfig, Config, ListenConfig};
use crate::protocol::engineio::ServerCause;
use crate::raft::config::{ClusterConfig, Durability, RaftConfig};
use crate::server::{Ack, Socket};

const PATIENCE: Duration = Duration::from_secs(30);
const HANDSHAKE: &str = "GET /socket.io/?EIO=4&transport=polling";

fn config(data: &tempfile::TempDir) -> Config {
    let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
    Config {
        data_dir: data.path().to_owned(),
        listen: ListenConfig { address: any_port, ..ListenConfig::default() },
        admin: AdminConfig { address: any_port, ..AdminConfig::default() },
        cluster: ClusterConfig { address: any_port.to_string(), ..ClusterConfig::default() },
        raft: RaftConfig { durability: Durability::Memory, ..RaftConfig::default() },
        ..Config::default()
    }
}

async fn start(config: Config) -> Node {
    let node = Node::start_full(config.into(), |io| drop(io.of("/"))).await.unwrap();
    tokio::time::timeout(PATIENCE, node.ready()).await.unwrap();
    node
}

/// Sends a request with this first line, and returns the response.
async fn ask(address: SocketAddr, request: &str) -> String {
    ask_with_body(address, request, "").await
}

async fn ask_with_body(address: SocketAddr, request: &str, body: &str) -> String {
    let asking = async {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let headers = format!("Host: a\r\nConnection: close\r\nContent-Length: {}", body.len());
        let request = format!("{request} HTTP/1.1\r\n{headers}\r\n\r\n{body}");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        answer
    };
    tokio::time::timeout(PATIENCE, asking).await.expect("a response should have come")
}

/// Opens a polling connection, and returns its sid.
async fn open(address: SocketAddr, handshake: &str) -> String {
    let open = ask(address, handshake).await;
    open.split(r#""sid":""#).nth(1).unwrap().split('"').next().unwrap().to_owned()
}

async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let waiting = async {
        while !holds().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(PATIENCE, waiting).await.expect(what);
}

#[tokio::test]
async fn failed_node_closes_its_clients_although_nobody_awaits_it() {
    let data = tempfile::tempdir().unwrap();
    let node = start(config(&data)).await;
    let Addresses { listen, admin, .. } = *node.addresses();
    assert!(ask(admin, "GET /healthz").await.starts_with("HTTP/1.1 200"));
    let poll = format!("{HANDSHAKE}&sid={}", open(listen, HANDSHAKE).await);
    let (poll, ()) = tokio::join!(ask(listen, &poll), node.backbone.raft.fail());
    assert!(poll.starts_with("HTTP/1.1 400") && poll.contains("Session ID unknown"), "{poll}");
    let health = ask(admin, "GET /healthz").await;
    assert!(health.starts_with("HTTP/1.1 503") && health.contains("failed: consensus"), "{health}");
    assert!(ask(listen, HANDSHAKE).await.starts_with("HTTP/1.1 503"));
    let ended = tokio::time::timeout(PATIENCE, node.run()).await.unwrap();
    assert!(matches!(ended, Err(RunError::Failed(_))), "{ended:?}");
}

#[tokio::test]
async fn failed_start_leaves_nothing_running() {
    let data = tempfile::tempdir().unwrap();
    let on_disk = || Config { raft: RaftConfig::default(), ..config(&data) };
    let runtime = tokio::runtime::Handle::current().metrics();

    let mut without_pages = on_disk();
    without_pages.socketio.client_dir = Some(data.path().to_owned());
    let error = Node::start_full(without_pages.into(), |_io| {}).await.err();
    assert!(matches!(error, Some(StartError::Pages(_))), "{error:?}");
    assert_eq!(runtime.num_alive_tasks(), 0);

    let addresses = data.path().join("addresses.json");
    std::fs::create_dir(&addresses).unwrap();
    let error = Node::start_full(on_disk().into(), |_io| {}).await.err();
    assert!(matches!(error, Some(StartError::Write { .. })), "{error:?}");
    until("all tasks should end", async || runtime.num_alive_tasks() == 0).await;

    std::fs::remove_dir(&addresses).unwrap();
    start(on_disk()).await.drain().await.unwrap();
}

#[tokio::test]
async fn relayed_request_that_this_node_cuts_off_does_not_count_as_a_lost_owner() {
    let data = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let owner = start(config(&data[0])).await;
    let mut joining = config(&data[1]);
    joining.node.name = "relay".to_owned();
    joining.cluster.seeds = vec![owner.addresses().cluster.to_string()];
    joining.cluster.bootstrap_expect = 3;
    let relay = start(joining).await;
    until("the nodes should link", async || owner.peers_up() + relay.peers_up() == 2).await;

    let poll = format!("{HANDSHAKE}&sid={}", open(owner.addresses().listen, HANDSHAKE).await);
    let (transport, shutdown) = (relay.transport.clone(), relay.stop_accepting.clone());
    owner.io().engine().with(move |_exchange| {
        shutdown.cancel();
        transport.cut_off();
        std::future::pending()
    });
    ask(relay.addresses().listen, &poll).await;
    assert!(relay.stop_accepting.is_cancelled(), "the poll has reached the owner");
    assert_eq!(crate::metrics::RELAY_FAILURES.lost.total(), 0);
}

#[tokio::test]
async fn pongs_do_not_pile_up_for_a_client_that_does_not_poll() {
    let data = tempfile::tempdir().unwrap();
    let mut config = config(&data);
    config.engine.allow_eio3 = true;
    let node = start(config).await;
    let (listen, path) = (node.addresses().listen, "/socket.io/?EIO=3&transport=polling&b64=1");
    let sid = open(listen, &format!("GET {path}")).await;
    ask_with_body(listen, &format!("POST {path}&sid={sid}"), &"1:2".repeat(1000)).await;
    let pongs = ask(listen, &format!("GET {path}&sid={sid}")).await.matches("1:3").count();
    assert!((1..100).contains(&pongs), "{pongs}");
}

#[tokio::test]
async fn client_that_upgrades_instead_of_its_last_poll_gets_a_close_frame() {
    let data = tempfile::tempdir().unwrap();
    let node = start(config(&data)).await;
    let listen = node.addresses().listen;
    let sid = open(listen, HANDSHAKE).await;
    node.transport.drain_all();
    let url = format!("ws://{listen}/socket.io/?EIO=4&transport=websocket&sid={sid}");
    let mut websocket = dial_as_browser(url).await;
    websocket.send(Message::text("2probe")).await.unwrap();
    assert_eq!(websocket.next().await.unwrap().unwrap(), Message::text("3probe"));
    websocket.send(Message::text("5")).await.unwrap();
    // A node that still waits for a poll answers every ping. The first ping may be read together
    // with the upgrade.
    for _ in 0..2 {
        websocket.send(Message::Ping("".into())).await.unwrap();
        if websocket.next().await.unwrap().unwrap().is_close() {
            return;
        }
    }
    panic!("a close frame should have come");
}

#[tokio::test]
async fn posts_do_not_extend_the_wait_for_the_last_poll() {
    let data = tempfile::tempdir().unwrap();
    let node = start(config(&data)).await;
    let listen = node.addresses().listen;
    let sid = open(listen, HANDSHAKE).await;
    node.transport.drain_all();
    let post = format!("POST /socket.io/?EIO=4&transport=polling&sid={sid}");
    let is_refused = async || ask_with_body(listen, &post, "6").await.starts_with("HTTP/1.1 400");
    until("the connection should end", is_refused).await;
}

async fn run_with_signals(node: Node, count: usize) -> Result<(), RunError> {
    let signals = stream::repeat(()).take(count).chain(stream::pending()).boxed();
    let drain_ended = CancellationToken::new();
    let server = drain_ended.clone().cancelled_owned().map(Ok).boxed();
    node.run_beside(signals, server, drain_ended).await
}

#[tokio::test]
async fn first_signal_does_not_interrupt_a_requested_drain() {
    let data = tempfile::tempdir().unwrap();
    let node = start(config(&data)).await;
    node.drain_requested.cancel();
    run_with_signals(node, 1).await.unwrap();
}

#[tokio::test]
async fn second_signal_does_not_hide_a_failure() {
    let data = tempfile::tempdir().unwrap();
    let node = start(config(&data)).await;
    tokio::join!(node.backbone.raft.fail(), node.failed());
    let ended = run_with_signals(node, 2).await;
    assert!(matches!(ended, Err(RunError::Failed(_))), "{ended:?}");
}

#[tokio::test]
async fn interrupted_drain_leaves_nothing_running() {
    let data = tempfile::tempdir().unwrap();
    let node = start(config(&data)).await;
    open(node.addresses().listen, HANDSHAKE).await;
    assert!(matches!(run_with_signals(node, 2).await, Err(RunError::Interrupted)));
    let runtime = tokio::runtime::Handle::current().metrics();
    until("all tasks should end", async || runtime.num_alive_tasks() == 0).await;
}

type WebSocketClient = WebSocketStream<MaybeTlsStream<TcpStream>>;

/// A browser gets a close frame for every cause.
async fn dial_as_browser(url: String) -> WebSocketClient {
    let mut request = url.into_client_request().unwrap();
    request.headers_mut().insert("origin", "https://example.com".parse().unwrap());
    tokio_tungstenite::connect_async(request).await.unwrap().0
}

async fn receive(client: &mut WebSocketClient) -> Message {
    tokio::time::timeout(PATIENCE, client.next()).await.unwrap().unwrap().unwrap()
}

/// Connects the only client of a node, whose event `ask` gets an ack.
async fn connect(node: &Node) -> (WebSocketClient, Socket) {
    node.io().of("/").on("ask", async |ack: Ack| ack.send("done").unwrap());
    let url = format!("ws://{}/socket.io/?EIO=4&transport=websocket", node.addresses().listen);
    let mut client = dial_as_browser(url).await;
    receive(&mut client).await;
    for packet in ["40", r#"420["ask"]"#] {
        client.send(Message::text(packet)).await.unwrap();
        receive(&mut client).await;
    }
    (client, node.io().of("/").sockets().into_iter().next().unwrap())
}

#[tokio::test]
async fn drain_waits_for_a_paused_websocket_until_it_is_resumed_or_overdue() {
    for is_resumed in [true, false] {
        let data = tempfile::tempdir().unwrap();
        let node = start(config(&data)).await;
        let (mut client, socket) = connect(&node).await;
        socket.conn().pause(true);
        client.send(Message::text(r#"421["ask"]"#)).await.unwrap();
        node.transport.drain_all();
        for _ in 0..2 {
            node.io().emit("news", ()).await.unwrap();
            assert_eq!(receive(&mut client).await, Message::text(r#"42["news"]"#));
        }
        if is_resumed {
            socket.conn().pause(false);
            assert_eq!(receive(&mut client).await, Message::text(r#"431["done"]"#));
        } else {
            node.transport.mark_all_overdue();
        }
        assert!(receive(&mut client).await.is_close());
    }
}

#[tokio::test]
async fn connection_that_the_application_closes_during_a_drain_takes_no_more_events() {
    for cause in [ServerCause::ConnClosed, ServerCause::ApiStopped, ServerCause::ServerClosed] {
        let data = tempfile::tempdir().unwrap();
        let node = start(config(&data)).await;
        let (mut client, socket) = connect(&node).await;
        node.transport.drain_all();
        socket.recipient().outbox.close_because(cause);
        assert!(receive(&mut client).await.is_close());
        assert!(!socket.is_connected(), "{cause}");
    }
}

/// Closes the connection of a client that does not read, and expects the limit to free its
/// packets.
async fn expect_backlog_to_be_freed(node: &Node, socket: &Socket) {
    let packet = Encoded::engine_text(&"4".repeat(1 << 20));
    // More data than the buffers of a stream can hold.
    for _ in 0..32 {
        socket.recipient().outbox.push(packet.clone());
    }
    socket.conn().close();
    until("the socket should end", async || !socket.is_connected()).await;
    assert!(Arc::strong_count(&packet) > 1);
    node.tasks.spawn(node.transport.clone().bound_outboxes(0));
    let freed = until("the packets should be freed", async || Arc::strong_count(&packet) == 1);
    tokio::time::timeout(PATIENCE / 2, freed).await.expect("before the flush times out");
}

#[tokio::test]
async fn memory_limit_frees_the_backlog_of_a_closing_websocket() {
    let data = tempfile::tempdir().unwrap();
    let node = start(config(&data)).await;
    let (_client, socket) = connect(&node).await;
    expect_backlog_to_be_freed(&node, &socket).await;
}

#[tokio::test]
async fn memory_limit_frees_the_backlog_of_a_closing_polling_client() {
    let data = tempfile::tempdir().unwrap();
    let node = start(config(&data)).await;
    let listen = node.addresses().listen;
    let sid = open(listen, HANDSHAKE).await;
    let post = format!("POST /socket.io/?EIO=4&transport=polling&sid={sid}");
    ask_with_body(listen, &post, "40").await;
    let socket = || node.io().of("/").sockets().into_iter().find(Socket::is_connected);
    until("the socket should connect", async || socket().is_some()).await;
    expect_backlog_to_be_freed(&node, &socket().unwrap()).await;
}
