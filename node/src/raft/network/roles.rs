//! The roles of the members, and which of them need an entry before it is committed.
//!
//! A majority commits an entry. The other followers are *spare*: they can get the entry together
//! with its commit, which saves a message to each. Learners are always spare. Voters are spare only
//! while commits stay quick, because a commit then waits for certain voters instead of the fastest.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::state::NodeId;

/// How long entries wait for their commit at most, before they leave for a learner. A learner that
/// has just become a voter may be needed for it.
const LEARNER_HOLD: Duration = Duration::from_millis(10);

/// The same for a spare voter: three usual commit times, within these limits. A failure of another
/// voter delays one commit by this time. The timer can add a millisecond.
const MIN_VOTER_HOLD: Duration = Duration::from_millis(2);
const MAX_VOTER_HOLD: Duration = Duration::from_millis(9);

/// If commits usually take longer, even the longest hold would often end too early.
const MAX_USUAL_COMMIT: Duration = Duration::from_millis(7);

/// How long a [`Race`] lasts.
const RACE_TIME: Duration = Duration::from_millis(250);

/// How long the commit time that a race has measured stays valid.
const RACE_VALIDITY: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(crate) struct Roles {
    /// These two are a moment behind the membership, and empty until this node has a cluster.
    pub(crate) leader: Option<NodeId>,
    pub(crate) voters: Vec<NodeId>,
    /// The last index that each voting follower has confirmed.
    stored: BTreeMap<NodeId, u64>,
    /// The voters whose replies have made a majority, the most recent one first.
    fastest: Vec<NodeId>,
    last_race: Option<Race>,
}

/// A period in which no voter is spare. It follows slow commits, finds the fastest majority, and
/// measures its usual commit time.
#[derive(Debug)]
struct Race {
    began: Instant,
    commits: u32,
    /// The sum for these commits.
    commit_time: Duration,
    /// How much the commits after the race have exceeded the usual time by more than a tenth.
    /// Quicker commits reduce this sum, down to zero.
    lost_time: Duration,
}

impl Race {
    fn new(began: Instant) -> Self {
        Self { began, commits: 0, commit_time: Duration::ZERO, lost_time: Duration::ZERO }
    }

    /// `None` if it is unknown, or is no reason for more than the shortest hold.
    fn usual_commit(&self) -> Option<Duration> {
        let mean = self.commit_time.checked_div(self.commits)?;
        (MIN_VOTER_HOLD / 2..=MAX_USUAL_COMMIT).contains(&mean).then_some(mean)
    }

    fn hold(&self) -> Duration {
        self.usual_commit().map_or(MIN_VOTER_HOLD, |usual| MAX_VOTER_HOLD.min(3 * usual))
    }
}

impl Roles {
    /// How long the entries of the leader `me` for `node` may wait for their commit.
    pub(super) fn hold_for(&self, me: NodeId, node: NodeId, now: Instant) -> Option<Duration> {
        if !self.voters.contains(&node) {
            return (!self.voters.is_empty()).then_some(LEARNER_HOLD);
        }
        let hold = match &self.last_race {
            Some(race) if now < race.began + RACE_TIME => return None,
            Some(race) => race.hold(),
            None => MIN_VOTER_HOLD,
        };
        let rank = |voter: NodeId| {
            let place = self.fastest.iter().position(|fast| *fast == voter);
            (place.unwrap_or(usize::MAX), voter.wrapping_sub(me))
        };
        let earlier =
            self.voters.iter().filter(|voter| **voter != me && rank(**voter) < rank(node));
        (earlier.count() >= self.voters.len() / 2).then_some(hold)
    }

    /// `node` has replied that it has the log up to `index`.
    pub(super) fn note_stored(&mut self, node: NodeId, index: u64) {
        let Self { voters, stored, fastest, .. } = self;
        if !voters.contains(&node) {
            return;
        }
        stored.retain(|voter, _| voters.contains(voter));
        if stored.values().filter(|other| **other >= index).count() < voters.len() / 2 {
            fastest.retain(|voter| *voter != node && voters.contains(voter));
            fastest.insert(0, node);
        }
        stored.insert(node, index);
    }

    /// The commit did not come while the entries for `node` waited. Perhaps it was needed.
    pub(super) fn note_missed(&mut self, node: NodeId, now: Instant) {
        if self.voters.contains(&node) {
            self.last_race = Some(Race::new(now));
        }
    }

