//! Decides which feature level all members agree to, and which nodes may join. It does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use crate::state::{FeatureLevel, Incarnation, NodeId, Owner};

/// With this many refused nodes the leader forgets them all, and logs each refusal once more. A
/// node that restarts without its data has a new id each time.
const MAX_REFUSED: usize = 1024;

/// The highest feature level that each node agrees to. The leader keeps this in memory. Nodes
/// report their levels with each renewal of their leases, so a new leader soon knows them.
#[derive(Debug, Default)]
pub(crate) struct KnownLevels {
    /// The latest report of each node, and the incarnation that made it.
    levels: BTreeMap<NodeId, (Incarnation, FeatureLevel)>,
    /// Nodes that could not join because their versions are too old. They ask again all the time.
    refused: BTreeSet<NodeId>,
    /// The last raise that this node proposed, unless it has certainly failed.
    pub(super) proposed: Option<ProposedRaise>,
}

/// A raise of the feature level. It can be applied as long as its proposer's incarnation is alive.
#[derive(Clone, Copy, Debug)]
pub(super) struct ProposedRaise {
    pub(super) level: FeatureLevel,
    pub(super) incarnation: Incarnation,
}

/// Whether the version of a node lets it join.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum JoinDecision {
    Admit,
    /// A raise to a level that the node does not know is in flight.
    AskAgain,
    TooOld {
        agreed: FeatureLevel,
    },
}

impl KnownLevels {
    /// Decides about a node that knows `level`, while the cluster has the level `agreed`.
    pub(super) fn decide_join(
        &self,
        level: FeatureLevel,
        agreed: FeatureLevel,
        own_incarnation: Option<Incarnation>,
    ) -> JoinDecision {
        let in_flight = self.proposed.filter(|raise| Some(raise.incarnation) == own_incarnation);
        if level < agreed {
            JoinDecision::TooOld { agreed }
        } else if in_flight.is_some_and(|raise| level < raise.level) {
            JoinDecision::AskAgain
        } else {
            JoinDecision::Admit
        }
    }

    pub(crate) fn note(&mut self, owner: Owner, level: FeatureLevel) {
        self.levels.insert(owner.node, (owner.incarnation, level));
    }

    pub(super) fn reported_by(&self, owner: Owner) -> Option<FeatureLevel> {
        let (incarnation, level) = *self.levels.get(&owner.node)?;
        (incarnation == owner.incarnation).then_some(level)
    }

    /// Notes that a node was refused. Returns true the first time.
    pub(in crate::raft::membership) fn note_refused(&mut self, node: NodeId) -> bool {
        if self.refused.len() >= MAX_REFUSED {
            self.refused.clear();
        }
        self.refused.insert(node)
    }

    /// Returns the highest level that all `members` agree to, if it is higher than `agreed`.
    /// Otherwise returns the members that prevent this. `members` has the incarnation of each
    /// member that is alive.
    ///
    /// A member that is not alive may come back with the last release, so it counts as the floor. A
    /// live member counts as level 1 until it has reported.
    pub(super) fn next(
        &self,
        agreed: FeatureLevel,
        members: &BTreeMap<NodeId, Option<Owner>>,
    ) -> Result<FeatureLevel, Vec<NodeId>> {
        let level_of = |owner: &Option<Owner>| {
            owner.map_or(FeatureLevel::FLOOR, |it| {
                self.reported_by(it).unwrap_or(FeatureLevel::FIRST)
            })
        };
        let lowest = members.values().map(level_of).min().unwrap_or(FeatureLevel::FIRST);
        if lowest > agreed {
            return Ok(lowest);
        }
        let lagging = members.iter().filter(|(_, owner)| level_of(owner) <= agreed);
        Err(lagging.map(|(node, _)| *node).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEW: FeatureLevel = FeatureLevel::from_number(OLD.number() + 1);
    const OLD: FeatureLevel = FeatureLevel::FLOOR;

    fn owner(node: NodeId, incarnation: u64) -> Owner {
        Owner { node, incarnation }
    }

    fn members(alive: &[Owner], away: &[NodeId]) -> BTreeMap<NodeId, Option<Owner>> {
        let alive = alive.iter().map(|owner| (owner.node, Some(*owner)));
        alive.chain(away.iter().map(|node| (*node, None))).collect()
    }

    #[test]
    fn old_node_is_not_admitted_while_a_raise_can_be_applied() {
        let mut known = KnownLevels::default();
        assert_eq!(known.decide_join(OLD, OLD, Some(10)), JoinDecision::Admit);
        known.proposed = Some(ProposedRaise { level: NEW, incarnation: 10 });
        assert_eq!(known.decide_join(OLD, OLD, Some(10)), JoinDecision::AskAgain);
        assert_eq!(known.decide_join(NEW, OLD, Some(10)), JoinDecision::Admit);
        assert_eq!(known.decide_join(OLD, NEW, Some(10)), JoinDecision::TooOld { agreed: NEW });
        // The incarnation ended before the raise was applied.
        assert_eq!(known.decide_join(OLD, OLD, Some(20)), JoinDecision::Admit);
    }

    #[test]
    fn restarts_of_a_node_leave_one_report() {
        let mut known = KnownLevels::default();
        (1..10).for_each(|incarnation| known.note(owner(1, incarnation), NEW));
        assert_eq!(known.levels.len(), 1);
    }

    #[test]
    fn refused_nodes_are_bounded() {
        let mut known = KnownLevels::default();
        assert!((0..=MAX_REFUSED as NodeId).all(|node| known.note_refused(node)));
        assert!(!known.note_refused(MAX_REFUSED as NodeId));
        assert!(known.refused.len() <= MAX_REFUSED);
    }

    #[test]
    fn level_is_the_highest_that_all_members_know() {
        let mut known = KnownLevels::default();
        let all = members(&[owner(1, 10), owner(2, 11), owner(3, 12)], &[]);
        assert_eq!(known.next(FeatureLevel::FIRST, &all), Err(vec![1, 2, 3]));
        known.note(owner(1, 10), NEW);
        known.note(owner(2, 11), NEW);
        assert_eq!(known.next(FeatureLevel::FIRST, &all), Err(vec![3]));
        known.note(owner(3, 12), OLD);
        assert_eq!(known.next(FeatureLevel::FIRST, &all), Ok(OLD));
        assert_eq!(known.next(OLD, &all), Err(vec![3]));
        known.note(owner(3, 12), NEW);
        assert_eq!(known.next(OLD, &all), Ok(NEW));
        assert_eq!(known.next(NEW, &all), Err(vec![1, 2, 3]));
    }

    #[test]
    fn member_that_is_away_or_restarted_may_have_the_old_version() {
        let mut known = KnownLevels::default();
        known.note(owner(1, 10), NEW);
        known.note(owner(2, 11), NEW);
        assert_eq!(known.next(OLD, &members(&[owner(1, 10), owner(2, 11)], &[])), Ok(NEW));
        let away = members(&[owner(1, 10)], &[2]);
        assert_eq!(known.next(OLD, &away), Err(vec![2]));
        assert_eq!(known.next(FeatureLevel::FIRST, &away), Ok(FeatureLevel::FLOOR));
        // The node is back, but has not reported its level yet.
        let back = members(&[owner(1, 10), owner(2, 20)], &[]);
        assert_eq!(known.next(OLD, &back), Err(vec![2]));
        known.note(owner(2, 20), NEW);
        assert_eq!(known.next(OLD, &back), Ok(NEW));
    }
}
