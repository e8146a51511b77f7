//! Decides which members vote, and when a starting node may become ready. It does no I/O, and time
//! is an argument.
//!
//! All founding members vote. The leader adds voters until there are three, or five if
//! `cluster.bootstrap_expect` is at least five. The other members are learners, which replace
//! missing voters. A node's id belongs to its log, so a node that lost its data comes back with a
//! new id. Its old id must then leave the voters, or that vote is missing in every majority:
//!
//! - A voter is gone for good if it said so, or if it is silent and another node answers at its
//!   address. It stops voting at once, and is removed.
//! - A voter that drains is replaced at once by a learner that stays. One of two voters needs no
//!   replacement: the other one votes alone.
//! - A voter that is down is replaced at once by a node that starts.
//! - A voter that is silent for `raft.replace_voter_after` is replaced by any learner.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::state::NodeId;

/// A member that has answered within this time is reachable.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(1);

/// A learner is removed after it was silent for this many times `replace_after`.
const REMOVE_FACTOR: u32 = 20;

/// What the leader knows about a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::raft::membership) struct MemberHealth {
    pub(in crate::raft::membership) node: NodeId,
    pub(in crate::raft::membership) address: String,
    /// How long ago the member last answered the leader; zero for the leader itself.
    pub(in crate::raft::membership) silent: Duration,
    /// The member has nearly all of the log.
    pub(in crate::raft::membership) caught_up: bool,
    /// The cluster has declared the member dead, or the member has not registered yet.
    pub(in crate::raft::membership) is_down: bool,
    /// The member is shutting down. Nobody knows whether it comes back.
    pub(in crate::raft::membership) drains: bool,
    /// The member said that it will not come back with this id.
    pub(in crate::raft::membership) leaves: bool,
    /// How long the member has been waiting to become ready for the first time; None if it is not.
    pub(in crate::raft::membership) waiting: Option<Duration>,
}

/// The members, and the settings that decide who votes.
#[derive(Clone, Debug)]
pub(in crate::raft::membership) struct VoterPlanner {
    /// The leader, which is this node.
    pub(in crate::raft::membership) me: NodeId,
    pub(in crate::raft::membership) voters: BTreeSet<NodeId>,
    pub(in crate::raft::membership) members: Vec<MemberHealth>,
    /// How many voters there should be.
    pub(in crate::raft::membership) target: usize,
    /// The operator wants two nodes to be two voters (`cluster.bootstrap_expect = 2`).
    pub(in crate::raft::membership) wants_two: bool,
    /// How long a voter may be silent before a learner replaces it.
    pub(in crate::raft::membership) replace_after: Duration,
}

/// A change that the leader makes to the raft group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::raft::membership) enum MembershipChange {
    /// These nodes are the voters from now on.
    SetVoters(BTreeSet<NodeId>),
    /// These learners are no longer members.
    RemoveLearners(BTreeSet<NodeId>),
}

impl VoterPlanner {
    /// The next change to the membership, if one is needed.
    pub(in crate::raft::membership) fn next_change(&self) -> Option<MembershipChange> {
        if let Some(voters) = self.next_voters() {
            return Some(MembershipChange::SetVoters(voters));
        }
        let is_removable = |member: &&MemberHealth| {
            self.is_gone(member) || member.silent > self.replace_after * REMOVE_FACTOR
        };
        let removable: BTreeSet<NodeId> =
            self.learners().filter(is_removable).map(|m| m.node).collect();
        (!removable.is_empty()).then_some(MembershipChange::RemoveLearners(removable))
    }

    /// Whether a starting node may become ready. A voter never waits. A learner waits until it has
    /// caught up, all voters answer, and the voters need no change. The reason: the operator may
    /// stop the next node as soon as this one is ready.
    pub(in crate::raft::membership) fn may_become_ready(&self, node: NodeId) -> bool {
        if self.voters.contains(&node) {
            return true;
        }
        let Some(member) = self.members.iter().find(|member| member.node == node) else {
            return false;
        };
        // A voter that stopped before this node started has not answered since then.
        let waiting = member.waiting.unwrap_or_default();
        let all_voters_answer = self.voting().all(|voter| voter.silent < waiting && !voter.is_down);
        member.caught_up && all_voters_answer && self.next_voters().is_none()
    }

