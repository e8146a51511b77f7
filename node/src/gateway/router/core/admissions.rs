//! A circuit breaker: tells from a worker's verdicts whether it lets clients in.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A healthy worker also refuses clients, but rarely so many in a row.
const MAX_REFUSALS: u32 = 3;

/// A worker hangs if it accepts nobody during this many checks, while a client waits.
const HUNG_CHECKS: u32 = 3;

/// The verdicts of one worker on the sockets of this node, or those on its handshakes.
#[derive(Default)]
pub(crate) struct Admissions {
    /// The number of each socket or question without a verdict, with `checks` at its start.
    open: BTreeMap<u64, u32>,
    /// The open questions whose answer admits or refuses nobody. They only show a hang.
    probes: BTreeSet<u64>,
    checks: u32,
    /// The checks in a row with an open admission, since the last accepted one.
    idle_checks: u32,
    has_accepted: bool,
    /// Since the last accepted admission.
    refusals: u32,
    has_failed: bool,
    /// The number of the last choice that fell on this worker.
    pub(super) last_choice: u64,
}

impl Admissions {
    pub(crate) fn begin(&mut self, number: u64) {
        self.open.insert(number, self.checks);
    }

    pub(super) fn begin_probe(&mut self, number: u64) {
        self.begin(number);
        self.probes.insert(number);
    }

    pub(crate) fn handle_verdict(&mut self, number: u64, is_accepted: bool) {
        if self.open.remove(&number).is_none() {
            return;
        }
        if self.probes.remove(&number) {
            // Handshakes can hang in middleware while the worker still answers preflights.
            if self.open.len() == self.probes.len() {
                self.idle_checks = 0;
            }
        } else if is_accepted {
            self.has_accepted = true;
            self.has_failed = false;
            self.refusals = 0;
            self.idle_checks = 0;
        } else {
            self.refusals = self.refusals.saturating_add(1);
        }
    }

    /// The worker has closed the connection of an open admission, as after a temporary failure.
    pub(crate) fn handle_failure(&mut self, number: u64) {
        self.has_failed |= self.open.remove(&number).is_some();
    }

    pub(crate) fn forget(&mut self, number: u64) {
        self.open.remove(&number);
    }

    /// Called once a second. `is_awaited` tells whether a verdict is still needed.
    pub(crate) fn handle_check(&mut self, is_awaited: impl Fn(u64) -> bool) {
        self.checks += 1;
        let before = self.open.len();
        self.open.retain(|number, _| is_awaited(*number));
        self.probes.retain(|number| self.open.contains_key(number));
        // Some clients give up before a hang shows.
        self.refusals = self.refusals.saturating_add((before - self.open.len()) as u32);
        self.idle_checks = if self.open.is_empty() { 0 } else { self.idle_checks + 1 };
        self.has_failed |= self.is_hung();
    }

    pub(super) fn is_hung(&self) -> bool {
        self.idle_checks >= HUNG_CHECKS
    }

    /// Whether the worker has hung, or closed a connecting client, since it last accepted one.
    pub(super) fn has_failed(&self) -> bool {
        self.has_failed
    }

    pub(super) fn open_count(&self) -> usize {
        self.open.len()
    }

    pub(crate) fn longest_wait(&self) -> Duration {
        let oldest = self.open.values().min().unwrap_or(&self.checks);
        Duration::from_secs((self.checks - oldest).into())
    }

    pub(super) fn has_accepted(&self) -> bool {
        self.has_accepted
    }

    /// Beside workers that accept clients, one refusal is enough for a worker that never has.
    pub(super) fn is_failing(&self, others_accept: bool) -> bool {
        let limit = if others_accept && !self.has_accepted { 1 } else { MAX_REFUSALS };
        self.has_failed || self.refusals >= limit
    }

    pub(super) fn awaits_first_verdict(&self) -> bool {
        !self.has_accepted && !self.open.is_empty() && !self.is_failing(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(verdicts: &[bool]) -> Admissions {
        let mut admissions = Admissions::default();
        for is_accepted in verdicts {
            admissions.begin(1);
            admissions.handle_verdict(1, *is_accepted);
        }
        admissions
    }

    #[test]
    fn worker_fails_from_several_refusals_in_a_row_until_it_accepts() {
        assert!(!after(&[true, false, false]).is_failing(true));
        assert!(after(&[true, false, false, false]).is_failing(false));
        assert!(!after(&[false, false, false, true]).is_failing(true));
        assert_eq!([false, true].map(|others| after(&[false]).is_failing(others)), [false, true]);
    }

    #[test]
    fn preflight_is_no_refusal_but_shows_a_hang() {
        let mut admissions = after(&[]);
        admissions.begin_probe(1);
        admissions.handle_verdict(1, false);
        assert!(!admissions.is_failing(true));
        admissions.begin_probe(2);
        (0..HUNG_CHECKS).for_each(|_| admissions.handle_check(|_| true));
        assert!(admissions.has_failed());
    }

    #[test]
    fn login_that_its_client_gives_up_counts_as_refused() {
        let mut admissions = after(&[true, false, false]);
        admissions.begin(2);
        admissions.handle_check(|_| false);
        assert!(admissions.is_failing(false));
    }

    #[test]
    fn accept_behind_a_close_is_a_failure() {
        let mut admissions = after(&[true]);
        admissions.handle_failure(1);
        assert!(!admissions.is_failing(true), "that admission had ended");
        admissions.begin(2);
        admissions.handle_failure(2);
        admissions.handle_verdict(2, true);
        assert!(admissions.is_failing(false));
    }

    #[test]
    fn worker_that_hangs_still_fails_after_its_client_has_left() {
        let mut admissions = after(&[]);
        admissions.begin(1);
        for _ in 0..HUNG_CHECKS {
            assert!(admissions.awaits_first_verdict());
            admissions.handle_check(|_| true);
        }
        assert!(!admissions.awaits_first_verdict() && admissions.longest_wait().as_secs() == 3);
        admissions.handle_check(|_| false);
        assert!(admissions.is_failing(false) && admissions.longest_wait().is_zero());
    }
}
