//! The command `dev --nodes`: several nodes on this machine, behind the ports of one.
//!
//! This process runs no node. It starts its own program once for each node (`node_process.rs`), so
//! that a kill is a real crash, and passes connections on to the nodes (`balancer.rs`).

mod balancer;
mod node_process;
mod nodes_folder;
mod prometheus;

use std::fs;
use std::io::{self, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use serde_json::Value;
use tokio::runtime::Builder;

use super::terminal::{Failure, print_warnings};
use crate::config::{
    App, DEV_DIR, DevMember, FullConfig, GatewayConfig, NODES_DIR, SettingsReport,
};
use crate::node::{Addresses, Greeting, Port, Signals, StartError};
use crate::util::limits::raise_open_files;

pub(super) use balancer::{Spread, accept, forward};
pub(super) use node_process::{NodeProcess, RESTART_DELAY, exit_with_parent};
pub(super) use nodes_folder::NodesFolder;

/// The port `name` of the `try` or `dev` that runs in this folder, such as `admin` or `push`.
pub(super) fn running_port(name: &str) -> Option<SocketAddr> {
    let json = fs::read(Path::new(DEV_DIR).join("addresses.json")).ok()?;
    let address = serde_json::from_slice::<Value>(&json).ok()?[name].as_str()?.parse().ok()?;
    // A killed command leaves the file.
    TcpStream::connect_timeout(&address, Duration::from_millis(200)).ok().map(|_| address)
}

/// Runs until Ctrl-C or SIGTERM, or until a node fails at its first start.
pub(super) fn run(settings: SettingsReport, count: usize) -> Result<(), Failure> {
    // The nodes log the warnings, unless they cannot start.
    settings.check().inspect_err(|_| print_warnings(&settings.warnings()))?;
    raise_open_files();
    let runtime = Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(serve(&settings.into_config(), count))
}

async fn serve(config: &FullConfig, count: usize) -> Result<(), Failure> {
    let base = &config.base;
    let mut signals = Signals::new()?;
    let clients = Port::bind("listen.address", base.listen.address)?;
    let admin = Port::bind("admin.address", base.admin.address)?;
    let workers = base.apps.contains(&App::Gateway).then_some(base.gateway.address);
    let workers = workers.map(|address| Port::bind("gateway.address", address)).transpose()?;
    let push = config.push.address.map(|it| Port::bind("push.address", it)).transpose()?;
    let folder = NodesFolder::create(&base.data_dir)?;
    let members = plan_members(count, clients.address.port(), &folder.path)?;
    let metrics = prepare_scraping(&base.data_dir.join(NODES_DIR), admin.address, &members)?;
    let node = |member| NodeProcess::new(member, std::env::args_os().skip(1).collect());
    let nodes = members.into_iter().map(node).collect::<io::Result<Vec<_>>>()?;

    // The start of three nodes logs some 40 lines, which would bury the greeting.
    let is_quiet = config.development.as_ref().is_some_and(|it| it.has_preset_log_filter);
    nodes.iter().for_each(|node| node.set_quiet(is_quiet));

    let front = async {
        join_all(nodes.iter().map(NodeProcess::ready)).await;
        nodes.iter().for_each(|node| node.set_quiet(false));
        // The handlers of a Rust program take the place of workers.
        let workers = workers.filter(|_| has_gateway(&folder.path.join(&nodes[0].member.name)));
        let [gateway, push_address] = [&workers, &push].map(|it| it.as_ref().map(|it| it.address));
        let addresses = Addresses {
            name: base.node.name.clone(),
            listen: clients.address,
            admin: admin.address,
            cluster: nodes[0].member.cluster,
            pid: std::process::id(),
        };
        addresses.write(&base.data_dir, [("gateway", gateway), ("push", push_address)])?;
        let greeting = Greeting {
            clients: clients.address,
            admin: admin.address,
            metrics,
            gateway,
            push: push_address,
            nodes: rows(&nodes),
        };
        // The cluster is of use without a reader, too.
        let _ = writeln!(io::stdout(), "{}", greeting.text(config));
        tokio::join!(
            forward(Some(&clients), &nodes, |node| node.listen, Spread::InTurn),
            forward(workers.as_ref(), &nodes, |node| node.gateway, Spread::InTurn),
            forward(push.as_ref(), &nodes, |node| node.push, Spread::InTurn),
            forward(Some(&admin), &nodes, |node| node.admin, Spread::First),
        );
        Ok::<_, Failure>(())
    };
    let result = tokio::select! {
        // Ctrl-C reaches the nodes too, and their end is then no failure.
        biased;
        () = signals.received() => Ok(()),
        failed = try_join_all(nodes.iter().map(NodeProcess::keep_running)) => failed.map(drop),
        failed = front => failed,
    };
    join_all(nodes.iter().map(NodeProcess::kill)).await;
    result
}

/// A program with its own HTTP server does not report its port, so none may be left to the system.
pub(super) fn plan_members(
    count: usize,
    client_port: u16,
    nodes_dir: &Path,
) -> io::Result<Vec<DevMember>> {
    // All stay bound until the end, so that no port is chosen twice.
    let mut taken = Vec::new();
    let mut free_address = || -> io::Result<SocketAddr> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let address = listener.local_addr();
        taken.push(listener);
        address
    };
    let seeds = (0..count).map(|_| free_address()).collect::<io::Result<Vec<_>>>()?;
    let proxy_secret = GatewayConfig::default().proxy_secret();
    let member = |(cluster, number): (&SocketAddr, usize)| {
        Ok(DevMember {
            name: format!("n{number}"),
            nodes_dir: nodes_dir.to_owned(),
            listen: free_address()?,
            admin: free_address()?,
            gateway: free_address()?,
            push: free_address()?,
            cluster: *cluster,
            seeds: seeds.clone(),
            client_port,
            proxy_secret: proxy_secret.clone(),
            is_trial: false,
            is_for_tests: false,
        })
    };
    seeds.iter().zip(1..).map(member).collect()
}

/// Writes the files for Prometheus, and returns the rows of the greeting about metrics.
fn prepare_scraping(
    dir: &Path,
    admin: SocketAddr,
    members: &[DevMember],
) -> Result<Vec<String>, Failure> {
    let targets = members.iter().map(|it| (it.name.clone(), it.admin.to_string()));
    let command = prometheus::write_config(dir, targets)
        .map_err(|source| StartError::Write { path: dir.to_owned(), source })?;
    let mut rows = vec![
        format!("http://{admin}/metrics"),
        "shows only one node. Each has its own address:".to_owned(),
    ];
    rows.extend(members.iter().map(|it| format!("http://{}/metrics  ({})", it.admin, it.name)));
    rows.extend(["To scrape all nodes, with alerts:".to_owned(), command]);
    Ok(rows)
}

fn has_gateway(data_dir: &Path) -> bool {
    let json = fs::read(data_dir.join("addresses.json")).unwrap_or_default();
    serde_json::from_slice::<Value>(&json).is_ok_and(|it| it.get("gateway").is_some())
}

/// The rows of the greeting that say what to kill.
fn rows(nodes: &[NodeProcess]) -> Vec<String> {
    let seconds = RESTART_DELAY.as_secs();
    let advice = format!("kill a node to simulate a crash. It restarts after {seconds} s");
    let kills = nodes.iter().map(|node| format!("{}: {}", node.member.name, node.kill_command()));
    std::iter::once(advice).chain(kills).collect()
}
