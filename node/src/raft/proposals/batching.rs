//! Decides how long changes wait so that they share a replication round. All such rules are here.
//!
//! A round costs almost the same, whatever it carries. A change that comes after a pause does not
//! wait. Otherwise three rules apply; the figures are CPU time on three nodes.
//!
//! - **Single changes wait for the interval.** After a round of few changes, the next one begins
//!   `raft.gather_interval` later. Without this, a message to a client or a room costs a third to a
//!   half more. Longer intervals save no more, and lower the throughput.
//! - **A burst waits until it is complete.** A burst is many changes that come together. Clients
//!   that were answered together usually send their next changes together, too. So a node waits for
//!   as many changes as it proposed last time ([`LastProposal`]), and the leader for the nodes that
//!   sent a burst last time ([`NextRound`]). Without either wait, a join costs a quarter more.
//! - **Deferrable changes wait for an urgent one**, because no client waits for them.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// After a round with this many changes, the next one may begin at once: enough changes arrive
/// during a round.
const BUSY_ROUND: u32 = 8;

/// A proposal with this many changes is a burst.
const BURST: u32 = 4;

/// How long a node expects the next burst of its clients, after it has answered the last one.
const BURST_AFTER_ANSWER: Duration = Duration::from_millis(10);

/// How long the leader expects the next burst of a node, after the round of the last one began.
const BURST_AFTER_ROUND: Duration = Duration::from_millis(5);

/// How long changes wait, at most, for the rest of an expected burst.
pub(super) const MAX_WAIT: Duration = Duration::from_millis(1);

/// How long a deferrable change waits, at most, for an urgent one.
pub(super) const MAX_DEFERRAL: Duration = Duration::from_millis(5);

/// The last proposal of this node.
pub(super) struct LastProposal {
    pub(super) changes: usize,
    pub(super) answered: Instant,
}

impl LastProposal {
    /// How many changes the next proposal should wait for. `None` if no burst is expected.
    pub(super) fn expected_burst(&self, now: Instant) -> Option<usize> {
        let is_recent = now < self.answered + BURST_AFTER_ANSWER;
        (is_recent && self.changes >= BURST as usize).then_some(self.changes)
    }
}

/// Who sends proposals to the batcher: the leader itself, or another node over one stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Proposer(pub(super) u64);

impl Proposer {
    pub(super) const OWN: Self = Self(0);
}

/// The next replication round.
#[derive(Debug)]
pub(super) struct NextRound<T> {
    /// The earliest time at which the round begins.
    pub(super) earliest: Instant,
    /// The number of rounds that have begun.
    pub(super) number: u64,
    /// The number of proposals that were added.
    tickets: u64,
    /// Proposals that wait for the round. A node has one at a time, and perhaps its registration.
    waiting: Vec<Queued<T>>,
    /// Proposals of rounds that have begun, until openraft takes them.
    pub(super) unwritten: VecDeque<T>,
    /// Proposers whose last proposal was a burst, and until when their next burst is expected.
    expected_bursts: Vec<(Proposer, Instant)>,
}

#[derive(Debug)]
struct Queued<T> {
    ticket: u64,
    proposer: Proposer,
    changes: u32,
    proposal: T,
}

/// The round that a proposal was added to.
#[derive(Debug)]
pub(super) struct JoinedRound {
    pub(super) ticket: u64,
    pub(super) number: u64,
    pub(super) earliest: Instant,
    /// The proposal waits until then for expected bursts. `None` if it need not wait.
    pub(super) wait_until: Option<Instant>,
}

impl<T> NextRound<T> {
    pub(super) fn new(earliest: Instant) -> Self {
        Self {
            earliest,
            number: 0,
            tickets: 0,
            waiting: Vec::new(),
            unwritten: VecDeque::new(),
            expected_bursts: Vec::new(),
        }
    }

    /// Adds a proposal of `changes` changes.
    pub(super) fn add(
        &mut self,
        proposer: Proposer,
        changes: u32,
        proposal: T,
        now: Instant,
    ) -> JoinedRound {
        self.tickets += 1;
        let ticket = self.tickets;
        self.waiting.push(Queued { ticket, proposer, changes, proposal });
        self.expected_bursts.retain(|(_, until)| *until > now);
        let has_come =
            |proposer: &Proposer| self.waiting.iter().any(|queued| queued.proposer == *proposer);
        let is_complete = self.expected_bursts.iter().all(|(proposer, _)| has_come(proposer));
        let wait_until = (!is_complete).then(|| now + MAX_WAIT);
        JoinedRound { ticket, number: self.number, earliest: self.earliest, wait_until }
    }

    /// Removes a proposal, if its round has not begun.
    pub(super) fn withdraw(&mut self, ticket: u64) {
        self.waiting.retain(|queued| queued.ticket != ticket);
    }

