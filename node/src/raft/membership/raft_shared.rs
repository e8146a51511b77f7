//! The state that the tasks of consensus share.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Once, OnceLock};
use std::time::Duration;

use openraft::Instant;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::error;

use super::discovery::address_claims::AddressClaims;
use super::discovery::callers::Callers;
use super::discovery::findings::{Finding, Findings};
use super::health::{Contacts, OwnHealth};
use super::{LeaderState, MemberState, WaitReasons};
use crate::raft::apply::apply_outputs::ApplyOutputs;
use crate::raft::apply::compaction::SnapshotSize;
use crate::raft::apply::state_machine::Consensus;
use crate::raft::apply::view::SharedState;
use crate::raft::base::cluster_clock::ClusterClock;
use crate::raft::base::disk_times::DiskTimes;
use crate::raft::base::types::MemberInfo;
use crate::raft::config::{ClusterConfig, RaftConfig};
use crate::raft::network::client_pool::{ClientPool, ConnectionKind};
use crate::raft::network::transfers::{CatchUp, RECENT};
use crate::raft::parcels::Parcels;
use crate::raft::proposals::ProposalQueue;
use crate::raft::proposals::batcher::Batcher;
use crate::raft::proposals::leader_client::{KnownLeader, LeaderClient};
use crate::raft::proposals::single_node::SingleNode;
use crate::raft::storage::Storage;
use crate::raft::storage::identity::Identity;
use crate::raft::storage::log::{SyncDelay, SyncWaiter};
use crate::state::{FeatureLevel, NodeId, NodeStatus};
use crate::util::lock::Lock as _;

/// The settings and handles that all tasks of consensus use. Each part that changes guards itself.
///
/// A task that needs several locks takes them in this order:
///
/// 1. `identity`, or `membership_change` of `leader_state`. These may be held across an `await`.
/// 2. one of `leases`, `known_levels`, `notes` and `broken_links` of `leader_state`
/// 3. `view`, which is held only inside its own methods
///
/// The proposal queue has its own two locks, and takes `group` before `contents`.
pub(crate) struct RaftShared {
    pub(crate) me: NodeId,
    /// The name and address of this node, as other nodes see them.
    pub(crate) member: MemberInfo,
    pub(crate) version: String,
    pub(crate) cluster: ClusterConfig,
    pub(crate) settings: RaftConfig,
    pub(crate) clock: Arc<ClusterClock>,
    pub(crate) storage: Storage,
    /// The lock is held while the identity file is written, so that this node cannot pledge itself
    /// to two clusters.
    pub(crate) identity: tokio::sync::Mutex<Identity>,
    pub(crate) client_pool: Arc<ClientPool>,
    pub(crate) consensus: Consensus,
    /// Cancelled once consensus has ended and closed its log.
    pub(crate) log_released: CancellationToken,
    /// Waits until the log is on disk. None if the log is in memory.
    pub(crate) sync_waiter: Option<SyncWaiter>,
    pub(crate) sync_delay: SyncDelay,
    pub(crate) disk: DiskTimes,
    pub(crate) snapshot_size: SnapshotSize,
    pub(crate) health: OwnHealth,
    pub(crate) contacts: Contacts,
    /// While this node leads, it batches the proposals of all nodes, its own included.
    pub(crate) batcher: Arc<Batcher>,
    pub(crate) outputs: Arc<ApplyOutputs>,
    pub(crate) view: Arc<SharedState>,
    pub(crate) known_leader: watch::Receiver<KnownLeader>,
    pub(crate) single_node: Arc<SingleNode>,
    pub(crate) proposals: ProposalQueue,
    pub(crate) parcels: Arc<Parcels>,
    pub(crate) member_state: MemberState,
    /// Cancelled just before this node tells the leader that it has left.
    pub(crate) has_left: CancellationToken,
    /// Updated only while this node drains.
    pub(crate) quorum_watch: watch::Receiver<QuorumWatch>,
    pub(crate) leader_state: LeaderState,
    /// The nodes that this node saw when it last looked for a cluster, itself included.
    pub(crate) seen: Mutex<BTreeMap<NodeId, MemberInfo>>,
    /// The clusters that have called this node while it had none.
    pub(crate) callers: Mutex<Callers>,
    pub(crate) claims: AddressClaims,
    pub(crate) wait_reasons: WaitReasons,
    pub(crate) findings: Findings,
    /// A random number. It tells this process from another one with a copy of its data.
    pub(crate) process: u64,
    /// The index of the last entry that this process found on its disk.
    pub(crate) log_end_at_start: u64,
    /// Why this node takes no part in its cluster any more.
    pub(crate) withdrawal: OnceLock<Finding>,
    /// Cancelled once `withdrawal` is set.
    pub(crate) has_withdrawn: CancellationToken,
    /// Completed once this node has logged that its version is too old for the cluster.
    pub(crate) too_old_logged: Once,
    /// Completed once this node has logged that older members keep it from becoming ready.
    pub(crate) old_members_logged: Once,
    /// The last term whose leader has told this node that it hands over.
    pub(crate) resigned_term: AtomicU64,
    /// The last term in which this node has begun to hand over.
    pub(crate) handed_over_term: AtomicU64,
}

