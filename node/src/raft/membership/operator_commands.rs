//! Lists the members of the raft group for operators, and removes one that is gone for good.

use std::collections::BTreeSet;
use std::time::Duration;

use flotilla_proto::raft as proto;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, timeout_at};

use super::discovery::findings::Finding;
use super::raft_shared::RaftShared;
use crate::raft::network::client_pool::ConnectionKind;
use crate::raft::network::transfers::CatchUp;
use crate::raft::{Raft, Status};
use crate::state::NodeId;

/// A member of the raft group, as this node knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupMember {
    pub node: NodeId,
    pub name: String,
    /// `host:port` of its gRPC services.
    pub address: String,
    /// Whether the member votes. The others are learners.
    pub votes: bool,
    /// How many entries of the leader's log the member lacks. A node knows this of itself, and the
    /// leader knows it of all.
    pub lag: Option<u64>,
}

/// Why a member was not removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RemoveError {
    #[error("it is alive, or was until a few seconds ago; stop it first")]
    Alive,
    #[error("the cluster has no leader that responds; nothing can be removed without a quorum")]
    NoLeader,
    #[error("the cluster has not agreed to it in time, but may do so later; look at its status")]
    Timeout,
}

/// How long the cluster may take to remove a member.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause before the leader is asked again. A new leader does not know what the last one was asked.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

impl Raft {
    /// The members of the raft group, as far as this node knows. Empty until it has a cluster.
    pub(crate) fn members(&self) -> Vec<GroupMember> {
        let shared = &self.shared;
        // Clone at once: openraft's core task blocks while a metric is borrowed.
        let metrics = shared.consensus.metrics().borrow_watched().clone();
        let log_end = metrics.last_log_index.unwrap_or(0);
        // The leader knows which entries each member has stored.
        let lag_of = |node: &NodeId| {
            let stored = metrics.replication.as_ref()?.get(node)?.as_ref();
            Some(log_end.saturating_sub(stored.map_or(0, |id| id.index)))
        };
        let membership = metrics.membership_config.membership();
        let voters: Vec<NodeId> = membership.voter_ids().collect();
        let members = membership.nodes().map(|(node, member)| GroupMember {
            node: *node,
            name: member.name.clone(),
            address: member.address.clone(),
            votes: voters.contains(node),
            lag: if *node == shared.me { own_lag(shared) } else { lag_of(node) },
        });
        members.collect()
    }

    /// The members that are known to run, also those at an address that is not stored yet.
    pub(crate) fn running_members(&self) -> BTreeSet<NodeId> {
        let mut running = self.shared.contacts.running();
        running.insert(self.shared.me);
        running
    }

    /// The snapshot or the large entries that this node receives now.
    pub(crate) fn own_catch_up(&self) -> Option<CatchUp> {
        self.shared.own_catch_up()
    }

    /// The members that receive a snapshot, or the log before they can register.
    pub(crate) fn catching_up(&self) -> Vec<CatchUp> {
        if self.shared.leads() {
            self.shared.followers_catching_up()
        } else {
            self.shared.client_pool.transfers.reported()
        }
    }

    /// The mistakes that this node and the other members have found, each with its fix.
    pub(crate) fn findings(&self) -> Vec<String> {
        self.shared.findings.all()
    }

    /// For whom this node waits, and why. Empty once it has a cluster.
    pub(crate) fn wait_reasons(&self) -> Vec<String> {
        let is_waiting = self.shared.members().is_empty();
        if is_waiting { self.shared.wait_reasons.sentences() } else { Vec::new() }
    }

    /// Whether that node or this one has announced its stop, so that their link is expected to end.
    pub(crate) fn expects_end_of_link(&self, peer: NodeId) -> bool {
        self.shared.is_stopping(peer) || self.current_status() == Status::Draining
    }

    /// Whether this node takes no part in its cluster any more, because of its data.
    pub(crate) fn has_withdrawn(&self) -> bool {
        self.shared.has_withdrawn.is_cancelled()
    }

    /// The finding of this node that best explains why it is not ready.
    pub(crate) fn obstacle(&self) -> Option<String> {
        let RaftShared { findings, withdrawal, .. } = &*self.shared;
        let is_decisive = |finding: &Finding| {
            withdrawal.get() == Some(finding) || matches!(finding, Finding::SecondCluster(_))
        };
        let has_lease = self.shared.has_lease();
        let decisive = findings.own(is_decisive).into_iter();
        let is_mistake = |it: &Finding| !it.is_health() && !matches!(it, Finding::WrongClock(_));
        let mistakes = findings.own(|finding| !has_lease && is_mistake(finding));
        // A slow disk does not explain why a node has not started, or drains.
        let is_out = matches!(self.current_status(), Status::Fenced | Status::Down)
            || self.is_out_of_service();
        let mut all = decisive.chain(mistakes).chain(findings.own(|it| is_out && it.is_health()));
        let has_waited = self.shared.old_members_logged.is_completed();
        all.next().or_else(|| has_waited.then(|| self.shared.old_members_obstacle())?)
    }

    /// Removes a member that is gone for good, so that no majority needs its vote and no upgrade
    /// waits for it. Returns when this node knows that it is no member any more.
    ///
    /// If the member comes back after all, it joins again.
    pub(crate) async fn remove_member(&self, node: NodeId) -> Result<(), RemoveError> {
        let until = Instant::now() + REMOVE_TIMEOUT;
        let mut reason = RemoveError::Timeout;
        while self.shared.members().contains_key(&node) {
            if Instant::now() >= until {
                return Err(reason);
            }
            reason = match timeout_at(until, ask_leader(&self.shared, node)).await {
                Ok(Ok(reply)) if reply.is_alive => return Err(RemoveError::Alive),
                Ok(Ok(reply)) if reply.accepted => RemoveError::Timeout,
                Ok(_) | Err(_) => RemoveError::NoLeader,
            };
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        Ok(())
    }
}

/// How many entries this node has not applied, of those that the leader's log had when this node
/// last renewed its lease. None if it never had a lease.
fn own_lag(shared: &RaftShared) -> Option<u64> {
    let log_end = shared.member_state.lease().log_end();
    (log_end != u64::MAX).then(|| log_end.saturating_sub(shared.view.index()))
}

async fn ask_leader(
    shared: &RaftShared,
    node: NodeId,
) -> Result<proto::RemoveMemberReply, RemoveError> {
    let leader = shared.known_leader.borrow().leader.clone();
    let (leader, member) = leader.ok_or(RemoveError::NoLeader)?;
    if leader == shared.me {
        return Ok(super::remove_member(shared, node));
    }
    let client = shared.client_pool.client(leader, &member.address, ConnectionKind::Requests);
    let mut client = client.map_err(|_invalid_address| RemoveError::NoLeader)?;
    let reply = client.remove_member(proto::RemoveMemberRequest { node }).await;
    reply.map(tonic::Response::into_inner).map_err(|_status| RemoveError::NoLeader)
}