    /// Begins the round with all proposals that wait. Without any, no round begins.
    pub(super) fn begin(&mut self, now: Instant, interval: Duration) {
        // Other nodes send these numbers, so the sum could overflow.
        let changes =
            self.waiting.iter().fold(0, |sum: u32, queued| sum.saturating_add(queued.changes));
        if !self.waiting.is_empty() {
            self.number += 1;
            self.earliest = if changes < BUSY_ROUND { now + interval } else { now };
        }
        for Queued { proposer, changes, proposal, .. } in self.waiting.drain(..) {
            self.expected_bursts.retain(|(other, _)| *other != proposer);
            if changes >= BURST {
                self.expected_bursts.push((proposer, now + BURST_AFTER_ROUND));
            }
            self.unwritten.push_back(proposal);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OTHER: Proposer = Proposer(1);
    const INTERVAL: Duration = Duration::from_millis(1);

    fn begin(round: &mut NextRound<&'static str>, now: Instant) -> Vec<&'static str> {
        round.begin(now, INTERVAL);
        round.unwritten.drain(..).collect()
    }

    #[test]
    fn proposals_after_a_round_share_the_next_one() {
        let start = Instant::now();
        let mut round = NextRound::new(start);
        assert!(round.waiting.is_empty());
        assert_eq!(round.add(Proposer::OWN, 1, "a", start).wait_until, None);
        assert_eq!(round.earliest, start, "after a pause no proposal waits");
        assert_eq!(begin(&mut round, start), ["a"]);
        round.add(OTHER, 1, "b", start);
        round.add(Proposer::OWN, 1, "c", start);
        let later = start + INTERVAL;
        assert_eq!(round.earliest, later, "the next round waits for the interval");
        assert_eq!(begin(&mut round, later), ["b", "c"]);
        assert_eq!(begin(&mut round, later + INTERVAL / 2), Vec::<&str>::new());
        let is = (round.number, round.earliest);
        assert_eq!(is, (2, later + INTERVAL), "no round begins with nothing");
    }

    #[test]
    fn withdrawn_proposal_is_not_written() {
        let start = Instant::now();
        let mut round = NextRound::new(start);
        let (a, b) = (round.add(OTHER, 1, "a", start), round.add(Proposer::OWN, 1, "b", start));
        round.withdraw(a.ticket);
        assert_eq!(begin(&mut round, start), ["b"]);
        round.add(OTHER, 1, "c", start);
        round.withdraw(b.ticket);
        assert_eq!(round.waiting.len(), 1, "the round of the withdrawn one has started");
        let d = round.add(OTHER, 1, "d", start);
        assert_eq!(begin(&mut round, start), ["c", "d"], "of one node too");
        round.withdraw(d.ticket);
        let e = round.add(OTHER, 1, "e", start);
        round.withdraw(e.ticket);
        assert!(round.waiting.is_empty());
    }

    #[test]
    fn proposals_left_from_a_round_precede_the_next_one() {
        let start = Instant::now();
        let mut round = NextRound::new(start);
        round.add(Proposer::OWN, 1, "a", start);
        round.add(OTHER, 1, "b", start);
        round.begin(start, INTERVAL);
        assert_eq!(round.unwritten.pop_front(), Some("a"));
        round.add(Proposer::OWN, 1, "c", start);
        assert_eq!(begin(&mut round, start), ["b", "c"]);
    }

    #[test]
    fn busy_round_is_followed_at_once() {
        let start = Instant::now();
        let mut round = NextRound::new(start);
        round.add(Proposer::OWN, BUSY_ROUND - 1, "a", start);
        round.add(OTHER, 1, "b", start);
        begin(&mut round, start);
        assert_eq!(round.earliest, start, "many changes");
        round.add(Proposer::OWN, 1, "c", start);
        begin(&mut round, start);
        assert_eq!(round.earliest, start + INTERVAL, "few changes");
    }

    #[test]
    fn bursts_of_several_nodes_wait_for_one_another() {
        let start = Instant::now();
        let mut round = NextRound::new(start);
        let first = round.add(Proposer::OWN, BURST, "a", start);
        assert_eq!(first.wait_until, None, "no burst is expected yet");
        begin(&mut round, start);
        assert_eq!(round.add(OTHER, BURST, "b", start).wait_until, Some(start + MAX_WAIT));
        assert_eq!(round.add(Proposer::OWN, BURST, "c", start).wait_until, None, "all have come");
        assert_eq!(begin(&mut round, start), ["b", "c"]);
        assert_eq!(round.add(Proposer::OWN, 1, "d", start).wait_until, Some(start + MAX_WAIT));
        begin(&mut round, start);
        assert_eq!(round.add(OTHER, 1, "e", start).wait_until, None, "one change is no burst");
        let later = start + BURST_AFTER_ROUND;
        begin(&mut round, start);
        assert_eq!(round.add(Proposer::OWN, BURST, "f", later).wait_until, None);
        begin(&mut round, later);
        let long_after = later + BURST_AFTER_ROUND;
        let last = round.add(OTHER, 1, "g", long_after);
        assert_eq!(last.wait_until, None, "a burst is not expected for ever");
    }
}