    /// The new set of voters, if the present one should change. It replaces only one voter at a
    /// time, so that the nodes that commit the change are still a majority after it.
    fn next_voters(&self) -> Option<BTreeSet<NodeId>> {
        let mut next = self.voters.clone();
        // Nodes that wait to become ready come first.
        let mut available: Vec<&MemberHealth> = self
            .learners()
            .filter(|member| {
                member.caught_up
                    && member.silent < CONTACT_TIMEOUT
                    && !member.is_down
                    && !member.drains
                    && !member.leaves
            })
            .collect();
        available.sort_by_key(|member| member.waiting.is_none());
        if let Some(missing) = self.voter_to_replace(available.first().copied()) {
            if missing != self.me {
                next.remove(&missing);
            }
            next.extend(available.first().map(|member| member.node));
            return (next != self.voters && !next.is_empty()).then_some(next);
        }
        // An even number of voters survives no more failures than one voter less, but has one more
        // voter that can fail.
        let wanted = self.target.saturating_sub(next.len());
        let mut promoted = available.len().min(wanted);
        let count = next.len() + promoted;
        if count.is_multiple_of(2) && !(count == 2 && self.wants_two) {
            promoted = promoted.saturating_sub(1);
        }
        next.extend(available.iter().take(promoted).map(|member| member.node));
        (next != self.voters).then_some(next)
    }

    /// The voter that `replacement` should replace. A voter that is gone for good leaves even if
    /// there is no replacement: a smaller set of voters does not need more votes for a majority.
    fn voter_to_replace(&self, replacement: Option<&MemberHealth>) -> Option<NodeId> {
        let may_leave = |voter: &MemberHealth| match self.voters.len() {
            // The only voter is the leader. It needs a second voter to hand leadership to.
            1 => replacement.is_some(),
            // The leader hands over leadership first, and the next leader removes it.
            _ => voter.node != self.me,
        };
        let gone = self.voting().find(|voter| self.is_gone(voter) && may_leave(voter));
        if let Some(gone) = gone {
            return Some(gone.node);
        }
        // With one or two voters, the quorum needs each of them.
        let stays = |voter: &MemberHealth| !voter.drains && !voter.leaves;
        let has_successor = replacement.is_some() || self.voting().any(stays);
        if self.voters.len() <= 2
            && has_successor
            && let Some(draining) = self.voting().find(|voter| voter.drains && may_leave(voter))
        {
            return Some(draining.node);
        }
        let replacement = replacement?;
        let may_return = self.voting().find(|voter| {
            let is_down = voter.is_down && voter.silent >= CONTACT_TIMEOUT;
            voter.silent > self.replace_after
                || (is_down && replacement.waiting.is_some())
                || (voter.drains && voter.node != self.me)
        });
        may_return.map(|voter| voter.node)
    }

    /// Whether the member will not come back: it said so, or another node has its address.
    fn is_gone(&self, member: &MemberHealth) -> bool {
        let has_its_address = |other: &MemberHealth| {
            other.node != member.node
                && other.address == member.address
                && other.silent < CONTACT_TIMEOUT
        };
        member.leaves
            || (member.silent >= CONTACT_TIMEOUT && self.members.iter().any(has_its_address))
    }

    fn voting(&self) -> impl Iterator<Item = &MemberHealth> {
        self.members.iter().filter(|member| self.voters.contains(&member.node))
    }

    fn learners(&self) -> impl Iterator<Item = &MemberHealth> {
        self.members.iter().filter(|member| !self.voters.contains(&member.node))
    }
}

#[cfg(test)]
mod tests;
