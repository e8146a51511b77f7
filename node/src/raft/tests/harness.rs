//! Starts nodes for the tests, and waits for conditions.

use std::cell::Cell;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytestring::ByteString;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::net::{self, Dialer};
use crate::protocol::socketio::Payload;
use crate::raft::config::{ClusterConfig, Durability, RaftConfig};
use crate::raft::{Delivery, DeliveryEvent, Options, Raft, RaftStartError, Status, Threads};
use crate::state::{
    Change, Effect, LogPosition, Packet, Pid, SessionId, SessionKeys, SocketId, SocketUp, State,
    Target,
};

/// How long a condition may take on a busy machine.
pub(super) const TEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The machines of one cluster. Their addresses and disks outlive the nodes.
pub(super) struct Machines {
    root: TempDir,
    pub(super) seeds: Vec<SocketAddr>,
    listeners: Vec<Option<TcpListener>>,
    pub(super) expect: usize,
    pub(super) tune: fn(&mut Options),
}

pub(super) struct TestNode {
    pub(super) raft: Raft,
    server: TaskTracker,
    stop: CancellationToken,
}

impl Machines {
    /// Creates `count` machines. The first `expect` of them are the seeds.
    pub(super) async fn new(count: usize, expect: usize) -> Self {
        let mut seeds = Vec::new();
        let mut listeners = Vec::new();
        for _ in 0..count {
            let (address, listener) = net::bind_cluster_port("127.0.0.1:0").await.unwrap();
            seeds.push(address);
            listeners.push(Some(listener));
        }
        let root = tempfile::tempdir().unwrap();
        Self { root, seeds, listeners, expect, tune: |_| {} }
    }

    pub(super) fn data_dir(&self, machine: usize) -> PathBuf {
        self.root.path().join(format!("n{machine}"))
    }

    pub(super) async fn start(&mut self, machine: usize) -> TestNode {
        self.start_with(machine, Dialer::tcp()).await
    }

    pub(super) async fn start_with(&mut self, machine: usize, dialer: Dialer) -> TestNode {
        let listener = self.listener(machine).await;
        TestNode::start(self.options(machine, dialer), listener).await
    }

    pub(super) async fn listener(&mut self, machine: usize) -> TcpListener {
        match self.listeners[machine].take() {
            Some(listener) => listener,
            // The node restarts, and its old port may be in use for another moment.
            None => rebind(self.seeds[machine]).await,
        }
    }

    pub(super) fn options(&self, machine: usize, dialer: Dialer) -> Options {
        let mut options = Options {
            raft: RaftConfig {
                durability: Durability::Os,
                propose_timeout: TEST_TIMEOUT,
                ..RaftConfig::default()
            },
            cluster: ClusterConfig {
                // Long enough that no node is fenced because the machine was busy.
                lease: Duration::from_secs(10),
                seeds: self.seeds[..self.expect].iter().map(ToString::to_string).collect(),
                bootstrap_expect: self.expect,
                stall_grace: Duration::from_millis(100),
                isolation_timeout: None,
                ..ClusterConfig::default()
            },
            name: format!("n{machine}"),
            version: "test".to_owned(),
            address: self.seeds[machine].to_string(),
            data_dir: self.data_dir(machine),
            dialer,
            threads: Threads::Own,
            disk: None,
            session_keys: SessionKeys::default(),
            session_limit: crate::raft::SessionLimit::NONE,
            parcels: Default::default(),
            clock: None,
        };
        (self.tune)(&mut options);
        options
    }

    pub(super) async fn start_all(&mut self) -> Vec<TestNode> {
        let mut nodes = Vec::new();
        for machine in 0..self.expect {
            nodes.push(self.start(machine).await);
        }
        for node in &nodes {
            node.ready().await;
        }
        nodes
    }
}

async fn rebind(address: SocketAddr) -> TcpListener {
    let deadline = tokio::time::Instant::now() + TEST_TIMEOUT;
    loop {
        match net::bind_cluster_port(&address.to_string()).await {
            Ok((_, listener)) => return listener,
            Err(error) => {
                assert!(tokio::time::Instant::now() < deadline, "{address}: {error}");
                tokio::task::yield_now().await;
            }
        }
    }
}

