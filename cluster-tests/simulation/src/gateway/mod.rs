//! Simulates the gateway: routers, agents and their channels, with two workers and six clients.
//!
//! One machine is cut off twice, for a time from a sixth to twice the lease. The seed chooses the
//! machine, the times, where the workers are, and whether there is placement. Clients check each
//! ack against the emit that belongs to it.

mod journal;
mod talker;
mod worker;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use flotilla::apps::gateway::{Placement, simulated};
use flotilla::net::BoxedIo;
use flotilla::raft::MemoryDisk;
use flotilla::raft::config::ClusterConfig;
use flotilla::random::{self, Sequence};
use flotilla::server::{Io, SessionConfig, Settings};
use serde::{Deserialize, Serialize};
use tokio_util::task::TaskTracker;
use turmoil::Sim;
use turmoil::net::TcpListener;

use super::faults::simulated_network;
use super::machine::{Machine, name};
use journal::Journal;

const MACHINES: usize = 3;
const WORKERS: [&str; 2] = ["w0", "w1"];
const WORKER_PORT: u16 = 7001;
const TICK: Duration = Duration::from_millis(4);

/// How long the cluster may take to serve all clients, and to answer their last events.
const PATIENCE: Duration = Duration::from_secs(40);

/// The result of a run with workers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Served {
    pub outages_ms: Vec<u64>,
    pub acks: usize,
    /// How many links of workers have handled events.
    pub links: usize,
    pub violations: Vec<String>,
}

/// Runs one seed.
pub fn serve_clients(seed: u64) -> Served {
    let _seeded = random::seed_thread(seed);
    let (mut draw, journal) = (Sequence::new(seed), Journal::default());
    let has_placement = seed.is_multiple_of(3);
    let mut sim = simulated_network(seed, TICK);
    for number in 0..MACHINES {
        let disk = MemoryDisk::slow(Duration::from_millis(3));
        let (machine, journal) = (Machine::idle(number, MACHINES, MACHINES, disk), journal.clone());
        machine.skip_released_version();
        let placement = has_placement.then_some(Placement::Single);
        sim.host(name(number), move || run(machine.clone(), placement.clone(), journal.clone()));
    }
    for (host, first_machine) in WORKERS.into_iter().zip([0, draw.below(2) as usize]) {
        sim.host(host, move || worker::run(host, first_machine));
    }
    let mut served = Served::default();
    let stalled = make_trouble(&mut sim, &mut draw, &journal, &mut served.outages_ms).err();
    journal.check(has_placement, &mut served);
    served.violations.extend(stalled);
    served
}

fn make_trouble(
    sim: &mut Sim<'_>,
    draw: &mut Sequence,
    journal: &Journal,
    outages_ms: &mut Vec<u64>,
) -> Result<(), String> {
    let lease_ms = ClusterConfig::default().lease.as_millis() as u64;
    let victim = [0, 0, 1, 2][draw.below(4) as usize];
    let mut others: Vec<String> =
        (0..MACHINES).filter(|other| *other != victim).map(name).collect();
    // A process that pauses is silent towards its workers, too.
    if draw.below(2) == 0 {
        others.extend(WORKERS.map(str::to_owned));
    }
    for _ in 0..2 {
        let acks = journal.acks();
        wait_until(sim, "all clients to be served", || journal.has_each_more_acks(&acks))?;
        wait(sim, draw.below(1000))?;
        // Half of all outages end close to the lease, where most can go wrong.
        let outage_ms = match draw.below(2) {
            0 => lease_ms * 3 / 4 + draw.below(lease_ms * 3 / 4),
            _ => lease_ms / 6 + draw.below(lease_ms * 11 / 6),
        };
        outages_ms.push(outage_ms);
        others.iter().for_each(|other| sim.hold(name(victim), &**other));
        wait(sim, outage_ms)?;
        others.iter().for_each(|other| sim.release(name(victim), &**other));
        wait(sim, lease_ms)?;
    }
    let acks = journal.acks();
    wait_until(sim, "all clients to be served", || journal.has_each_more_acks(&acks))?;
    journal.stop_talking();
    wait_until(sim, "the last acks", || journal.has_all_acks())?;
    wait(sim, 1000)
}

fn wait(sim: &mut Sim<'_>, ms: u64) -> Result<(), String> {
    (0..ms / TICK.as_millis() as u64)
        .try_for_each(|_| sim.step().map(drop).map_err(|error| error.to_string()))
}

fn wait_until(sim: &mut Sim<'_>, what: &str, holds: impl Fn() -> bool) -> Result<(), String> {
    let deadline = sim.elapsed() + PATIENCE;
    while !holds() {
        if sim.elapsed() > deadline {
            return Err(format!("waited in vain for {what}"));
        }
        wait(sim, 100)?;
    }
    Ok(())
}

async fn run(
    machine: Arc<Machine>,
    placement: Option<Placement>,
    journal: Journal,
) -> turmoil::Result {
    let tasks = TaskTracker::new();
    let backbone = machine.start(&tasks).await?;
    let settings = Settings {
        connect_timeout: PATIENCE,
        delivery: HashMap::new(),
        cleanup_empty_child_namespaces: false,
        recovery: HashMap::new(),
        session: SessionConfig::default(),
        allow_eio3: false,
        event_rate: None,
    };
    let io = Io::new(backbone.cluster.clone(), settings);
    let serve_worker = simulated::start(&io, ClusterConfig::default().lease, placement);
    for place in 0..2 {
        tasks.spawn(talker::run(io.clone(), machine.number * 2 + place, journal.clone()));
    }
    let listener = TcpListener::bind(("0.0.0.0", WORKER_PORT)).await?;
    loop {
        serve_worker(BoxedIo::new(listener.accept().await?.0));
    }
}
