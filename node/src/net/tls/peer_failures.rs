//! Remembers with which nodes TLS fails, so that each change is logged once.

use std::sync::Mutex;
use std::time::Duration;

use hashbrown::HashMap;
use tokio::time::Instant;

use crate::util::lock::Lock as _;

/// How long a peer must keep closing connections without a TLS error before this is logged. A peer
/// that is shutting down does the same for a short time.
const GRACE_PERIOD: Duration = Duration::from_secs(3);

/// How many addresses are remembered. The failures of further ones are not logged: anyone may
/// connect to the port for nodes.
const MAX_PEERS: usize = 1000;

/// A full table forgets the addresses whose first failure is this old. Most never succeed.
const MAX_AGE: Duration = Duration::from_secs(60 * 60);

#[derive(Default)]
pub(super) struct PeerFailures(Mutex<HashMap<String, Failing>>);

struct Failing {
    since: Instant,
    is_logged: bool,
}

impl PeerFailures {
    /// Records a failure, and returns whether to log it. A failure `is_definite` if a shutdown of
    /// the peer cannot explain it.
    pub(super) fn add(&self, peer: &str, is_definite: bool, now: Instant) -> bool {
        let mut peers = self.0.locked();
        if peers.len() >= MAX_PEERS && !peers.contains_key(peer) {
            peers.retain(|_, failing| now < failing.since + MAX_AGE);
            if peers.len() >= MAX_PEERS {
                return false;
            }
        }
        let failing = Failing { since: now, is_logged: false };
        let failing = peers.entry(peer.to_owned()).or_insert(failing);
        let must_log = !failing.is_logged && (is_definite || now >= failing.since + GRACE_PERIOD);
        failing.is_logged |= must_log;
        must_log
    }

    /// Records a success. Returns whether to log it, because a failure was logged before.
    pub(super) fn clear(&self, peer: &str) -> bool {
        let mut peers = self.0.locked();
        peers.remove(peer).is_some_and(|failing| failing.is_logged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_change_is_logged_once() {
        let (failures, now) = (PeerFailures::default(), Instant::now());
        assert!(!failures.clear("n1:1"));
        let logged = [true, true, false].map(|is_definite| failures.add("n1:1", is_definite, now));
        assert_eq!(logged, [true, false, false]);
        assert!(failures.add("n2:1", true, now), "another node");
        assert!(failures.clear("n1:1") && !failures.clear("n1:1"));
        assert!(failures.add("n1:1", true, now), "it fails again");
    }

    #[test]
    fn failure_without_a_clear_reason_is_logged_if_it_lasts() {
        let (failures, now) = (PeerFailures::default(), Instant::now());
        assert!(!failures.add("n1:1", false, now));
        assert!(!failures.clear("n1:1"), "nothing was logged");
        let logged = [now, now + GRACE_PERIOD / 2, now + GRACE_PERIOD, now + GRACE_PERIOD * 2]
            .map(|now| failures.add("n1:1", false, now));
        assert_eq!(logged, [false, false, true, false]);
    }

    #[test]
    fn number_of_remembered_addresses_is_limited() {
        let (failures, now) = (PeerFailures::default(), Instant::now());
        let logged = (0..MAX_PEERS + 5).filter(|n| failures.add(&n.to_string(), true, now)).count();
        assert_eq!(logged, MAX_PEERS);
        assert!(failures.add("new", true, now + MAX_AGE), "old addresses make room");
    }
}
