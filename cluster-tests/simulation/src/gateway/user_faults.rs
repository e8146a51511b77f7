//! Injects faults while users stay. After each one, the workers' list must equal the users.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use clap::ValueEnum;
use flotilla::config::ClusterConfig;
use flotilla::internals::gateway::GatewayBug;
use flotilla::internals::random::{self, Sequence};

use super::application::{Job, LoginFault};
use super::journal::Stage;
use super::user_list::{RECOVERY_WAIT_MS, RefusedLeader};
use super::users::{GUESTS, User};
use super::{ClientKind, MACHINES, Served, Setup, TICK, Trial, WORKERS, lock, simulate};
use crate::firewall::{Block, Firewall};
use crate::machine::name;

/// The key in `coverage` for a socket that ends late behind a firewall that refuses the leader.
pub const EXCUSED_END: &str = "late end behind a refused leader";

/// The kinds of faults in a run with users.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum UserFault {
    KillNode,
    /// The node's users with recovery move to other nodes meanwhile.
    CutOffNode,
    /// A node stops gracefully, while a worker is busy.
    RestartNode,
    /// All users lose their connections, while a worker is busy.
    CutConnections,
    FailLogins,
    HangLogins,
    CrashLastWorker,
    KillLeader,
    /// A firewall resets and refuses the connections from one live node to another.
    RefuseLink,
    /// `RefuseLink`, from a node with all users to one with a worker. One of them is the leader.
    RefuseWorker,
    /// `CutOffNode`, for less than the lease. The node has a worker, which is busy afterwards.
    CutOffWorker,
    /// `CutOffNode`, for the leader, just when a worker has left another node.
    CutOffDuringMove,
    /// `CrashLastWorker`, just after that worker's previous crash. Users wait for three leases.
    CrashInARow,
}

impl UserFault {
    /// The kinds that seeds draw. The others force a rare case of one of these.
    pub fn drawn() -> &'static [Self] {
        &Self::value_variants()[..=Self::RefuseLink as usize]
    }
}

/// Runs one seed with two faults, or `only` with this one.
pub fn serve_users(seed: u64, only: Option<UserFault>, bug: Option<GatewayBug>) -> Served {
    let _seeded = random::seed_thread(seed);
    GatewayBug::plant(bug);
    let mut draw = Sequence::new(seed);
    // The fixed seeds depend on the number of draws.
    draw.below(2);
    let setup = Arc::new(Setup {
        has_bug: bug.is_some(),
        clients: ClientKind::Users,
        has_placement: seed.is_multiple_of(5),
        is_seamless: seed.is_multiple_of(2),
        workers_move: draw.below(4) > 0 || only == Some(UserFault::CutOffDuringMove),
        skips_middlewares: draw.below(2) == 0,
        postpones_move: (only == Some(UserFault::CutOffDuringMove)).into(),
        ..Setup::default()
    });
    let kinds = UserFault::drawn();
    // Consecutive seeds begin with each kind.
    let drawn = [seed, draw.next()].map(|number| kinds[(number % kinds.len() as u64) as usize]);
    let faults = only.map_or_else(|| drawn.to_vec(), |fault| vec![fault]);
    simulate(seed, draw, &setup, |trial| {
        if faults.iter().any(|it| matches!(it, UserFault::RefuseLink | UserFault::RefuseWorker)) {
            trial.machines.iter().for_each(|it| _ = it.firewall.get_or_init(Firewall::default));
        }
        // Otherwise the first worker would get all users.
        trial.await_workers()?;
        trial.wait(600)?;
        trial.settle()?;
        setup.journal.enter(Stage::Faults);
        for fault in faults {
            trial.inject(fault).map_err(|error| format!("{fault:?}: {error}"))?;
        }
        (0..setup.user_list().excused_ends).for_each(|_| setup.journal.cover(EXCUSED_END.into()));
        trial.let_clients_leave()
    })
}

