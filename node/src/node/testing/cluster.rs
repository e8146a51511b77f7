//! A cluster of three nodes in the process of a test.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{ExitCode, Termination};
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::client::{TestClient, TestClientBuilder};
use super::test_error::TestError;
use crate::config::{Durability, FullConfig};
use crate::node::{DrainError, Node};
use crate::server::Io;

const SIZE: usize = 3;

const START_TIMEOUT: Duration = Duration::from_secs(60);

const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// Three nodes on free ports, with the indexes 0, 1 and 2. Dropping the cluster stops them.
///
/// ```no_run
/// use flotilla::prelude::*;
/// use flotilla::testing::TestCluster;
///
/// # async fn test() -> Result<(), Box<dyn std::error::Error>> {
/// let data = tempfile::tempdir()?;
/// let mut cluster = TestCluster::start(data.path(), |io| {
///     io.of_recoverable("/", RecoveryConfig::default());
/// })
/// .await?;
/// let mut client = cluster.client(2).connect().await?;
///
/// cluster.stop(2).await?;
/// cluster.io(0).emit("news", "missed").await?;
/// client.reconnect(cluster.address(1)).await?;
/// assert!(client.recovered());
/// assert_eq!(client.next_event().await?.name(), "news");
/// # Ok(())
/// # }
/// ```
///
/// The methods that take an index panic if that node has stopped.
pub struct TestCluster {
    nodes: Vec<Option<Node>>,
}

impl TestCluster {
    /// Starts the nodes, and waits until the cluster can survive the loss of one. Each node calls
    /// `register`, and keeps its files in a subdirectory of `data_dir`.
    ///
    /// As with [`main`](crate::main), `register` may return a `Result`.
    pub async fn start<R: Termination>(
        data_dir: &Path,
        register: impl Fn(&Io) -> R,
    ) -> Result<Self, TestError> {
        Self::start_with(data_dir, |_config| {}, register).await
    }

    /// Like [`start`](Self::start). `configure` changes the settings of each node.
    pub async fn start_with<R: Termination>(
        data_dir: &Path,
        configure: impl Fn(&mut FullConfig),
        register: impl Fn(&Io) -> R,
    ) -> Result<Self, TestError> {
        let mut cluster = Self { nodes: Vec::new() };
        for index in 0..SIZE {
            let mut config = cluster.config_of_next_node(data_dir);
            configure(&mut config);
            let register = |io: &Io| {
                let has_succeeded = register(io).report() == ExitCode::SUCCESS;
                let failure = "the function that registers the application has failed";
                if has_succeeded { Ok(()) } else { Err(TestError::Start(failure.into())) }
            };
            cluster.nodes.push(Some(Node::start_parts(true, config, register).await?));
            let ready = timeout(START_TIMEOUT, cluster.node(index).ready()).await;
            ready.map_err(|_elapsed| TestError::Timeout(START_TIMEOUT))?;
        }
        let formed = async {
            while !cluster.nodes.iter().flatten().all(has_formed) {
                sleep(CHECK_INTERVAL).await;
            }
        };
        timeout(START_TIMEOUT, formed).await.map_err(|_| TestError::Timeout(START_TIMEOUT))?;
        Ok(cluster)
    }

    /// The first node starts alone, and the others join it.
    fn config_of_next_node(&self, data_dir: &Path) -> FullConfig {
        let name = format!("node-{}", self.nodes.len());
        let mut config = super::config(&data_dir.join(&name));
        let base = &mut config.base;
        base.node.name = name;
        base.cluster.address = "127.0.0.1:0".to_owned();
        if let Some(Some(first)) = self.nodes.first() {
            base.cluster.seeds = vec![first.addresses().cluster.to_string()];
            base.cluster.bootstrap_expect = SIZE;
        }
        base.raft.durability = Durability::Memory;
        // A debug build on a busy machine would miss the default deadlines.
        base.raft.election_timeout_min = Duration::from_millis(1500);
        base.raft.election_timeout_max = Duration::from_millis(2500);
        base.cluster.lease = Duration::from_secs(6);
        config
    }

    #[track_caller]
    pub fn node(&self, index: usize) -> &Node {
        self.nodes[index].as_ref().expect("this node of the test cluster has stopped")
    }

    /// Returns the server of a node, for example to emit, or as the state of your HTTP routes.
    #[track_caller]
    pub fn io(&self, index: usize) -> &Io {
        self.node(index).io()
    }

    /// Returns the address at which a node accepts clients.
    #[track_caller]
    pub fn address(&self, index: usize) -> SocketAddr {
        self.node(index).addresses().listen
    }

    /// Prepares a client of a node.
    #[track_caller]
    pub fn client(&self, index: usize) -> TestClientBuilder {
        TestClient::builder(self.address(index))
    }

    /// Shuts a node down gracefully, like SIGTERM.
    pub async fn stop(&mut self, index: usize) -> Result<(), DrainError> {
        self.take(index).drain().await
    }

    /// Stops a node immediately, like a crash. The others need up to ten seconds to notice. If the
    /// node was the leader, their emits and joins wait or fail until they have elected a new one.
    #[track_caller]
    pub fn kill(&mut self, index: usize) {
        self.take(index).abort();
    }

    #[track_caller]
    fn take(&mut self, index: usize) -> Node {
        self.nodes[index].take().expect("this node of the test cluster has stopped")
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        self.nodes.iter().flatten().for_each(Node::abort);
    }
}

fn has_formed(node: &Node) -> bool {
    let members = node.backbone.raft.members();
    node.peers_up() == SIZE - 1 && members.iter().filter(|member| member.votes).count() == SIZE
}
