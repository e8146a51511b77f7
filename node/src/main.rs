//! Reads the settings, and runs the node until it ends.

mod commands;
mod manual;
mod push_command;

use std::error::Error;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

use clap::{ArgMatches, CommandFactory as _, FromArgMatches as _, Subcommand};
use flotilla::config::{Args, AskedNode, Command, ConfigError, FullConfig, SettingsReport};
use flotilla::node::{Node, Signals};
use flotilla::scheduling::schedule;
use flotilla::{limits, raft, random, telemetry};
use tokio::runtime::Builder;

/// Where a node handles many small packets, this allocator needs a tenth less CPU time than the
/// system's, for the same memory (docs/performance.md).
#[cfg(all(feature = "jemalloc", not(target_env = "msvc")))]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

type Failure = Box<dyn Error>;

// The commands that the closed enum `Command` lacks. A doc comment would become the program's help
// text.
#[derive(Subcommand)]
enum ProgramCommand {
    /// Stop a running node, and take it out of its cluster for good
    Leave {
        #[command(flatten)]
        node: AskedNode,
    },
    /// Call the HTTP API of a node: emit to clients, list them, or sign a token
    Push(push_command::PushCall),
    /// Print a new key for a backend or a worker, and its hash for push.keys or gateway.keys
    Key,
    /// Print the settings that a node would have, each with its source, without secrets
    Settings,
    /// Print the completions for a shell
    Completions { shell: clap_complete::Shell },
    /// Print the manual page
    Man,
}

fn command_line() -> clap::Command {
    let node = Args::command();
    let flags: Vec<_> = node.get_arguments().cloned().collect();
    let about = node.get_about().cloned().unwrap_or_default();
    ProgramCommand::augment_subcommands(node).about(about).mut_subcommand("settings", |settings| {
        settings.args(flags).mut_arg("check_config", |flag| flag.hide(true))
    })
}

fn main() -> ExitCode {
    let matches = command_line().get_matches();
    let result = match matches.subcommand() {
        Some((name, flags)) if ProgramCommand::has_subcommand(name) => {
            ProgramCommand::from_arg_matches(&matches).map(|command| run_command(command, flags))
        }
        _ => Args::from_arg_matches(&matches).map(|args| run_args(&args)),
    };
    match result.unwrap_or_else(|usage| usage.exit()) {
        Ok(()) => ExitCode::SUCCESS,
        // The reader has seen enough, as in `flotilla settings | head`.
        Err(failure) if is_closed_pipe(&failure) => ExitCode::FAILURE,
        Err(failure) => {
            report(&*failure);
            ExitCode::from(if failure.is::<ConfigError>() { 2 } else { 1 })
        }
    }
}

fn is_closed_pipe(failure: &Failure) -> bool {
    failure.downcast_ref::<io::Error>().is_some_and(|it| it.kind() == io::ErrorKind::BrokenPipe)
}

fn run_command(command: ProgramCommand, flags: &ArgMatches) -> Result<(), Failure> {
    match command {
        ProgramCommand::Leave { node } => commands::leave(&node),
        ProgramCommand::Push(call) => push_command::push(call),
        ProgramCommand::Key => push_command::key(),
        ProgramCommand::Settings => settings(&Args::from_arg_matches(flags)?),
        ProgramCommand::Completions { shell } => manual::completions(command_line(), shell),
        ProgramCommand::Man => manual::man(command_line()),
    }
}

fn run_args(args: &Args) -> Result<(), Failure> {
    match &args.command {
        Some(Command::Inspect { data_dir }) => inspect(data_dir),
        Some(Command::Recover { data_dir }) => recover(data_dir),
        Some(Command::Secret) => secret(),
        Some(Command::Status { node, json }) => commands::status(node, *json),
        Some(Command::Drain { node }) => commands::drain(node),
        Some(Command::Remove { member, node }) => commands::remove(node, member),
        None if args.check_config => check_config(args),
        None => run(args),
    }
}

