//! Measures in time how far a node is behind the log. It does no I/O, and time is an argument.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// Further samples are left out. The oldest ones decide the lag.
const MAX_SAMPLES: usize = 1024;

/// The ends of the log that the node has not reached, and when each was seen. The oldest is first.
#[derive(Debug, Default)]
pub(crate) struct Lag(VecDeque<(u64, Instant)>);

impl Lag {
    pub(in crate::raft) fn note_log_end(&mut self, log_end: u64, now: Instant) {
        // A new leader may have removed entries.
        for (end, _) in self.0.iter_mut().rev().take_while(|(end, _)| *end > log_end) {
            *end = log_end;
        }
        if self.0.len() < MAX_SAMPLES && self.0.back().is_none_or(|(end, _)| *end < log_end) {
            self.0.push_back((log_end, now));
        }
    }

    /// How long the log has been known to go beyond the index `reached`.
    pub(in crate::raft) fn at(&mut self, reached: u64, now: Instant) -> Duration {
        self.0.drain(..self.0.partition_point(|(end, _)| *end <= reached));
        self.0.front().map_or(Duration::ZERO, |(_, seen)| now.saturating_duration_since(*seen))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_is_the_age_of_the_oldest_missing_entry_that_the_log_still_has() {
        let (mut lag, start) = (Lag::default(), Instant::now());
        let second = |second| start + Duration::from_secs(second);
        for (at, end) in [(0, 10), (1, 20), (2, 20), (3, 30)] {
            lag.note_log_end(end, second(at));
        }
        assert_eq!([9, 10, 20].map(|reached| lag.at(reached, second(5)).as_secs()), [5, 4, 2]);
        lag.note_log_end(25, second(6));
        assert_eq!([24, 25].map(|reached| lag.at(reached, second(7)).as_secs()), [4, 0]);
    }
}
