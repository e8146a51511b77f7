//! The command `try`, which runs an application as the worker of three nodes on this machine.
//!
//! 1. `launch.rs` finds the worker package, and builds the command that loads it.
//! 2. `cluster.rs` runs the nodes, with the parts of `dev --nodes`. `client_port.rs` stands in
//!    front of them and of the application.
//! 3. `application.rs` starts and stops the command. `process_tree.rs` finds its other processes.
//! 4. `report.rs` tells the user whether the application has become a worker.
//!
//! These change with this folder: `deploy/npm/flotilla.js`, which leaves the terminal to this
//! command, and `trial.js` and `trial.py` of the worker packages.

mod application;
mod client_port;
mod cluster;
mod launch;
mod process_tree;
mod report;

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

pub(super) const NAME: &str = "try";

const EXAMPLES: &str = "\
Examples:
  npx flotilla try npm start
  flotilla try uvicorn main:app
  uv run flotilla try uvicorn main:app

The nodes read flotilla/settings.toml. If that file is missing, this command writes it.
They also take the application's path, parser and recovery, unless that file sets them.
Ctrl-C or the application's exit stops everything. The exit code is the application's.";

// A doc comment would become the command's help text.
#[derive(clap::Args)]
pub(super) struct TryFlags {
    /// The command that starts your application, with its arguments
    #[arg(value_name = "COMMAND", required = true, trailing_var_arg = true)]
    command: Vec<OsString>,

    #[arg(long = process_tree::GUARD_FLAG, hide = true)]
    is_guard: bool,
}

pub(super) fn definition() -> Command {
    TryFlags::augment_args(Command::new(NAME))
        .about("Run your Node.js or Python application on three nodes on this machine")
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
    let mut application = Application::start(launch, cluster)?;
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
