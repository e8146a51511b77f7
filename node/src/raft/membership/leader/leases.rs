//! Decides which nodes are alive, from the leases that the leader has granted. It does no I/O, and
//! time is an argument.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::state::{Incarnation, NodeId, Owner};

/// The stall grace ends this much early. The leader needs this time to notice the end, and to commit
/// the death.
const TIME_TO_DECLARE: Duration = Duration::from_millis(200);

/// The leases that the leader has granted. They are only in memory. A new leader starts with a
/// full lease for every node, so it never cuts short a lease that its predecessor granted.
#[derive(Debug)]
pub(crate) struct Leases {
    lease: Duration,
    /// When this node became the leader; None while it does not lead.
    leading_since: Option<Instant>,
    /// When the leader last looked for leases that have run out.
    checked_at: Option<Instant>,
    rows: BTreeMap<NodeId, GrantedLease>,
}

#[derive(Clone, Copy, Debug)]
struct GrantedLease {
    incarnation: Incarnation,
    until: Instant,
    /// When the leader last proposed to declare the node dead.
    down_proposed: Option<Instant>,
}

/// The setting `cluster.stall_grace`, for one node. The node fences itself as without it, and only
/// its death comes later. So nodes need not agree on the setting.
#[derive(Clone, Copy, Debug)]
pub(super) struct StallGrace {
    pub(super) length: Duration,
    /// The last sign of life. It is more exact than the last renewal.
    pub(super) heard_at: Instant,
}

impl StallGrace {
    /// When the grace ends for a lease that runs `until` then.
    fn end(self, until: Instant, lease: Duration) -> Instant {
        // A sick node responds, but does not renew. So a sign counts only up to the next renewal.
        let silent_for_a_lease = (self.heard_at + lease).min(until + lease / 6);
        silent_for_a_lease + self.length.saturating_sub(TIME_TO_DECLARE)
    }
}

/// What the leader knows when a node asks for a lease.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeaderKnowledge {
    pub(super) me: NodeId,
    /// A quorum has confirmed this leader so recently that no other node can lead.
    pub(super) has_quorum: bool,
    pub(super) applied_index: u64,
    /// The live incarnation of the node that asks.
    pub(super) alive: Option<Incarnation>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeaseDecision {
    Grant,
    Dead,
    /// This node cannot promise anything now.
    AskAgain,
}

impl Leases {
    pub(crate) fn new(lease: Duration) -> Self {
        Self { lease, leading_since: None, checked_at: None, rows: BTreeMap::new() }
    }

    /// Starts with a full lease for every node.
    pub(crate) fn start_leading(&mut self, now: Instant) {
        self.leading_since = Some(now);
        self.checked_at = Some(now);
        self.rows.clear();
    }

    pub(crate) fn stop_leading(&mut self) {
        self.leading_since = None;
        self.rows.clear();
    }

    pub(crate) fn is_leading(&self) -> bool {
        self.leading_since.is_some()
    }

    /// Decides about a request for a lease, and records a lease that it grants.
    pub(super) fn decide(
        &mut self,
        owner: Owner,
        leader: LeaderKnowledge,
        now: Instant,
    ) -> LeaseDecision {
        // An incarnation is the log index of its registration.
        let has_applied_registration = leader.applied_index >= owner.incarnation;
        // Without a quorum, there may already be another leader, which does not know of this
        // lease.
        if !leader.has_quorum || !has_applied_registration {
            LeaseDecision::AskAgain
        } else if leader.alive != Some(owner.incarnation) {
            LeaseDecision::Dead
        } else if owner.node == leader.me || self.renew(owner, now) {
            LeaseDecision::Grant
        } else {
            LeaseDecision::AskAgain
        }
    }

    /// Renews the lease of `owner`, which must be alive. Returns false if this node does not lead,
    /// or has already proposed to declare `owner` dead.
    fn renew(&mut self, owner: Owner, now: Instant) -> bool {
        if self.leading_since.is_none() {
            return false;
        }
        let until = now + self.lease;
        let row = self.rows.entry(owner.node).or_insert(GrantedLease {
            incarnation: owner.incarnation,
            until,
            down_proposed: None,
        });
        if row.incarnation != owner.incarnation {
            *row = GrantedLease { incarnation: owner.incarnation, until, down_proposed: None };
        }
        // If the proposal failed and the node still lives, `expire` returns it again after another
        // lease.
        if row.down_proposed.is_none() {
            row.until = until;
        }
        row.down_proposed.is_none()
    }

