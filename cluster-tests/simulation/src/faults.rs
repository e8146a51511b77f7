//! Defines the faults of a simulation and injects them into the network.

use std::time::{Duration, SystemTime};

use clap::ValueEnum;
use flotilla::internals::random::Sequence;
use serde::{Deserialize, Serialize};
use turmoil::Sim;

use super::machine::name;

/// The classes of faults. Each must come up in a series of runs.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ValueEnum,
)]
pub enum FaultKind {
    /// A process dies; its connections end at once.
    Kill,
    KillLeader,
    /// All processes die at about the same time.
    KillAll,
    /// A machine stops without closing its connections, and loses its unsynced writes. Half of
    /// these faults hit a spare follower or a learner while it delays a sync.
    PowerCut,
    /// A process dies and loses its disk, so the machine comes back as a new node. A cluster of
    /// three tolerates this only once in such a short run. Later faults of this kind act as a
    /// [`Kill`](Self::Kill).
    DiskLoss,
    Isolate,
    IsolateLeader,
    /// Nothing arrives at a machine, or nothing leaves it.
    OneWay,
    /// Two machines cannot reach each other, the others reach both.
    Bridge,
    /// The network holds back a machine's traffic in both directions, then delivers it all at once.
    Hold,
    /// Packets get lost, so that connections break.
    Loss,
    /// The links of one machine have a high latency.
    Latency,
    /// The leader is isolated, and another machine is killed.
    TwoAtOnce,
    /// A process dies just after the keepers have confirmed its parcel. This kind and the next two
    /// act as a [`Kill`](Self::Kill) if the machine makes no parcels.
    KillSender,
    /// A keeper of that parcel dies instead.
    KillKeeper,
    /// The sender and all keepers die.
    KillHolders,
    /// The syncs of one machine become slow.
    SlowDisk,
    /// The syncs of one machine do not end while the fault lasts.
    HungDisk,
}

impl FaultKind {
    pub const ALL: [Self; 18] = [
        Self::Kill,
        Self::KillLeader,
        Self::KillAll,
        Self::PowerCut,
        Self::DiskLoss,
        Self::Isolate,
        Self::IsolateLeader,
        Self::OneWay,
        Self::Bridge,
        Self::Hold,
        Self::Loss,
        Self::Latency,
        Self::TwoAtOnce,
        Self::KillSender,
        Self::KillKeeper,
        Self::KillHolders,
        Self::SlowDisk,
        Self::HungDisk,
    ];

    /// Maps any number to a kind.
    pub(super) fn of(number: u64) -> Self {
        Self::ALL[(number % Self::ALL.len() as u64) as usize]
    }

    pub(super) fn waits_for_parcel(self) -> bool {
        matches!(self, Self::KillSender | Self::KillKeeper | Self::KillHolders)
    }

    /// Whether the fault targets the leader.
    pub(super) fn means_leader(self) -> bool {
        matches!(self, Self::KillLeader | Self::IsolateLeader | Self::TwoAtOnce)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Fault {
    pub kind: FaultKind,
    /// The machine that the fault hits, or hits first.
    pub machine: usize,
    /// For one-way faults: true drops the machine's outgoing traffic, false its incoming traffic.
    /// For a power cut: true waits for a machine that delays a sync.
    pub outward: bool,
}

/// A planned fault, with its duration and the fault-free time after it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Episode {
    pub(super) fault: Fault,
    pub(super) lasts_ms: u64,
    pub(super) calm_ms: u64,
}

/// The cluster must be healthy after this time without faults.
pub(super) const LONG_CALM_MS: u64 = 7_000;

impl Episode {
    pub(super) fn draw(kind: FaultKind, draw: &mut Sequence, machines: usize) -> Self {
        let machine = draw.below(machines as u64) as usize;
        let outward = draw.below(2) == 0;
        // Some faults are shorter than a lease, and some are longer.
        let lasts_ms =
            if draw.below(2) == 0 { 100 + draw.below(2_000) } else { 3_500 + draw.below(3_000) };
        let calm_ms = if draw.below(2) == 0 { LONG_CALM_MS } else { 100 + draw.below(2_000) };
        Self { fault: Fault { kind, machine, outward }, lasts_ms, calm_ms }
    }
}

/// Tracks which links of the simulated network work.
#[derive(Debug)]
pub(super) struct Network {
    machines: usize,
    /// `open[a][b]`: what `a` sends reaches `b`.
    open: Vec<Vec<bool>>,
    /// What each message takes at least.
    delay: Duration,
}

impl Network {
    pub(super) fn new(machines: usize) -> Self {
        Self { machines, open: vec![vec![true; machines]; machines], delay: Duration::ZERO }
    }

