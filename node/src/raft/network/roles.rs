//! The roles of the members, and which of them need an entry before it is committed.
//!
//! A majority commits an entry. The other followers are *spare*: they can get the entry together
//! with its commit, which saves a message to each. Learners are always spare. Voters are spare only
//! while commits are quick, because a commit then waits for certain voters instead of the fastest.

use std::time::Duration;

use tokio::time::Instant;

use crate::state::NodeId;

/// How long entries wait for their commit at most, before they leave for a learner. A learner that
/// has just become a voter may be needed for it.
const LEARNER_HOLD: Duration = Duration::from_millis(10);

/// The same for a spare voter. A failure of another voter delays one commit by this time.
const VOTER_HOLD: Duration = Duration::from_millis(2);

/// After a slow commit, no voter is spare for this long.
const CAUTION: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(crate) struct Roles {
    /// These two are a moment behind the membership, and empty until this node has a cluster.
    pub(crate) leader: Option<NodeId>,
    pub(crate) voters: Vec<NodeId>,
    /// The last voter whose entries waited in vain, and when.
    missed: Option<(NodeId, Instant)>,
}

impl Roles {
    /// How long the entries of the leader `me` for `node` may wait for their commit.
    pub(super) fn hold_for(&self, me: NodeId, node: NodeId, now: Instant) -> Option<Duration> {
        if !self.voters.contains(&node) {
            return (!self.voters.is_empty()).then_some(LEARNER_HOLD);
        }
        let first = match self.missed {
            Some((_, at)) if now < at + CAUTION => return None,
            Some((missed, _)) => missed,
            None => me,
        };
        let rank = |voter: NodeId| voter.wrapping_sub(first);
        let earlier =
            self.voters.iter().filter(|voter| **voter != me && rank(**voter) < rank(node));
        (earlier.count() >= self.voters.len() / 2).then_some(VOTER_HOLD)
    }

    /// The commit did not come while the entries for `node` waited. Perhaps it was needed, so it is
    /// the first voter from now on.
    pub(super) fn note_missed(&mut self, node: NodeId, now: Instant) {
        if self.voters.contains(&node) {
            self.missed = Some((node, now));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The followers of the leader 2 that are spare. Node 9 is a learner.
    fn spare(roles: &Roles, now: Instant) -> Vec<NodeId> {
        let followers = roles.voters.iter().copied().filter(|node| *node != 2).chain([9]);
        followers.filter(|node| roles.hold_for(2, *node, now).is_some()).collect()
    }

    #[test]
    fn a_majority_is_never_spare() {
        let of = |voters: &[NodeId]| {
            spare(&Roles { voters: voters.to_vec(), ..Roles::default() }, Instant::now())
        };
        assert!(of(&[]).is_empty());
        assert_eq!(of(&[1, 2]), [9]);
        assert_eq!(of(&[1, 2, 3]), [1, 9]);
        assert_eq!(of(&[1, 2, 3, 4]), [1, 9]);
        assert_eq!(of(&[1, 2, 3, 4, 5]), [1, 5, 9]);
    }

    #[test]
    fn voter_that_was_missed_takes_the_place_of_another() {
        let (mut roles, now) =
            (Roles { voters: vec![1, 2, 3], ..Roles::default() }, Instant::now());
        roles.note_missed(9, now);
        assert_eq!(spare(&roles, now), [1, 9]);
        roles.note_missed(1, now);
        assert_eq!(spare(&roles, now), [9]);
        assert_eq!(spare(&roles, now + CAUTION), [3, 9]);
    }
}
