//! Starts nodes in this process, and clients that send the text of Socket.IO's packets. So a test
//! shows exactly what is on the wire.

#![allow(dead_code, reason = "each test crate uses a part of this")]

pub(crate) mod client;
pub(crate) mod roaming;
pub(crate) mod support;

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use flotilla::config::{
    AdminConfig, ClusterConfig, Config, Durability, FullConfig, ListenConfig, LogConfig,
    NodeConfig, RaftConfig,
};
use flotilla::node::Node;
use flotilla::server::Io;
use tempfile::TempDir;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

use client::Client;

/// The time after which a wait has failed. Everything here takes much less time.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);

/// A node with the application of a test.
pub(crate) struct TestNode {
    pub(crate) node: Node,
    _data: TempDir,
}

/// Makes the log of nodes part of the output of a test, which is shown only if the test fails.
/// Without a logger, the first node would write its log between the results of the tests.
pub(crate) fn capture_log() {
    let log = tracing_subscriber::fmt().with_env_filter(LogConfig::default().filter);
    // This fails if another test was first.
    let _ = log.with_ansi(false).with_test_writer().try_init();
}

/// Starts a single node, and waits until it serves clients.
pub(crate) async fn start(register: impl FnOnce(&Io)) -> TestNode {
    start_with("n1", Vec::new(), |_config| {}, register).await
}

/// Starts three nodes with the same application, and waits until all of them serve clients and are
/// connected to each other.
pub(crate) async fn start_three(register: impl Fn(&Io)) -> [TestNode; 3] {
    let first = start(&register).await;
    let seeds = vec![first.node.addresses().cluster.to_string()];
    let join = |config: &mut Config| config.cluster.bootstrap_expect = 3;
    let second = start_with("n2", seeds.clone(), join, &register).await;
    let third = start_with("n3", seeds, join, &register).await;
    let nodes = [first, second, third];
    for node in &nodes {
        until("the links", async || (node.node.peers_up() == 2).then_some(())).await;
    }
    nodes
}

pub(crate) async fn start_with(
    name: &str,
    seeds: Vec<String>,
    change: impl FnOnce(&mut Config),
    register: impl FnOnce(&Io),
) -> TestNode {
    start_full(name, seeds, |config| change(&mut config.base), register).await
}

pub(crate) async fn start_full(
    name: &str,
    seeds: Vec<String>,
    change: impl FnOnce(&mut FullConfig),
    register: impl FnOnce(&Io),
) -> TestNode {
    capture_log();
    let data = tempfile::tempdir().unwrap();
    let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
    let config = Config {
        data_dir: data.path().to_owned(),
        node: NodeConfig { name: name.to_owned(), ..NodeConfig::default() },
        listen: ListenConfig { address: any_port, ..ListenConfig::default() },
        admin: AdminConfig { address: any_port, ..AdminConfig::default() },
        cluster: ClusterConfig {
            address: any_port.to_string(),
            seeds,
            // The lease is long, so that no node is declared dead if the machine is slow.
            lease: PATIENCE,
            ..ClusterConfig::default()
        },
        raft: RaftConfig {
            durability: Durability::Memory,
            propose_timeout: PATIENCE,
            ..RaftConfig::default()
        },
        ..Config::default()
    };
    let mut config = FullConfig::from(config);
    change(&mut config);
    let node = Node::start_full(config, register).await.unwrap();
    tokio::time::timeout(PATIENCE, node.ready()).await.expect("the node should become ready");
    TestNode { node, _data: data }
}

impl TestNode {
    pub(crate) fn io(&self) -> &Io {
        self.node.io()
    }

    /// Opens a connection that has not connected to a namespace yet.
    pub(crate) async fn open(&self) -> Client {
        Client::open(self.node.addresses().listen).await
    }

    /// Opens a connection and connects it to `/`.
    pub(crate) async fn connect(&self) -> Client {
        let mut client = self.open().await;
        client.connect("/", "").await;
        client
    }
}

/// Runs `work` in a task. It ends with the runtime of the test.
pub(crate) fn spawn<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    TaskTracker::new().spawn(work)
}

/// Texts that handlers note for the test.
pub(crate) type Notes = Arc<Mutex<Vec<String>>>;

pub(crate) fn note(notes: &Notes, text: impl Into<String>) {
    notes.lock().unwrap().push(text.into());
}

/// Waits for at least `count` notes and returns them.
pub(crate) async fn noted(notes: &Notes, count: usize) -> Vec<String> {
    until("the handlers", async || {
        let notes = notes.lock().unwrap();
        (notes.len() >= count).then(|| notes.clone())
    })
    .await
}

/// Calls `look` until it returns a value.
pub(crate) async fn until<T>(what: &str, mut look: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + PATIENCE;
    loop {
        if let Some(found) = look().await {
            return found;
        }
        assert!(Instant::now() < deadline, "waited {PATIENCE:?} for {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Waits until the gauge `flotilla_<name>` has this value.
pub(crate) async fn gauge(node: &TestNode, name: &str, value: u64) {
    let (line, admin) = (format!("flotilla_{name} {value}"), node.node.addresses().admin);
    until(&line, async || {
        let answer =
            roaming::receive(roaming::send(admin, "GET /metrics HTTP/1.1\r\n", b"").await).await;
        answer.body.lines().any(|shown| shown == line).then_some(())
    })
    .await;
}
