//! Simulates the gateway: routers, agents and their channels, with two workers and nine clients.
//!
//! 1. A worker is deployed, and a node restarts. No client may notice more than the manual says.
//! 2. A machine is cut off twice, for a time from a sixth to twice the lease, and sometimes in the
//!    middle of such an operation.
//! 3. The link of a worker breaks, while its node is cut off for a moment.
//! 4. In some runs, the quorum is lost for longer than replies wait for it.
//! 5. A worker reports a gap, and all clients leave. Each ask must end, and nothing may remain of the sockets.
//!
//! The seed chooses the machines, the times, the [`Setup`], and the frames of the workers.
//! [`user_faults`] and [`slices`] run the same nodes and workers with other clients and faults.

mod application;
mod journal;
mod kept_calls;
mod late_calls;
mod process;
mod room_jobs;
mod slices;
mod subscribers;
mod talker;
mod user_faults;
mod user_list;
mod users;
mod visitor;
mod worker;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use flotilla::config::ClusterConfig;
use flotilla::internals::gateway::GatewayBug;
use flotilla::internals::raft::MemoryDisk;
use flotilla::internals::random::{self, Sequence};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use turmoil::Sim;

use super::faults::simulated_network;
use super::machine::{Machine, name, stall_grace};
use application::{Job, LoginFault};
use journal::{Journal, Stage};
use room_jobs::RoomJobs;
pub use slices::serve_subscribers;
use subscribers::Subscribers;
pub use user_faults::{EXCUSED_END, UserFault, serve_users};
use user_list::UserList;
use users::Users;

const MACHINES: usize = 3;
const WORKERS: [&str; 2] = ["w0", "w1"];
const WORKER_PORT: u16 = 7001;
const TICK: Duration = Duration::from_millis(4);

/// How long the cluster may take to serve all clients, and to answer their last events.
const PATIENCE: Duration = Duration::from_secs(20);

/// The result of a run with workers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Served {
    pub outages_ms: Vec<u64>,
    pub acks: usize,
    /// How many links of workers have handled events.
    pub links: usize,
    /// The frames of the workers, by kind.
    pub sent: BTreeMap<String, usize>,
    /// The frames for the workers, by kind.
    pub received: BTreeMap<String, usize>,
    /// How often each situation came up in a run with users or slices.
    pub coverage: BTreeMap<String, usize>,
    pub violations: Vec<String>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum ClientKind {
    #[default]
    TalkersAndVisitors,
    Users,
    Subscribers,
}

/// What all hosts of a run share.
#[derive(Default)]
struct Setup {
    has_bug: bool,
    clients: ClientKind,
    has_placement: bool,
    is_seamless: bool,
    /// Otherwise the workers find no node to move to, and hand over when their node stops.
    workers_move: bool,
    /// Each worker prefers the machine at which it begins.
    workers_return: bool,
    /// Both workers begin at the first machine, and stay there while this is set.
    postpones_move: AtomicBool,
    /// Talkers send fast, so that events are under way at each step of a handover.
    is_busy: AtomicBool,
    skips_middlewares: bool,
    loses_quorum: bool,
    journal: Journal,
    deployments: [Notify; WORKERS.len()],
    node_stops: [Notify; MACHINES],
    clients_leave: CancellationToken,
    /// Makes a worker stand still for a moment.
    stalls: [Notify; WORKERS.len()],
    /// Makes a worker lose its link.
    broken_links: [Notify; WORKERS.len()],
    login_faults: Mutex<[Option<LoginFault>; WORKERS.len()]>,
    users: Mutex<Users>,
    user_list: Mutex<UserList>,
    subscribers: Mutex<Subscribers>,
    jobs: Mutex<[Option<Job>; WORKERS.len()]>,
    room_jobs: RoomJobs,
}

impl Setup {
    fn users(&self) -> MutexGuard<'_, Users> {
        lock(&self.users)
    }

    fn subscribers(&self) -> MutexGuard<'_, Subscribers> {
        lock(&self.subscribers)
    }

    fn user_list(&self) -> MutexGuard<'_, UserList> {
        lock(&self.user_list)
    }
}

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().expect("nothing panics while it holds a lock")
}

fn now_ms() -> u64 {
    turmoil::sim_elapsed().expect("a host calls this").as_millis() as u64
}

/// Runs one seed. With `cuts_move`, the only fault cuts off a node whose worker is just leaving it.
pub fn serve_clients(seed: u64, cuts_move: bool, bug: Option<GatewayBug>) -> Served {
    let _seeded = random::seed_thread(seed);
    GatewayBug::plant(bug);
    let mut draw = Sequence::new(seed);
    let setup = Arc::new(Setup {
        has_bug: bug.is_some(),
        has_placement: seed.is_multiple_of(3),
        is_seamless: !seed.is_multiple_of(4),
        workers_move: !seed.is_multiple_of(7) || cuts_move,
        workers_return: seed.is_multiple_of(5) && !cuts_move,
        postpones_move: cuts_move.into(),
        loses_quorum: seed % 3 == 1,
        skips_middlewares: draw.below(2) == 0,
        ..Setup::default()
    });
    simulate(seed, draw, &setup, if cuts_move { Trial::cut_move } else { Trial::run })
}