fn inspect(data_dir: &Path) -> Result<(), Failure> {
    let runtime = Builder::new_current_thread().build()?;
    let state = runtime.block_on(raft::inspect(data_dir))?;
    let mut dump = state.dump();
    if let Some((term, index)) = runtime.block_on(raft::last_entry(data_dir))? {
        dump["last_entry"] = serde_json::json!({ "term": term, "index": index });
    }
    Ok(writeln!(io::stdout(), "{dump:#}")?)
}

fn recover(data_dir: &Path) -> Result<(), Failure> {
    let runtime = Builder::new_current_thread().build()?;
    let recovered = runtime.block_on(raft::recover(data_dir))?;
    let raft::RecoveredCluster { sessions, sockets, before } = recovered;
    Ok(writeln!(
        io::stdout(),
        "{} holds a new cluster of one node, with {sessions} sessions and {sockets} sockets of the old one.\n\
         Start this node, then the others with empty data directories. The old data is in {}.",
        data_dir.display(),
        before.display()
    )?)
}

fn secret() -> Result<(), Failure> {
    Ok(writeln!(io::stdout(), "{}", random_digits())?)
}

fn random_digits() -> String {
    let mut bytes = [0; 32];
    random::fill(&mut bytes);
    hex(&bytes)
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn check_config(args: &Args) -> Result<(), Failure> {
    let settings = SettingsReport::read(args)?;
    print_warnings(&settings.warnings());
    settings.check()?;
    let verdict = if settings.warnings().is_empty() {
        "the settings are right"
    } else {
        "a node would start, but see the warnings"
    };
    Ok(writeln!(io::stdout(), "{verdict}")?)
}

/// Also prints settings that cannot work, because their sources help to find the mistake.
fn settings(args: &Args) -> Result<(), Failure> {
    let settings = SettingsReport::read(args)?;
    write!(io::stdout(), "{settings}")?;
    print_warnings(&settings.warnings());
    Ok(settings.check()?)
}

fn print_warnings(warnings: &[String]) {
    for warning in warnings {
        // If this fails, there is no other place for the warning.
        let _ = writeln!(io::stderr(), "flotilla: warning: {warning}");
    }
}

fn run(args: &Args) -> Result<(), Failure> {
    let settings = SettingsReport::read(args)?;
    // A warning may name the cause of the error, and no log will start.
    settings.check().inspect_err(|_| print_warnings(&settings.warnings()))?;
    let config = settings.into_config();
    telemetry::start_log(&config.base.log)?;
    limits::raise_open_files();
    schedule(config.base.node.scheduling);
    let threads = config.base.node.threads();
    let mut runtime = Builder::new_multi_thread();
    runtime.worker_threads(threads).thread_name("clients").enable_all();
    // A single thread runs its tasks in the order in which they became ready: first it reads for
    // many connections, then it answers many. The code and data of each step are then more often
    // in the CPU's caches. With several threads, this setting would make them wake one another for
    // each new task.
    #[cfg(tokio_unstable)]
    if threads == 1 {
        runtime.disable_lifo_slot();
    }
    runtime.build()?.block_on(serve(config, args))
}

async fn serve(config: FullConfig, args: &Args) -> Result<(), Failure> {
    let mut signals = Signals::new()?.with_reload(args)?;
    let node = tokio::select! {
        started = Node::start_full(config, |_io| {}) => started?,
        () = signals.received() => return Ok(()),
    };
    Ok(node.run_until(signals).await?)
}

/// Writes the error and its causes to standard error, because there may be no log yet.
fn report(failure: &dyn Error) {
    let mut text = failure.to_string();
    for cause in std::iter::successors(failure.source(), |&cause| cause.source()) {
        text.push_str(&format!(": {cause}"));
    }
    // If this fails, there is no other place to report the error.
    let _ = writeln!(io::stderr(), "flotilla: {text}");
}
