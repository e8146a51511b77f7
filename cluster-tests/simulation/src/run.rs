//! One run of the simulation, from a seed.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use clap::ValueEnum;
use flotilla::internals::raft::{MemoryDisk, ParcelBug, ParcelSettings, PlantedBug};
use flotilla::internals::random::{self, Sequence};
use serde::{Deserialize, Serialize};
use turmoil::Sim;

use super::checks::{self, Violation};
use super::faults::{
    Episode, Fault, FaultKind, LONG_CALM_MS, MAX_LATENCY, Network, simulated_network,
};
use super::history::{Answer, Event, History};
use super::machine::{self, FIRST_LARGE_SEED, Machine, name, stall_grace};
use super::observer::Observer;
use super::single_task::SingleTask;
use super::traffic::Town;
use super::uplinks::Uplinks;

/// How long a fault waits for a machine's next parcel.
const PARCEL_WAIT_MS: u64 = 2_000;

/// How long a power cut waits for a machine that delays a sync.
const DELAYED_SYNC_WAIT_MS: u64 = 500;

/// How long a cluster may take to form.
const FORMING_MS: u64 = 20_000;

/// A message arrives at the next tick or later.
const TICK_MS: u64 = 2;

/// The sync time of a disk that replaces a lost one.
const SYNC_TIME: Duration = Duration::from_millis(3);

/// The two final phases: clients send their last packets, then only receive the packets in flight.
/// A proposal can stay in flight for several of its timeouts.
const LAST_WORDS_MS: u64 = 2_000;
const LISTENING_MS: u64 = 8_000;

/// The rate of a slow link. Links and packets are a tenth of real ones, which saves CPU time.
const SLOW_BYTES_PER_SECOND: u32 = 1_000_000;

/// The size of a large packet is between these. On five machines, it takes 5 to 15 s.
const LARGE_BYTES: (u64, u64) = (1_000_000, 3_000_000);

/// The links of a run, and what happens on them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Scenario {
    /// Faults on a fast network.
    #[default]
    Faults,
    /// Faults on limited links with a round trip of up to 200 ms.
    SlowFaults,
    /// Large packets on such links, and no fault.
    LargePackets,
}

/// What to simulate.
#[derive(Clone, Copy, Debug)]
pub struct Run {
    pub seed: u64,
    pub scenario: Scenario,
    /// How long new faults are injected.
    pub trouble: Duration,
    pub bug: Option<PlantedBug>,
    pub parcel_bug: Option<ParcelBug>,
    /// The kind of all faults. Otherwise the seed chooses them.
    pub only: Option<FaultKind>,
}

/// The result of a run.
#[derive(Debug)]
pub struct Outcome {
    pub history: History,
    pub violations: Vec<Violation>,
    pub coverage: Coverage,
}

/// Counts the faults and checks that a run exercised.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Coverage {
    /// How often each class of faults came up.
    pub faults: BTreeMap<FaultKind, usize>,
    /// States of two replicas that were compared at the same index.
    pub states_compared: usize,
    /// Unsynced writes that were lost in crashes.
    pub writes_lost: usize,
    /// Crashes of a spare follower or a learner while it delayed a sync.
    pub delayed_syncs_lost: usize,
    /// Checks of a node that had been isolated for longer than a lease.
    pub fences_checked: usize,
    /// Checks that a dead node's sockets were gone.
    pub deaths_checked: usize,
    /// Dead leaders whose sockets needed the further time that slow links allow.
    pub slow_successions: usize,
    /// Tickets in the log.
    pub tickets: u64,
    /// Faults that hit a sender or its keepers just after a parcel.
    pub parcels_hit: usize,
    pub large_packets: usize,
    /// How often the single task has moved.
    pub task_moves: usize,
}

impl Coverage {
    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Self) {
        for (kind, times) in &other.faults {
            *self.faults.entry(*kind).or_default() += times;
        }
        self.states_compared += other.states_compared;
        self.writes_lost += other.writes_lost;
        self.delayed_syncs_lost += other.delayed_syncs_lost;
        self.fences_checked += other.fences_checked;
        self.deaths_checked += other.deaths_checked;
        self.slow_successions += other.slow_successions;
        self.tickets += other.tickets;
        self.parcels_hit += other.parcels_hit;
        self.large_packets += other.large_packets;
        self.task_moves += other.task_moves;
    }
}

