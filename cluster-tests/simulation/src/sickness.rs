//! Simulates long faults that kill no machine, and checks which nodes let their clients go.
//!
//! The seed chooses the number of machines, the victim, the moment, and the time of slow syncs.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use clap::ValueEnum;
use flotilla::internals::adapter::Question;
use flotilla::internals::raft::{MemoryDisk, Raft, Status};
use flotilla::internals::random::{self, Sequence};
use flotilla::internals::state::Change;
use flotilla::server::SessionId;
use tokio_util::task::TaskTracker;
use turmoil::Sim;

use super::faults::simulated_network;
use super::firewall::{Block, Firewall};
use super::machine::{Machine, name};

const TICK: Duration = Duration::from_millis(4);
const FAST_SYNC: Duration = Duration::from_millis(3);

/// In [`Ailment::Isolation`], only this machine has no `cluster.isolation_timeout`.
const PATIENT_MACHINE: usize = 0;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Ailment {
    /// The syncs of a follower take up to 0.5 s, under load.
    SlowDisk,
    HungFollower,
    HungLeader,
    /// A follower loses only its link to the leader.
    CutLink,
    /// A machine without `cluster.isolation_timeout` reaches no other one, and then one with it.
    Isolation,
    /// All disks become slow, and then the leader falls silent.
    SlowElection,
    /// All disks hang, and return one after the other.
    AllHung,
    /// A firewall blocks some directions between one of three machines and the other two. The first
    /// [`FIREWALL_SEEDS`] seeds have each such set once, for a leader and for a follower.
    Firewall,
    /// Of five machines with three voters, the leader has a link only with one other voter.
    LonelyLeader,
}

/// Fifteen sets of directions, two roles, and two kinds of rule.
pub const FIREWALL_SEEDS: u64 = 60;

/// Runs one seed. The error names the broken promise.
pub fn sicken(ailment: Ailment, seed: u64) -> Result<(), String> {
    let _seeded = random::seed_thread(seed);
    let (count, voters) = match ailment {
        Ailment::Firewall => (3, 3),
        Ailment::LonelyLeader => (5, 3),
        _ => [(3, 3), (4, 3), (5, 5)][seed as usize % 3],
    };
    let has_firewall = matches!(ailment, Ailment::Firewall | Ailment::LonelyLeader);
    let mut sim = simulated_network(seed, TICK);
    let machine = |number| {
        let mut config = super::machine::config(number, count, voters);
        config.base.cluster.isolation_timeout = match ailment {
            Ailment::Isolation if number != PATIENT_MACHINE => Some(Duration::from_secs(5)),
            _ => has_firewall.then_some(Duration::from_secs(10)),
        };
        Machine::idle_with(number, config, MemoryDisk::slow(FAST_SYNC))
    };
    let machines: Vec<_> = (0..count).map(machine).collect();
    let pause = if ailment == Ailment::SlowDisk { TICK } else { 100 * TICK };
    for machine in machines.iter().cloned() {
        if has_firewall {
            machine.firewall.get_or_init(Firewall::default);
        }
        sim.host(name(machine.number), move || propose_changes(machine.clone(), pause));
    }
    let draw = Sequence::new(seed);
    Trial { sim, machines, seed, draw, were_sick: BTreeSet::new() }.run(ailment)
}

async fn propose_changes(machine: Arc<Machine>, pause: Duration) -> turmoil::Result {
    let backbone = machine.start(&TaskTracker::new()).await?;
    loop {
        if machine.firewall.get().is_some() {
            // As if clients needed each link.
            for node in backbone.cluster.other_nodes() {
                backbone.cluster.tell_node(node, "/".into(), Question::Details(Vec::new()));
            }
        }
        let change = Change::SessionDestroy { session: SessionId::random() };
        // The checks look at the progress of the log.
        let _ = backbone.raft.proposals().enqueue(change).await;
        tokio::time::sleep(pause).await;
    }
}

struct Trial {
    sim: Sim<'static>,
    machines: Vec<Arc<Machine>>,
    seed: u64,
    draw: Sequence,
    /// The machines that have let their clients go.
    were_sick: BTreeSet<usize>,
}

