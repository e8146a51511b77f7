//! Decides the size of the next batch of presence, and the pause before it. No I/O.

use std::time::Duration;

use crate::state::MAX_BATCH_EVENTS;
use crate::util::failure_log::Failure;

pub(super) const FIRST_PAUSE: Duration = Duration::from_millis(250);
const LONGEST_PAUSE: Duration = Duration::from_secs(30);
const LONGEST_RETRY_AFTER: Duration = Duration::from_secs(3600);

/// The log names an event that has failed this often in a batch of its own.
const FAILURES_TO_NAME: u32 = 3;

pub(super) struct Pacing {
    pub(super) max_events: usize,
    pause: Duration,
    single_failures: u32,
}

impl Default for Pacing {
    fn default() -> Self {
        Self { max_events: MAX_BATCH_EVENTS, pause: FIRST_PAUSE, single_failures: 0 }
    }
}

impl Pacing {
    /// Returns the pause. Any failure may depend on the size: a timeout, 413, a killed process.
    pub(super) fn handle_failure(&mut self, events: usize, failure: &Failure) -> Duration {
        // The first worker that connects gets the events at once.
        if failure.has_reached_nobody() {
            *self = Self::default();
            return FIRST_PAUSE;
        }
        // Smaller batches would lower the throughput under a limit on the rate of requests.
        if failure.retry_after.is_none() || self.pause > FIRST_PAUSE {
            self.max_events = events.div_ceil(2);
        }
        self.single_failures = self.single_failures.saturating_add(u32::from(events == 1));
        let pause = self.pause;
        self.pause = (pause * 2).min(LONGEST_PAUSE);
        pause
    }

    /// Batches grow even if they take long, because the time may not depend on their size.
    pub(super) fn handle_success(&mut self, elapsed: Duration, timeout: Duration) {
        let added = self.max_events.div_ceil(if elapsed < timeout / 2 { 1 } else { 4 });
        let max_events = (self.max_events + added).min(MAX_BATCH_EVENTS);
        *self = Self { max_events, ..Self::default() };
    }

    /// Whether no batch has failed since the last success.
    pub(super) fn is_first_failure(&self) -> bool {
        self.pause == FIRST_PAUSE
    }

    /// True after one of the failures of an event that keeps failing.
    pub(super) fn must_name_event(&self) -> bool {
        self.single_failures == FAILURES_TO_NAME
    }
}

/// The backend's `Retry-After`, up to a limit.
pub(super) fn asked_pause(failure: &Failure) -> Duration {
    failure.retry_after.unwrap_or_default().min(LONGEST_RETRY_AFTER)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(10);

    #[test]
    fn slow_backend_catches_up_in_less_than_three_times_its_work() {
        for each in [5, 30, 200, 1000].map(Duration::from_millis) {
            let (mut pacing, mut left, mut spent) = (Pacing::default(), 5000, Duration::ZERO);
            while left > 0 {
                let events = pacing.max_events.min(left);
                let work = each * events as u32;
                if work < TIMEOUT {
                    pacing.handle_success(work, TIMEOUT);
                    (left, spent) = (left - events, spent + work);
                } else {
                    spent += TIMEOUT + pacing.handle_failure(events, &Failure::timeout());
                }
                assert!(spent < each * 5000 * 3, "{each:?}");
            }
        }
    }

    #[test]
    fn failing_event_is_isolated_and_named_once_and_batches_grow_again() {
        let (mut pacing, mut named) = (Pacing::default(), Vec::new());
        for _ in 0..20 {
            let events = pacing.max_events;
            assert!(pacing.handle_failure(events, &Failure::timeout()) <= LONGEST_PAUSE);
            named.extend(pacing.must_name_event().then_some(events));
        }
        assert_eq!(named, [1]);
        (0..30).for_each(|_| pacing.handle_success(TIMEOUT, TIMEOUT));
        assert_eq!(pacing.max_events, MAX_BATCH_EVENTS);
    }

    #[test]
    fn retry_after_lengthens_the_pause_up_to_a_limit() {
        for (asked, pause) in
            [(0, FIRST_PAUSE), (100, TIMEOUT * 10), (u64::MAX, LONGEST_RETRY_AFTER)]
        {
            let (mut pacing, mut failure) = (Pacing::default(), Failure::new("status", "429"));
            failure.retry_after = Some(Duration::from_secs(asked));
            assert_eq!(pacing.handle_failure(10, &failure).max(asked_pause(&failure)), pause);
            assert_eq!(pacing.max_events, MAX_BATCH_EVENTS);
        }
    }
}
