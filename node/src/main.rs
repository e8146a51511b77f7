//! Reads the settings, and runs the node until it ends.

mod commands;
mod push_command;

use std::error::Error;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _, Subcommand};
use flotilla::config::{Args, AskedNode, Command, ConfigError, FullConfig};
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
}

fn main() -> ExitCode {
    let matches = ProgramCommand::augment_subcommands(Args::command()).get_matches();
    let result = if matches.subcommand_name().is_some_and(ProgramCommand::has_subcommand) {
        ProgramCommand::from_arg_matches(&matches).map(run_command)
    } else {
        Args::from_arg_matches(&matches).map(|args| run_args(&args))
    };
    match result.unwrap_or_else(|usage| usage.exit()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            report(&*failure);
            ExitCode::from(if failure.is::<ConfigError>() { 2 } else { 1 })
        }
    }
}

fn run_command(command: ProgramCommand) -> Result<(), Failure> {
    match command {
        ProgramCommand::Leave { node } => commands::leave(&node),
        ProgramCommand::Push(call) => push_command::push(call),
        ProgramCommand::Key => push_command::key(),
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
    FullConfig::load(args)?;
    Ok(writeln!(io::stdout(), "the settings are right")?)
}

fn run(args: &Args) -> Result<(), Failure> {
    let config = FullConfig::load(args)?;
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
    runtime.build()?.block_on(serve(config))
}

async fn serve(config: FullConfig) -> Result<(), Failure> {
    let mut signals = Signals::new()?;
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