impl Trial {
    fn run(&mut self, ailment: Ailment) -> Result<(), String> {
        let all = 0..self.machines.len();
        self.within(20_000, "the cluster forms", Self::are_all_ready)?;
        let moment_ms = 3_000 + self.draw.below(1_000);
        self.pass(moment_ms)?;
        let leader = all.clone().find(|it| self.raft(*it).stats().is_leader).ok_or("no leader")?;
        let follower = (leader + 1 + self.draw.below(all.end as u64 - 1) as usize) % all.end;
        let any = self.draw.below(all.end as u64) as usize;
        let slow_sync = Duration::from_millis(250 + self.draw.below(251));
        let mut victim = None;
        match ailment {
            Ailment::SlowDisk => {
                self.machines[follower].disk().set_sync_time(slow_sync);
                self.pass(8_000)?;
                let index = self.raft(leader).applied_index();
                self.within(500, "it keeps up", |it| it.raft(follower).applied_index() >= index)?;
            }
            Ailment::HungFollower => self.hang(*victim.insert(follower))?,
            Ailment::HungLeader => self.hang(*victim.insert(leader))?,
            Ailment::CutLink => {
                self.sim.partition(name(leader), name(follower));
                self.expect_out(*victim.insert(follower), "NoLease")?;
                self.sim.repair(name(leader), name(follower));
            }
            Ailment::Isolation => self.isolate(*victim.insert(any.max(PATIENT_MACHINE + 1)))?,
            Ailment::SlowElection => self.elect_slowly(leader, slow_sync)?,
            Ailment::Firewall => {
                let faulty = if (self.seed / 15).is_multiple_of(2) { leader } else { follower };
                let others = self.others(faulty).into_iter();
                let directions = others.flat_map(|other| [(faulty, other), (other, faulty)]);
                let set = self.seed % 15 + 1;
                let blocked = directions.enumerate().filter(|(bit, _)| set >> bit & 1 == 1);
                victim = Some(self.block(&blocked.map(|(_, it)| it).collect::<Vec<_>>())?);
            }
            Ailment::LonelyLeader => {
                self.within(20_000, "three vote", |it| it.raft(leader).voters().len() == 3)?;
                let voters = self.raft(leader).voters();
                let mut lost = self.others(leader);
                let kept = lost.iter().position(|it| voters.contains(&self.raft(*it).node_id()));
                lost.remove(kept.ok_or("no other voter")?);
                let blocked = lost.into_iter().flat_map(|it| [(leader, it), (it, leader)]);
                victim = Some(self.block(&blocked.collect::<Vec<_>>())?);
            }
            Ailment::AllHung => {
                self.machines.iter().for_each(|it| it.disk().set_sync_time(Duration::MAX));
                self.pass(30_000)?;
                if !self.are_all_ready() {
                    return Err("a node has given up its lease".to_owned());
                }
            }
        }
        for machine in all {
            self.machines[machine].disk().set_sync_time(FAST_SYNC);
            self.pass(300)?;
        }
        self.within(20_000, "all are ready again", Self::are_all_ready)?;
        self.expect_commits(None)?;
        if self.were_sick != BTreeSet::from_iter(victim) {
            return Err(format!("{:?} let their clients go, not {victim:?}", self.were_sick));
        }
        Ok(())
    }

    fn hang(&mut self, victim: usize) -> Result<(), String> {
        let (node, other) = (self.raft(victim).node_id(), self.raft(self.others(victim)[0]));
        self.machines[victim].disk().set_sync_time(Duration::MAX);
        self.expect_out(victim, "HungDisk")?;
        if other.voters().len() < self.machines.len() {
            self.within(15_000, "the learner takes the vote", |_| !other.voters().contains(&node))?;
        }
        Ok(())
    }

    fn isolate(&mut self, victim: usize) -> Result<(), String> {
        self.set_links(PATIENT_MACHINE, |sim, a, b| sim.partition(a, b));
        self.pass(15_000)?;
        if !self.were_sick.is_empty() {
            return Err("a node has let its clients go without the setting".to_owned());
        }
        self.set_links(PATIENT_MACHINE, |sim, a, b| sim.repair(a, b));
        self.within(20_000, "the machine returns", Self::are_all_ready)?;
        self.set_links(victim, |sim, a, b| sim.partition(a, b));
        self.expect_out(victim, "Isolated")?;
        self.set_links(victim, |sim, a, b| sim.repair(a, b));
        Ok(())
    }

