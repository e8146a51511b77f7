//! Decides whether this node lets its clients go. It does no I/O, and time is an argument.
//!
//! A symptom counts only while other nodes do not have it. If all nodes are slow, overloaded or
//! paused, or if there is no other node, the clients would find no better place.

use std::time::Duration;

/// Why a node that runs serves no clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sickness {
    /// A write or a sync does not end.
    HungDisk,
    /// The node stays behind the log because of its disk.
    SlowDisk,
    /// The node stays behind the log for another reason.
    Behind,
    /// The node gets no lease, although other nodes do.
    NoLease,
    /// The node has reached no majority of the voters for `cluster.isolation_timeout`.
    Isolated,
}

impl Sickness {
    /// Whether the node gives up its lease, so that the cluster treats it as dead.
    pub(super) fn gives_up_lease(self) -> bool {
        matches!(self, Self::HungDisk | Self::SlowDisk | Self::Behind)
    }
}

/// What a node measures of itself.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Symptoms {
    pub(super) lacks_lease: bool,
    /// The node has read its own death in the log, which proves a quorum, and cannot call the leader.
    pub(super) cannot_register: bool,
    pub(super) lag: Duration,
    pub(super) open_sync: Duration,
    pub(super) is_disk_slow: bool,
    /// Large messages are making progress.
    pub(super) is_transferring: bool,
}

/// The answer of another member.
#[derive(Clone, Copy, Debug)]
pub(super) struct PeerHealth {
    pub(super) has_lease: bool,
    /// The greater of its lag and the age of its open sync. `None` if it has applied nothing.
    pub(super) delay: Option<Duration>,
}

/// The limits, in seconds with the default lease. They grow with a longer one.
const MAX_LAG: u32 = 3;
const MAX_TRANSFER_LAG: u32 = 30;
const HUNG_SYNC: u32 = 6;
/// A node whose delay is shorter keeps up.
const WELL: u32 = 1;
/// How long a symptom must last. A node that returns from a pause needs less to get its lease.
const PATIENCE: u32 = 5;
/// How long a node that has given up its lease must keep up before it takes clients again.
const CONVALESCENCE: u32 = 10;

/// A longer round counts as this long, because the process has stood still.
pub(super) const MAX_ROUND: Duration = Duration::from_millis(1500);

#[derive(Debug)]
pub(super) struct Diagnosis {
    /// The unit of the limits.
    second: Duration,
    /// Grows with a symptom, and shrinks half as fast without one. So a symptom that comes and goes
    /// counts too.
    worse_for: Duration,
    well_for: Duration,
    isolated_for: Duration,
    sickness: Option<Sickness>,
}

impl Diagnosis {
    pub(super) fn new(lease: Duration) -> Self {
        let (second, zero) = ((lease / 3).max(Duration::from_secs(1)), Duration::ZERO);
        Self { second, worse_for: zero, well_for: zero, isolated_for: zero, sickness: None }
    }

    /// Whether the next round needs the answers of the other members.
    pub(super) fn needs_peers(&self, own: Symptoms) -> bool {
        self.sickness.is_some() || self.suspicion(own).is_some()
    }

    pub(super) fn is_hung(&self, own: Symptoms) -> bool {
        own.open_sync >= self.second * HUNG_SYNC
    }

    pub(super) fn keeps_up(&self, peer: PeerHealth) -> bool {
        peer.has_lease && self.is_current(peer)
    }

    pub(super) fn is_current(&self, peer: PeerHealth) -> bool {
        peer.delay.is_none_or(|delay| delay < self.second * WELL)
    }

    /// Notes a round that has taken `elapsed`. `isolation_timeout` is given only while this node
    /// reaches no majority of the voters.
    pub(super) fn note_round(
        &mut self,
        own: Symptoms,
        peers: &[PeerHealth],
        isolation_timeout: Option<Duration>,
        elapsed: Duration,
    ) -> Option<Sickness> {
        let (elapsed, patience) = (elapsed.min(MAX_ROUND), self.second * PATIENCE);
        let count = |time: Duration, holds| if holds { time + elapsed } else { Duration::ZERO };
        let isolation_timeout = isolation_timeout.filter(|_| own.lacks_lease);
        self.isolated_for = count(self.isolated_for, isolation_timeout.is_some());

        if let Some(sickness) = self.sickness.filter(|it| it.gives_up_lease()) {
            let is_late = own.lag.max(own.open_sync) >= self.second * WELL;
            let is_worse = self.is_hung(own) || (is_late && self.others_do_better(sickness, peers));
            self.well_for = count(self.well_for, !is_worse);
            self.worse_for = Duration::ZERO;
            let cause = self.suspicion(Symptoms { lacks_lease: false, ..own }).unwrap_or(sickness);
            self.sickness = (self.well_for < self.second * CONVALESCENCE).then_some(cause);
            return self.sickness;
        }

        let suspicion = self.suspicion(own).filter(|it| {
            self.others_do_better(*it, peers) || (*it == Sickness::NoLease && own.cannot_register)
        });
        self.well_for = Duration::ZERO;
        self.worse_for = match suspicion {
            Some(_) => (self.worse_for + elapsed).min(patience),
            None => self.worse_for.saturating_sub(elapsed / 2),
        };
        let is_isolated = isolation_timeout.is_some_and(|timeout| self.isolated_for >= timeout);
        let confirmed = suspicion.filter(|_| self.worse_for >= patience);
        self.sickness = confirmed.or_else(|| is_isolated.then_some(Sickness::Isolated));
        self.sickness
    }

