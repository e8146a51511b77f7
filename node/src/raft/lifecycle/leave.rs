//! Lets this node leave the cluster without losing an accepted change, and without making other
//! nodes wait for it.
//!
//! The node announces that it drains, and transfers leadership. It then refuses new changes, and
//! waits until the results of the open ones are known. It gives its vote to a learner, if there is
//! one. One of two voters leaves the other one to vote alone. If its data is only in memory, or if
//! it leaves for good, the node gives up its vote in any case. Finally it tells the leader that it
//! ends, so that the leader declares it dead at once. Each step has a time limit, and ends early
//! if too few voters are left to commit anything.

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tracing::{info, warn};

use crate::raft::base::types::LogId;
use crate::raft::config::Durability;
use crate::raft::membership::campaign_pause::CampaignPause;
use crate::raft::membership::member::status::Status;
use crate::raft::membership::{ask_for_successor, is_removed, report_exit, still_votes};
use crate::raft::network::transfers::MAX_EXTENSION;
use crate::raft::{GroupMember, Raft};
use crate::state::{Change, NodeId, NodeStatus};

/// How long a draining node waits for each step that needs other nodes.
const DRAIN_STEP: Duration = Duration::from_secs(2);

/// How long a draining voter waits for a learner to take its vote.
const VOTE_HANDOVER: Duration = Duration::from_secs(4);

/// How long a node that leaves for good waits until it is no member any more.
const REMOVAL: Duration = Duration::from_secs(10);

/// How long the only voter waits to see whether its learner stops, too. If both stopped during the
/// handover, neither could start without the other.
const STOP_TOGETHER: Duration = Duration::from_millis(200);

/// Time between two checks whether this node still votes.
const VOTE_PAUSE: Duration = Duration::from_millis(50);

impl Raft {
    /// Tells the cluster that this node accepts no more clients. The node can still propose
    /// changes.
    pub async fn announce_drain(&self) {
        self.shared.member_state.begin_drain();
        let announced = self.shared.proposals.enqueue(Change::NodeDraining);
        if !matches!(self.unless_quorum_lost(DRAIN_STEP, announced).await, Some(Ok(_))) {
            warn!("could not tell the cluster that this node is draining");
        }
    }

    /// Makes the [`drain`](Self::drain) take this node out of the members. The future resolves
    /// once that is done.
    pub(crate) fn leave_with_next_drain(&self) -> impl Future<Output = ()> + use<> {
        self.shared.member_state.leaves_for_good.cancel();
        self.shared.member_state.is_removed.clone().cancelled_owned()
    }

    /// Refuses new changes of this node with `Draining`.
    pub(crate) fn refuse_changes(&self) {
        self.shared.proposals.close();
    }

    /// Transfers leadership, refuses new changes, and waits until the results of the open ones are
    /// known.
    ///
    /// It stops waiting when too few voters are left to commit anything. Changes that are still
    /// open then were acknowledged to nobody.
    pub async fn drain(&self) {
        if self.shared.member_state.status() != Status::Draining {
            self.announce_drain().await;
        }
        self.transfer_leadership().await;
        let limit = self.shared.settings.propose_timeout + DRAIN_STEP;
        let transfers = &self.shared.client_pool.transfers.log;
        let drained = transfers.unless_stalled(limit, limit, self.shared.proposals.drain());
        if self.unless_quorum_lost(limit * MAX_EXTENSION, drained).await.flatten().is_none() {
            warn!("stopping with proposed changes whose outcome is unknown");
        }
        self.shared.outputs.call_waiters.fail_all();
        if self.shared.member_state.leaves_for_good.is_cancelled() {
            if self.unless_quorum_lost(REMOVAL, self.leave_members()).await.is_none() {
                warn!("could not leave the members of the cluster");
            }
        } else if self.unless_quorum_lost(VOTE_HANDOVER, self.wait_for_successor()).await.is_none()
        {
            warn!("no other node has taken over the vote of this node");
        }
        if self.unless_quorum_lost(DRAIN_STEP, self.give_up_vote()).await.is_none() {
            warn!("could not leave the voters; this node's vote is lost with its in-memory log");
        }
        self.unless_quorum_lost(DRAIN_STEP, report_exit(&self.shared)).await;
        self.shared.parcels.linger().await;
    }

    /// Returns the result of `work`, or None if `limit` passes or the quorum is lost before.
    async fn unless_quorum_lost<T>(
        &self,
        limit: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let mut quorum_watch = self.shared.quorum_watch.clone();
        tokio::select! {
            biased;
            done = tokio::time::timeout(limit, work) => done.ok(),
            Ok(_) = quorum_watch.wait_for(|quorum_watch| quorum_watch.is_lost) => None,
        }
    }