    /// An entry that has been ready for `node` `since` then is committed now.
    pub(super) fn note_commit(&mut self, me: NodeId, node: NodeId, since: Instant, now: Instant) {
        let was_spare = self.hold_for(me, node, since).is_some();
        let Some(race) = &mut self.last_race else { return };
        if since < race.began || !self.voters.contains(&node) {
            return;
        }
        let took = now - since;
        if since < race.began + RACE_TIME {
            race.commits += 1;
            race.commit_time += took;
        } else if let Some(usual) = race.usual_commit().filter(|_| was_spare) {
            // A slower majority could stay within each hold, and still delay every commit.
            race.lost_time = (race.lost_time + took).saturating_sub(usual + usual / 10);
            if race.lost_time > MAX_VOTER_HOLD || now >= race.began + RACE_VALIDITY {
                *race = Race::new(now);
            }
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
        roles.note_stored(1, 7);
        assert_eq!(spare(&roles, now), [9]);
        assert_eq!(spare(&roles, now + RACE_TIME), [3, 9]);
    }

    const MS: Duration = Duration::from_millis(1);

    /// The leader 2 commits one entry after the other. Its followers 1 and 3 take these times.
    /// Returns the duration of each commit, and whether it saved the messages to a follower.
    fn commit_all(times: impl IntoIterator<Item = [Duration; 2]>) -> Vec<(Duration, bool)> {
        let mut roles = Roles { voters: vec![1, 2, 3], ..Roles::default() };
        let mut now = Instant::now();
        let commit = |(index, times): (u64, [Duration; 2])| {
            let holds = [1, 3].map(|node| roles.hold_for(2, node, now));
            let answer = |at: usize| holds[at].unwrap_or_default() + times[at];
            let took = answer(0).min(answer(1));
            for (node, hold) in [1, 3].into_iter().zip(holds) {
                match hold.filter(|hold| *hold < took) {
                    Some(hold) => roles.note_missed(node, now + hold),
                    None => roles.note_commit(2, node, now, now + took),
                }
            }
            for node in if answer(0) < answer(1) { [1, 3] } else { [3, 1] } {
                roles.note_stored(node, index);
            }
            now += took;
            (took, holds.iter().any(|hold| *hold >= Some(took)))
        };
        (1..).zip(times).map(commit).collect()
    }

    #[test]
    fn voter_is_mostly_spare_although_commits_outlast_the_shortest_hold() {
        let commits = commit_all([1, 2, 6].map(|time| [time * MS; 2]).repeat(3000));
        let saved = commits.iter().filter(|(_, has_saved)| *has_saved).count();
        assert!(saved > commits.len() * 9 / 10, "{saved}");
    }

    #[test]
    fn failure_of_a_voter_delays_one_commit_by_the_longest_hold() {
        for usual in [MS, 3 * MS, 7 * MS] {
            for failed in [[usual, 1000 * MS], [1000 * MS, usual]] {
                let commits = commit_all([vec![[usual; 2]; 500], vec![failed; 9000]].concat());
                let delays = commits.iter().map(|(took, _)| *took - usual);
                let delays: Vec<_> = delays.filter(|delay| !delay.is_zero()).collect();
                assert!(delays.len() <= 1 && delays.iter().all(|it| *it <= 10 * MS), "{delays:?}");
            }
        }
    }

    #[test]
    fn voter_that_slows_down_becomes_spare_although_it_answers_within_the_hold() {
        for slowed in [[3 * MS, 8 * MS], [8 * MS, 3 * MS]] {
            let commits = commit_all([vec![[3 * MS; 2]; 1400], vec![slowed; 9000]].concat());
            assert!(commits.iter().filter(|(took, _)| *took > 3 * MS).count() <= 2);
        }
    }

    #[test]
    fn distant_voter_stays_spare_while_the_commit_time_changes() {
        let near: Vec<_> = [2, 6, 3, 20].into_iter().flat_map(|time| [time * MS; 500]).collect();
        let commits = commit_all(near.iter().map(|time| [*time, 80 * MS]));
        assert!(commits.iter().map(|(took, _)| took).skip(1).eq(&near[1..]));
    }

    #[test]
    fn voters_that_reply_last_are_spare() {
        let mut roles = Roles { voters: vec![1, 2, 3, 4, 5], ..Roles::default() };
        for node in [9, 5, 3, 1, 4] {
            roles.note_stored(node, 7);
        }
        assert_eq!(spare(&roles, Instant::now()), [1, 4, 9]);
    }
}