impl Run {
    pub fn execute(self) -> Outcome {
        let _seeded = random::seed_thread(self.seed);
        let mut world = World::new(self);
        if let Err(error) = world.live(self) {
            world.observer.violate(Violation::Failed(error));
        }
        world.close()
    }

    /// The number of machines, and of those that vote. Parcels need five machines.
    fn size(self) -> (usize, usize) {
        match self.seed % 6 {
            0 | 3 => (3, 3),
            2 => (5, 5),
            _ => (5, 3),
        }
    }

    /// What a message takes at least.
    fn delay(self) -> Duration {
        Duration::from_millis([0, 100, 20, 100, 50][self.seed as usize % 5])
    }

    fn config(self, number: usize, count: usize, expected: usize) -> flotilla::config::FullConfig {
        let mut config = machine::config(number, count, expected);
        // A client sends one or two packets at once. 1,200 bytes need several.
        config.base.raft.parcel_bytes = if self.seed % 7 == 6 { 1_200 } else { 1 };
        config
    }

    fn parcel_settings(self) -> ParcelSettings {
        let mut settings = ParcelSettings::default();
        if self.seed.is_multiple_of(5) {
            settings.store_bytes = 64 << 10;
        }
        settings.bug = self.parcel_bug;
        settings
    }
}

struct World {
    sim: Sim<'static>,
    ms: u64,
    seed: u64,
    draw: Sequence,
    machines: Vec<Arc<Machine>>,
    network: Network,
    observer: Observer,
    history: History,
    town: Town,
    uplinks: Uplinks,
    /// What the scenario adds to each message.
    delay_ms: u64,
    coverage: Coverage,
    /// A long period without faults preceded the latest fault.
    was_settled: bool,
    lost_disk: bool,
    bug: Option<PlantedBug>,
}

/// Why a simulation cannot go on.
type Broken = String;

impl World {
    fn new(run: Run) -> Self {
        let (Run { seed, bug, .. }, (count, expected)) = (run, run.size());
        let mut draw = Sequence::new(seed);
        let mut sim = simulated_network(seed, Duration::from_millis(TICK_MS));
        let (history, town) = (History::default(), Town::default());
        let is_slow = run.scenario != Scenario::Faults;
        let uplinks =
            if is_slow { Uplinks::limited_to(SLOW_BYTES_PER_SECOND) } else { Uplinks::default() };
        // Half of the seeds have a small skew, because the time that a client may stay away is
        // certain only if the clocks agree.
        let max_skew_ms = if seed.is_multiple_of(2) { 20_000 } else { 2_000 };
        let single_task = (seed >= FIRST_LARGE_SEED).then(SingleTask::default);
        let machines: Vec<_> = (0..count)
            .map(|number| {
                // Many disks confirm a write immediately, like an operating system's page cache.
                let sync_time = Duration::from_millis(draw.below(9).saturating_sub(3));
                let disk = MemoryDisk::slow(sync_time).with_planted_bug(bug);
                Arc::new(Machine {
                    number,
                    count,
                    config: run.config(number, count, expected),
                    parcels: run.parcel_settings(),
                    disk: Mutex::new(disk),
                    skew_ms: draw.below(max_skew_ms),
                    history: history.clone(),
                    town: town.clone(),
                    uplinks: uplinks.clone(),
                    single_task: single_task.clone(),
                    firewall: Default::default(),
                    raft: Mutex::new(Weak::new()),
                })
            })
            .collect();
        for machine in &machines {
            let machine = machine.clone();
            sim.host(name(machine.number), move || machine.clone().run());
        }
        let mut network = Network::new(count);
        if is_slow {
            network.delay_all(&sim, run.delay());
        }
        Self {
            sim,
            ms: 0,
            seed,
            draw,
            machines,
            network,
            observer: Observer::new(count),
            history,
            town,
            uplinks,
            delay_ms: if is_slow { run.delay().as_millis() as u64 } else { 0 },
            coverage: Coverage::default(),
            was_settled: true,
            lost_disk: false,
            bug,
        }
    }