    /// Waits until the voters were asked, and chooses the one to transfer leadership to.
    async fn transfer_target(&self) -> Option<NodeId> {
        let mut quorum_watch = self.shared.quorum_watch.clone();
        let asked = quorum_watch.wait_for(|quorum_watch| quorum_watch.answering.is_some());
        let answering =
            self.unless_quorum_lost(DRAIN_STEP, asked).await?.ok()?.answering.clone()?;
        let metrics = self.shared.consensus.metrics().borrow_watched().clone();
        let view = self.view();
        let others = metrics.membership_config.voter_ids().filter(|node| *node != self.shared.me);
        choose_transfer_target(others.map(|node| TransferCandidate {
            node,
            status: view.node(node).map(|row| row.status),
            answers: answering.contains(&node),
            last_stored: metrics.replication.as_ref().and_then(|all| *all.get(&node)?),
        }))
    }

    /// Transfers leadership, if this node leads and there is a voter to transfer it to.
    async fn transfer_leadership(&self) {
        if !self.shared.leads() {
            return;
        }
        if let Some(target) = self.transfer_target().await {
            self.hand_over(target).await;
        }
    }

    /// If `target` does not take over, the other voters hold an election.
    pub(in crate::raft) async fn hand_over(&self, target: NodeId) {
        let _pause = CampaignPause::begin(&self.shared.consensus);
        let mut known_leader = self.shared.known_leader.clone();
        self.shared.note_handover();
        if let Err(error) = self.shared.consensus.trigger().transfer_leader(target).await {
            warn!(%error, "could not begin to hand over leadership");
            return;
        }
        let me = Some(self.shared.me);
        let handed_over = known_leader.wait_for(|known| known.id().is_some() && known.id() != me);
        match self.unless_quorum_lost(DRAIN_STEP, handed_over).await {
            Some(Ok(known)) => {
                let name = known.leader.as_ref().map(|(_, member)| &member.name);
                info!(leader = known.id(), name, "leadership handed over");
            }
            Some(Err(_)) | None => warn!("leadership could not be handed over"),
        }
    }

    /// Waits while this node votes although a learner could take its place, or the other of two
    /// voters could vote alone. The leader makes that change. Without it, two voters that stop
    /// together would end the quorum, and so would one node of two.
    async fn wait_for_successor(&self) {
        // A node without a disk asks for its removal instead.
        if self.shared.settings.durability == Durability::Memory {
            return;
        }
        if self.voters().len() == 1 && self.members().len() > 1 {
            tokio::time::sleep(STOP_TOGETHER).await;
        }
        loop {
            let (members, view) = (self.members(), self.view());
            let stays = |node| view.node(node).is_some_and(|row| row.status == NodeStatus::Alive);
            let votes = members.iter().any(|member| member.node == self.shared.me && member.votes);
            let is_one_of_two = members.iter().filter(|member| member.votes).count() == 2;
            let is_successor = |member: &GroupMember| {
                member.node != self.shared.me
                    && stays(member.node)
                    && (is_one_of_two || !member.votes)
            };
            if !votes || !members.iter().any(is_successor) {
                return;
            }
            self.transfer_leadership().await;
            ask_for_successor(&self.shared).await;
            tokio::time::sleep(VOTE_PAUSE).await;
        }
    }

    /// Asks the leader to take this node out of the voters, and then out of the members.
    async fn leave_members(&self) {
        loop {
            // The request is what makes the leader act. A leader that has left answers it no more.
            still_votes(&self.shared).await;
            if is_removed(&self.shared).await {
                break;
            }
            self.transfer_leadership().await;
            tokio::time::sleep(VOTE_PAUSE).await;
        }
        info!("this node has left its cluster");
        self.shared.member_state.is_removed.cancel();
    }

    /// Removes this node from the voters if its data is only in memory. The node would come back
    /// with another id, and the vote of the old one would be missing forever.
    async fn give_up_vote(&self) {
        let is_in_memory = self.shared.settings.durability == Durability::Memory;
        while is_in_memory && still_votes(&self.shared).await {
            // If this node is the only voter, a learner becomes a voter first. Only then can
            // leadership be transferred.
            self.transfer_leadership().await;
            tokio::time::sleep(VOTE_PAUSE).await;
        }
    }
}

/// What a draining leader knows about another voter.
#[derive(Clone, Copy)]
struct TransferCandidate {
    node: NodeId,
    /// None if the node has never registered.
    status: Option<NodeStatus>,
    answers: bool,
    last_stored: Option<LogId>,
}

/// Of the voters that answer and do not drain, the one with most of the log.
fn choose_transfer_target(voters: impl IntoIterator<Item = TransferCandidate>) -> Option<NodeId> {
    voters
        .into_iter()
        .filter(|voter| voter.answers && voter.status == Some(NodeStatus::Alive))
        .max_by_key(|voter| voter.last_stored)
        .map(|voter| voter.node)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leadership_goes_to_the_longest_log_of_a_voter_that_stays() {
        let voter = |node, index| TransferCandidate {
            node,
            status: Some(NodeStatus::Alive),
            answers: true,
            last_stored: Some(LogId::new_term_index(1, index)),
        };
        let silent = TransferCandidate { answers: false, ..voter(3, 9) };
        let draining = TransferCandidate { status: Some(NodeStatus::Draining), ..voter(4, 9) };
        assert_eq!(choose_transfer_target([voter(1, 8), voter(2, 7), silent, draining]), Some(1));
        assert_eq!(choose_transfer_target([silent, draining]), None);
    }
}
