//! Runs the three nodes of `try`, and the ports in front of them.

use std::convert::Infallible;
use std::ffi::OsString;
use std::fs::File;
use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use serde_json::Value;
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{sleep, timeout};

use super::process_tree::POLL_INTERVAL;
use super::report;
use crate::config::{App, FullConfig, NODES_DIR, SETTINGS_OF_INIT, SettingsReport, TrialOptions};
use crate::node::{Addresses, Port, StartError};
use crate::program::dev_cluster::{
    NodeProcess, Spread, forward, lock_and_empty, plan_members, remove_data,
};
use crate::program::terminal::{Failure, print_warnings};
use crate::system;

const NODES: usize = 3;

/// The settings that differ from those of `dev`, unless the project or the environment has them.
const PRESETS: [(&str, &str); 2] = [
    // The admin UI would hide the application's own namespace `/admin`.
    ("apps", "gateway"),
    ("log.filter", "warn,openraft=error"),
];

/// Windows takes seconds to refuse a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);

/// Returns the settings of a node that is started with these arguments.
pub(in crate::program) type ReadSettings<'a> =
    dyn Fn(&[OsString]) -> Result<SettingsReport, Failure> + 'a;

pub(super) struct Cluster {
    config: FullConfig,
    pub(super) nodes: Vec<NodeProcess>,
    /// A free port for clients, to which the worker proxies those of the application's port.
    proxied: Port,
    pub(super) admin: Port,
    pub(super) workers: Port,
    pub(super) push: Port,
    /// Another program could otherwise take a port of a node before its start, or after its crash.
    _reserved: Vec<TcpSocket>,
    _lock: File,
}

/// Where clients reach the nodes without the application's proxy.
pub(super) struct ClientPort {
    pub(super) address: SocketAddr,
    /// `None` if `address` is that of the port for proxied clients.
    port: Option<Port>,
}

impl Cluster {
    /// Reads the settings, and binds the ports. Starts no node yet.
    pub(super) fn prepare(read_settings: &ReadSettings<'_>) -> Result<Self, Failure> {
        let arguments = node_arguments()?;
        let settings = read_settings(&arguments)?;
        // The nodes log the warnings, unless they cannot start.
        settings.check().inspect_err(|_| print_warnings(&settings.warnings()))?;
        let config = settings.into_config();
        let base = &config.base;
        if !base.apps.contains(&App::Gateway) {
            return Err("the setting apps lacks gateway, so the nodes would accept no worker. \
                        Remove that setting, or add gateway to it"
                .into());
        }
        // Many applications have this port themselves, so it stays free until they have started.
        drop(bind("listen.address", base.listen.address)?);
        let admin = bind("admin.address", base.admin.address)?;
        let workers = bind("gateway.address", base.gateway.address)?;
        let push = bind("push.address", config.push.address.ok_or("push.address is off")?)?;
        let proxied = bind("listen.address", SocketAddr::new(workers.address.ip(), 0))?;
        let mut members = plan_members(NODES, proxied.address.port())?;
        members.iter_mut().for_each(|it| it.is_trial = true);
        let ports =
            members.iter().flat_map(|it| [it.listen, it.admin, it.gateway, it.push, it.cluster]);
        let reserved = ports.filter_map(system::reserve_port).collect();
        let dir = base.data_dir.join(NODES_DIR);
        let lock = lock_and_empty(&dir, &members)?;
        TrialOptions::clear(&dir).map_err(|source| StartError::Write { path: dir, source })?;
        let node = |member| Ok(NodeProcess::new(member, arguments.clone())?.without_ctrl_c());
        let nodes = members.into_iter().map(node).collect::<io::Result<_>>()?;
        Ok(Self { config, nodes, proxied, admin, workers, push, _reserved: reserved, _lock: lock })
    }

    /// Returns only if a node fails at its first start with the application's options, or without.
    pub(super) async fn serve(&self) -> Failure {
        let nodes = &self.nodes;
        let ports = async {
            tokio::join!(
                forward(Some(&self.proxied), nodes, |node| node.listen, Spread::InTurn),
                forward(Some(&self.workers), nodes, |node| node.gateway, Spread::InTurn),
                forward(Some(&self.push), nodes, |node| node.push, Spread::InTurn),
                forward(Some(&self.admin), nodes, |node| node.admin, Spread::First),
            )
        };
        tokio::select! {
            Err(failure) = self.run_nodes() => failure,
            _ = ports => unreachable!("a bound port is served for ever"),
        }
    }

    /// Settings are fixed at a node's start, so other options of the application need a new cluster.
    async fn run_nodes(&self) -> Result<Infallible, Failure> {
        loop {
            let applied = self.options();
            let changed = async {
                while self.options() == applied {
                    sleep(POLL_INTERVAL).await;
                }
            };
            tokio::select! {
                Err(failure) = try_join_all(self.nodes.iter().map(NodeProcess::keep_running)) => {
                    return Err(failure);
                }
                () = changed => {}
            }
            self.kill().await;
            report::show_options(&self.options());
            self.nodes.iter().try_for_each(|node| remove_data(&self.nodes_dir(), &node.member))?;
        }
    }