/// Starts the nodes and the workers, and runs `script`.
fn simulate<'a>(
    seed: u64,
    mut draw: Sequence,
    setup: &'a Arc<Setup>,
    script: impl FnOnce(&mut Trial<'a>) -> Result<(), String>,
) -> Served {
    let mut sim = simulated_network(seed, TICK);
    let disk = || MemoryDisk::slow(Duration::from_millis(3));
    let machines = std::array::from_fn(|number| Machine::idle(number, MACHINES, MACHINES, disk()));
    for machine in machines.clone() {
        let setup = setup.clone();
        sim.host(name(machine.number), move || process::run(setup.clone(), machine.clone()));
    }
    let are_apart = draw.below(2) == 1 && !setup.postpones_move.load(Ordering::Relaxed);
    for (worker, first_machine) in [0, usize::from(are_apart)].into_iter().enumerate() {
        let setup = setup.clone();
        sim.host(WORKERS[worker], move || worker::run(setup.clone(), worker, first_machine));
    }
    let mut trial = Trial { sim, draw, machines, setup, outages_ms: Vec::new() };
    if let Err(stalled) = script(&mut trial) {
        setup.journal.violate(stalled);
    }
    Served { outages_ms: trial.outages_ms, ..setup.journal.result() }
}

struct Trial<'a> {
    sim: Sim<'static>,
    draw: Sequence,
    machines: [Arc<Machine>; MACHINES],
    setup: &'a Setup,
    outages_ms: Vec<u64>,
}

