//! Simulates rolling restarts: each machine is restarted as soon as the previous one is ready.
//!
//! The seed chooses the number of machines, their order, whether a process drains or is killed,
//! and whether its disk survives.

use std::sync::{Arc, Weak};
use std::time::Duration;

use flotilla::internals::raft::{MemoryDisk, Status};
use flotilla::internals::random::{self, Sequence};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio_util::task::TaskTracker;
use turmoil::Sim;

use super::faults::simulated_network;
use super::machine::{Machine, name};

const TICK: Duration = Duration::from_millis(4);

/// How long a machine may take to become ready, or to drain.
const PATIENCE: Duration = Duration::from_secs(20);

/// The result of a rolling restart.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Restarted {
    pub drains: usize,
    pub kills: usize,
    pub lost_disks: usize,
    /// Why the cluster did not survive.
    pub failure: Option<String>,
}

/// Restarts each machine of a cluster of three, four or five.
pub fn restart_all(seed: u64) -> Restarted {
    let _seeded = random::seed_thread(seed);
    let mut restart = RollingRestart::new(seed);
    restart.result.failure = restart.run().err();
    restart.result
}

struct RollingRestart {
    sim: Sim<'static>,
    draw: Sequence,
    machines: Vec<Arc<Machine>>,
    /// Tells the process of each machine to drain and end.
    drain_signals: Vec<Arc<Notify>>,
    result: Restarted,
}

impl RollingRestart {
    fn new(seed: u64) -> Self {
        let (count, voters) = [(3, 3), (4, 3), (5, 3), (5, 5)][seed as usize % 4];
        let mut sim = simulated_network(seed, TICK);
        let machines: Vec<_> =
            (0..count).map(|number| Machine::idle(number, count, voters, new_disk())).collect();
        let drain_signals: Vec<Arc<Notify>> = (0..count).map(|_| Arc::default()).collect();
        for (machine, signal) in machines.iter().cloned().zip(drain_signals.clone()) {
            sim.host(name(machine.number), move || run_process(machine.clone(), signal.clone()));
        }
        let (draw, result) = (Sequence::new(seed), Restarted::default());
        Self { sim, draw, machines, drain_signals, result }
    }

    fn run(&mut self) -> Result<(), String> {
        self.wait_until("the cluster to form", Self::are_all_ready)?;
        let clusters = self.cluster_ids();
        let mut left: Vec<_> = self.machines.clone();
        while !left.is_empty() {
            let next = self.draw.below(left.len() as u64) as usize;
            self.restart(&left.swap_remove(next))?;
        }
        self.wait_until("all machines to be ready", Self::are_all_ready)?;
        if self.cluster_ids() != clusters {
            return Err("the machines have formed another cluster".to_owned());
        }
        Ok(())
    }

    fn restart(&mut self, machine: &Machine) -> Result<(), String> {
        let host = name(machine.number);
        if self.draw.below(2) == 0 {
            self.result.drains += 1;
            self.drain_signals[machine.number].notify_one();
            self.wait_until(&format!("{host} to drain"), |_| machine.raft().is_none())?;
        } else {
            self.result.kills += 1;
        }
        self.sim.crash(host.as_str());
        forget_process(machine);
        machine.disk().crash();
        if self.draw.below(4) != 0 {
            self.result.lost_disks += 1;
            *machine.disk() = new_disk();
        }
        self.sim.bounce(host.as_str());
        self.wait_until(&format!("{host} to be ready again"), |_| is_ready(machine))
    }

    fn wait_until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) -> Result<(), String> {
        let deadline = self.sim.elapsed() + PATIENCE;
        while !holds(self) {
            if self.sim.elapsed() > deadline {
                return Err(format!("waited in vain for {what}"));
            }
            self.sim.step().map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    fn are_all_ready(&self) -> bool {
        self.machines.iter().all(|machine| is_ready(machine))
    }

    fn cluster_ids(&self) -> Vec<Option<u64>> {
        self.machines.iter().map(|machine| machine.raft()?.cluster_id()).collect()
    }
}

async fn run_process(machine: Arc<Machine>, drain_signal: Arc<Notify>) -> turmoil::Result {
    let backbone = machine.start(&TaskTracker::new()).await?;
    drain_signal.notified().await;
    backbone.raft.drain().await;
    forget_process(&machine);
    std::future::pending().await
}

fn forget_process(machine: &Machine) {
    *machine.raft.lock().expect("nothing panics while it holds it") = Weak::new();
}

fn is_ready(machine: &Machine) -> bool {
    machine.raft().is_some_and(|raft| *raft.status().borrow() == Status::Ready)
}

fn new_disk() -> MemoryDisk {
    MemoryDisk::slow(Duration::from_millis(3))
}