    fn live(&mut self, run: Run) -> Result<(), Broken> {
        self.form()?;
        self.pass(1_000)?;
        let until = self.ms + run.trouble.as_millis() as u64;
        match run.scenario {
            Scenario::Faults | Scenario::SlowFaults => self.inject_faults(until, run.only)?,
            Scenario::LargePackets => self.send_large_packets(until)?,
        }
        self.pass(LONG_CALM_MS)?;
        self.observer.check_available(self.ms, &self.machines);
        self.machines[0].single_task.iter().for_each(|task| task.check_running(self.ms));
        self.pass(LAST_WORDS_MS)?;
        self.town.hush();
        // The last packets of a node take two more parcels and proposals, each with up to 8 delays.
        // Nodes keep parcels longer by the stall grace.
        self.pass(LISTENING_MS + 16 * self.delay_ms + stall_grace().as_millis() as u64)?;
        self.await_same_index()?;
        let living = self.town.sockets_of(&self.history.living());
        let missing = self.town.travellers.missing();
        self.observer.check_rest(&self.machines, &living, &missing);
        Ok(())
    }

    fn inject_faults(&mut self, until: u64, only: Option<FaultKind>) -> Result<(), Broken> {
        // The seed selects the first fault, so that consecutive seeds cover every kind.
        let mut next_kind = Some(FaultKind::of(self.seed));
        while self.ms < until {
            let kind = next_kind.take().unwrap_or_else(|| FaultKind::of(self.draw.next()));
            let episode = Episode::draw(only.unwrap_or(kind), &mut self.draw, self.machines.len());
            self.suffer(episode)?;
        }
        Ok(())
    }

    /// Lets clients emit large packets, sometimes two at once. Each may cross the links once for
    /// each machine, and must cause no election, no loss of a lease, and no failed call.
    fn send_large_packets(&mut self, until: u64) -> Result<(), Broken> {
        let terms = |machines: &[Arc<Machine>]| -> Vec<_> {
            machines.iter().map(|machine| Some(machine.raft()?.stats().term)).collect()
        };
        let (start, first_terms) = (self.ms, terms(&self.machines));
        let mut disturbances = Vec::new();
        while self.ms < until {
            let (before, mut needed) = (self.uplinks.bytes(), 0);
            for _ in 0..1 + self.draw.below(2) {
                let bytes = LARGE_BYTES.0 + self.draw.below(LARGE_BYTES.1 - LARGE_BYTES.0);
                self.town.enlarge_next_packet(bytes as usize);
                self.coverage.large_packets += 1;
                needed += bytes * self.machines.len() as u64;
                self.pass(500)?;
            }
            self.pass(2_000 + needed * 1_000 / u64::from(SLOW_BYTES_PER_SECOND))?;
            // The rest is for the small packets.
            let sent = self.uplinks.bytes() - before;
            if sent > needed + needed / 8 {
                disturbances.push(format!("{sent} bytes for {needed} until {} ms", self.ms));
            }
        }
        if terms(&self.machines) != first_terms {
            disturbances.push("an election".to_owned());
        }
        let events = self.history.events();
        let failures = events.iter().filter(|at| match at.event {
            Event::Emitted { answer, .. } | Event::Altered { answer, .. } => {
                answer != Answer::Agreed
            }
            Event::Fenced { .. } | Event::Closed { .. } => true,
            _ => false,
        });
        disturbances.extend(failures.filter(|at| at.ms > start).map(|at| format!("{at:?}")));
        for what in disturbances {
            self.observer.violate(Violation::Disturbed { what });
        }
        Ok(())
    }

    /// Waits up to a second until all machines have applied the same entries. The leader proposes
    /// changes even without clients, for example when a recovery window expires.
    fn await_same_index(&mut self) -> Result<(), Broken> {
        for _ in 0..1_000 / TICK_MS {
            let rafts = self.machines.iter().filter_map(|machine| machine.raft());
            let indexes: Vec<u64> = rafts.map(|raft| raft.view().index()).collect();
            if indexes.iter().all(|index| *index == indexes[0]) {
                break;
            }
            self.pass(TICK_MS)?;
        }
        Ok(())
    }

    fn form(&mut self) -> Result<(), Broken> {
        while !self.machines.iter().all(|machine| machine.is_ready()) {
            if self.ms >= FORMING_MS {
                return Err("no cluster was formed".to_owned());
            }
            self.pass(1)?;
        }
        Ok(())
    }

