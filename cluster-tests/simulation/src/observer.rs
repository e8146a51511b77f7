//! Checks all machines after each tick, for violations that no client can see.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flotilla::internals::raft::{Raft, Status};
use flotilla::internals::state::{Owner, SocketView, State};
use flotilla::server::SocketId;

use super::checks::Violation;
use super::faults::Network;
use super::machine::{Machine, stall_grace};

/// A node without its peers must fence itself within the lease.
const LEASE_MS: u64 = 3_000;

/// A state's digest costs as much as its snapshot, so only some indexes are compared. That is
/// enough, because states that have diverged stay different.
const COMPARED_EVERY: u64 = 4;

/// A dead node's sockets must be gone after this time.
const GHOSTS_GONE_MS: u64 = 5_000;

/// A new leader waits a whole lease after its election. So on slow links, the sockets of a dead
/// leader may stay longer by this many round trips.
const SUCCESSION_ROUND_TRIPS: u64 = 8;

#[derive(Debug)]
pub(super) struct Observer {
    /// For each index, the first machine seen there and its digest. The other machines must match.
    digests: BTreeMap<u64, (usize, u64)>,
    pub(super) states_compared: usize,
    pub(super) fences_checked: usize,
    pub(super) deaths_checked: usize,
    pub(super) slow_successions: usize,
    /// The index that each machine was last seen at.
    seen: Vec<u64>,
    /// For each machine, since when it has had no link to a running peer.
    lonely_since: Vec<Option<u64>>,
    /// Incarnations that died, and when their sockets must be gone if nothing else happens.
    /// The last number is the further time for a leader on slow links.
    dead: Vec<(Owner, u64, u64)>,
    pub(super) violations: Vec<Violation>,
}

impl Observer {
    pub(super) fn new(machines: usize) -> Self {
        Self {
            digests: BTreeMap::new(),
            states_compared: 0,
            fences_checked: 0,
            deaths_checked: 0,
            slow_successions: 0,
            seen: vec![0; machines],
            lonely_since: vec![None; machines],
            dead: Vec::new(),
            violations: Vec::new(),
        }
    }

    /// Runs the checks for the tick at `ms`.
    pub(super) fn look(&mut self, ms: u64, machines: &[Arc<Machine>], network: &Network) {
        let rafts: Vec<_> = machines.iter().map(|machine| machine.raft()).collect();
        for (machine, raft) in rafts.iter().enumerate() {
            let Some(raft) = raft else {
                self.seen[machine] = 0;
                self.lonely_since[machine] = None;
                continue;
            };
            self.compare(machine, &raft.view());
            let linked = |peer: usize| {
                peer != machine && rafts[peer].is_some() && network.are_linked(machine, peer)
            };
            let is_lonely = !(0..machines.len()).any(linked);
            self.check_fence(ms, machine, is_lonely, raft);
        }
        self.check_ghosts(ms, &rafts);
    }

    fn compare(&mut self, machine: usize, view: &State) {
        let index = view.index();
        if self.seen[machine] == index {
            return;
        }
        self.seen[machine] = index;
        if !index.is_multiple_of(COMPARED_EVERY) {
            return;
        }
        let digest = view.digest();
        let (first, expected) = *self.digests.entry(index).or_insert((machine, digest));
        if first != machine {
            self.states_compared += 1;
        }
        if expected != digest {
            self.violate(Violation::Diverged { index, machines: [first, machine] });
        }
    }

    fn check_fence(&mut self, ms: u64, machine: usize, is_lonely: bool, raft: &Raft) {
        if !is_lonely {
            self.lonely_since[machine] = None;
            return;
        }
        let since = *self.lonely_since[machine].get_or_insert(ms);
        if ms <= since + LEASE_MS {
            return;
        }
        self.fences_checked += 1;
        if *raft.status().borrow() == Status::Ready {
            self.violate(Violation::NotFenced { machine, ms });
            self.lonely_since[machine] = Some(ms);
        }
    }

    /// Records that a process will be killed at `ms` in an otherwise healthy cluster.
    pub(super) fn note_death(&mut self, ms: u64, raft: &Raft, round_trip_ms: u64) {
        if let Some(incarnation) = raft.incarnation() {
            let owner = Owner { node: raft.node_id(), incarnation };
            // The default stall grace leaves only 0.1 s for the commit of a follower's death.
            let is_late = raft.stats().is_leader || stall_grace().as_secs() > 0;
            let round_trips = if is_late { SUCCESSION_ROUND_TRIPS } else { 0 };
            self.dead.push((owner, ms + GHOSTS_GONE_MS, round_trips * round_trip_ms));
        }
    }

    /// Cancels the pending checks of dead nodes. After another fault, there is no bound on when the
    /// cluster detects a death.
    pub(super) fn forget_dead(&mut self) {
        self.dead.clear();
    }

    fn check_ghosts(&mut self, ms: u64, rafts: &[Option<Arc<Raft>>]) {
        let Some(at) = self.dead.iter().position(|(_, due, _)| *due <= ms) else { return };
        let (dead, due, further_ms) = self.dead.remove(at);
        let has_ghosts = |raft: &Raft| raft.view().sockets().any(|socket| socket.owner() == dead);
        if further_ms > 0 {
            self.slow_successions += usize::from(rafts.iter().flatten().any(|it| has_ghosts(it)));
            return self.dead.push((dead, due + further_ms, 0));
        }
        for (machine, raft) in rafts.iter().enumerate() {
            // Skip a node that has just started, because its state is not current yet.
            let Some(raft) = raft else { continue };
            if *raft.status().borrow() != Status::Ready {
                continue;
            }
            self.deaths_checked += 1;
            if has_ghosts(raft) {
                self.violate(Violation::Ghosts { machine, ms });
            }
        }
    }

    /// Checks that all nodes are ready. Call this after a long period without faults.
    pub(super) fn check_available(&mut self, ms: u64, machines: &[Arc<Machine>]) {
        for machine in machines {
            let status = machine.raft().map(|raft| *raft.status().borrow());
            if status != Some(Status::Ready) {
                self.violate(Violation::Unavailable { machine: machine.number, ms });
            }
        }
    }

    /// Checks that all replicas are equal and contain exactly the live sockets. Call this when no
    /// messages are in flight. The `missing` sockets may also exist if they are detached, because
    /// their recovery window may not have expired.
    pub(super) fn check_rest(
        &mut self,
        machines: &[Arc<Machine>],
        living: &BTreeSet<SocketId>,
        missing: &BTreeSet<SocketId>,
    ) {
        let views: Vec<_> = machines.iter().filter_map(|machine| machine.raft()).collect();
        for (machine, raft) in views.iter().enumerate() {
            if raft.parcel_stats().stored_bytes > 0 {
                self.violate(Violation::Hoarded { machine });
            }
        }
        let views: Vec<_> = views.iter().map(|raft| raft.view()).collect();
        for (machine, view) in views.iter().enumerate() {
            let waits =
                |socket: &SocketView<'_>| socket.is_detached() && missing.contains(&socket.id());
            let known: BTreeSet<SocketId> =
                view.sockets().filter(|socket| !waits(socket)).map(|socket| socket.id()).collect();
            if view.digest() != views[0].digest() || known != *living {
                let missing = living.difference(&known).count();
                let ghosts = known.difference(living).count();
                self.violate(Violation::Unrest { machine, index: view.index(), missing, ghosts });
            }
        }
    }

    pub(super) fn violate(&mut self, violation: Violation) {
        self.violations.push(violation);
    }
}
