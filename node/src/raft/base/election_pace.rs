//! Gives an election enough time before the next one may begin. It does no I/O, and time is an
//! argument.
//!
//! openraft's timeouts are fixed at the start. If disks become slow later, each candidate would give
//! up before the votes are stored. So a node that has stored a vote neither asks for pre-votes nor
//! grants them for a while.

use std::time::Duration;

use tokio::time::Instant;

/// After a node has stored a vote, the election needs at most four further syncs. But if two syncs
/// take longer than `election_timeout_max`, openraft lets the new leader fall silent until three
/// such timeouts have passed: see `quorum_loss_probe_interval`. Six of these syncs outlast that.
const REMAINING_SYNCS: u32 = 6;

/// The pause after the third term in a row. It doubles with each further term. This covers causes
/// that this node cannot measure, such as the disk of another voter.
const FIRST_BACKOFF: Duration = Duration::from_millis(500);

const MAX_PAUSE: Duration = Duration::from_secs(4);

/// A term that outlasts its pause by this time has had a working leader.
const SUCCESS: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct ElectionPace {
    term: u64,
    /// How many short terms came directly before this one.
    failures: u32,
    open_until: Option<Instant>,
}

impl ElectionPace {
    /// Notes a stored vote, for which the disk `took` this long.
    pub(super) fn note_vote(&mut self, term: u64, took: Duration, now: Instant) {
        if term > self.term {
            let has_failed = self.open_until.is_some_and(|until| now < until + took + SUCCESS);
            self.failures = if has_failed { self.failures + 1 } else { 0 };
            self.term = term;
        }
        let doublings = self.failures.checked_sub(2);
        let backoff = doublings.map_or(Duration::ZERO, |count| FIRST_BACKOFF * (1 << count.min(8)));
        self.open_until = Some(now + backoff.max(took * REMAINING_SYNCS).min(MAX_PAUSE));
    }

    pub(super) fn is_open(&self, now: Instant) -> bool {
        self.open_until.is_some_and(|until| now < until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The pauses after votes that each take `took_ms`, and come `gaps_ms` after the last pause.
    fn pauses(took_ms: u64, gaps_ms: &[u64]) -> Vec<u128> {
        let (mut pace, start) = (ElectionPace::default(), Instant::now());
        let vote = |(term, gap): (u64, &u64)| {
            let now = pace.open_until.unwrap_or(start) + Duration::from_millis(gap + took_ms);
            pace.note_vote(term, Duration::from_millis(took_ms), now);
            (pace.open_until.unwrap() - now).as_millis()
        };
        (1..).zip(gaps_ms).map(vote).collect()
    }

    #[test]
    fn pause_follows_the_disk_up_to_a_limit() {
        assert_eq!(pauses(400, &[0]), [2400]);
        assert_eq!(pauses(60_000, &[0]), [4000]);
    }

    #[test]
    fn pause_grows_with_each_failed_election_until_one_succeeds() {
        let gaps = [0, 300, 300, 300, 300, 300, 300, 9000];
        assert_eq!(pauses(1, &gaps), [6, 6, 500, 1000, 2000, 4000, 4000, 6]);
    }
}
