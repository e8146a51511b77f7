//! The hook for departed sockets. Such a socket ended while no node could run its disconnect
//! handlers, because its node died or its client was away.
//!
//! The replicated state keeps these sockets until one node has run its hook for them. That node is
//! the leader, or another node if the application of the leader has no hook. The node proposes
//! each batch as done (`DepartedTold`). So if the node dies, another node continues with the first
//! batch that is not done.

use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::StreamExt as _;
use futures_util::{FutureExt as _, stream};
use tracing::{debug, error, info, warn};

use crate::adapter::Cluster;
use crate::raft::Status;
use crate::server::base::gone_socket::{DepartedHook, GoneSocket};
use crate::server::objects::server_object::Io;
use crate::state::{Change, Departed, Owner};
use crate::util::lock::Lock as _;

/// How many hooks run at the same time.
const MAX_CONCURRENT_HOOKS: usize = 64;

/// How many sockets are handled between two proposals. If this node dies, the hook runs again for
/// at most this many sockets.
const BATCH: usize = 1_024;

/// How long the hook may take for one socket. After that, it is cancelled, and the socket counts
/// as done.
const HOOK_TIMEOUT: Duration = Duration::from_secs(60);

/// The pause before a failed proposal is repeated.
const RETRY: Duration = Duration::from_secs(1);

impl Io {
    /// Registers a hook for sockets that ended while no node could run their disconnect handlers:
    /// their node died, or their client was away and did not recover them. It does not run for other
    /// sockets, so release a socket's resources both here and in `on_disconnect`.
    ///
    /// Register the hook on every node. It runs on one of them, at least once for each socket. If
    /// that node dies, another node continues, and the hook may run twice for up to 1,024 sockets.
    /// The hook has one minute for each socket.
    ///
    /// The cluster keeps up to 100,000 such sockets, each for up to an hour, until the hook has
    /// run for them. A later hook of the same node replaces this one.
    ///
    /// ```
    /// # use flotilla::prelude::*;
    /// # async fn example(io: Io) -> anyhow::Result<()> {
    /// io.on_socket_gone(async |socket| println!("{} is gone: {}", socket.id, socket.reason));
    /// # Ok(())
    /// # }
    /// ```
    pub fn on_socket_gone<F, Fut>(&self, hook: F)
    where
        F: Fn(GoneSocket) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = ()> + Send + 'static,
    {
        let hook: Arc<DepartedHook> = Arc::new(move |socket| Box::pin(hook(socket)));
        let mut slot = self.0.socket_gone.locked();
        let previous = slot.replace(hook);
        // The destructor of the previous hook is code of the application.
        drop(slot);
        if previous.is_none() {
            self.cluster().spawn(run_hook_task(self.clone()));
        }
    }

    fn socket_gone_hook(&self) -> Option<Arc<DepartedHook>> {
        self.0.socket_gone.locked().clone()
    }
}

/// Runs the hook whenever this node is responsible for it, until this node stops.
async fn run_hook_task(io: Io) {
    let cluster = io.cluster();
    let raft = cluster.raft();
    let (mut departures, mut leader) = (raft.departures(), raft.leader_watch());
    let (mut peers, mut status) = (raft.peers(), raft.status());
    loop {
        departures.mark_unchanged();
        leader.mark_unchanged();
        peers.mark_unchanged();
        status.mark_unchanged();
        if !announce_hook(cluster).await || !handle_departed(&io).await {
            tokio::time::sleep(RETRY).await;
            continue;
        }
        // The responsible node can change with the leader and with the live nodes. And if this
        // node has registered again, it has a new incarnation, for which it must announce its hook
        // again.
        tokio::select! {
            Ok(()) = departures.changed() => {}
            Ok(()) = leader.changed() => {}
            Ok(()) = peers.changed() => {}
            Ok(()) = status.changed() => {}
            else => return,
        }
    }
}

/// Tells the cluster that this node has a hook: the state keeps departed sockets only if some node
/// has one. Returns false if the proposal failed.
async fn announce_hook(cluster: &Cluster) -> bool {
    let raft = cluster.raft();
    let (node, view) = (raft.node_id(), cluster.view());
    let is_done = view.alive(node).is_none_or(|incarnation| {
        // A node that is not alive must register before it can announce its hook.
        view.has_departure_listener(Owner { node, incarnation })
    });
    drop(view);
    is_done || raft.proposals().enqueue(Change::HearDeparted).await.is_ok()
}

