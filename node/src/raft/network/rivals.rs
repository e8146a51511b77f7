//! Lets one of two candidates step back during the pre-vote. It does no I/O, and time is an
//! argument.
//!
//! Raft relies on random timeouts that differ by more than a message takes. With 100 ms each way
//! and the default timeouts, two followers would split the vote in two of three elections. But each
//! of them gets the other's pre-vote before its own is answered, so the weaker one can wait.

use std::time::Duration;

use tokio::time::Instant;

use crate::raft::base::types::LogId;
use crate::state::NodeId;

/// A rival that has not won after this time may be unable to. It then holds nobody back.
const MAX_COURTESY: Duration = Duration::from_secs(2);

/// The end of a candidate's log, and its id. The greater candidate goes first.
pub(crate) type Rank = (Option<LogId>, NodeId);

/// The strongest candidate to which this node has recently granted a pre-vote.
#[derive(Debug, Default)]
pub(crate) struct Rivals(Option<Rival>);

#[derive(Clone, Copy, Debug)]
struct Rival {
    rank: Rank,
    first_seen: Instant,
    last_seen: Instant,
}

impl Rivals {
    pub(crate) fn note_granted(&mut self, rank: Rank, now: Instant) {
        match &mut self.0 {
            Some(rival) if rank <= rival.rank && now < rival.last_seen + MAX_COURTESY => {
                if rank == rival.rank {
                    rival.last_seen = now;
                }
            }
            Some(_) | None => self.0 = Some(Rival { rank, first_seen: now, last_seen: now }),
        }
    }

    /// Whether this node must not count the replies to the pre-vote that it has `sent` then.
    pub(super) fn must_step_back(&self, own: Rank, sent: Instant, now: Instant) -> bool {
        self.0.is_some_and(|rival| {
            rival.rank > own && rival.last_seen >= sent && now < rival.first_seen + MAX_COURTESY
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUND: Duration = Duration::from_millis(400);

    #[test]
    fn only_the_weaker_of_two_simultaneous_candidates_steps_back() {
        let (mut rivals, sent) = (Rivals::default(), Instant::now());
        rivals.note_granted((None, 5), sent);
        rivals.note_granted((None, 3), sent);
        let steps_back = |own, sent| rivals.must_step_back(own, sent, sent + ROUND);
        assert!(steps_back((None, 4), sent));
        assert!(!steps_back((None, 6), sent));
        assert!(!steps_back((Some(LogId::new_term_index(1, 1)), 4), sent));
        assert!(!steps_back((None, 4), sent + ROUND), "that rival has had its turn");
    }

    #[test]
    fn rival_that_never_wins_blocks_no_election() {
        let (mut rivals, start) = (Rivals::default(), Instant::now());
        let steps_back = (0..20_u32).filter(|round| {
            let now = start + *round * ROUND;
            rivals.note_granted((None, 5), now);
            rivals.must_step_back((None, 4), now, now)
        });
        assert_eq!(steps_back.collect::<Vec<u32>>(), [0, 1, 2, 3, 4]);
    }
}