    /// Runs one fault and the fault-free time after it.
    fn suffer(&mut self, Episode { mut fault, lasts_ms, calm_ms }: Episode) -> Result<(), Broken> {
        if fault.kind.means_leader() {
            fault.machine = self.leader().unwrap_or(fault.machine);
        }
        if fault.kind == FaultKind::PowerCut && fault.outward {
            fault.machine = self.await_delayed_sync(fault.machine)?;
        }
        let keepers = if fault.kind.waits_for_parcel() {
            self.await_parcel(fault.machine)?
        } else {
            Vec::new()
        };
        if fault.kind == FaultKind::KillKeeper {
            fault.machine = keepers.first().copied().unwrap_or(fault.machine);
        }
        *self.coverage.faults.entry(fault.kind).or_default() += 1;
        self.history.add_at(self.ms, Event::Fault(fault));
        self.observer.forget_dead();
        self.network.begin(&mut self.sim, fault);
        let victims = self.victims(fault, keepers);
        for victim in &victims {
            self.kill(*victim, fault.kind)?;
            let apart_ms = if fault.kind.waits_for_parcel() { 0 } else { self.draw.below(50) };
            self.pass(apart_ms)?;
        }
        let sync_time = match fault.kind {
            FaultKind::SlowDisk => Some(Duration::from_millis(50 + self.draw.below(450))),
            FaultKind::HungDisk => Some(Duration::MAX),
            _ => None,
        };
        let disk = self.machines[fault.machine].disk().clone();
        sync_time.inspect(|time| disk.set_sync_time(*time));
        self.pass(lasts_ms)?;
        sync_time.inspect(|_| disk.set_sync_time(SYNC_TIME));
        self.network.end(&mut self.sim, fault);
        for victim in victims {
            self.sim.bounce(name(victim));
            let apart_ms = self.draw.below(500);
            self.pass(apart_ms)?;
        }
        self.history.add_at(self.ms, Event::Healed(fault));
        self.pass(calm_ms)?;
        self.was_settled = calm_ms >= LONG_CALM_MS;
        if self.was_settled {
            self.observer.check_available(self.ms, &self.machines);
        }
        Ok(())
    }

    /// Waits until a machine has delayed a sync for a few ticks, so that an early confirmation could
    /// have reached the leader. Returns that machine, or `preferred` if there is none.
    fn await_delayed_sync(&mut self, preferred: usize) -> Result<usize, Broken> {
        let count = self.machines.len();
        let until = self.ms + DELAYED_SYNC_WAIT_MS;
        while self.ms < until {
            let mut candidates = (preferred..preferred + count).map(|machine| machine % count);
            let found = candidates.find(|it| self.machines[*it].disk().is_delaying_sync());
            self.pass(MAX_LATENCY.as_millis() as u64)?;
            if let Some(machine) = found.filter(|it| self.machines[*it].disk().is_delaying_sync()) {
                return Ok(machine);
            }
        }
        Ok(preferred)
    }

    /// Waits until the machine's next ticket is on its way, and returns the machines that keep the
    /// parcel.
    fn await_parcel(&mut self, sender: usize) -> Result<Vec<usize>, Broken> {
        let sender = self.machines[sender].clone();
        let stats = || sender.raft().map(|raft| raft.parcel_stats()).unwrap_or_default();
        let (before, until) = (stats().sent, self.ms + PARCEL_WAIT_MS);
        while stats().sent == before {
            if self.ms >= until {
                return Ok(Vec::new());
            }
            self.pass(TICK_MS)?;
        }
        let keepers = stats().keepers;
        let later_ms = self.draw.below(2 * MAX_LATENCY.as_millis() as u64);
        self.pass(later_ms)?;
        self.coverage.parcels_hit += 1;
        let keeps = |machine: &&Arc<Machine>| {
            machine.raft().is_some_and(|raft| keepers.contains(&raft.node_id()))
        };
        Ok(self.machines.iter().filter(keeps).map(|machine| machine.number).collect())
    }