    /// Gives a node a full lease again, because the proposal to declare it dead was refused.
    pub(crate) fn restore(&mut self, owner: Owner, now: Instant) {
        if let Some(row) =
            self.rows.get_mut(&owner.node).filter(|r| r.incarnation == owner.incarnation)
        {
            *row = GrantedLease { until: now + self.lease, down_proposed: None, ..*row };
        }
    }

    /// Returns the `alive` nodes whose leases and graces have run out, to be declared dead. A node
    /// that is still alive after another lease is returned again, because the proposal may have
    /// failed.
    pub(super) fn expire(
        &mut self,
        alive: impl Iterator<Item = Owner>,
        grace_of: impl Fn(NodeId) -> Option<StallGrace>,
        now: Instant,
    ) -> Vec<Owner> {
        let Some(since) = self.leading_since else { return Vec::new() };
        let paused = self.checked_at.is_some_and(|at| now > at + self.lease / 2);
        self.checked_at = Some(now);
        if paused {
            // This leader could not renew leases: the machine was frozen, all of its CPUs were
            // busy, or it had no quorum.
            for row in self.rows.values_mut().filter(|row| row.down_proposed.is_none()) {
                row.until = now + self.lease;
            }
        }
        let mut expired = Vec::new();
        for owner in alive {
            // A node that the leader sees for the first time has just registered.
            let first = GrantedLease {
                incarnation: owner.incarnation,
                until: now.max(since) + self.lease,
                down_proposed: None,
            };
            let row = self.rows.entry(owner.node).or_insert(first);
            if row.incarnation != owner.incarnation {
                *row = first;
            }
            let due = row.down_proposed.is_none_or(|at| at + self.lease <= now);
            let is_running = |grace: StallGrace| now < grace.end(row.until, self.lease);
            if row.until <= now && due && !grace_of(owner.node).is_some_and(is_running) {
                row.down_proposed = Some(now);
                expired.push(owner);
            }
        }
        expired
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_secs(3);
    const A: Owner = Owner { node: 1, incarnation: 10 };
    const B: Owner = Owner { node: 2, incarnation: 11 };

    const TICK: Duration = Duration::from_millis(100);

    fn leader(now: Instant) -> Leases {
        let mut leases = Leases::new(LEASE);
        leases.start_leading(now);
        assert!(leases.expire([A, B].into_iter(), |_| None, now).is_empty());
        leases
    }

    /// The nodes whose leases run out between `start` and `end`.
    fn expired_between(leases: &mut Leases, start: Instant, end: Instant) -> Vec<Owner> {
        let mut expired = Vec::new();
        let mut now = start;
        while now < end {
            expired.extend(leases.expire([A, B].into_iter(), |_| None, now));
            now += TICK;
        }
        expired.extend(leases.expire([A, B].into_iter(), |_| None, end));
        expired
    }

    #[test]
    fn silent_node_expires_after_a_lease() {
        let start = Instant::now();
        let mut leases = leader(start);
        assert!(leases.renew(A, start + TICK));
        let due = start + LEASE;
        assert_eq!(expired_between(&mut leases, start, due - Duration::from_millis(1)), []);
        assert_eq!(leases.expire([A, B].into_iter(), |_| None, due), [B]);
    }

    #[test]
    fn new_leader_gives_every_node_a_full_lease() {
        let start = Instant::now();
        let mut leases = leader(start);
        leases.stop_leading();
        assert!(!leases.renew(A, start), "only the leader grants leases");
        let later = start + LEASE * 10;
        assert_eq!(expired_between(&mut leases, start, later), []);
        leases.start_leading(later);
        assert_eq!(expired_between(&mut leases, later, later + LEASE - TICK), []);
        assert_eq!(leases.expire([A, B].into_iter(), |_| None, later + LEASE), [A, B]);
    }

    #[test]
    fn node_proposed_as_dead_gets_no_lease_and_is_proposed_again() {
        let start = Instant::now();
        let mut leases = leader(start);
        let due = start + LEASE;
        assert_eq!(expired_between(&mut leases, start, due), [A, B]);
        assert!(!leases.renew(B, due));
        assert_eq!(expired_between(&mut leases, due, due + LEASE - TICK), []);
        assert!(!leases.renew(B, due + LEASE - TICK));
        assert_eq!(leases.expire([B].into_iter(), |_| None, due + LEASE), [B]);
    }

    #[test]
    fn node_has_a_lease_again_after_a_failed_proposal() {
        let start = Instant::now();
        let mut leases = leader(start);
        let due = start + LEASE;
        assert_eq!(expired_between(&mut leases, start, due), [A, B]);
        leases.restore(B, due);
        assert!(leases.renew(B, due));
        assert_eq!(expired_between(&mut leases, due, due + LEASE - TICK), []);
    }

    #[test]
    fn leader_that_was_paused_gives_every_node_a_full_lease() {
        let start = Instant::now();
        let mut leases = leader(start);
        let woken = start + LEASE * 3;
        assert_eq!(expired_between(&mut leases, woken, woken + LEASE - TICK), []);
        assert_eq!(leases.expire([A, B].into_iter(), |_| None, woken + LEASE), [A, B]);
    }

    /// When `B` expires with a grace of 2 s, as the time after `start`.
    fn death_with_grace(
        leases: &mut Leases,
        start: Instant,
        heard_at: impl Fn(Instant) -> Instant,
    ) -> Duration {
        let expires = |now: &Instant| {
            let grace = StallGrace { length: Duration::from_secs(2), heard_at: heard_at(*now) };
            leases.expire([B].into_iter(), |_| Some(grace), *now) == [B]
        };
        (0..100).map(|ticks| start + TICK * ticks).find(expires).unwrap() - start
    }

    #[test]
    fn grace_ends_within_five_seconds_of_the_last_sign_of_life() {
        for silent_after in [Duration::ZERO, 4 * TICK] {
            let start = Instant::now();
            let death = death_with_grace(&mut leader(start), start, |_| start + silent_after);
            assert_eq!(death - silent_after, 48 * TICK);
        }
    }

    #[test]
    fn node_renews_its_expired_lease_during_the_grace() {
        let start = Instant::now();
        let mut leases = leader(start);
        let grace = StallGrace { length: Duration::from_secs(2), heard_at: start };
        for ticks in 0..=47 {
            assert_eq!(leases.expire([B].into_iter(), |_| Some(grace), start + TICK * ticks), []);
        }
        let back = start + 47 * TICK;
        assert!(leases.renew(B, back));
        assert_eq!(death_with_grace(&mut leases, back, |_| back), 48 * TICK);
    }

    #[test]
    fn election_uses_up_the_grace_but_never_the_lease() {
        for (election, death) in [(7 * TICK, 41 * TICK), (60 * TICK, LEASE)] {
            let heard_at = Instant::now();
            let elected = heard_at + election;
            assert_eq!(death_with_grace(&mut leader(elected), elected, |_| heard_at), death);
        }
    }

    #[test]
    fn node_that_responds_but_never_renews_still_expires() {
        let start = Instant::now();
        assert_eq!(death_with_grace(&mut leader(start), start, |now| now), 53 * TICK);
    }

    #[test]
    fn new_incarnation_has_a_lease_of_its_own() {
        let start = Instant::now();
        let mut leases = leader(start);
        let due = start + LEASE;
        assert_eq!(expired_between(&mut leases, start, due), [A, B]);
        let again = Owner { incarnation: 20, ..B };
        assert!(leases.expire([again].into_iter(), |_| None, due).is_empty());
        assert!(leases.renew(again, due));
    }

    #[test]
    fn lease_needs_a_quorum_and_a_live_incarnation() {
        use LeaseDecision::{AskAgain, Dead, Grant};
        let (now, owner) = (Instant::now(), Owner { node: 2, incarnation: 10 });
        let leader =
            LeaderKnowledge { me: 1, has_quorum: true, applied_index: 10, alive: Some(10) };
        let mut leases = Leases::new(Duration::from_secs(3));
        assert_eq!(leases.decide(owner, leader, now), AskAgain, "the leases have not started");
        assert_eq!(leases.decide(owner, LeaderKnowledge { me: 2, ..leader }, now), Grant);
        leases.start_leading(now);
        for (knowledge, decision) in [
            (leader, Grant),
            (LeaderKnowledge { has_quorum: false, ..leader }, AskAgain),
            (LeaderKnowledge { applied_index: 9, alive: None, ..leader }, AskAgain),
            (LeaderKnowledge { alive: None, ..leader }, Dead),
        ] {
            assert_eq!(leases.decide(owner, knowledge, now), decision, "{knowledge:?}");
        }
    }
}
