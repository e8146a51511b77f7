//! Runs the three nodes of `try`, and the ports in front of them. The nodes of tests share the
//! functions for settings and restarts.

use std::convert::Infallible;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::Path;
use std::{fs, io};

use figment::Figment;
use figment::providers::{Format as _, Toml};
use futures_util::future::{join_all, try_join_all};
use serde::Deserialize;
use serde_json::Value;
use tokio::net::TcpSocket;
use tokio::time::sleep;

use super::process_tree::POLL_INTERVAL;
use super::report;
use crate::config::{App, DevMember, FullConfig, SETTINGS_OF_INIT, SettingsReport, TrialOptions};
use crate::node::{Addresses, Port, StartError};
use crate::program::dev_cluster::{NodeProcess, NodesFolder, Spread, forward, plan_members};
use crate::program::terminal::{Failure, print_warnings};
use crate::util::system;

const NODES: usize = 3;

/// The settings that differ from those of `dev`, unless the project or the environment has them.
const PRESETS: [(&str, &str); 6] = [
    // Projects use the ports of `dev` themselves. These are below the ephemeral range of each system.
    ("listen.address", "127.0.0.1:23001"),
    ("admin.address", "127.0.0.1:24001"),
    ("gateway.address", "127.0.0.1:26001"),
    ("push.address", "127.0.0.1:27001"),
    // The admin UI would hide the application's own namespace `/admin`.
    ("apps", "gateway"),
    ("log.filter", "warn,openraft=error"),
];

/// Returns the settings of a node that is started with these arguments.
pub(in crate::program) type ReadSettings<'a> =
    dyn Fn(&[OsString]) -> Result<SettingsReport, Failure> + 'a;

pub(super) struct Cluster {
    config: FullConfig,
    pub(super) nodes: Vec<NodeProcess>,
    pub(super) clients: Port,
    /// A free port in front of the nodes, for the worker's proxy and for `client_port.rs`.
    proxied: Port,
    pub(super) admin: Port,
    workers: Port,
    push: Port,
    /// Another program could otherwise take a port of a node before its start, or after its crash.
    _reserved: Vec<TcpSocket>,
    folder: NodesFolder,
}

/// What the last worker has written about itself.
#[derive(Deserialize)]
pub(super) struct WorkerNote {
    pub(super) program: String,
    /// The host and the port of its HTTP server.
    pub(super) address: Option<(String, u16)>,
}

