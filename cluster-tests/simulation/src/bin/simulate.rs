//! Runs one simulation in its own process, so that the seed reproduces it.

#![expect(clippy::print_stdout, reason = "the report")]

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{ArgGroup, Parser, ValueEnum};
use simulation::{
    Ailment, At, FaultKind, Forming, GatewayBug, Lag, ParcelBug, PlantedBug, Report, Run, Scenario,
    UserFault, choose_stall_grace, restart_all, serve_clients, serve_subscribers, serve_users,
    sicken, slow_down,
};

/// Simulates a cluster with faults, and prints the result as one line of JSON.
#[derive(Debug, Parser)]
#[command(name = "simulate", group = ArgGroup::new("gateway").args(["workers", "users"]))]
struct Arguments {
    #[arg(long)]
    seed: u64,
    /// How long new faults are injected, in simulated time.
    #[arg(long, default_value_t = 45)]
    trouble_seconds: u64,
    /// Simulates only cluster formation, without clients and with its own set of faults.
    #[arg(long, conflicts_with_all = ["trouble_seconds", "history"])]
    forming: bool,
    /// Simulates only a rolling restart of all machines, without clients.
    #[arg(long, conflicts_with_all = ["trouble_seconds", "history", "forming", "bug"])]
    restarts: bool,
    /// Simulates the gateway with workers, through a deployment, a restart and two outages.
    #[arg(long, conflicts_with_all = ["trouble_seconds", "history", "forming", "restarts", "bug"])]
    workers: bool,
    /// Injects only one fault: a node is cut off while its worker moves away.
    #[arg(long, requires = "workers")]
    cut_move: bool,
    /// Simulates one long fault that kills no machine, and checks which nodes let their clients go.
    #[arg(long, conflicts_with_all = ["trouble_seconds", "history", "forming", "restarts", "workers", "bug"])]
    sick: Option<Ailment>,
    /// Simulates direct packets to or from one slow machine.
    #[arg(long, conflicts_with_all = ["trouble_seconds", "history", "forming", "restarts", "workers", "sick", "bug"])]
    lag: Option<Lag>,
    /// Simulates workers that share a list of users, through two faults of nodes or workers.
    #[arg(long, conflicts_with_all = ["trouble_seconds", "history", "forming", "restarts", "workers", "sick", "lag", "scenario", "bug"])]
    users: bool,
    /// Injects only this fault.
    #[arg(long, requires = "users")]
    user_fault: Option<UserFault>,
    /// Simulates calls in slices and the end of all connections at once, through three faults.
    #[arg(long, conflicts_with_all = ["trouble_seconds", "history", "forming", "restarts", "workers", "sick", "lag", "users", "scenario", "bug"])]
    slices: bool,
    /// The links, and what happens on them.
    #[arg(long, value_enum, default_value_t, conflicts_with_all = ["forming", "restarts", "workers"])]
    scenario: Scenario,
    /// A deliberate bug to enable in the nodes.
    #[arg(long)]
    bug: Option<Bug>,
    /// The same for parcels.
    #[arg(long)]
    parcel_bug: Option<BugOfParcels>,
    /// The same for the gateway.
    #[arg(long, requires = "gateway")]
    gateway_bug: Option<GatewayBug>,
    /// Injects only faults of this kind.
    #[arg(long, value_name = "KIND")]
    only: Option<FaultKind>,
    /// Writes the history to this file, one event per line.
    #[arg(long, value_name = "FILE")]
    history: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Bug {
    NoDedup,
    NoFence,
    DeliveryBeforeCommit,
    ReplaySkipsFirst,
    ReplayRepeatsLast,
    OldConnectionStays,
    PledgeReadLate,
    ConfirmationBeforeSync,
}

impl From<Bug> for PlantedBug {
    fn from(bug: Bug) -> Self {
        match bug {
            Bug::NoDedup => Self::NoDedup,
            Bug::NoFence => Self::NoFence,
            Bug::DeliveryBeforeCommit => Self::DeliveryBeforeCommit,
            Bug::ReplaySkipsFirst => Self::ReplaySkipsFirst,
            Bug::ReplayRepeatsLast => Self::ReplayRepeatsLast,
            Bug::OldConnectionStays => Self::OldConnectionStays,
            Bug::PledgeReadLate => Self::PledgeReadLate,
            Bug::ConfirmationBeforeSync => Self::ConfirmationBeforeSync,
        }
    }
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum BugOfParcels {
    FirstRoomOnly,
    NoKeeper,
    LossIgnored,
}

impl From<BugOfParcels> for ParcelBug {
    fn from(bug: BugOfParcels) -> Self {
        match bug {
            BugOfParcels::FirstRoomOnly => Self::FirstRoomOnly,
            BugOfParcels::NoKeeper => Self::NoKeeper,
            BugOfParcels::LossIgnored => Self::LossIgnored,
        }
    }
}

fn main() -> io::Result<()> {
    let arguments = Arguments::parse();
    let (seed, bug) = (arguments.seed, arguments.bug.map(PlantedBug::from));
    if arguments.slices {
        println!("{}", serde_json::to_string(&serve_subscribers(seed))?);
        return Ok(());
    }
    if arguments.users {
        let served = serve_users(seed, arguments.user_fault, arguments.gateway_bug);
        println!("{}", serde_json::to_string(&served)?);
        return Ok(());
    }
    if arguments.forming {
        println!("{}", serde_json::to_string(&Forming { seed, bug }.execute())?);
        return Ok(());
    }
    if arguments.restarts {
        println!("{}", serde_json::to_string(&restart_all(seed))?);
        return Ok(());
    }
    if let Some(ailment) = arguments.sick {
        println!("{}", serde_json::to_string(&sicken(ailment, seed))?);
        return Ok(());
    }
    if let Some(lag) = arguments.lag {
        println!("{}", serde_json::to_string(&slow_down(lag, seed))?);
        return Ok(());
    }
    // The simulations above have scripts that wait for one lease.
    choose_stall_grace(seed);
    if arguments.workers {
        let served = serve_clients(seed, arguments.cut_move, arguments.gateway_bug);
        println!("{}", serde_json::to_string(&served)?);
        return Ok(());
    }
    let trouble = Duration::from_secs(arguments.trouble_seconds);
    let parcel_bug = arguments.parcel_bug.map(ParcelBug::from);
    let run =
        Run { seed, scenario: arguments.scenario, trouble, bug, parcel_bug, only: arguments.only };
    let outcome = run.execute();
    if let Some(path) = &arguments.history {
        write_history(path, &outcome.history.events())?;
    }
    println!("{}", serde_json::to_string(&Report::new(seed, outcome))?);
    Ok(())
}

fn write_history(path: &Path, events: &[At]) -> io::Result<()> {
    let mut file = BufWriter::new(File::create(path)?);
    for At { ms, event } in events {
        writeln!(file, "{ms} {event:?}")?;
    }
    file.flush()
}