    /// The settings that the application's options need, as TOML.
    pub(super) fn options(&self) -> String {
        // The nodes report a file that they cannot read.
        TrialOptions::read(&self.nodes_dir()).map(|options| options.applied).unwrap_or_default()
    }

    fn nodes_dir(&self) -> PathBuf {
        self.config.base.data_dir.join(NODES_DIR)
    }

    pub(super) async fn ready(&self) {
        join_all(self.nodes.iter().map(NodeProcess::ready)).await;
    }

    pub(super) async fn kill(&self) {
        join_all(self.nodes.iter().map(NodeProcess::kill)).await;
    }

    /// The environment variables of a worker.
    pub(super) fn variables(&self) -> [(&'static str, String); 2] {
        [
            ("FLOTILLA_URL", self.url("ws", self.workers.address)),
            ("FLOTILLA_PUSH_URL", self.url("http", self.push.address)),
        ]
    }

    /// The URL of a port that has TLS if clients have it.
    pub(super) fn url(&self, scheme: &str, address: SocketAddr) -> String {
        let has_tls = self.config.base.encryption().is_ok_and(|(_, tls)| tls.is_some());
        format!("{scheme}{}://{address}", if has_tls { "s" } else { "" })
    }

    /// The name and the node of each worker. Empty while no node responds.
    pub(super) async fn workers(&self) -> Vec<(String, String)> {
        let Some(node) = self.nodes.iter().find(|it| it.is_ready()) else { return Vec::new() };
        let status = node.get("/status").await.unwrap_or_default();
        let status: Value = serde_json::from_str(&status).unwrap_or_default();
        let read = |worker: &Value| {
            Some((worker["name"].as_str()?.to_owned(), worker["node"].as_str()?.to_owned()))
        };
        status["workers"].as_array().into_iter().flatten().filter_map(read).collect()
    }

    /// Binds `listen.address`, unless the application has taken it, and writes `addresses.json`.
    pub(super) async fn open_client_port(&self) -> ClientPort {
        let base = &self.config.base;
        // Outside Linux, a bind would succeed beside a port at all addresses, and hide that port.
        let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(base.listen.address)).await;
        let is_free = !matches!(connected, Ok(Ok(_)));
        let port = is_free.then(|| bind("listen.address", base.listen.address).ok()).flatten();
        let address = port.as_ref().unwrap_or(&self.proxied).address;
        let addresses = Addresses {
            name: base.node.name.clone(),
            listen: address,
            admin: self.admin.address,
            cluster: self.nodes[0].member.cluster,
            pid: std::process::id(),
        };
        let others = [("gateway", Some(self.workers.address)), ("push", Some(self.push.address))];
        if let Err(error) = addresses.write(&base.data_dir, others) {
            print_warnings(&[error.to_string()]);
        }
        ClientPort { address, port }
    }

    pub(super) async fn serve_clients(&self, clients: ClientPort) -> Infallible {
        forward(clients.port.as_ref(), &self.nodes, |node| node.listen, Spread::InTurn).await;
        pending().await
    }

    /// The file with the secret of tokens, if `dev` has made one for the project's `[auth]`.
    pub(super) fn token_secret_file(&self) -> Option<&Path> {
        self.config.development.as_ref()?.token_secret_file.as_deref()
    }
}

/// The arguments of `dev` that give a node the settings of this command.
fn node_arguments() -> Result<Vec<OsString>, Failure> {
    let nodes = NODES.to_string();
    let start = ["dev", "--config", SETTINGS_OF_INIT, "--nodes", &nodes];
    let mut arguments = Vec::from(start.map(OsString::from));
    let own = SettingsReport::of_project()?;
    if !own.sets("auth") {
        arguments.push("--no-tokens".into());
    }
    let presets = PRESETS.iter().filter(|(key, _)| !own.sets(key));
    arguments.extend(presets.map(|(key, value)| format!("--set={key}={value}").into()));
    Ok(arguments)
}

fn bind(setting: &'static str, address: SocketAddr) -> Result<Port, Failure> {
    Port::bind(setting, address).map_err(|error| match error {
        StartError::Listen { source, .. } if source.kind() == io::ErrorKind::AddrInUse => format!(
            "port {} is in use. Stop the program that has it, such as your application, the demo \
             or another `flotilla try`.\nOr set another port: {}",
            address.port(),
            other_port(setting, address)
        )
        .into(),
        other => other.into(),
    })
}

/// The shell command that moves the port of `setting`.
pub(super) fn other_port(setting: &str, mut address: SocketAddr) -> String {
    address.set_port(address.port().checked_add(100).unwrap_or(0));
    let name = format!("FLOTILLA_{}", setting.to_uppercase().replace('.', "__"));
    system::export_command(&name, &address.to_string())
}