/// Starts consensus, once the process before has released its data.
pub(super) async fn start_raft(options: Options) -> Result<Raft, RaftStartError> {
    let deadline = tokio::time::Instant::now() + TEST_TIMEOUT;
    loop {
        match Raft::start(options.clone()).await {
            Err(RaftStartError::InUse { .. }) if tokio::time::Instant::now() < deadline => {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            result => return result,
        }
    }
}

impl TestNode {
    pub(super) async fn start(options: Options, listener: TcpListener) -> Self {
        let raft = start_raft(options).await.unwrap();
        let server = TaskTracker::new();
        let stop = CancellationToken::new();
        let serving = net::serve(
            net::incoming_with_tls(listener, None),
            raft.routes(),
            stop.clone().cancelled_owned(),
        );
        server.spawn_on(
            async move {
                serving.await.unwrap();
            },
            raft.handle(),
        );
        server.close();
        Self { raft, server, stop }
    }

    pub(super) async fn ready(&self) {
        self.status(Status::Ready).await;
    }

    pub(super) async fn status(&self, wanted: Status) {
        let mut status = self.raft.status();
        let waited = tokio::time::timeout(TEST_TIMEOUT, status.wait_for(|s| *s == wanted)).await;
        assert!(
            waited.is_ok(),
            "not {wanted:?}: {:?} {:?}",
            *self.raft.status().borrow(),
            self.raft.stats()
        );
    }

    /// Ends the node without telling the others, as a crash would.
    pub(super) async fn kill(self) {
        self.stop.cancel();
        self.server.wait().await;
        self.raft.stop().await;
    }

    /// Waits until the state of the node fulfils a condition.
    pub(super) async fn view(&self, what: &str, holds: impl Fn(&State) -> bool) {
        eventually(what, || holds(&self.raft.view())).await;
    }
}

/// Waits for a condition. If it takes too long, the test fails with `what`.
pub(super) async fn eventually(what: &str, holds: impl Fn() -> bool) {
    let deadline = tokio::time::Instant::now() + TEST_TIMEOUT;
    while !holds() {
        assert!(tokio::time::Instant::now() < deadline, "waited in vain until {what}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

pub(super) fn socket_up(socket: SocketId) -> Change {
    Change::SocketUp(Box::new(SocketUp {
        parent: 0,
        socket,
        pid: Pid::random(),
        namespace: ByteString::from_static("/"),
        session: SessionId::random(),
        rooms: [ByteString::from_static("room")].into_iter().collect(),
        keep_session_ms: 0,
        recovery: None,
    }))
}

pub(super) fn packet(text: &str) -> Change {
    Change::Packet(Box::new(Packet {
        namespace: ByteString::from_static("/"),
        target: Target::default(),
        payload: Payload { json: format!("[\"{text}\"]").into(), attachments: Vec::new() },
        ack: None,
        uncompressed: false,
    }))
}

/// Acts on deliveries as a delivery task does, and records the texts of the packets in order.
pub(super) struct ReceivedPackets {
    pub(super) packets: Arc<std::sync::Mutex<Vec<(LogPosition, String)>>>,
}

impl ReceivedPackets {
    pub(super) fn of(node: &TestNode) -> Self {
        let (mut queue, _unhandled) = node.raft.deliveries(ByteString::from_static("/"));
        let packets = Arc::new(std::sync::Mutex::new(Vec::new()));
        let seen = packets.clone();
        node.server.reopen();
        let stop = node.stop.clone();
        node.server.spawn(async move {
            while let Some(Some(received)) = stop.run_until_cancelled(queue.recv()).await {
                for Delivery { news, waiter } in received.batch {
                    let note = |position, packet: &Packet| {
                        seen.lock().unwrap().push((position, packet.payload.json.to_string()));
                    };
                    match news {
                        DeliveryEvent::Applied(position, Effect::Packet(packet, _)) => {
                            note(position, &packet)
                        }
                        DeliveryEvent::Applied(last, Effect::Packets(run, _)) => {
                            run.packets_at(last)
                                .for_each(|(position, it)| note(position, &it.to_packet()));
                        }
                        _ => {}
                    }
                    if let Some((waiter, outcome)) = waiter {
                        waiter.resolve(Ok(outcome));
                    }
                }
            }
        });
        node.server.close();
        Self { packets }
    }

    pub(super) fn texts(&self) -> Vec<String> {
        self.packets.lock().unwrap().iter().map(|(_, text)| text.clone()).collect()
    }

    pub(super) fn positions(&self) -> Vec<LogPosition> {
        self.packets.lock().unwrap().iter().map(|(position, _)| *position).collect()
    }
}

/// Waits until one of the nodes leads, and returns its index.
pub(super) async fn leader(nodes: &[TestNode]) -> usize {
    let index = Cell::new(None);
    eventually("one of the nodes leads", || {
        index.set(nodes.iter().position(|node| node.raft.stats().is_leader));
        index.get().is_some()
    })
    .await;
    index.get().unwrap()
}

pub(super) fn files_in(path: &Path) -> usize {
    std::fs::read_dir(path).map_or(0, Iterator::count)
}