    fn set_links(&self, machine: usize, set: impl Fn(&Sim<'_>, String, String)) {
        self.others(machine).into_iter().for_each(|it| set(&self.sim, name(machine), name(it)));
    }

    /// Blocks these directions until exactly one machine has stayed out of service for a while,
    /// and returns it. The others work with each other, and none of them was declared dead.
    fn block(&mut self, directions: &[(usize, usize)]) -> Result<usize, String> {
        let all = 0..self.machines.len();
        let rule = if (self.seed / 30).is_multiple_of(2) { Block::Drop } else { Block::Refuse };
        let firewalls: Vec<_> =
            self.machines.iter().filter_map(|it| it.firewall.get().cloned()).collect();
        let incarnations: Vec<_> = all.map(|it| self.raft(it).incarnation()).collect();
        for (from, to) in directions {
            firewalls[*from].rules().insert(name(*to), rule);
        }
        self.within(15_000, "a node lets its clients go", |it| !it.were_sick.is_empty())?;
        let victim = *self.were_sick.first().ok_or("nobody is out")?;
        if directions.iter().any(|(from, to)| ![*from, *to].contains(&victim)) {
            return Err(format!("{victim} is out, but {directions:?} are blocked"));
        }
        self.expect_commits(Some(victim))?;
        let others = self.others(victim);
        let term = self.raft(others[0]).stats().term;
        for _ in 0..100 {
            self.within(0, "it stays out", |it| it.raft(victim).simulated_sickness().is_some())?;
            for other in &others {
                let raft = self.raft(*other);
                let found = (*raft.status().borrow(), raft.incarnation(), raft.stats().term);
                let expected = (Status::Ready, incarnations[*other], term);
                if found != expected {
                    return Err(format!(
                        "with {directions:?}, {other} has {found:?}, not {expected:?}"
                    ));
                }
            }
            self.pass(100)?;
        }
        firewalls.iter().for_each(|firewall| firewall.rules().clear());
        let is_back = |it: &Self| it.raft(victim).simulated_sickness().is_none();
        self.within(15_000, "the node is back in service", is_back)?;
        Ok(victim)
    }

    fn elect_slowly(&mut self, leader: usize, sync_time: Duration) -> Result<(), String> {
        let (others, term) = (self.others(leader), self.raft(leader).stats().term);
        self.machines.iter().for_each(|it| it.disk().set_sync_time(sync_time));
        self.pass(1_000)?;
        others.iter().for_each(|other| self.sim.hold(name(leader), name(*other)));
        self.pass(2_000)?;
        if self.draw.below(2) == 0 {
            self.expect_commits(Some(leader))?;
        }
        others.iter().for_each(|other| self.sim.release(name(leader), name(*other)));
        self.expect_commits(None)?;
        match self.raft(leader).stats().term - term {
            1..=4 => Ok(()),
            elections => Err(format!("{elections} elections")),
        }
    }

    /// The victim lets its clients go and counts as dead, while the others work.
    fn expect_out(&mut self, victim: usize, sickness: &str) -> Result<(), String> {
        let (sick, other) = (self.raft(victim), self.raft(self.others(victim)[0]));
        let is_out = |_: &Self| sick.simulated_sickness().as_deref() == Some(sickness);
        self.within(15_000, "the node lets its clients go", is_out)?;
        self.within(5_000, "it is dead", |_| other.view().alive(sick.node_id()).is_none())?;
        self.expect_commits(Some(victim))?;
        self.within(0, "it stays out", is_out)
    }

    fn expect_commits(&mut self, except: Option<usize>) -> Result<(), String> {
        let working = (0..self.machines.len()).filter(|it| Some(*it) != except);
        let rafts: Vec<_> = working.map(|it| self.raft(it)).collect();
        let index = rafts.iter().map(|raft| raft.applied_index()).max().unwrap_or(0) + 10;
        self.within(20_000, "changes commit", |_| rafts.iter().all(|it| it.applied_index() > index))
    }

    fn within(&mut self, ms: u64, what: &str, holds: impl Fn(&Self) -> bool) -> Result<(), String> {
        let deadline = self.sim.elapsed() + Duration::from_millis(ms);
        while !holds(self) {
            if self.sim.elapsed() >= deadline {
                return Err(format!("waited in vain until {what}"));
            }
            self.pass(40)?;
        }
        Ok(())
    }

    fn pass(&mut self, ms: u64) -> Result<(), String> {
        for _ in 0..ms / TICK.as_millis() as u64 {
            self.sim.step().map_err(|error| error.to_string())?;
            let is_sick = |raft: Arc<Raft>| raft.simulated_sickness().is_some();
            let sick = self.machines.iter().filter(|it| it.raft().is_some_and(is_sick));
            self.were_sick.extend(sick.map(|it| it.number));
        }
        Ok(())
    }

    fn are_all_ready(&self) -> bool {
        let is_ready = |raft: Arc<Raft>| *raft.status().borrow() == Status::Ready;
        self.machines.iter().all(|machine| machine.raft().is_some_and(is_ready))
    }

    fn others(&self, machine: usize) -> Vec<usize> {
        (0..self.machines.len()).filter(|other| *other != machine).collect()
    }

    fn raft(&self, machine: usize) -> Arc<Raft> {
        self.machines[machine].raft().expect("no process ends")
    }
}
