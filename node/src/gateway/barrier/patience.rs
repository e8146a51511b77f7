//! Decides how long calls wait for the response of one node. This is a core without I/O.
//!
//! Only time distinguishes a frozen node from one that is distant or waits for the CPU. A node of the
//! second kind has been slow before, so the limit grows with the node's slowest recent response.
//! Giving up too early can lose an emit, while giving up late only delays calls once.

use std::time::Duration;

use tokio::time::Instant;

/// The limit for a node that always responds immediately.
const MIN_WAIT: Duration = Duration::from_millis(50);

/// No call waits longer for a node. This is also the limit for a node that has not responded yet.
pub(super) const MAX_WAIT: Duration = Duration::from_secs(1);

/// The limit grows by this multiple of the slowest recent response.
const MARGIN: u32 = 4;

/// After this time, a slow response counts only half.
const HALF_LIFE: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Patience {
    /// The slowest recent response, and when that value has last changed.
    slowest: Option<(Duration, Instant)>,
    is_skipped: bool,
}

impl Patience {
    /// `None` while calls do not wait for the node.
    pub(super) fn limit(&self) -> Option<Duration> {
        let limit = self.slowest.map_or(MAX_WAIT, |(slowest, _)| MIN_WAIT + slowest * MARGIN);
        (!self.is_skipped).then_some(limit.min(MAX_WAIT))
    }

    pub(super) fn note_response(&mut self, took: Duration, now: Instant) {
        self.slowest = Some(match self.slowest {
            Some((slowest, since)) if now - since >= HALF_LIFE => (took.max(slowest / 2), now),
            Some((slowest, since)) if slowest > took => (slowest, since),
            _ => (took, now),
        });
    }

    /// Returns false if the node is already skipped.
    pub(super) fn begin_skipping(&mut self) -> bool {
        !std::mem::replace(&mut self.is_skipped, true)
    }

    pub(super) fn end_skipping(&mut self) {
        self.is_skipped = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_follows_the_slowest_recent_response() {
        let (mut patience, start) = (Patience::default(), Instant::now());
        assert_eq!(patience.limit(), Some(MAX_WAIT));
        // Each row has the second of a response, its duration, and the resulting limit.
        for (second, took_ms, limit_ms) in
            [(0, 1, 54), (1, 40, 210), (2, 1, 210), (11, 1, 130), (21, 1, 90), (22, 900, 1000)]
        {
            let now = start + Duration::from_secs(second);
            patience.note_response(Duration::from_millis(took_ms), now);
            assert_eq!(patience.limit(), Some(Duration::from_millis(limit_ms)), "at {second} s");
        }
    }

    #[test]
    fn node_that_responds_without_passing_its_barrier_stays_skipped() {
        let mut patience = Patience::default();
        assert!(patience.begin_skipping() && !patience.begin_skipping());
        patience.note_response(Duration::ZERO, Instant::now());
        assert_eq!(patience.limit(), None);
        patience.end_skipping();
        assert_eq!(patience.limit(), Some(MIN_WAIT));
    }
}