impl Cluster {
    /// Reads the settings, and binds the ports. Starts no node yet.
    pub(super) fn prepare(read_settings: &ReadSettings<'_>) -> Result<Self, Failure> {
        let (arguments, config) = node_settings(NODES, read_settings)?;
        let base = &config.base;
        let clients = bind("listen.address", base.listen.address)?;
        let admin = bind("admin.address", base.admin.address)?;
        let workers = bind("gateway.address", base.gateway.address)?;
        let push = bind("push.address", config.push.address.ok_or("push.address is off")?)?;
        let proxied = bind("listen.address", SocketAddr::new(workers.address.ip(), 0))?;
        let folder = NodesFolder::create(&base.data_dir)?;
        let mut members = plan_members(NODES, proxied.address.port(), &folder.path)?;
        let reserved = prepare_members(&mut members, &folder)?;
        // Before the application starts, because its reloader would notice the file.
        let addresses = Addresses {
            name: base.node.name.clone(),
            listen: clients.address,
            admin: admin.address,
            cluster: members[0].cluster,
            pid: std::process::id(),
        };
        let others = [("gateway", Some(workers.address)), ("push", Some(push.address))];
        addresses.write(&base.data_dir, others)?;
        let node = |member| Ok(NodeProcess::new(member, arguments.clone())?.without_ctrl_c());
        let nodes = members.into_iter().map(node).collect::<io::Result<_>>()?;
        Ok(Self {
            config,
            nodes,
            clients,
            proxied,
            admin,
            workers,
            push,
            _reserved: reserved,
            folder,
        })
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
            Err(failure) = run_nodes(nodes, &self.folder, report::show_options) => failure,
            _ = ports => unreachable!("a bound port is served for ever"),
        }
    }

    /// The settings that the application's options need, as TOML.
    pub(super) fn options(&self) -> String {
        options_in(&self.folder)
    }

    /// The options never repeat a setting of the project.
    pub(super) fn engine_path(&self) -> String {
        let of_options = Figment::from(Toml::string(&self.options())).extract_inner("engine.path");
        of_options.unwrap_or_else(|_| self.config.base.engine.path.clone())
    }

    pub(super) fn folder(&self) -> &Path {
        &self.folder.path
    }

    pub(super) fn proxied(&self) -> SocketAddr {
        self.proxied.address
    }

    pub(super) fn worker_note(&self) -> Option<WorkerNote> {
        serde_json::from_slice(&fs::read(self.folder().join("worker.json")).ok()?).ok()
    }

    pub(super) async fn ready(&self) {
        join_all(self.nodes.iter().map(NodeProcess::ready)).await;
    }

    pub(super) async fn kill(&self) {
        join_all(self.nodes.iter().map(NodeProcess::kill)).await;
    }

    /// The environment variables of a worker.
    pub(super) fn variables(&self) -> [(&'static str, String); 2] {
        variables(&self.config, self.workers.address, self.push.address)
    }

    /// The URL of a port that has TLS if clients have it.
    pub(super) fn url(&self, scheme: &str, address: SocketAddr) -> String {
        url(&self.config, scheme, address)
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

    /// The file with the secret of tokens, if `dev` has made one for the project's `[auth]`.
    pub(super) fn token_secret_file(&self) -> Option<&Path> {
        self.config.development.as_ref()?.token_secret_file.as_deref()
    }
}

/// Returns the arguments of each of `count` nodes, and the checked settings that these give.
pub(super) fn node_settings(
    count: usize,
    read_settings: &ReadSettings<'_>,
) -> Result<(Vec<OsString>, FullConfig), Failure> {
    let arguments = node_arguments(count)?;
    let settings = read_settings(&arguments)?;
    // The nodes log the warnings, unless they cannot start.
    settings.check().inspect_err(|_| print_warnings(&settings.warnings()))?;
    let config = settings.into_config();
    if !config.base.apps.contains(&App::Gateway) {
        return Err("the setting apps lacks gateway, so the nodes would not accept workers. \
                    Remove that setting, or add gateway to it"
            .into());
    }
    Ok((arguments, config))
}

/// Lets the members take the application's options. Returns the sockets that reserve their ports.
pub(super) fn prepare_members(
    members: &mut [DevMember],
    folder: &NodesFolder,
) -> Result<Vec<TcpSocket>, Failure> {
    members.iter_mut().for_each(|it| it.is_trial = true);
    let ports =
        members.iter().flat_map(|it| [it.listen, it.admin, it.gateway, it.push, it.cluster]);
    let reserved = ports.filter_map(system::reserve_port).collect();
    TrialOptions::clear(&folder.path)
        .map_err(|source| StartError::Write { path: folder.path.clone(), source })?;
    Ok(reserved)
}

/// Settings are fixed at a node's start, so other options of the application need a new cluster.
/// `on_restart` gets these options.
pub(super) async fn run_nodes(
    nodes: &[NodeProcess],
    folder: &NodesFolder,
    on_restart: fn(&str),
) -> Result<Infallible, Failure> {
    loop {
        let applied = options_in(folder);
        let changed = async {
            while options_in(folder) == applied {
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            Err(failure) = try_join_all(nodes.iter().map(NodeProcess::keep_running)) => {
                return Err(failure);
            }
            () = changed => {}
        }
        join_all(nodes.iter().map(NodeProcess::kill)).await;
        on_restart(&options_in(folder));
        nodes.iter().try_for_each(|node| folder.remove_data_of(&node.member.name))?;
    }
}

fn options_in(folder: &NodesFolder) -> String {
    // The nodes report a file that they cannot read.
    TrialOptions::read(&folder.path).map(|options| options.applied).unwrap_or_default()
}

/// The environment variables that lead workers and emitters to these addresses.
pub(super) fn variables(
    config: &FullConfig,
    gateway: SocketAddr,
    push: SocketAddr,
) -> [(&'static str, String); 2] {
    [("FLOTILLA_URL", url(config, "ws", gateway)), ("FLOTILLA_PUSH_URL", url(config, "http", push))]
}

fn url(config: &FullConfig, scheme: &str, address: SocketAddr) -> String {
    let has_tls = config.base.encryption().is_ok_and(|(_, tls)| tls.is_some());
    format!("{scheme}{}://{address}", if has_tls { "s" } else { "" })
}

/// The arguments of `dev` that give a node the settings of this command.
fn node_arguments(count: usize) -> Result<Vec<OsString>, Failure> {
    let nodes = count.to_string();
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
            "port {} is in use. Stop the process that is using it, such as another `flotilla try`.\n\
             Or set another port: {}",
            address.port(),
            other_port(setting, address)
        )
        .into(),
        other => other.into(),
    })
}

/// The shell command that moves the port of `setting`.
fn other_port(setting: &str, mut address: SocketAddr) -> String {
    address.set_port(address.port().checked_add(100).unwrap_or(0));
    let name = format!("FLOTILLA_{}", setting.to_uppercase().replace('.', "__"));
    system::export_command(&name, &address.to_string())
}