impl Trial<'_> {
    fn run(&mut self) -> Result<(), String> {
        let journal = &self.setup.journal;
        self.serve_all()?;
        self.setup.node_stops[0].notify_one();
        self.restart(0)?;
        self.serve_all()?;
        self.await_asks()?;
        let released = journal.received("released");
        self.setup.is_busy.store(true, Ordering::Relaxed);
        self.wait(120)?;
        self.deploy();
        self.wait(40)?;
        self.setup.is_busy.store(false, Ordering::Relaxed);
        self.wait_until("a handover", || journal.received("released") > released)?;
        self.serve_all()?;

        journal.enter(Stage::Faults);
        let victim = self.draw.below(MACHINES as u64) as usize;
        for _ in 0..2 {
            self.cut_off(victim)?;
            self.serve_all()?;
        }
        // This link breaks while its node works.
        self.setup.broken_links[victim % WORKERS.len()].notify_one();
        self.wait(600)?;
        self.serve_all()?;
        self.break_link()?;
        self.serve_all()?;
        if self.setup.loses_quorum {
            self.lose_quorum()?;
            self.serve_all()?;
        }
        self.check_talkers()
    }

    /// The node commits the worker's last calls only when the worker has its next link.
    fn break_link(&mut self) -> Result<(), String> {
        let worker = self.draw.below(WORKERS.len() as u64) as usize;
        let node = self.setup.user_list().machines[worker];
        let others = || (0..MACHINES).filter(|other| *other != node).map(name);
        others().for_each(|other| self.sim.hold(name(node), other));
        let [before_ms, after_ms] = [700, 500].map(|most| self.draw.below(most));
        self.wait(before_ms)?;
        self.setup.broken_links[worker].notify_one();
        self.wait(after_ms)?;
        others().for_each(|other| self.sim.release(name(node), other));
        self.wait(600)
    }

    fn lose_quorum(&mut self) -> Result<(), String> {
        let pairs = || (0..MACHINES).map(|one| (name(one), name((one + 1) % MACHINES)));
        pairs().for_each(|(one, other)| self.sim.hold(one, other));
        let outage_ms = 10_000 + self.draw.below(2000);
        self.wait(outage_ms)?;
        pairs().for_each(|(one, other)| self.sim.release(one, other));
        self.wait(1000)
    }

    fn cut_move(&mut self) -> Result<(), String> {
        self.serve_all()?;
        self.setup.journal.enter(Stage::Faults);
        self.setup.postpones_move.store(false, Ordering::Relaxed);
        self.await_frame("move")?;
        self.setup.is_busy.store(true, Ordering::Relaxed);
        self.await_frame("moved")?;
        self.setup.is_busy.store(false, Ordering::Relaxed);
        // The next agent gets the worker, but the old node's router does not learn that.
        (1..MACHINES).for_each(|other| self.sim.partition_oneway(name(other), name(0)));
        self.wait(100)?;
        (1..MACHINES).for_each(|other| self.sim.partition(name(0), name(other)));
        self.wait((2 * ClusterConfig::default().lease + stall_grace()).as_millis() as u64)?;
        (1..MACHINES).for_each(|other| self.sim.repair(name(0), name(other)));
        self.wait(1000)?;
        self.serve_all()?;
        self.check_talkers()
    }

    fn check_talkers(&mut self) -> Result<(), String> {
        let journal = &self.setup.journal;
        journal.enter(Stage::Quiet);
        self.wait_until("the last acks", || journal.has_all_acks())?;
        self.wait(1000)?;
        journal.check_talkers(self.setup.has_placement);
        let open = journal.open_connections();
        lock(&self.setup.jobs)[0] = Some(Job::Gap);
        self.wait_until("new sockets after a gap", || {
            journal.open_connections().is_disjoint(&open)
        })?;
        self.let_clients_leave()
    }

    fn let_clients_leave(&mut self) -> Result<(), String> {
        let journal = &self.setup.journal;
        journal.enter(Stage::Empty);
        self.setup.clients_leave.cancel();
        self.wait(500)?;
        self.await_asks()?;
        self.wait_until("the end of all sockets", || journal.leftovers().is_empty())
            .map_err(|error| format!("{error}: {:?}", journal.leftovers()))
    }

    /// Waits until each talker has got a further ack, and then for a random time.
    fn serve_all(&mut self) -> Result<(), String> {
        let journal = &self.setup.journal;
        let acks = journal.acks();
        self.wait_until("all clients to be served", || journal.has_each_more_acks(&acks))?;
        let ms = 300 + self.draw.below(600);
        self.wait(ms)
    }

    fn await_asks(&mut self) -> Result<(), String> {
        let journal = &self.setup.journal;
        let last = journal.last_ask();
        self.wait_until("the end of an ask", || journal.open_ask(last).is_none())
            .map_err(|error| format!("{error}: {:?}", journal.open_ask(last)))
    }

    /// Returns in the tick in which a worker gets a frame of this kind.
    fn await_frame(&mut self, kind: &str) -> Result<(), String> {
        let journal = &self.setup.journal;
        let before = journal.received(kind);
        self.poll_until(TICK.as_millis() as u64, kind, || journal.received(kind) > before)
    }

    fn deploy(&mut self) {
        self.setup.deployments[self.draw.below(WORKERS.len() as u64) as usize].notify_one();
    }

    /// Starts a new process once the machine's node has stopped.
    fn restart(&mut self, number: usize) -> Result<(), String> {
        let machine = self.machines[number].clone();
        self.wait_until("a node to stop", || machine.raft().is_none())?;
        self.sim.crash(name(number));
        machine.disk().crash();
        self.sim.bounce(name(number));
        Ok(())
    }

    fn cut_off(&mut self, victim: usize) -> Result<(), String> {
        let lease_ms = (ClusterConfig::default().lease + stall_grace()).as_millis() as u64;
        let mut others: Vec<String> =
            (0..MACHINES).filter(|other| *other != victim).map(name).collect();
        // A process that pauses is silent towards its workers, too.
        if self.draw.below(2) == 0 {
            others.extend(WORKERS.map(str::to_owned));
        }
        let mut stopped = None;
        match self.draw.below(5) {
            0 => self.deploy(),
            1 => stopped = Some(self.draw.below(MACHINES as u64) as usize),
            _ => {}
        }
        stopped.inspect(|machine| self.setup.node_stops[*machine].notify_one());
        let head_start_ms = self.draw.below(150);
        self.wait(head_start_ms)?;
        // Half of all outages end close to the lease, where most can go wrong.
        let outage_ms = match self.draw.below(2) {
            0 => lease_ms * 3 / 4 + self.draw.below(lease_ms * 3 / 4),
            _ => lease_ms / 6 + self.draw.below(lease_ms * 11 / 6),
        };
        self.outages_ms.push(outage_ms);
        others.iter().for_each(|other| self.sim.hold(name(victim), &**other));
        self.wait(outage_ms)?;
        others.iter().for_each(|other| self.sim.release(name(victim), &**other));
        stopped.map_or(Ok(()), |machine| self.restart(machine))?;
        self.wait(lease_ms)
    }

    /// With a planted bug, this fails at the first violation.
    fn wait(&mut self, ms: u64) -> Result<(), String> {
        for _ in 0..ms / TICK.as_millis() as u64 {
            self.sim.step().map_err(|error| error.to_string())?;
            if self.setup.has_bug && self.setup.journal.has_violations() {
                return Err(format!("stopped after {:?}", self.sim.elapsed()));
            }
        }
        Ok(())
    }

    fn wait_until(&mut self, what: &str, holds: impl Fn() -> bool) -> Result<(), String> {
        self.poll_until(100, what, holds)
    }

    fn poll_until(&mut self, ms: u64, what: &str, holds: impl Fn() -> bool) -> Result<(), String> {
        let deadline = self.sim.elapsed() + PATIENCE;
        while !holds() {
            if self.sim.elapsed() > deadline {
                return Err(format!("waited in vain for {what}"));
            }
            self.wait(ms)?;
        }
        Ok(())
    }
}