    /// The machines whose processes the fault kills.
    fn victims(&self, Fault { kind, machine, .. }: Fault, keepers: Vec<usize>) -> Vec<usize> {
        let count = self.machines.len();
        match kind {
            FaultKind::Kill
            | FaultKind::KillLeader
            | FaultKind::PowerCut
            | FaultKind::DiskLoss
            | FaultKind::KillSender
            | FaultKind::KillKeeper => {
                vec![machine]
            }
            FaultKind::KillHolders => [machine].into_iter().chain(keepers).collect(),
            FaultKind::TwoAtOnce => vec![(machine + 1) % count],
            FaultKind::KillAll => (machine..machine + count).map(|m| m % count).collect(),
            FaultKind::Isolate
            | FaultKind::IsolateLeader
            | FaultKind::OneWay
            | FaultKind::Bridge
            | FaultKind::Hold
            | FaultKind::Loss
            | FaultKind::SlowDisk
            | FaultKind::HungDisk
            | FaultKind::Latency => Vec::new(),
        }
    }

    fn kill(&mut self, machine: usize, kind: FaultKind) -> Result<(), Broken> {
        let victim = self.machines[machine].clone();
        let is_only_fault =
            !matches!(kind, FaultKind::KillAll | FaultKind::TwoAtOnce | FaultKind::KillHolders);
        if let (true, Some(raft)) = (is_only_fault && self.was_settled, victim.raft()) {
            self.observer.note_death(self.ms, &raft, 2 * self.delay_ms);
        }
        let confirmed = self.confirmed_by(&victim);
        self.sim.crash(name(machine));
        self.coverage.delayed_syncs_lost += usize::from(victim.disk().is_delaying_sync());
        self.coverage.writes_lost += victim.disk().crash();
        let stored = victim.disk().last_index();
        if let Some(index) = confirmed.filter(|index| Some(*index) > stored) {
            self.observer.violate(Violation::ConfirmedUnsynced { machine, index });
            // openraft's leader would panic when the machine returns with a shorter log.
            return Err("a confirmed entry is lost".to_owned());
        }
        if kind == FaultKind::DiskLoss && !self.lost_disk {
            self.lost_disk = true;
            *victim.disk() = MemoryDisk::slow(SYNC_TIME).with_planted_bug(self.bug);
        }
        for client in self.history.living_on(machine) {
            let traveller = self.town.travellers.get(client);
            let loses = traveller.map(|traveller| traveller.lose(self.ms));
            self.history.add_at(self.ms, loses.unwrap_or(Event::Ended { client }));
        }
        *victim.raft.lock().expect("nothing panics while it holds it") = Weak::new();
        Ok(())
    }

    /// The index of the last entry that the machine has confirmed to the leader of its term.
    fn confirmed_by(&self, follower: &Machine) -> Option<u64> {
        let follower = follower.raft()?;
        let term = follower.stats().term;
        let mut rafts = self.machines.iter().filter_map(|machine| machine.raft());
        rafts.find_map(|raft| raft.confirmed_index(follower.node_id(), term))
    }

    fn leader(&self) -> Option<usize> {
        let leads =
            |machine: &&Arc<Machine>| machine.raft().is_some_and(|raft| raft.stats().is_leader);
        self.machines.iter().find(leads).map(|machine| machine.number)
    }

    /// Advances the simulated time by at least `ms`.
    fn pass(&mut self, ms: u64) -> Result<(), Broken> {
        for _ in 0..ms.div_ceil(TICK_MS) {
            self.sim.step().map_err(|error| error.to_string())?;
            self.ms += TICK_MS;
            self.observer.look(self.ms, &self.machines, &self.network);
        }
        Ok(())
    }

    /// Ends the run and checks the clients' history.
    fn close(self) -> Outcome {
        let Self { sim, observer, history, mut coverage, machines, .. } = self;
        let skew_ms = machines.iter().map(|machine| machine.skew_ms).max().unwrap_or_default();
        let applied = machines.iter().filter_map(|machine| machine.raft()).map(|raft| {
            raft.view().applied_changes().find(|(kind, _)| *kind == "ticket").map_or(0, |it| it.1)
        });
        coverage.tickets = applied.max().unwrap_or(0);
        // Stop the processes before the check, because they write to the history.
        drop(sim);
        let (task_moves, mut violations) =
            machines[0].single_task.as_ref().map(SingleTask::finish).unwrap_or_default();
        coverage.task_moves = task_moves;
        violations.extend(observer.violations);
        violations.extend(checks::check(&history.events(), skew_ms));
        coverage.states_compared = observer.states_compared;
        coverage.fences_checked = observer.fences_checked;
        coverage.deaths_checked = observer.deaths_checked;
        coverage.slow_successions = observer.slow_successions;
        Outcome { history, violations, coverage }
    }
}
