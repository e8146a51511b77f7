//! Collects the values of consensus that the metrics show.

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;

use super::snapshot_chunks::MAX_SNAPSHOT_BYTES;
use crate::raft::Raft;
use crate::raft::membership::duplicate_names;
use crate::raft::membership::member::role::Role;

/// Values for the metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RaftStats {
    pub term: u64,
    pub is_leader: bool,
    /// None once consensus has ended.
    pub role: Option<Role>,
    pub commit_index: u64,
    pub applied_index: u64,
    pub last_log_index: u64,
    pub snapshot_index: u64,
    pub voters: usize,
    pub learners: usize,
    /// Nodes that are registered and not declared dead.
    pub nodes_up: usize,
    /// The cluster's feature level.
    pub feature_level: u32,
    /// The highest feature level that this node agrees to.
    pub known_feature_level: u32,
    /// How far this machine's clock is ahead of the cluster's time.
    pub clock_difference_ms: i64,
    /// Duplicate node names: how many other live nodes have this node's name.
    pub namesakes: usize,
    pub queued_changes: usize,
    pub queued_bytes: usize,
}

/// The values for the metrics that show a sick node.
pub(crate) struct HealthStats {
    /// A leader that was cut off or hangs does not learn of its successor.
    pub(crate) is_working_leader: bool,
    pub(crate) open_sync: Duration,
    pub(crate) lag: Duration,
    /// These two are the largest values of the live members. Only a working leader has them.
    pub(crate) members_lag: Duration,
    pub(crate) members_clock_offset: Duration,
}

impl Raft {
    pub(crate) fn health_stats(&self) -> HealthStats {
        let shared = &self.shared;
        let is_working_leader =
            shared.leads() && (shared.has_lease() || shared.leads_with_quorum());
        let (members_lag, members_clock_offset) =
            if is_working_leader { shared.leader_state.worst_member() } else { Default::default() };
        let (open_sync, lag) = (shared.disk.open_for(), shared.lag());
        HealthStats { is_working_leader, open_sync, lag, members_lag, members_clock_offset }
    }

    /// The index of the last log entry that this node has, committed or not.
    pub(crate) fn received_index(&self) -> u64 {
        let last = self.shared.consensus.metrics().borrow_watched().last_log_index;
        last.unwrap_or(0).max(self.applied_index())
    }

    /// The index of the last entry that `follower` has confirmed to this node in `term`. `None`
    /// unless this node leads in that term.
    #[cfg(feature = "planted-bugs")]
    pub fn confirmed_index(&self, follower: crate::state::NodeId, term: u64) -> Option<u64> {
        let metrics = self.shared.consensus.metrics().borrow_watched().clone();
        let confirmed = metrics.replication.as_ref()?.get(&follower).copied().flatten()?;
        (metrics.current_term == term).then_some(confirmed.index)
    }

    pub fn stats(&self) -> RaftStats {
        let metrics = self.shared.consensus.metrics().borrow_watched().clone();
        let membership = metrics.membership_config.membership();
        let (queued_changes, queued_bytes) = self.shared.proposals.queued();
        let view = self.shared.view.load();
        RaftStats {
            term: metrics.current_term,
            is_leader: self.shared.leads(),
            role: Role::of(metrics.state),
            commit_index: metrics.local_committed.map_or(0, |id| id.index),
            applied_index: view.index(),
            last_log_index: metrics.last_log_index.unwrap_or(0),
            snapshot_index: metrics.snapshot.map_or(0, |id| id.index),
            voters: membership.voter_ids().count(),
            learners: membership.non_write_voter_ids().count(),
            nodes_up: view.nodes().filter(|(node, _)| view.alive(*node).is_some()).count(),
            feature_level: view.feature_level().number(),
            known_feature_level: self.shared.cluster.highest_feature_level().number(),
            clock_difference_ms: self.shared.clock.difference_ms(),
            namesakes: duplicate_names(&view, self.shared.me, &self.shared.member.name).count(),
            queued_changes,
            queued_bytes,
        }
    }

    /// The size of this node's newest snapshot, and the largest size that another node accepts.
    pub(crate) fn snapshot_usage(&self) -> (u64, u64) {
        (self.shared.snapshot_size.get(), MAX_SNAPSHOT_BYTES)
    }

    /// The time of the cluster, with which changes are stamped.
    pub(crate) fn cluster_time_ms(&self) -> u64 {
        self.shared.clock.now_ms()
    }
}
