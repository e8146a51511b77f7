//! Starts, kills, restarts and queries a cluster of real `flotilla` processes.

mod binary;
mod builder;

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;
use toml::Table;

use crate::client::{Client, ConnectError};
use crate::metrics::Metrics;
use crate::nodes_file::NodeEntry;
use crate::process::{self, Process};
use crate::proxy::Links;
use crate::settings::{self, NodeSettings};
use crate::{http, wait};

use builder::Addresses;
pub use builder::Builder;

/// How long a node may take to drain after SIGTERM before it counts as stuck.
pub const DRAIN_PATIENCE: Duration = Duration::from_secs(30);

/// How much of each log a failure's message shows.
const TAIL_LINES: usize = 25;

/// Nodes on this machine, named `n1`, `n2`, … Dropping the cluster kills them all.
#[derive(Debug)]
pub struct Cluster {
    nodes: Vec<Node>,
    binary: PathBuf,
    directory: PathBuf,
    base: Table,
    bootstrap_expect: usize,
    links: Option<Links>,
    // Removed, with the data of all nodes, when the cluster is dropped.
    _temporary: Option<TempDir>,
}

#[derive(Debug)]
struct Node {
    settings: NodeSettings,
    config: PathBuf,
    /// Runs in place of the cluster's program.
    binary: Option<PathBuf>,
    process: Option<Process>,
    is_starting: bool,
}

impl Node {
    fn command(&self, binary: &Path) -> Vec<String> {
        let binary = self.binary.as_deref().unwrap_or(binary);
        [binary, Path::new("--config"), &self.config]
            .map(|part| part.display().to_string())
            .to_vec()
    }
}

impl Cluster {
    /// A cluster of `nodes` nodes with the relay application and default settings.
    pub async fn start(nodes: usize) -> Self {
        Self::builder(nodes).start().await
    }

    pub fn builder(nodes: usize) -> Builder {
        // openraft's log lines about each vote would hide the node's own lines.
        let filter = "info,openraft=error";
        Builder::new(nodes).setting(&["apps"], vec!["relay"]).setting(&["log", "filter"], filter)
    }