impl fmt::Debug for RaftShared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RaftShared").field("me", &self.me).finish_non_exhaustive()
    }
}

impl RaftShared {
    /// The members of the raft group, as far as this node knows. Empty until it has a cluster.
    pub(crate) fn members(&self) -> BTreeMap<NodeId, MemberInfo> {
        // Clone at once: openraft's core task blocks while a metric is borrowed.
        let membership = self.consensus.server_metrics().borrow_watched().membership_config.clone();
        membership.nodes().map(|(node, member)| (*node, member.clone())).collect()
    }

    pub(crate) fn callers(&self) -> MutexGuard<'_, Callers> {
        self.callers.locked()
    }

    pub(crate) fn has_lease(&self) -> bool {
        self.member_state.lease().is_held(tokio::time::Instant::now())
    }

    pub(crate) fn stall_grace(&self) -> Duration {
        self.cluster.stall_grace
    }

    /// Whether the node has announced its stop, or has stopped.
    pub(crate) fn is_stopping(&self, node: NodeId) -> bool {
        self.view.load().node(node).is_some_and(|row| row.status != NodeStatus::Alive)
    }

    /// The request for a handover can arrive before the log shows that the leader stops.
    pub(crate) fn has_resigned(&self, leader: &KnownLeader) -> bool {
        leader.term == self.resigned_term.load(Ordering::Relaxed)
            || leader.id().is_some_and(|node| self.is_stopping(node))
    }

    /// Call this before a transfer. The successor does not wait for this leader's lease.
    pub(crate) fn note_handover(&self) {
        self.handed_over_term.store(self.known_leader.borrow().term, Ordering::Release);
    }

    /// A new client that sends proposals to the leader.
    pub(crate) fn leader_client(&self) -> LeaderClient {
        LeaderClient::new(
            self.client_pool.clone(),
            self.consensus.clone(),
            self.known_leader.clone(),
        )
    }

    /// The name of a member, for log messages.
    pub(crate) fn name_of(&self, node: NodeId) -> Option<String> {
        self.members().remove(&node).map(|member| member.name)
    }

    /// Names the live members of other versions, if the feature level is too low for this node.
    pub(crate) fn old_members_obstacle(&self) -> Option<String> {
        let (view, floor) = (self.view.load(), FeatureLevel::FLOOR);
        let level = Some(view.feature_level()).filter(|level| *level < floor)?;
        let own = &view.node(self.me).filter(|_| self.has_lease())?.up.version;
        let others = view.nodes().map(|(_, row)| row);
        let others = others.filter(|row| row.status != NodeStatus::Down && row.up.version != *own);
        let mut names: Vec<&str> = others.map(|row| &*row.up.name).collect();
        names.sort_unstable();
        (!names.is_empty()).then(|| {
            let cause = format!("the cluster has feature level {level}, below {floor}");
            format!("{cause}; upgrade these members: {}", names.join(", "))
        })
    }

    /// Logs once that this version does not know the feature level of its cluster.
    pub(crate) fn log_too_old(&self, level: FeatureLevel) {
        let known = FeatureLevel::LATEST;
        self.too_old_logged.call_once(|| {
            error!(%level, %known, "this version is too old for its cluster: start a later one");
        });
    }

    pub(crate) fn leads(&self) -> bool {
        self.known_leader.borrow().id() == Some(self.me)
    }

    /// Waits briefly until an entry of the current term is committed, and returns whether it is.
    /// openraft refuses a change of the membership before that.
    pub(crate) async fn has_commit_of_term(&self) -> bool {
        let wait = self.consensus.wait(Some(self.settings.election_timeout_max));
        let committed = wait.metrics(
            |metrics| {
                metrics.last_applied.is_some_and(|id| id.leader_id.term == metrics.current_term)
            },
            "a commit of this term",
        );
        committed.await.is_ok()
    }

    /// Whether a quorum has confirmed this leader so recently that no other node can lead.
    pub(crate) fn leads_with_quorum(&self) -> bool {
        if self.consensus.as_leader().is_err() {
            return false;
        }
        // Clone at once: openraft's core task blocks while a metric is borrowed.
        let metrics = self.consensus.metrics().borrow_watched().clone();
        let (reply_times, now) = (self.client_pool.reply_times(), tokio::time::Instant::now());
        let has_confirmed = |node: &&NodeId| {
            let acked = metrics.heartbeat.as_ref().and_then(|all| *all.get(*node)?);
            let age =
                acked.map(|at| reply_times.confirmation_age(**node, Instant::elapsed(&*at), now));
            **node == self.me || age.is_some_and(|age| age < self.settings.election_timeout_max)
        };
        let is_majority = |voters: &BTreeSet<NodeId>| {
            voters.iter().filter(has_confirmed).count() * 2 > voters.len()
        };
        let configs = metrics.membership_config.membership().get_joint_config();
        !configs.is_empty() && configs.iter().all(is_majority)
    }

    /// The snapshot or the large entries that this node receives now.
    pub(crate) fn own_catch_up(&self) -> Option<CatchUp> {
        let transfers = &self.client_pool.transfers;
        let snapshot = transfers.snapshots().into_iter().find(|it| it.node == self.me);
        let has_entries = transfers.entries.has_moved_within(RECENT);
        snapshot.or_else(|| has_entries.then_some(CatchUp::by_entries(self.me)))
    }

    /// The members to which this leader sends a snapshot, and those to which it sends large
    /// entries although they are not alive yet.
    pub(crate) fn followers_catching_up(&self) -> Vec<CatchUp> {
        let mut followers = self.client_pool.transfers.snapshots();
        if !self.client_pool.transfers.log.has_moved_within(RECENT) {
            return followers;
        }
        for (node, member) in self.members() {
            let moves = || {
                let kind = ConnectionKind::Replication;
                let client = self.client_pool.watched_client(node, &member.address, kind);
                client.is_ok_and(|(_, progress)| progress.has_moved_within(RECENT))
            };
            if self.view.read_state(|state| state.alive(node).is_none()) && moves() {
                followers.push(CatchUp::by_entries(node));
            }
        }
        followers
    }
}

/// What a draining node knows about the other voters. Only the task of `watch_quorum` writes it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct QuorumWatch {
    /// The voters that answered in the last round, and this node. None until the first round has
    /// ended.
    pub(crate) answering: Option<BTreeSet<NodeId>>,
    /// Nothing can be committed any more: too few voters are left, or consensus has failed.
    pub(crate) is_lost: bool,
}