impl Trial<'_> {
    fn inject(&mut self, fault: UserFault) -> Result<(), String> {
        let machine = self.draw.below(MACHINES as u64) as usize;
        let worker = self.draw.below(WORKERS.len() as u64) as usize;
        let calm_ms = 600 + self.draw.below(500);
        self.wait(calm_ms)?;
        match fault {
            UserFault::KillNode => self.kill_node(machine)?,
            UserFault::KillLeader => self.kill_node(self.leader().unwrap_or(machine))?,
            UserFault::RefuseLink => {
                let distance = 1 + self.draw.below(MACHINES as u64 - 1) as usize;
                let outage_ms = self.draw_outage();
                self.refuse_link(machine, (machine + distance) % MACHINES, outage_ms)?
            }
            UserFault::RefuseWorker => self.refuse_worker(worker)?,
            UserFault::CutOffNode => self.cut_off_users(machine, Self::wait_for_outage)?,
            UserFault::CutOffWorker => {
                let machine = self.setup.user_list().machines[worker];
                self.cut_off_users(machine, |trial| {
                    let outage_ms = 1500 + trial.draw.below(1200);
                    trial.wait(outage_ms)?;
                    trial.setup.stalls[worker].notify_one();
                    Ok(())
                })?
            }
            UserFault::CutOffDuringMove => {
                self.setup.postpones_move.store(false, Ordering::Relaxed);
                self.await_frame("moved")?;
                self.cut_off_users(self.leader().unwrap_or(machine), Self::wait_for_outage)?
            }
            UserFault::RestartNode => {
                self.setup.stalls[worker].notify_one();
                self.setup.node_stops[machine].notify_one();
                self.restart(machine)?;
            }
            UserFault::CutConnections => self.cut_all_connections(worker)?,
            UserFault::FailLogins => self.break_logins(worker, LoginFault::Fail)?,
            UserFault::HangLogins => {
                // Hanging logins count as load, which limits their number at a node with few users.
                self.gather_users(machine)?;
                self.break_logins(worker, LoginFault::Hang)?
            }
            UserFault::CrashLastWorker => self.crash_workers(worker)?,
            UserFault::CrashInARow => {
                self.crash_worker(worker);
                self.settle()?;
                self.sim.bounce(WORKERS[worker]);
                self.await_workers()?;
                self.crash_workers(worker)?
            }
        }
        self.await_workers()?;
        self.settle()?;
        self.setup.user_list().cut_off = None;
        if self.setup.journal.has_violations() {
            return Err(format!("the seed chose {} and {}", name(machine), WORKERS[worker]));
        }
        Ok(())
    }

    fn leader(&self) -> Option<usize> {
        self.machines.iter().position(|it| it.raft().is_some_and(|raft| raft.stats().is_leader))
    }

    /// Waits until all nodes are ready, each user has got a further ack, and the list is right.
    fn settle(&mut self) -> Result<(), String> {
        let setup = self.setup;
        for machine in self.machines.clone() {
            self.wait_until("a ready node", || machine.is_ready())?;
        }
        setup.users().roll_call += 1;
        let is_right = || setup.users().served_ids() == Some(setup.user_list().ids());
        self.wait_until("the list to equal the users", is_right).map_err(|error| {
            format!("{error}: {:?}, {:?}", setup.user_list().ids(), setup.users().all)
        })
    }

    pub(super) fn await_workers(&mut self) -> Result<(), String> {
        let journal = &self.setup.journal;
        self.wait_until("all workers", || journal.workers() == WORKERS.len())
    }

    /// For `wait_ms`, no new socket of these users may overtake the end of their old one.
    fn cut_connections(&self, is_hit: impl Fn(&User) -> bool, wait_ms: u64) {
        let now_ms = self.sim.elapsed().as_millis() as u64;
        for user in self.setup.users().all.iter_mut().filter(|user| is_hit(user)) {
            user.lose_connection(now_ms);
            user.waits_until_ms = now_ms + wait_ms;
        }
    }

    /// The list excuses a wait that has expired. Here all nodes work, so none may expire.
    fn cut_all_connections(&mut self, busy_worker: usize) -> Result<(), String> {
        let began = self.sim.elapsed();
        self.setup.stalls[busy_worker].notify_one();
        self.cut_connections(|_| true, 0);
        self.settle()?;
        match (self.sim.elapsed() - began).as_millis() as u64 {
            ..RECOVERY_WAIT_MS => Ok(()),
            ms => Err(format!("the users were back only after {ms} ms")),
        }
    }

    pub(super) fn crash_node(&mut self, machine: usize) {
        self.sim.crash(name(machine));
        self.machines[machine].disk().crash();
        *lock(&self.machines[machine].raft) = Default::default();
    }

    fn kill_node(&mut self, machine: usize) -> Result<(), String> {
        let lease_ms = ClusterConfig::default().lease.as_millis() as u64;
        self.crash_node(machine);
        self.cut_connections(|user| user.machine == Some(machine), lease_ms + 1000);
        self.wait_for_outage()?;
        self.sim.bounce(name(machine));
        Ok(())
    }

    fn cut_off_users(
        &mut self,
        machine: usize,
        outage: impl FnOnce(&mut Self) -> Result<(), String>,
    ) -> Result<(), String> {
        let others = || (0..MACHINES).filter(|other| *other != machine).map(name);
        self.setup.user_list().cut_off = Some(machine);
        others().for_each(|other| self.sim.hold(name(machine), other));
        self.cut_connections(|user| user.machine == Some(machine) && user.can_recover(), 0);
        outage(self)?;
        others().for_each(|other| self.sim.release(name(machine), other));
        // The node may yet learn that it was declared dead.
        self.wait(1000)
    }

    /// Lets all users reconnect to one machine.
    fn gather_users(&mut self, machine: usize) -> Result<(), String> {
        self.setup.users().only_machine = Some(machine);
        self.cut_connections(|user| user.machine != Some(machine), 0);
        self.settle()?;
        self.setup.users().only_machine = None;
        Ok(())
    }

    fn refuse_worker(&mut self, worker: usize) -> Result<(), String> {
        // Workers that began at the same node have spread by then.
        self.wait(1500)?;
        let used = self.setup.user_list().machines;
        let leader = self.leader().ok_or("no node leads")?;
        let unused = (0..MACHINES).find(|it| !used.contains(it)).expect("one is left");
        let (source, target) =
            if used.contains(&leader) { (unused, leader) } else { (leader, used[worker]) };
        self.gather_users(source)?;
        // While the log stands still, a recovery waits for the old node for longer than the lease.
        *lock(&self.setup.jobs) = [Some(Job::Emit); WORKERS.len()];
        self.refuse_link(source, target, 2800)?;
        *lock(&self.setup.jobs) = Default::default();
        Ok(())
    }

    fn refuse_link(&mut self, machine: usize, target: usize, outage_ms: u64) -> Result<(), String> {
        let firewall =
            self.machines[machine].firewall.get().expect("it is set at the start").clone();
        firewall.rules().insert(name(target), Block::Refuse);
        let rafts = [machine, target].map(|it| self.machines[it].raft());
        let [Some(source), Some(unreached)] = rafts else { return Err("a node is down".into()) };
        // The last entry that the source has applied as the leader, while the rule was in force.
        let mut withheld = 0;
        let end = self.sim.elapsed() + Duration::from_millis(outage_ms);
        // A node may yet be taken out of service, or declared dead.
        while self.sim.elapsed() < end + Duration::from_secs(1) {
            if self.sim.elapsed() >= end {
                firewall.rules().clear();
            } else if source.stats().is_leader {
                withheld = source.applied_index();
            }
            // With the handover `seamless`, the leader closes no client early.
            let is_untold = unreached.applied_index() < withheld && !self.setup.is_seamless;
            self.setup.user_list().refused_leader =
                is_untold.then_some(RefusedLeader { leader: machine, unreached: target });
            self.wait(TICK.as_millis() as u64)?;
        }
        self.setup.user_list().refused_leader = None;
        Ok(())
    }

    pub(super) fn wait_for_outage(&mut self) -> Result<(), String> {
        let outage_ms = self.draw_outage();
        self.wait(outage_ms)
    }

    fn draw_outage(&mut self) -> u64 {
        // After a short outage, the process is back before its users.
        let longest_ms = if self.draw.below(3) == 0 { 500 } else { 5000 };
        let outage_ms = 100 + self.draw.below(longest_ms);
        self.outages_ms.push(outage_ms);
        outage_ms
    }

    fn crash_worker(&mut self, worker: usize) {
        self.sim.crash(WORKERS[worker]);
        self.setup.journal.end_worker(worker);
        self.setup.user_list().remove_worker(worker);
    }

    /// The worker starts again with the fault, so it has the fewest connections.
    fn break_logins(&mut self, worker: usize, fault: LoginFault) -> Result<(), String> {
        let setup = self.setup;
        self.crash_worker(worker);
        self.settle()?;
        lock(&setup.login_faults)[worker] = Some(fault);
        self.sim.bounce(WORKERS[worker]);
        self.await_workers()?;
        setup.users().admitted_guests.clear();
        setup.users().expects_guests = [true; MACHINES];
        self.wait_until("the guests", || setup.users().admitted_guests.len() == MACHINES)?;
        lock(&setup.login_faults)[worker] = None;
        // A node needs one login to notice the fault.
        let share = 1 + GUESTS / WORKERS.len();
        let admitted = setup.users().admitted_guests.clone();
        if admitted.iter().any(|count| GUESTS - count > share) {
            return Err(format!("a broken worker got over its share: {admitted:?} guests got in"));
        }
        Ok(())
    }

    /// With the handover `reconnect`, a user who stays connected would send events into nothing.
    fn crash_workers(&mut self, last: usize) -> Result<(), String> {
        (0..WORKERS.len()).filter(|it| *it != last).for_each(|other| self.crash_worker(other));
        self.settle()?;
        let before = self.setup.users().all.clone();
        self.crash_worker(last);
        self.wait(1000)?;
        let during = self.setup.users().all.clone();
        self.setup.users().roll_call += 1;
        self.wait_for_outage()?;
        WORKERS.into_iter().for_each(|worker| self.sim.bounce(worker));
        self.settle()?;
        for (number, user) in before.iter().enumerate() {
            let has_stayed = during[number].lost_connections == user.lost_connections;
            if has_stayed != self.setup.is_seamless {
                let outcome = if has_stayed { "stayed connected" } else { "was closed" };
                return Err(format!("user {number} {outcome} without a worker"));
            }
            if (has_stayed || user.can_recover()) && self.setup.users().all[number].id != user.id {
                return Err(format!("user {number} has lost its socket"));
            }
        }
        Ok(())
    }
}
