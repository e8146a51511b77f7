//! Remembers the reports of nodes to the leader, and judges them. It does no I/O, and time is an
//! argument.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use super::timekeeping::ClockOffsets;
use crate::raft::base::lag::Lag;
use crate::state::{Incarnation, NodeId, Owner};

/// A follower that lacks at most this many entries has nearly all of the log.
const MAX_LAG: u64 = 250;

/// What the nodes have reported to this leader. A new leader starts without this, because the
/// nodes repeat their reports.
#[derive(Debug, Default)]
pub(crate) struct LeaderNotes {
    /// When this node became the leader; None while it does not lead.
    leading_since: Option<Instant>,
    /// The nodes that start, and when each first reported this.
    waiting: BTreeMap<Owner, Instant>,
    /// The nodes that stop, and will not come back with their ids.
    leaving: BTreeSet<Owner>,
    /// Members that an operator removes, because they are gone for good.
    removed: BTreeSet<NodeId>,
    /// When this leader has added each node that is not alive yet.
    joined: BTreeMap<NodeId, Instant>,
    pub(super) clocks: ClockOffsets,
    /// Of the slowest live member.
    lag: Lag,
    /// The last value of `lag`.
    members_lag: Duration,
    /// The index of the last log entry at the last check, and at the one before.
    log_ends: [u64; 2],
}

impl LeaderNotes {
    /// Notes that a node waits to become ready. A voter that has not answered this leader then
    /// counts as silent for at least as long as the node waits.
    pub(super) fn note_starting(&mut self, owner: Owner, now: Instant) {
        self.leading_since.get_or_insert(now);
        self.waiting.entry(owner).or_insert(now);
    }

    pub(super) fn note_leaving(&mut self, owner: Owner) {
        self.leaving.insert(owner);
    }

    /// Notes that an operator removes a member. Returns true the first time.
    pub(super) fn note_removed(&mut self, node: NodeId) -> bool {
        self.removed.insert(node)
    }

    /// Notes that a node becomes a member. If an operator has removed it before, it is back.
    pub(super) fn note_joining(&mut self, node: NodeId, now: Instant) {
        self.removed.remove(&node);
        self.joined.insert(node, now);
    }

    /// Notes that all live members have `stored` the log up to this index.
    pub(super) fn note_stored(&mut self, stored: u64, log_end: u64, now: Instant) {
        self.lag.note_log_end(log_end, now);
        self.members_lag = self.lag.at(stored, now);
    }

    /// The largest lag of a live member, and the largest offset of a clock.
    pub(super) fn worst_member(&self) -> (Duration, Duration) {
        (self.members_lag, Duration::from_millis(self.clocks.largest_ms()))
    }

    /// Notes the index of the leader's last log entry. Called at each periodic check.
    pub(super) fn note_log_end(&mut self, log_end: u64) {
        self.log_ends = [log_end, self.log_ends[0]];
    }

    /// Forgets each starting incarnation that has ended. Also forgets that a node left or was
    /// removed, if that node has registered again.
    pub(super) fn forget_ended(
        &mut self,
        alive: impl Fn(NodeId) -> Option<Incarnation>,
        now: Instant,
    ) {
        self.leading_since.get_or_insert(now);
        self.waiting.retain(|owner, _| alive(owner.node) == Some(owner.incarnation));
        self.removed.retain(|node| alive(*node).is_none());
        self.joined.retain(|node, _| alive(*node).is_none());
        self.leaving
            .retain(|owner| alive(owner.node).is_none_or(|alive| alive == owner.incarnation));
    }

    /// How long this node has been the leader.
    /// For how long this leader has sent its log to a member.
    pub(super) fn replicating_for(&self, node: NodeId, now: Instant) -> Duration {
        let since = self.joined.get(&node).copied().or(self.leading_since);
        now.saturating_duration_since(since.unwrap_or(now))
    }

    /// How long a starting node has waited to become ready. None if it has not reported a start.
    pub(super) fn waiting_for(&self, owner: Owner, now: Instant) -> Option<Duration> {
        self.waiting.get(&owner).map(|since| now.saturating_duration_since(*since))
    }

    /// Whether the node itself or an operator has said that the node is gone for good.
    pub(super) fn leaves(&self, node: NodeId) -> bool {
        self.removed.contains(&node) || self.leaving.iter().any(|owner| owner.node == node)
    }

    /// Whether a follower with entries up to `stored` has nearly all of the log. Under heavy load
    /// it is enough to have all entries that the log had at the check before the last one.
    pub(super) fn has_caught_up(&self, stored: u64, log_end: u64) -> bool {
        let earlier_end = self.log_ends[1];
        log_end.saturating_sub(stored) <= MAX_LAG || (earlier_end > 0 && stored >= earlier_end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn follower_has_caught_up_if_it_lacks_few_entries_or_only_recent_ones() {
        let mut notes = LeaderNotes::default();
        assert!(notes.has_caught_up(1000, 1000 + MAX_LAG));
        assert!(!notes.has_caught_up(1000, 9000));
        notes.note_log_end(1000);
        notes.note_log_end(5000);
        assert!(notes.has_caught_up(1000, 9000));
        assert!(!notes.has_caught_up(999, 9000));
    }

    #[test]
    fn new_member_is_silent_only_since_it_has_joined() {
        let (mut notes, start, hour) =
            (LeaderNotes::default(), Instant::now(), Duration::from_secs(3600));
        notes.forget_ended(|_| None, start);
        notes.note_joining(2, start + hour);
        assert_eq!(notes.replicating_for(2, start + hour * 3), hour * 2);
        assert_eq!(notes.replicating_for(3, start + hour * 3), hour * 3);
    }

    #[test]
    fn node_leaves_until_another_process_has_its_id() {
        let mut notes = LeaderNotes::default();
        notes.note_leaving(Owner { node: 2, incarnation: 10 });
        notes.note_removed(3);
        notes.forget_ended(|_| None, Instant::now());
        assert!(notes.leaves(2) && notes.leaves(3));
        notes.forget_ended(|_| Some(20), Instant::now());
        assert!(!notes.leaves(2) && !notes.leaves(3));
    }
}