    /// All nodes that were ever started or prepared, dead ones too.
    pub fn ids(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.settings.name.clone()).collect()
    }

    /// The nodes whose process runs.
    pub fn running(&self) -> Vec<String> {
        let running = self.nodes.iter().filter(|node| node.process.is_some());
        running.map(|node| node.settings.name.clone()).collect()
    }

    /// Where clients connect to this node.
    pub fn url(&self, id: &str) -> String {
        format!("http://{}", self.node(id).settings.listen)
    }

    /// Where this node's own gRPC port is, behind its proxy if it has one.
    pub fn grpc(&self, id: &str) -> SocketAddr {
        self.node(id).settings.cluster
    }

    pub fn admin_address(&self, id: &str) -> SocketAddr {
        self.node(id).settings.admin
    }

    pub fn data_dir(&self, id: &str) -> &Path {
        &self.node(id).settings.data_dir
    }

    /// The argument list that starts this node.
    pub fn command(&self, id: &str) -> Vec<String> {
        self.node(id).command(&self.binary)
    }

    /// The links between the nodes, for injecting faults.
    ///
    /// # Panics
    ///
    /// When the cluster was not built with [`Builder::proxied`].
    pub fn links(&self) -> &Links {
        self.links.as_ref().expect("faults need a cluster that was built with `proxied`")
    }

    /// The running process of a node.
    pub fn process(&mut self, id: &str) -> &mut Process {
        let process = self.node_mut(id).process.as_mut();
        process.unwrap_or_else(|| panic!("{id} does not run"))
    }

    /// The entries of `nodes.json`. All nodes must run.
    pub fn entries(&self) -> Vec<NodeEntry> {
        let entry = |node: &Node| NodeEntry {
            id: node.settings.name.clone(),
            url: format!("http://{}", node.settings.listen),
            admin: format!("http://{}", node.settings.admin),
            grpc: node.settings.cluster.to_string(),
            gateway: node.settings.gateway.map(|address| format!("ws://{address}")),
            push: node.settings.push.map(|address| format!("http://{address}")),
            pid: node.process.as_ref().expect("the node runs").pid(),
            cmd: node.command(&self.binary),
        };
        self.nodes.iter().map(entry).collect()
    }

    /// Starts a stopped node with its existing data. Does not wait until it is ready.
    pub fn start_node(&mut self, id: &str) {
        self.write_config(id);
        let command = self.command(id);
        let log = self.log(id);
        let node = self.node_mut(id);
        assert!(node.process.is_none(), "{id} runs already");
        let process = Process::start(&command, &log).expect("the node's program can be started");
        let pid = process.pid();
        node.process = Some(process);
        node.is_starting = true;
        if let Some(links) = &self.links {
            links.name_process(pid, id);
        }
    }

    /// Sets the program for the node's future starts. `None` selects the cluster's program.
    pub fn set_binary(&mut self, id: &str, binary: Option<PathBuf>) {
        self.node_mut(id).binary = binary;
    }

    /// Sets one value in the nodes' common settings: each node has it from its next start on.
    pub fn set_setting(&mut self, path: &[&str], value: impl Into<toml::Value>) {
        settings::set(&mut self.base, path, value);
    }

    /// Writes the node's config, as it is done before each start, and returns its path.
    pub fn write_config(&self, id: &str) -> PathBuf {
        let node = self.node(id);
        let table = node.settings.over(&self.base);
        let text = toml::to_string(&table).expect("a table is valid TOML");
        std::fs::write(&node.config, text).expect("the config can be written");
        node.config.clone()
    }

    /// `kill -9`.
    pub fn kill(&mut self, id: &str) {
        self.process(id).kill();
        self.node_mut(id).process = None;
    }

    /// Starts a dead node again with its data, and waits until it is ready.
    pub async fn restart(&mut self, id: &str) {
        self.start_node(id);
        self.wait_ready(id).await;
    }

    /// SIGTERM; returns how the node ended.
    pub async fn terminate(&mut self, id: &str) -> ExitStatus {
        let process = self.process(id);
        process.terminate();
        let ended = process.wait_exit(DRAIN_PATIENCE).await;
        let status = ended.unwrap_or_else(|error| panic!("{id}: {error}\n{}", self.logs()));
        self.node_mut(id).process = None;
        status
    }

    /// SIGTERM to all running nodes at once; returns how each of them ended.
    pub async fn terminate_all(&mut self) -> Vec<(String, ExitStatus)> {
        let running = self.running();
        for id in &running {
            self.process(id).terminate();
        }
        let mut ended = Vec::new();
        for id in running {
            // Only wait here: a second signal would make the node skip draining.
            let status = self.process(&id).wait_exit(DRAIN_PATIENCE).await;
            let status = status.unwrap_or_else(|error| panic!("{id}: {error}\n{}", self.logs()));
            self.node_mut(&id).process = None;
            ended.push((id, status));
        }
        ended
    }

    /// Returns the nodes that exited by themselves since the last call, and marks them as dead.
    pub fn take_ended(&mut self) -> Vec<(String, ExitStatus)> {
        let mut ended = Vec::new();
        for node in &mut self.nodes {
            let status = node.process.as_mut().and_then(Process::exit_status);
            if let Some(status) = status {
                node.process = None;
                ended.push((node.settings.name.clone(), status));
            }
        }
        ended
    }

    /// SIGTERM to all running nodes at once, and SIGKILL to those that do not end in time.
    /// Returns the nodes that had to be killed.
    pub async fn stop(&mut self) -> Vec<String> {
        let processes = self.nodes.iter_mut().filter_map(|node| node.process.as_mut());
        processes.for_each(Process::terminate);
        let mut stuck = Vec::new();
        for node in &mut self.nodes {
            if let Some(mut process) = node.process.take()
                && process.wait_exit(DRAIN_PATIENCE).await.is_err()
            {
                stuck.push(node.settings.name.clone());
            }
        }
        stuck
    }

    /// Deletes all that a dead node has on disk.
    pub fn wipe(&self, id: &str) {
        let node = self.node(id);
        assert!(node.process.is_none(), "{id} still runs");
        match std::fs::remove_dir_all(&node.settings.data_dir) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => panic!("{id}: {error}"),
        }
    }

    /// Adds a node with the next name and all nodes as its seeds. Waits until it is ready.
    pub async fn add_node(&mut self) -> String {
        let id = self.start_new_node();
        self.wait_ready(&id).await;
        id
    }

    /// Like [`add_node`](Self::add_node), but does not wait.
    pub fn start_new_node(&mut self) -> String {
        let id = self.settle(Addresses::pick(None, 0)).expect("a directory can be made");
        let seeds: Vec<_> = self.nodes.iter().map(|node| node.settings.advertise).collect();
        self.node_mut(&id).settings.seeds = seeds;
        self.start_node(&id);
        id
    }

    /// Queries the node's `/readyz`. The error is the reason why the node is not ready.
    pub async fn ready(&self, id: &str) -> Result<(), String> {
        let answer = http::get(&self.admin(id, "/readyz")).await;
        match answer {
            Ok(answer) if answer.status.is_success() => Ok(()),
            Ok(answer) => Err(format!("{}: {}", answer.status.as_u16(), answer.body.trim())),
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                Err("it does not listen yet".to_owned())
            }
            Err(error) => Err(error.to_string()),
        }
    }

    /// Waits until each new process listens, or has ended.
    pub async fn wait_started(&mut self) {
        for node in self.nodes.iter_mut().filter(|node| node.is_starting) {
            if let Some(process) = &mut node.process {
                process.wait_started(node.settings.admin).await;
            }
            node.is_starting = false;
        }
    }

    /// # Panics
    ///
    /// When the node exits or is not ready in time. The message includes the last log lines.
    pub async fn wait_ready(&mut self, id: &str) {
        self.wait_started().await;
        let what = format!("{id} to be ready");
        let ready = wait::try_until(&what, wait::PATIENCE, async || {
            let ended = self.process(id).exit_status();
            assert!(ended.is_none(), "{id} ended: {ended:?}\n{}", self.logs());
            self.ready(id).await
        });
        if let Err(error) = ready.await {
            panic!("{error}\n{}", self.logs());
        }
    }

    pub async fn wait_all_ready(&mut self) {
        for id in self.running() {
            self.wait_ready(&id).await;
        }
    }

    /// The node's metrics at this moment.
    pub async fn metrics(&self, id: &str) -> io::Result<Metrics> {
        let answer = http::get(&self.admin(id, "/metrics")).await?;
        Ok(Metrics::parse(&answer.body))
    }

    /// Waits until exactly one running node is the leader and all running nodes have the same term.
    pub async fn leader(&self) -> String {
        wait::until("one leader that all running nodes follow", async || {
            let mut leaders = Vec::new();
            let mut terms = BTreeSet::new();
            for id in self.running() {
                let metrics = self.metrics(&id).await.map_err(|error| error.to_string())?;
                terms.insert(metrics.sum("flotilla_raft_term").to_string());
                if metrics.sum("flotilla_raft_is_leader") == 1.0 {
                    leaders.push(id);
                }
            }
            match leaders.as_slice() {
                [leader] if terms.len() == 1 => Ok(leader.clone()),
                _ => Err(format!("leaders {leaders:?}, terms {terms:?}")),
            }
        })
        .await
    }

    /// A running node that does not lead.
    pub async fn follower(&self) -> String {
        self.roles().await.1
    }

    /// The leader, and a running node that follows it.
    pub async fn roles(&self) -> (String, String) {
        let leader = self.leader().await;
        let follower = self.running().into_iter().find(|id| *id != leader);
        (leader, follower.expect("more than one node runs"))
    }

    /// Waits until every running node has a link to each of the others.
    pub async fn wait_peers(&self) {
        let others = self.running().len().saturating_sub(1);
        let what = "every node to reach its peers";
        let reached = wait::try_until(what, wait::PATIENCE, async || {
            for id in self.running() {
                let metrics = self.metrics(&id).await.map_err(|error| error.to_string())?;
                let up = metrics.sum("flotilla_peers_up");
                wait::holds(up >= others as f64, format!("{id}: {up} of {others}"))?;
            }
            Ok::<_, String>(())
        });
        if let Err(error) = reached.await {
            panic!("{error}\n{}", self.logs());
        }
    }

    /// The replicated state that a dead node has on disk, as `flotilla inspect` prints it.
    pub async fn inspect(&self, id: &str) -> Value {
        assert!(self.node(id).process.is_none(), "{id} still runs");
        let output = tokio::process::Command::new(&self.binary)
            .args(["inspect", "--data-dir"])
            .arg(self.data_dir(id))
            .kill_on_drop(true)
            .output()
            .await
            .expect("the node's program can be started");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "inspect: {}: {errors}", output.status);
        serde_json::from_slice(&output.stdout).expect("inspect prints JSON")
    }

    /// A client connected to `namespace` at this node.
    ///
    /// # Panics
    ///
    /// When the node refuses it.
    pub async fn client(&self, id: &str, namespace: &str) -> Client {
        let client: Result<_, ConnectError> =
            Client::builder(&self.url(id)).namespace(namespace).connect().await;
        client.unwrap_or_else(|error| panic!("no client at {id}: {error}\n{}", self.logs()))
    }

    /// The last lines of every node's log, for a failure's message.
    pub fn logs(&self) -> String {
        let tail = |node: &Node| {
            let id = &node.settings.name;
            format!("--- {id}\n{}\n", process::log_tail(&self.log(id), TAIL_LINES))
        };
        self.nodes.iter().map(tail).collect()
    }

    pub fn log(&self, id: &str) -> PathBuf {
        self.directory.join(format!("{id}.log"))
    }

    fn admin(&self, id: &str, path: &str) -> String {
        format!("http://{}{path}", self.node(id).settings.admin)
    }

    fn node(&self, id: &str) -> &Node {
        let node = self.nodes.iter().find(|node| node.settings.name == id);
        node.unwrap_or_else(|| panic!("no node {id}"))
    }

    fn node_mut(&mut self, id: &str) -> &mut Node {
        let node = self.nodes.iter_mut().find(|node| node.settings.name == id);
        node.unwrap_or_else(|| panic!("no node {id}"))
    }

    // Assigns the next node's name, directory and proxy. The caller sets the seeds when all nodes
    // are known.
    fn settle(&mut self, own: Addresses) -> io::Result<String> {
        let name = format!("n{}", self.nodes.len() + 1);
        let data_dir = self.directory.join(&name);
        std::fs::create_dir_all(&data_dir)?;
        process::truncate(&self.directory.join(format!("{name}.log")))?;
        let advertise = match &self.links {
            Some(links) => links.open(&name, own.cluster)?,
            None => own.cluster,
        };
        let apps = self.base.get("apps").and_then(toml::Value::as_array);
        let has_gateway = apps.is_some_and(|apps| apps.contains(&"gateway".into()));
        let has_push = self.base.contains_key("push");
        let settings = NodeSettings {
            name: name.clone(),
            listen: own.listen,
            admin: own.admin,
            cluster: own.cluster,
            gateway: has_gateway.then(|| own.gateway.unwrap_or_else(crate::ports::free_address)),
            push: has_push.then(|| own.push.unwrap_or_else(crate::ports::free_address)),
            advertise,
            seeds: Vec::new(),
            bootstrap_expect: self.bootstrap_expect,
            data_dir,
        };
        let config = self.directory.join(format!("{name}.toml"));
        self.nodes.push(Node { settings, config, binary: None, process: None, is_starting: false });
        Ok(name)
    }
}
