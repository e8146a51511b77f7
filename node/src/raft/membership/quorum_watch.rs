//! Tells a draining node which voters still answer, and when too few are left to commit anything.
//!
//! Nodes that stop at the same time would otherwise wait for each other, for answers that can no
//! longer come. While it drains, a node calls `Meet` on the other voters. It transfers leadership
//! only to a voter that answers, and ends all waiting once the quorum is lost.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::info;

use super::discovery::peer_discovery::query_member;
use super::member::status::Status;
use super::raft_shared::{QuorumWatch, RaftShared};
use crate::raft::base::types::MemberInfo;
use crate::state::{NodeId, NodeStatus};

/// Time between two rounds of calls to the other voters.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// How long a voter may be silent before it counts as lost, if it did not say that it drains.
const SILENCE_LIMIT: Duration = Duration::from_secs(1);

/// Watches the other voters from the moment when this node drains until it stops.
pub(in crate::raft) async fn watch_quorum(
    shared: &RaftShared,
    quorum: watch::Sender<QuorumWatch>,
    stop: CancellationToken,
) {
    tokio::select! {
        () = watch_voters(shared, quorum) => {}
        () = stop.cancelled() => {}
    }
}

async fn watch_voters(shared: &RaftShared, quorum: watch::Sender<QuorumWatch>) {
    let mut status = shared.member_state.watch_status();
    // `shared` holds the sender, so the channel stays open.
    let _ = status.wait_for(|status| *status == Status::Draining).await;
    let mut tracker = VoterTracker::default();
    while !quorum.borrow().is_lost {
        let (failed, voters, members) = voter_sets(shared);
        let others = members.into_iter().filter(|(node, _)| *node != shared.me);
        let answering: BTreeSet<NodeId> =
            join_all(others.map(|member| check_voter(shared, member)))
                .await
                .into_iter()
                .flatten()
                .chain([shared.me])
                .collect();
        let view = shared.view.load();
        let is_leaving = |node| view.node(node).is_some_and(|row| row.status != NodeStatus::Alive);
        tracker.note_round(&voters, &answering, is_leaving, Instant::now());
        let is_lost = failed || !tracker.has_majority(&voters);
        if is_lost {
            info!(failed, answering = answering.len(), "lost the quorum while draining");
        }
        quorum.send_replace(QuorumWatch { answering: Some(answering), is_lost });
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Whether consensus has failed, the sets of voters that each need a majority, and the members in
/// these sets.
fn voter_sets(shared: &RaftShared) -> (bool, Vec<BTreeSet<NodeId>>, BTreeMap<NodeId, MemberInfo>) {
    // Clone at once: openraft's core task blocks while a metric is borrowed.
    let metrics = shared.consensus.metrics().borrow_watched().clone();
    let membership = metrics.membership_config.membership();
    let voters = membership.get_joint_config().clone();
    let members = membership
        .nodes()
        .filter(|(node, _)| voters.iter().any(|set| set.contains(node)))
        .map(|(node, member)| (*node, member.clone()))
        .collect();
    (metrics.running_state.is_err(), voters, members)
}

/// Returns the voter if it still answers other nodes.
async fn check_voter(shared: &RaftShared, (node, member): (NodeId, MemberInfo)) -> Option<NodeId> {
    query_member(shared, node, &member.address).await.map(|report| report.node)
}

/// Tracks which voters are lost. It does no I/O, and time is an argument.
#[derive(Debug, Default)]
struct VoterTracker {
    silent_since: BTreeMap<NodeId, Instant>,
    lost: BTreeSet<NodeId>,
}

impl VoterTracker {
    /// Notes one round of answers. A voter that drains is lost as soon as it is silent. Any other
    /// voter is lost only after [`SILENCE_LIMIT`], because it may be the link that is broken.
    fn note_round(
        &mut self,
        voters: &[BTreeSet<NodeId>],
        answering: &BTreeSet<NodeId>,
        is_leaving: impl Fn(NodeId) -> bool,
        now: Instant,
    ) {
        self.lost.clear();
        self.silent_since.retain(|node, _| !answering.contains(node));
        for node in voters.iter().flatten().filter(|node| !answering.contains(node)) {
            let since = *self.silent_since.entry(*node).or_insert(now);
            if is_leaving(*node) || now.saturating_duration_since(since) >= SILENCE_LIMIT {
                self.lost.insert(*node);
            }
        }
    }

    /// Whether the remaining voters are a majority. While the membership changes, both the old and
    /// the new voters need one.
    fn has_majority(&self, voters: &[BTreeSet<NodeId>]) -> bool {
        voters.iter().all(|set| set.difference(&self.lost).count() * 2 > set.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(nodes: &[NodeId]) -> BTreeSet<NodeId> {
        nodes.iter().copied().collect()
    }

    #[test]
    fn draining_voters_are_lost_as_soon_as_they_are_silent() {
        let voters = [set(&[1, 2, 3])];
        let now = Instant::now();
        let mut tracker = VoterTracker::default();
        tracker.note_round(&voters, &set(&[1, 2, 3]), |_| true, now);
        assert!(tracker.has_majority(&voters), "they drain, and still answer");
        tracker.note_round(&voters, &set(&[1, 2]), |_| true, now);
        assert!(tracker.has_majority(&voters), "two of three");
        tracker.note_round(&voters, &set(&[1]), |_| true, now);
        assert!(!tracker.has_majority(&voters));
    }

    #[test]
    fn other_voters_are_lost_only_after_the_silence_limit() {
        let voters = [set(&[1, 2, 3])];
        let start = Instant::now();
        let mut tracker = VoterTracker::default();
        let mut note = |answering: &[NodeId], after: Duration| {
            tracker.note_round(&voters, &set(answering), |_| false, start + after);
            tracker.has_majority(&voters)
        };
        assert!(note(&[1], Duration::ZERO));
        assert!(note(&[1], SILENCE_LIMIT - Duration::from_millis(1)));
        assert!(note(&[1, 2], SILENCE_LIMIT), "one came back");
        assert!(
            note(&[1], SILENCE_LIMIT + Duration::from_millis(1)),
            "and is silent for the first time"
        );
        assert!(!note(&[1], SILENCE_LIMIT * 3));
    }

    #[test]
    fn single_voter_and_node_without_a_cluster_have_a_majority() {
        let mut tracker = VoterTracker::default();
        for voters in [vec![set(&[1])], vec![]] {
            tracker.note_round(&voters, &set(&[1]), |_| true, Instant::now());
            assert!(tracker.has_majority(&voters));
        }
    }

    #[test]
    fn old_and_new_voters_must_both_have_a_majority() {
        let voters = [set(&[1, 2, 3]), set(&[1, 4, 5])];
        let mut tracker = VoterTracker::default();
        tracker.note_round(&voters, &set(&[1, 2, 3, 4]), |_| true, Instant::now());
        assert!(tracker.has_majority(&voters));
        tracker.note_round(&voters, &set(&[1, 2, 3]), |_| true, Instant::now());
        assert!(!tracker.has_majority(&voters));
    }
}
