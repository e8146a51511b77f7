//! `make cluster`: starts nodes on this machine, watches over them, and stops them all.

#![expect(clippy::print_stdout, clippy::print_stderr, reason = "a command's progress and report")]

mod instructions;
#[path = "../../../../node/src/program/dev_cluster/prometheus.rs"]
mod prometheus;

use std::collections::HashMap;
use std::io::{self, IsTerminal as _, Read as _, Write as _};
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{ExitCode, ExitStatus};
use std::time::Duration;

use clap::builder::RangedU64ValueParser;
use clap::{Parser, ValueEnum, value_parser};
use cluster_tests::cluster::Cluster;
use cluster_tests::follow::Follower;
use cluster_tests::nodes_file::{self, NodeEntry};
use cluster_tests::wait::START_PATIENCE;
use cluster_tests::{limits, process};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::Instant;

const LOOK_EVERY: Duration = Duration::from_millis(100);

/// How much of a dead node's log is shown.
const TAIL_LINES: usize = 20;

/// Starts a cluster of Flotilla nodes on this machine and stops it on Ctrl-C.
#[derive(Debug, Parser)]
#[command(name = "cluster")]
struct Arguments {
    /// How many nodes, from 1 to 100.
    #[arg(long, default_value_t = 3, value_parser = RangedU64ValueParser::<usize>::new().range(1..=100))]
    nodes: usize,
    /// The first node's client port. Admin ports are 1000 higher, and gRPC ports 2000 higher.
    /// With the application gateway, worker ports are 3000 higher. HTTP API ports are 4000 higher.
    #[arg(long, default_value_t = 3001, value_parser = value_parser!(u16).range(1..=63_000))]
    port: u16,
    /// How messages of the namespace / are delivered.
    #[arg(long)]
    delivery: Option<Delivery>,
    /// The node binary to start. Defaults to the one in this tool's directory.
    #[arg(long, value_name = "PATH")]
    flotilla: Option<PathBuf>,
    /// The directory of the client bundle: dist in the npm package socket.io-client.
    #[arg(long, value_name = "DIR")]
    client_dir: Option<PathBuf>,
    /// Settings that all nodes share.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The directory for configs, logs, data and nodes.json; with --exec, temporary by default.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Switches the admin UI on, with a random password.
    #[arg(long)]
    admin_ui: bool,
    /// Switches the HTTP API for backends on, without keys.
    #[arg(long)]
    push: bool,
    /// Restarts a node this many seconds after it was killed or stopped. 0 disables restarts.
    #[arg(long, value_name = "SECONDS", default_value_t = 0, conflicts_with = "exec")]
    restart_after: u16,
    /// Prints a note that the binary is not optimised.
    #[arg(long)]
    slow_build: bool,
    /// Starts with the data that an earlier run left.
    #[arg(long)]
    keep: bool,
    /// Starts the cluster on free ports and runs this command, with the path of nodes.json in
    /// FLOTILLA_NODES. Then stops the cluster and exits with the command's status. Takes all
    /// remaining arguments.
    #[arg(long, value_name = "CMD", num_args = 1.., allow_hyphen_values = true)]
    exec: Vec<String>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Delivery {
    Replicated,
    Direct,
}

#[tokio::main]
async fn main() -> ExitCode {
    let arguments = Arguments::parse();
    limits::raise_open_files();
    match run(&arguments).await {
        Ok(code) => code,
        Err(error) => {
            eprintln!("cluster: {error}");
            ExitCode::from(2)
        }
    }
}

async fn run(arguments: &Arguments) -> io::Result<ExitCode> {
    let mut stop = StopSignals::listen()?;
    // Removed at the end of this function, after the nodes have stopped.
    let temporary = (arguments.dir.is_none() && !arguments.exec.is_empty())
        .then(tempfile::tempdir)
        .transpose()?;
    let directory = match (&arguments.dir, &temporary) {
        (Some(directory), _) => directory.clone(),
        (None, Some(temporary)) => temporary.path().to_owned(),
        (None, None) => PathBuf::from("target/cluster"),
    };
    let password = arguments.admin_ui.then(random_password).transpose()?;
    let cluster = prepare(arguments, &directory, password.as_deref())?;
    let mut watched = Watched::start(cluster);
    // A terminal's Ctrl-C also reaches the command, which may exit before we see the signal.
    let (code, asked) = tokio::select! {
        biased;
        () = stop.wait() => (ExitCode::SUCCESS, true),
        code = watched.serve(arguments, &directory, password.as_deref()) => (code?, false),
    };
    let impatience = async {
        if !asked {
            stop.wait().await;
        }
        stop.wait().await;
    };
    // The terminal may be closed.
    let _ = writeln!(io::stdout(), "stopping {} nodes …", watched.cluster.running().len());
    tokio::select! {
        stuck = watched.cluster.stop() => for id in stuck {
            eprintln!("{id} did not exit in time and was killed");
        },
        // A second Ctrl-C: dropping the cluster kills what is left.
        () = impatience => eprintln!("killing the nodes"),
    }
    Ok(code)
}

fn random_password() -> io::Result<String> {
    let mut bytes = [0; 8];
    std::fs::File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(format!("{:016x}", u64::from_ne_bytes(bytes)))
}

fn prepare(
    arguments: &Arguments,
    directory: &Path,
    admin_password: Option<&str>,
) -> io::Result<Cluster> {
    std::fs::create_dir_all(directory)?;
    // The nodes' commands need absolute paths, because tools restart nodes from any directory.
    let directory = directory.canonicalize()?;
    if !arguments.keep {
        remove_data(&directory, arguments.nodes)?;
    }
    let mut builder = Cluster::builder(arguments.nodes).directory(directory);
    if let Some(config) = &arguments.config {
        let named = |error: &dyn std::fmt::Display| {
            io::Error::other(format!("{}: {error}", config.display()))
        };
        let text = std::fs::read_to_string(config).map_err(|error| named(&error))?;
        builder = builder.base(text.parse().map_err(|error: toml::de::Error| named(&error))?);
    }
    if let Some(password) = admin_password {
        builder = builder.app("admin").setting(&["admin_ui", "password"], password);
    }
    if arguments.push {
        // Each node gets an address of its own instead.
        builder = builder.setting(&["push", "address"], "127.0.0.1:0");
    }
    if let Some(delivery) = arguments.delivery {
        let delivery = match delivery {
            Delivery::Replicated => "replicated",
            Delivery::Direct => "direct",
        };
        builder = builder.setting(&["namespaces", "/", "delivery"], delivery);
    }
    if let Some(client_dir) = &arguments.client_dir {
        let client_dir = client_dir.canonicalize().unwrap_or_else(|_missing| client_dir.clone());
        let client_dir = client_dir.display().to_string();
        builder = builder.setting(&["socketio", "client_dir"], client_dir);
    }
    if let Some(flotilla) = &arguments.flotilla {
        builder = builder.binary(flotilla.canonicalize()?);
    }
    if arguments.exec.is_empty() {
        builder = builder.first_port(arguments.port);
    }
    builder.prepare()
}

fn remove_data(directory: &Path, nodes: usize) -> io::Result<()> {
    for index in 1..=nodes {
        match std::fs::remove_dir_all(directory.join(format!("n{index}"))) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
    }
    Ok(())
}

/// A cluster whose logs and deaths are reported.
struct Watched {
    cluster: Cluster,
    followers: Vec<(String, Follower)>,
}

impl Watched {
    fn start(mut cluster: Cluster) -> Self {
        let mut followers = Vec::new();
        for id in cluster.ids() {
            cluster.start_node(&id);
            followers.push((id.clone(), Follower::new(cluster.log(&id))));
        }
        Self { cluster, followers }
    }

