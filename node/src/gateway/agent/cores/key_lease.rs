//! Tracks whether the state lists a worker, and its lease, which ends before its keys can move.
//!
//! Without it, a worker whose node falls silent would keep its documents and run its timers until
//! `gateway.worker_timeout`, long after another worker has got them. Keys move in two ways:
//!
//! - The node is declared dead, and 2 s have passed. So the worker's lease is that of its node, and
//!   a part of these seconds.
//! - The link ends, and this agent says so. It first waits for the lease that it has granted,
//!   because the worker may not have noticed the end.

use std::time::Duration;

use tokio::time::Instant;

/// A worker's lease outlasts that of its node by this much.
const BEYOND_NODE: Duration = Duration::from_secs(1);

/// The time for the frame to reach the worker, and for the worker to let its sockets go.
const MARGIN: Duration = Duration::from_secs(1);

/// A longer `cluster.lease` does not make a worker's lease longer than this, because the clients
/// of a killed worker wait for it.
const MAX_LEASE: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Listing {
    #[default]
    Unlisted,
    Listed,
    /// The worker is gone, but its lease still runs, or the queue has not accepted this change yet.
    Leaving {
        may_return: bool,
        not_before: Instant,
    },
    Left,
}

#[derive(Default)]
pub(crate) struct KeyLease {
    listing: Listing,
    ends: Option<Instant>,
}

impl KeyLease {
    pub(crate) fn listing(&self) -> Listing {
        self.listing
    }

    pub(crate) fn handle_listed(&mut self) {
        self.listing = Listing::Listed;
    }

    /// Returns the length of the new lease.
    pub(crate) fn renew(&mut self, node_lease: Duration, now: Instant) -> Duration {
        let lease = node_lease.saturating_add(BEYOND_NODE).min(MAX_LEASE);
        self.ends = Some(now + lease);
        lease
    }

    /// A worker that `has_released` has let its keys go. Any other does so when its lease ends.
    pub(crate) fn leave(&mut self, has_released: bool, may_return: bool, now: Instant) {
        if self.listing == Listing::Listed {
            let not_before = self.ends.filter(|_| !has_released).map_or(now, |ends| ends + MARGIN);
            self.listing = Listing::Leaving { may_return, not_before };
        }
    }

    pub(crate) fn handle_left(&mut self) {
        self.listing = Listing::Left;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_free_at_a_release_and_otherwise_after_the_lease() {
        let now = Instant::now();
        for (has_released, not_before) in [(true, now), (false, now + MAX_LEASE + MARGIN)] {
            let mut keys = KeyLease::default();
            keys.handle_listed();
            assert_eq!(keys.renew(Duration::MAX, now), MAX_LEASE);
            keys.leave(has_released, false, now);
            keys.leave(!has_released, true, now);
            assert!(keys.listing() == Listing::Leaving { may_return: false, not_before });
        }
    }
}
