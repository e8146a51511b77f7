//! The command `try`, which runs an application as the worker of three nodes on this machine.
//!
//! 1. `launch.rs` finds the worker package, and builds the command that loads it.
//! 2. `cluster.rs` runs the nodes, with the parts of `dev --nodes`. `client_port.rs` stands in
//!    front of them and of the application.
//! 3. `application.rs` starts and stops the command. `process_tree.rs` finds its other processes.
//! 4. `report.rs` tells the user whether the application has become a worker.
//!
//! If the command runs tests (`test_commands.rs`), `test_nodes.rs` replaces steps 2 and 4: each test
//! process gets a single node of its own.
//!
//! These change with this folder: `deploy/npm/flotilla.js`, which leaves the terminal to this
//! command, and `trial.js`, `test-node.js`, `trial.py` and `flotilla_preload.py` of the worker
//! packages.

mod application;
mod client_port;
mod cluster;
mod launch;
mod process_tree;
mod report;
mod test_commands;
mod test_nodes;

use std::cell::Cell;
use std::ffi::OsString;
use std::path::Path;

use clap::{Args as _, Command};
use tokio::runtime::Builder;

use super::init;
use super::terminal::Failure;
use crate::config::SETTINGS_OF_INIT;
use crate::util::limits::raise_open_files;
use crate::util::system::{self, Stop, StopSignals};
use application::Application;
use cluster::{Cluster, ReadSettings};
use launch::Launch;
use test_nodes::TestNodes;

pub(super) const NAME: &str = "try";

const EXAMPLES: &str = "\
Examples:
  npx flotilla try npm start
  flotilla try uvicorn main:app
  uv run flotilla try uvicorn main:app
  npx flotilla try npm test
  flotilla try pytest

The nodes read flotilla/settings.toml. If that file is missing, this command creates it.
The nodes also adopt your server's path, parser and recovery options, unless that file sets them.
Everything stops when you press Ctrl-C or the application exits. This command returns the application's exit code.";

// A doc comment would become the command's help text.
#[derive(clap::Args)]
pub(super) struct TryFlags {
    /// The command that starts your application, with its arguments
    #[arg(value_name = "COMMAND", required = true, trailing_var_arg = true)]
    command: Vec<OsString>,

    /// Give each test process its own node, on free ports. This is the default for commands such as npm test and pytest
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", hide_possible_values = true)]
    test: Option<bool>,

    #[arg(long = process_tree::GUARD_FLAG, hide = true)]
    is_guard: bool,
}

pub(super) fn definition() -> Command {
    TryFlags::augment_args(Command::new(NAME))
        .about("Run your Node.js or Python application on three nodes on this machine, or run its tests")
        .after_help(EXAMPLES)
        .arg_required_else_help(true)
        .display_order(0)
}

/// Returns the application's exit code.
pub(super) fn run(flags: TryFlags, read_settings: &ReadSettings<'_>) -> Result<i32, Failure> {
    if flags.is_guard {
        process_tree::guard(&flags.command[0].to_string_lossy());
        return Ok(0);
    }
    let launch = Launch::prepare(&flags.command)?;
    if !Path::new(SETTINGS_OF_INIT).exists() {
        init::write_first_settings(launch.backend())?;
        report::say(&format!("Wrote {SETTINGS_OF_INIT}."));
    }
    let runtime = Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut signals = StopSignals::new()?;
        if flags.test.unwrap_or_else(|| test_commands::runs_tests(&flags.command)) {
            report::announce_tests();
            let nodes = TestNodes::prepare(read_settings)?;
            return tokio::select! {
                Err(failure) = nodes.serve() => Err(failure),
                code = run_tests(&launch, &nodes, &mut signals) => code,
            };
        }
        let cluster = Cluster::prepare(read_settings)?;
        init::note_trial(&flags.command);
        let result = tokio::select! {
            never = client_port::serve(&cluster) => match never {},
            failure = cluster.serve() => Err(failure),
            code = run_application(&launch, &cluster, &mut signals) => code,
        };
        cluster.kill().await;
        result
    })
}

async fn run_tests(
    launch: &Launch,
    nodes: &TestNodes,
    signals: &mut StopSignals,
) -> Result<i32, Failure> {
    let mut command = launch.command(nodes.folder())?;
    // Tests must not reach the cluster of a development server whose variables the shell has.
    command.env_remove("FLOTILLA_URL").env_remove("FLOTILLA_PUSH_URL").envs([nodes.variable()]);
    let mut tests = Application::start(command, &launch.text)?;
    raise_open_files();
    let stop = tokio::select! {
        biased;
        stop = signals.recv() => Some(stop),
        () = tests.exited() => None,
    };
    let status = tests.stop(stop, signals).await?;
    if status.success() && !nodes.was_asked() {
        report::warn(
            "no test has used Flotilla, because none of the command's processes requested a node. \
             Your test runner must pass on the environment variables NODE_OPTIONS and FLOTILLA_*",
        );
    }
    Ok(system::shell_exit_code(status))
}

/// The nodes serve until this returns, because a worker needs them for a graceful shutdown.
async fn run_application(
    launch: &Launch,
    cluster: &Cluster,
    signals: &mut StopSignals,
) -> Result<i32, Failure> {
    tokio::select! {
        () = cluster.ready() => {}
        stop = signals.recv() => return Ok(if stop == Stop::Interrupt { 130 } else { 143 }),
    }
    report::say(&format!("Three nodes are running. Starting: {}\n", launch.text));
    let mut command = launch.command(cluster.folder())?;
    command.envs(cluster.variables());
    let mut application = Application::start(command, &launch.text)?;
    // Only now, because the application would inherit the limit.
    raise_open_files();

    let has_worker = Cell::new(false);
    let tree = application.tree().clone();
    let greeting = async {
        let node = report::wait_for_worker(launch, cluster, &tree).await;
        has_worker.set(true);
        report::greet(cluster, &node).await;
        std::future::pending().await
    };
    let stop = tokio::select! {
        biased;
        stop = signals.recv() => Some(stop),
        () = application.exited() => None,
        () = greeting => unreachable!("it never ends"),
    };
    let was_worker = has_worker.get();
    if was_worker && stop.is_none() {
        report::explain_detached_worker(cluster, &tree).await;
    }
    let status = application.stop(stop, signals).await?;
    if !was_worker {
        report::explain_failure(status, stop.is_some());
    }
    Ok(system::shell_exit_code(status))
}