    // Returns when the command has ended or the cluster cannot start; else it serves for ever.
    async fn serve(
        &mut self,
        arguments: &Arguments,
        directory: &Path,
        admin_password: Option<&str>,
    ) -> io::Result<ExitCode> {
        if let Err(reason) = self.wait_ready().await {
            self.report();
            eprintln!("no cluster: {reason}");
            return Ok(ExitCode::FAILURE);
        }
        let list = directory.join("nodes.json").canonicalize();
        let list = list.unwrap_or_else(|_new| directory.join("nodes.json"));
        let nodes = self.cluster.entries();
        nodes_file::write(&list, &nodes)?;
        let targets = nodes.iter().map(|it| (it.id.clone(), it.admin.replace("http://", "")));
        let scrape = prometheus::write_config(directory, targets)?;
        println!("{}", instructions::text(arguments, &nodes, &list, &scrape, admin_password).await);
        if arguments.exec.is_empty() {
            return self.supervise(arguments.restart_after, nodes, &list).await;
        }
        let mut command = tokio::process::Command::new(&arguments.exec[0]);
        command.args(&arguments.exec[1..]).env("FLOTILLA_NODES", std::path::absolute(&list)?);
        let mut child = command.kill_on_drop(true).spawn()?;
        loop {
            tokio::select! {
                status = child.wait() => return Ok(exit_code(status?)),
                _deaths = self.look() => {}
            }
        }
    }

