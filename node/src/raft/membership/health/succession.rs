//! Decides whether a leader with broken links hands over. It does no I/O, and time is an argument.
//!
//! Raft keeps a leader as long as its own calls reach a majority. But a member also has to call the
//! leader, to renew its lease and to propose changes. So a leader can be the only node that works.
//! It hands over to a voter that can serve more members. That number grows with each transfer, so
//! leadership cannot go round in circles.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::state::NodeId;

/// If the leader lacks one member, that member goes out of service, which needs no election.
const MIN_LACKING: usize = 2;

/// How many rounds in a row must find a better leader.
const CONFIRMATIONS: u32 = 2;

/// These two are in leases. The first is the time to find a better leader, before members that
/// still run are declared dead. The second is the pause between two transfers.
const GRACE: u32 = 2;
const PAUSE: u32 = 3;

/// A voter, and the members that it could serve as the leader. It is one of them.
pub(super) type Candidate = (NodeId, BTreeSet<NodeId>);

#[derive(Debug, Default)]
pub(super) struct Succession {
    lease: Duration,
    lacking: usize,
    /// Since `lacking` has last grown.
    lacking_for: Duration,
    confirmations: u32,
    pause_left: Duration,
}

impl Succession {
    pub(super) fn new(lease: Duration) -> Self {
        Self { lease, ..Self::default() }
    }

    /// Notes how many members this node cannot serve. That is 0 unless it leads.
    pub(super) fn note_lacking(&mut self, lacking: usize, elapsed: Duration) {
        let has_grown = lacking > self.lacking;
        self.lacking_for = if has_grown { Duration::ZERO } else { self.lacking_for + elapsed };
        self.lacking = lacking;
        self.pause_left = self.pause_left.saturating_sub(elapsed);
    }

    /// Whether this leader may be the faulty node.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.lacking >= MIN_LACKING
    }

    /// For how much longer this leader declares no member dead that is still running.
    pub(super) fn grace_left(&self) -> Duration {
        let grace = if self.is_in_doubt() { self.lease * GRACE } else { Duration::ZERO };
        grace.saturating_sub(self.lacking_for)
    }

    /// Returns the voter to hand over to now. `served` has this leader and the members that it
    /// can serve.
    pub(super) fn choose(
        &mut self,
        served: &BTreeSet<NodeId>,
        voters: &[NodeId],
        candidates: &[Candidate],
    ) -> Option<NodeId> {
        let is_better = |(_, theirs): &&Candidate| {
            let votes = voters.iter().filter(|voter| theirs.contains(voter)).count();
            votes * 2 > voters.len()
                && theirs.len() > served.len()
                && theirs.difference(served).count() >= MIN_LACKING
        };
        let best = candidates.iter().filter(is_better).max_by_key(|(_, theirs)| theirs.len());
        self.confirmations = if best.is_some() { self.confirmations + 1 } else { 0 };
        if self.confirmations < CONFIRMATIONS || !self.pause_left.is_zero() {
            return None;
        }
        self.pause_left = self.lease * PAUSE;
        best.map(|(node, _)| *node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// The seconds in which the leader 1 hands over to 2. The voters are 1 to 3.
    fn transfers(served: &[NodeId], by_second: &[NodeId]) -> Vec<u32> {
        let mut succession = Succession::new(3 * SECOND);
        let served = served.iter().copied().collect();
        let candidates = [(2, by_second.iter().copied().collect())];
        let hands_over = |_: &u32| {
            succession.note_lacking(2, SECOND);
            succession.choose(&served, &[1, 2, 3], &candidates) == Some(2)
        };
        (1..=25).filter(hands_over).collect()
    }

    #[test]
    fn leader_that_nobody_can_call_hands_over_at_a_limited_rate() {
        assert_eq!(transfers(&[1], &[2, 3]), [2, 11, 20]);
        assert_eq!(transfers(&[1, 2], &[1, 2, 3, 4, 5]), [2, 11, 20]);
    }

    #[test]
    fn leader_stays_unless_a_voter_can_be_elected_and_serve_two_more_members() {
        assert_eq!(transfers(&[1], &[2]), [0; 0], "each node reaches only the next one");
        assert_eq!(transfers(&[1, 2], &[1, 2, 3]), [0; 0], "one broken link");
        assert_eq!(transfers(&[1], &[2, 4, 5]), [0; 0], "learners do not vote");
        assert_eq!(transfers(&[1, 4, 5], &[2, 3]), [0; 0], "the leader serves more");
    }

    #[test]
    fn grace_begins_anew_only_if_another_member_goes_missing() {
        let mut succession = Succession::new(3 * SECOND);
        let graces = [1, 2, 2, 2, 3, 1].map(|lacking| {
            succession.note_lacking(lacking, 4 * SECOND);
            succession.grace_left().as_secs()
        });
        assert_eq!(graces, [0, 6, 2, 0, 6, 0]);
    }
}