    fn suspicion(&self, own: Symptoms) -> Option<Sickness> {
        let waits_for_disk = own.open_sync >= self.second * WELL;
        let max_lag = if own.is_transferring { MAX_TRANSFER_LAG } else { MAX_LAG };
        if self.is_hung(own) {
            Some(Sickness::HungDisk)
        } else if own.lacks_lease {
            Some(if waits_for_disk { Sickness::SlowDisk } else { Sickness::NoLease })
        } else if own.is_disk_slow || waits_for_disk {
            (own.lag >= self.second * MAX_LAG).then_some(Sickness::SlowDisk)
        } else {
            (own.lag >= self.second * max_lag).then_some(Sickness::Behind)
        }
    }

    fn others_do_better(&self, sickness: Sickness, peers: &[PeerHealth]) -> bool {
        let known = peers.iter().filter(|peer| peer.delay.is_some() || !sickness.gives_up_lease());
        let well = known.clone().filter(|peer| self.keeps_up(**peer)).count();
        let unwell = known.count() + 1 - well;
        match sickness {
            Sickness::NoLease | Sickness::Isolated => well > 0,
            Sickness::HungDisk | Sickness::SlowDisk => well >= unwell,
            // The cause may be the load, which the clients would take with them.
            Sickness::Behind => well > unwell,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const LONG: Duration = Duration::from_secs(20);
    const FINE: Symptoms = Symptoms {
        lacks_lease: false,
        cannot_register: false,
        lag: Duration::ZERO,
        open_sync: Duration::ZERO,
        is_disk_slow: false,
        is_transferring: false,
    };
    const HUNG: Symptoms = Symptoms { open_sync: LONG, ..FINE };
    const BEHIND: Symptoms = Symptoms { lag: LONG, ..FINE };
    const CUT: Symptoms = Symptoms { lacks_lease: true, ..BEHIND };
    const WORKS: PeerHealth = PeerHealth { has_lease: true, delay: Some(Duration::ZERO) };
    const LATE: PeerHealth = PeerHealth { delay: Some(LONG), ..WORKS };
    const FENCED: PeerHealth = PeerHealth { has_lease: false, ..WORKS };

    fn fresh() -> Diagnosis {
        Diagnosis::new(3 * SECOND)
    }

    fn after(
        it: &mut Diagnosis,
        seconds: u32,
        own: Symptoms,
        peers: &[PeerHealth],
    ) -> Option<Sickness> {
        (0..seconds).fold(None, |_, _| it.note_round(own, peers, None, SECOND))
    }

    #[test]
    fn symptom_counts_only_if_it_lasts_and_others_do_better() {
        for (own, sickness) in [
            (HUNG, Sickness::HungDisk),
            (Symptoms { is_disk_slow: true, ..BEHIND }, Sickness::SlowDisk),
            (BEHIND, Sickness::Behind),
            (CUT, Sickness::NoLease),
        ] {
            let mut node = fresh();
            for peers in [&[][..], &[LATE, LATE], &[FENCED, FENCED]] {
                assert_eq!(after(&mut node, 600, own, peers), None);
            }
            assert_eq!(after(&mut node, 4, own, &[WORKS, WORKS]), None);
            assert_eq!(after(&mut node, 1, own, &[WORKS, WORKS]), Some(sickness));
        }
    }

    #[test]
    fn overloaded_nodes_do_not_send_their_clients_to_a_minority() {
        assert_eq!(after(&mut fresh(), 60, BEHIND, &[WORKS, LATE]), None);
        assert_eq!(after(&mut fresh(), 60, BEHIND, &[WORKS]), None);
        assert_eq!(after(&mut fresh(), 60, HUNG, &[WORKS]), Some(Sickness::HungDisk));
    }

    #[test]
    fn peer_that_does_not_tell_its_delay_only_proves_that_there_are_leases() {
        let old = PeerHealth { has_lease: true, delay: None };
        assert_eq!(after(&mut fresh(), 60, HUNG, &[old, old]), None);
        assert_eq!(after(&mut fresh(), 60, HUNG, &[old, WORKS]), Some(Sickness::HungDisk));
        assert_eq!(after(&mut fresh(), 60, CUT, &[old]), Some(Sickness::NoLease));
    }

    #[test]
    fn node_that_was_declared_dead_and_cannot_register_needs_no_witness() {
        let dead = Symptoms { cannot_register: true, ..CUT };
        assert_eq!(after(&mut fresh(), 4, dead, &[]), None);
        assert_eq!(after(&mut fresh(), 5, dead, &[]), Some(Sickness::NoLease));
    }

    #[test]
    fn pause_and_large_transfer_are_no_sickness() {
        assert_eq!(fresh().note_round(CUT, &[WORKS, WORKS], None, 60 * SECOND), None);
        let receives = Symptoms { is_transferring: true, ..BEHIND };
        assert_eq!(after(&mut fresh(), 60, receives, &[WORKS, WORKS]), None);
    }

    #[test]
    fn symptom_that_comes_and_goes_adds_up_and_keeps_the_node_out() {
        let (mut node, peers) = (fresh(), [WORKS, WORKS]);
        let mut cycle = || [BEHIND, FINE].map(|own| after(&mut node, 3, own, &peers).is_some());
        assert_eq!([cycle(), cycle()], [[false; 2]; 2]);
        assert!((0..20).all(|_| cycle() == [true; 2]));
        assert_eq!(after(&mut node, 7, FINE, &peers), None);
    }

    #[test]
    fn isolation_counts_only_with_its_timeout_and_ends_at_once() {
        let mut node = fresh();
        let mut round = |own| node.note_round(own, &[FENCED], Some(3 * SECOND), SECOND);
        assert_eq!(
            [CUT, CUT, CUT, FINE].map(&mut round),
            [None, None, Some(Sickness::Isolated), None]
        );
    }
}