    /// Adds a delay to all links, for the whole run. The machines must exist.
    pub(super) fn delay_all(&mut self, sim: &Sim<'_>, delay: Duration) {
        self.delay = delay;
        for a in 0..self.machines {
            for b in 0..a {
                sim.set_link_latency(name(a), name(b), delay);
                sim.set_link_max_message_latency(name(a), name(b), delay + MAX_LATENCY);
            }
        }
    }

    /// Whether two machines can talk.
    pub(super) fn are_linked(&self, a: usize, b: usize) -> bool {
        self.open[a][b] && self.open[b][a]
    }

    pub(super) fn begin(&mut self, sim: &mut Sim<'_>, fault: Fault) {
        let Fault { kind, machine, outward } = fault;
        let others: Vec<usize> = (0..self.machines).filter(|other| *other != machine).collect();
        match kind {
            FaultKind::Kill
            | FaultKind::KillLeader
            | FaultKind::KillAll
            | FaultKind::DiskLoss
            | FaultKind::KillSender
            | FaultKind::KillKeeper
            | FaultKind::KillHolders
            | FaultKind::SlowDisk
            | FaultKind::HungDisk => {}
            FaultKind::PowerCut
            | FaultKind::Isolate
            | FaultKind::IsolateLeader
            | FaultKind::TwoAtOnce => {
                for other in others {
                    self.cut(sim, machine, other);
                    self.cut(sim, other, machine);
                }
            }
            FaultKind::OneWay => {
                for other in others {
                    let (from, to) = if outward { (machine, other) } else { (other, machine) };
                    self.cut(sim, from, to);
                }
            }
            FaultKind::Bridge => {
                self.cut(sim, machine, others[0]);
                self.cut(sim, others[0], machine);
            }
            FaultKind::Hold => {
                for other in others {
                    sim.hold(name(machine), name(other));
                    self.open[machine][other] = false;
                    self.open[other][machine] = false;
                }
            }
            FaultKind::Loss => sim.set_fail_rate(0.01),
            FaultKind::Latency => {
                for other in others {
                    let latency = self.delay + Duration::from_millis(120);
                    sim.set_link_max_message_latency(name(machine), name(other), latency);
                }
            }
        }
    }

    pub(super) fn end(&mut self, sim: &mut Sim<'_>, fault: Fault) {
        if fault.kind == FaultKind::Loss {
            sim.set_fail_rate(0.0);
        }
        for a in 0..self.machines {
            for b in (0..self.machines).filter(|b| *b != a) {
                if fault.kind == FaultKind::Hold {
                    sim.release(name(a), name(b));
                } else {
                    sim.repair(name(a), name(b));
                }
                sim.set_link_max_message_latency(name(a), name(b), self.delay + MAX_LATENCY);
                self.open[a][b] = true;
            }
        }
    }

    fn cut(&mut self, sim: &Sim<'_>, from: usize, to: usize) {
        sim.partition_oneway(name(from), name(to));
        self.open[from][to] = false;
    }
}

pub(super) const MAX_LATENCY: Duration = Duration::from_millis(8);

/// Creates a simulated network without faults, and its clock. A message arrives at the next tick or
/// later.
pub(super) fn simulated_network(seed: u64, tick: Duration) -> Sim<'static> {
    turmoil::Builder::new()
        .rng_seed(seed)
        .epoch(SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000))
        .simulation_duration(Duration::MAX)
        .tick_duration(tick)
        .min_message_latency(Duration::ZERO)
        .max_message_latency(MAX_LATENCY)
        .tcp_capacity(4096)
        .enable_random_order()
        .build()
}