    /// Reports on the nodes, and starts those again that were killed or stopped. Returns only an
    /// error.
    async fn supervise(
        &mut self,
        restart_after: u16,
        mut nodes: Vec<NodeEntry>,
        list: &Path,
    ) -> io::Result<ExitCode> {
        let mut restarts: HashMap<String, Instant> = HashMap::new();
        loop {
            for (id, status) in self.look().await {
                if has_failed(status) || restart_after == 0 {
                    println!(
                        "{id} stays down. To start it: {}",
                        self.cluster.command(&id).join(" ")
                    );
                } else {
                    println!("{id} restarts in {restart_after} s");
                    restarts.insert(id, Instant::now() + Duration::from_secs(restart_after.into()));
                }
            }
            for NodeEntry { id, pid, .. } in &mut nodes {
                if restarts.get(id).is_some_and(|due| *due <= Instant::now()) {
                    restarts.remove(id);
                    self.cluster.start_node(id);
                    *pid = self.cluster.process(id).pid();
                    let started = format!("{id} was restarted. To simulate a crash: kill -9 {pid}");
                    nodes_file::write(list, &nodes)?;
                    println!("{started}");
                    break;
                }
            }
        }
    }

    async fn wait_ready(&mut self) -> Result<(), String> {
        let deadline = Instant::now() + START_PATIENCE;
        let mut told: HashMap<String, String> = HashMap::new();
        loop {
            let mut waiting = 0;
            for id in self.cluster.ids() {
                let state = match self.cluster.ready(&id).await {
                    Ok(()) => "ready".to_owned(),
                    Err(reason) => {
                        waiting += 1;
                        format!("waiting: {reason}")
                    }
                };
                if told.get(&id) != Some(&state) {
                    println!("{id} {state}");
                    told.insert(id, state);
                }
            }
            if waiting == 0 {
                return Ok(());
            }
            if !self.look().await.is_empty() {
                return Err("a node exited during startup".to_owned());
            }
            if Instant::now() > deadline {
                return Err(format!("{waiting} nodes were not ready after {START_PATIENCE:?}"));
            }
        }
    }

    // Sleeps briefly, reports new log lines and exits, and returns the nodes that ended.
    async fn look(&mut self) -> Vec<(String, ExitStatus)> {
        tokio::time::sleep(LOOK_EVERY).await;
        self.report()
    }

    fn report(&mut self) -> Vec<(String, ExitStatus)> {
        for (id, follower) in &mut self.followers {
            for line in follower.news() {
                eprintln!("{id} | {line}");
            }
        }
        let ended = self.cluster.take_ended();
        for (id, status) in &ended {
            if !has_failed(*status) {
                println!("{id} exited ({status})");
                continue;
            }
            eprintln!("{id} exited ({status}); the end of its log:");
            for line in process::log_tail(&self.cluster.log(id), TAIL_LINES).lines() {
                eprintln!("{id} |   {line}");
            }
        }
        ended
    }
}

/// Whether a node has ended by a fault of its own, and not because somebody stopped or killed it.
fn has_failed(status: ExitStatus) -> bool {
    !status.success() && status.signal() != Some(rustix::process::Signal::KILL.as_raw())
}

// A command killed by a signal has no exit code. Use 128 plus the signal's number, as shells do.
fn exit_code(status: ExitStatus) -> ExitCode {
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal));
    ExitCode::from(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1))
}

/// Ctrl-C in a terminal, the end of that terminal, or SIGTERM.
struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
    /// `None` without a terminal, so that `nohup` works.
    hangup: Option<Signal>,
}

impl StopSignals {
    fn listen() -> io::Result<Self> {
        let interrupt = signal(SignalKind::interrupt())?;
        let has_terminal = io::stdout().is_terminal() || io::stderr().is_terminal();
        let hangup = has_terminal.then(|| signal(SignalKind::hangup())).transpose()?;
        Ok(Self { interrupt, terminate: signal(SignalKind::terminate())?, hangup })
    }

    async fn wait(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            // A terminal may send it twice. That is no reason to kill the nodes.
            Some(()) = async { self.hangup.as_mut()?.recv().await } => self.hangup = None,
        }
    }
}