/// Runs the hook for all waiting sockets, as long as this node is responsible. Returns false if a
/// proposal failed.
async fn handle_departed(io: &Io) -> bool {
    let raft = io.cluster().raft();
    loop {
        if *raft.status().borrow() == Status::Fenced {
            // A fenced node cannot propose the batch as done, so the hooks would run a second
            // time.
            return true;
        }
        let view = io.cluster().view();
        let (departed, end) = view.departed(BATCH);
        if departed.is_empty() || view.hook_node(raft.leader()) != Some(raft.node_id()) {
            return true;
        }
        // The view must not be kept while the hooks run, which can take minutes.
        drop(view);
        run_hooks(io, &departed).await;
        if let Err(error) = raft.proposals().enqueue(Change::DepartedTold { end }).await {
            debug!(%error, "the hook will run again for these sockets");
            return false;
        }
    }
}

/// Runs the hook for each of the sockets.
async fn run_hooks(io: &Io, departed: &[Arc<Departed>]) {
    let Some(hook) = &io.socket_gone_hook() else { return };
    info!(sockets = departed.len(), "running the hook for departed sockets");
    stream::iter(departed)
        .for_each_concurrent(MAX_CONCURRENT_HOOKS, |departed| async move {
            let socket = departed.socket;
            let run = async { hook(GoneSocket::from(&**departed)).await };
            let run = AssertUnwindSafe(io.run_hook(run));
            match tokio::time::timeout(HOOK_TIMEOUT, run.catch_unwind()).await {
                Ok(Ok(())) => {}
                Ok(Err(_panic)) => error!(%socket, "the hook for departed sockets panicked"),
                Err(_elapsed) => warn!(%socket, "the hook for departed sockets took too long"),
            }
        })
        .await;
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::sync::Mutex;
    use std::time::Duration;

    use futures_util::SinkExt as _;
    use tempfile::TempDir;
    use tokio::net::TcpStream;
    use tokio_tungstenite::WebSocketStream;
    use tokio_tungstenite::tungstenite::Message;

    use super::*;
    use crate::adapter::RecoveryConfig;
    use crate::config::{AdminConfig, Config, ListenConfig, NodeConfig};
    use crate::node::Node;
    use crate::raft::config::{ClusterConfig, Durability, RaftConfig};
    use crate::server::Socket;

    const PATIENCE: Duration = Duration::from_secs(30);
    const MAX_AGE: Duration = Duration::from_millis(100);

    /// The calls of the hook: the name of the node that ran it, and the socket.
    type HookCalls = Arc<Mutex<Vec<(String, GoneSocket)>>>;

    async fn start(name: &str, seeds: &[String], calls: &HookCalls) -> (Node, TempDir) {
        let data = tempfile::tempdir().unwrap();
        let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
        let config = Config {
            data_dir: data.path().to_owned(),
            node: NodeConfig { name: name.to_owned(), ..NodeConfig::default() },
            listen: ListenConfig { address: any_port, ..Default::default() },
            admin: AdminConfig { address: any_port, ..Default::default() },
            cluster: ClusterConfig {
                address: any_port.to_string(),
                seeds: seeds.to_vec(),
                bootstrap_expect: if seeds.is_empty() { 1 } else { 3 },
                lease: Duration::from_secs(6),
                ..ClusterConfig::default()
            },
            // Long timeouts, so that the leader does not change during a test.
            raft: RaftConfig {
                durability: Durability::Memory,
                election_timeout_min: Duration::from_millis(1500),
                election_timeout_max: Duration::from_secs(3),
                ..RaftConfig::default()
            },
            ..Config::default()
        };
        let register = |io: &Io| {
            io.of("/").on_connect(async |socket: Socket| drop(socket.join("r")));
            let soon = RecoveryConfig { max_age: MAX_AGE, ..RecoveryConfig::default() };
            io.of_recoverable("/kept", soon);
            let (calls, name) = (calls.clone(), name.to_owned());
            io.on_socket_gone(move |socket| {
                let (calls, name) = (calls.clone(), name.clone());
                async move {
                    tokio::task::yield_now().await;
                    let is_first = {
                        let mut calls = calls.lock().unwrap();
                        calls.push((name, socket.clone()));
                        calls.len() == 1
                    };
                    if is_first && socket.reason == GoneSocket::WINDOW_ENDED {
                        std::future::pending::<()>().await;
                    }
                }
            });
        };
        let node = Node::start_full(config.into(), register).await.unwrap();
        tokio::time::timeout(PATIENCE, node.ready()).await.expect("the node becomes ready");
        (node, data)
    }

    async fn connect(node: &Node) -> WebSocketStream<TcpStream> {
        connect_to(node, "40").await
    }

    /// Opens a WebSocket, and sends the CONNECT packet `connect`.
    async fn connect_to(node: &Node, connect: &str) -> WebSocketStream<TcpStream> {
        let address = node.addresses().listen;
        let stream = TcpStream::connect(address).await.unwrap();
        let url = format!("ws://{address}/socket.io/?EIO=4&transport=websocket");
        let (mut client, _) = tokio_tungstenite::client_async(url, stream).await.unwrap();
        client.send(Message::text(connect.to_owned())).await.unwrap();
        let open = client.next().await.unwrap().unwrap();
        assert!(open.to_text().unwrap().starts_with('0'), "{open}");
        client
    }

    /// Repeats `check` until it returns a value.
    async fn until<T>(what: &str, mut check: impl FnMut() -> Option<T>) -> T {
        let wait = async {
            loop {
                match check() {
                    Some(value) => return value,
                    None => tokio::time::sleep(Duration::from_millis(5)).await,
                }
            }
        };
        tokio::time::timeout(PATIENCE, wait).await.unwrap_or_else(|_| panic!("never: {what}"))
    }

    /// Whether no socket waits for the hook, according to the state of `node`.
    fn is_done(node: &Node) -> bool {
        node.io().cluster().view().departed(1).0.is_empty()
    }

    /// Waits until each node knows that all nodes have a hook.
    async fn all_hooks_are_known(nodes: &[Node]) {
        until("all hooks are known", || {
            let knows_all = |node: &Node| {
                let view = node.io().cluster().view();
                nodes.iter().all(|other| {
                    let node = other.io().cluster().raft().node_id();
                    let owner = |incarnation| Owner { node, incarnation };
                    view.alive(node).is_some_and(|alive| view.has_departure_listener(owner(alive)))
                })
            };
            nodes.iter().all(knows_all).then_some(())
        })
        .await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn hook_runs_again_on_another_node_if_the_leader_dies_while_it_runs() {
        let calls = HookCalls::default();
        let (first, _first_data) = start("n1", &[], &calls).await;
        let seeds = [first.addresses().cluster.to_string()];
        let (second, _second_data) = start("n2", &seeds, &calls).await;
        let (third, _third_data) = start("n3", &seeds, &calls).await;
        let mut nodes = vec![first, second, third];
        all_hooks_are_known(&nodes).await;
        let leader = until("a leader", || nodes[0].io().cluster().raft().leader()).await;
        let is_leader = |node: &Node| node.io().cluster().raft().node_id() == leader;
        let index = nodes.iter().position(is_leader).unwrap();
        let leader_name = format!("n{}", index + 1);
        let leader = nodes.remove(index);

        let owner = nodes[0].io().cluster().raft().node_id();
        let mut client = connect_to(&nodes[0], "40/kept,").await;
        let accepted = client.next().await.unwrap().unwrap();
        assert!(accepted.to_text().unwrap().starts_with("40/kept,"), "{accepted}");
        drop(client);
        let (by, gone) = until("a first call", || calls.lock().unwrap().first().cloned()).await;
        assert_eq!((gone.node, gone.reason), (owner, "recovery window ended"));
        assert_eq!(by, leader_name, "the leader runs the hook");
        assert!(!is_done(&leader), "the first call has not ended");

        leader.io().cluster().raft().stop().await;
        let (by, again) = until("a second call", || calls.lock().unwrap().get(1).cloned()).await;
        assert_ne!(by, leader_name);
        assert_eq!(again, gone);
        until("no socket waits", || nodes.iter().all(is_done).then_some(())).await;
        let calls = calls.lock().unwrap();
        assert_eq!(calls.len(), 2, "{calls:?}");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn sockets_of_a_dead_node_are_told_once_by_one_of_the_others() {
        let calls = HookCalls::default();
        let (first, _first_data) = start("n1", &[], &calls).await;
        let seeds = [first.addresses().cluster.to_string()];
        let (second, _second_data) = start("n2", &seeds, &calls).await;
        let (third, _third_data) = start("n3", &seeds, &calls).await;
        let _clients = [connect(&third).await, connect(&third).await, connect(&first).await];
        let sockets = until("all sockets in their room", || {
            let sockets = second.io().to("r").fetch_sockets();
            (sockets.len() == 3).then_some(sockets)
        })
        .await;
        let third_raft = third.io().cluster().raft();
        let mut dead: Vec<_> =
            sockets.iter().filter(|socket| socket.node == third_raft.node_id()).collect();
        assert_eq!(dead.len(), 2);

        // From now on, the third node does not renew its lease.
        third_raft.stop().await;
        until("a call for each socket", || (calls.lock().unwrap().len() >= 2).then_some(())).await;
        until("no socket waits", || [&first, &second].into_iter().all(is_done).then_some(())).await;
        let mut calls = calls.lock().unwrap().clone();
        calls.sort_by_key(|(_, socket)| socket.id);
        dead.sort_by_key(|socket| socket.id);
        assert_eq!(calls.len(), 2, "each once: {calls:?}");
        for ((by, gone), dead) in calls.iter().zip(dead) {
            assert_ne!(by, "n3");
            assert_eq!((gone.id, gone.node, gone.session), (dead.id, dead.node, dead.session));
            assert_eq!((&*gone.namespace, &gone.rooms[..]), ("/", &["r".into()][..]));
            assert_eq!(gone.reason, GoneSocket::NODE_DOWN);
        }
    }
}
