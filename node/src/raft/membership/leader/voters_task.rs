//! Keeps the membership of the raft group as `voters` decides, and collects the reports of the
//! nodes that it needs for this.

use std::collections::BTreeSet;
use std::time::Duration;

use flotilla_proto::raft as proto;
use futures_util::future::join_all;
use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::Instant;
use tracing::info;

use super::leader_notes::LeaderNotes;
use super::timekeeping::{keep_time, note_clock};
use super::voters::{MemberHealth, MembershipChange, VoterPlanner};
use crate::raft::base::types::{MemberInfo, TypeConfig};
use crate::raft::membership::discovery::peer_discovery::query_member;
use crate::raft::membership::raft_shared::RaftShared;
use crate::state::{Change, NodeId, NodeStatus, Owner, State};
use crate::util::ticks::every;

const INTERVAL: Duration = Duration::from_secs(1);

/// Notes the clock and the stage that a node reports when it renews its lease. Returns whether the
/// node has to wait: a starting node until it may become ready, and a node that leaves for good
/// until it no longer votes.
pub(in crate::raft::membership) fn handle_report(
    shared: &RaftShared,
    owner: Owner,
    request: &proto::RenewRequest,
) -> bool {
    note_clock(shared, owner.node, request.clock_ms);
    let stage = request.stage();
    let must_wait = match stage {
        proto::Stage::Serves => false,
        proto::Stage::Starts => {
            shared.leader_state.notes().note_starting(owner, Instant::now());
            !matches!(
                current_membership(shared),
                Some(CurrentMembership::Uniform(planner)) if planner.may_become_ready(owner.node)
            )
        }
        proto::Stage::Leaves => {
            shared.leader_state.notes().note_leaving(owner);
            is_voter(shared, owner.node)
        }
        proto::Stage::Left => {
            let Owner { node, incarnation } = owner;
            info!(node, name = shared.name_of(node), "a node has left");
            // If this is refused, the node is declared dead when its lease has run out.
            let _ =
                shared.proposals.enqueue_without_receipt(Change::NodeDown { node, incarnation });
            false
        }
    };
    if must_wait || drains(&shared.view.load(), owner.node) {
        shared.leader_state.membership_review.notify_one();
    }
    must_wait
}

/// Begins to remove a member that is gone for good. Refuses if the member is alive, or if this
/// node does not lead with a quorum.
pub(crate) fn remove_member(shared: &RaftShared, node: NodeId) -> proto::RemoveMemberReply {
    if !shared.leads_with_quorum() {
        return proto::RemoveMemberReply::default();
    }
    let is_alive = node == shared.me || shared.view.load().alive(node).is_some();
    if !is_alive {
        if shared.leader_state.notes().note_removed(node) {
            info!(node, name = shared.name_of(node), "an operator removes a member");
        }
        shared.leader_state.membership_review.notify_one();
    }
    proto::RemoveMemberReply { accepted: !is_alive, is_alive }
}

fn drains(view: &State, node: NodeId) -> bool {
    view.node(node).is_some_and(|row| row.status == NodeStatus::Draining)
}

/// Whether the node votes in the committed membership or in the latest one.
fn is_voter(shared: &RaftShared, node: NodeId) -> bool {
    let metrics = shared.consensus.metrics().borrow_watched().clone();
    let configs = [metrics.membership_config, metrics.committed_membership_config];
    configs.iter().any(|config| config.voter_ids().any(|voter| voter == node))
}

/// Changes the membership where necessary, one change at a time.
pub(in crate::raft::membership) async fn maintain_membership(shared: &RaftShared) {
    let mut ticks = every(INTERVAL);
    loop {
        tokio::select! {
            _ = ticks.tick() => note_log_end(shared),
            () = shared.leader_state.membership_review.notified() => {}
        }
        if !shared.leads_with_quorum() {
            *shared.leader_state.notes() = LeaderNotes::default();
            if !shared.leads() {
                shared.leader_state.failed_changes().clear();
            }
            continue;
        }
        let view = shared.view.load();
        shared.leader_state.notes().forget_ended(|node| view.alive(node), Instant::now());
        keep_time(shared, &view);
        let _change = shared.leader_state.membership_change.lock().await;
        let (change, retain) = match current_membership(shared) {
            // The previous leader ended in the middle of a change. Finish this change first.
            Some(CurrentMembership::Joint(voters)) => {
                (ChangeMembers::ReplaceAllVoters(voters), true)
            }
            Some(CurrentMembership::Uniform(planner)) => match planner.next_change() {
                Some(MembershipChange::SetVoters(voters)) => {
                    if planner.voters.len() == 1 && !all_answer(shared, &voters).await {
                        continue;
                    }
                    (ChangeMembers::ReplaceAllVoters(voters), true)
                }
                Some(MembershipChange::RemoveLearners(nodes)) => {
                    (ChangeMembers::RemoveNodes(nodes), false)
                }
                None => continue,
            },
            None => continue,
        };
        if !shared.has_commit_of_term().await {
            continue;
        }
        if !shared.leader_state.failed_changes().contains(&shared.me) {
            info!(?change, "changing the membership");
        }
        let changed = shared.consensus.change_membership(change, retain).await;
        let error = changed.as_ref().err();
        shared.leader_state.note_change(shared.me, &shared.member.name, error);
        if changed.is_ok() {
            // Another change may be necessary.
            shared.leader_state.membership_review.notify_one();
        }
    }
}

/// Whether these members answer now. A single voter that gave a vote to a node which has just died
/// would lose its quorum.
async fn all_answer(shared: &RaftShared, nodes: &BTreeSet<NodeId>) -> bool {
    let members = shared.members();
    let others = members.iter().filter(|(node, _)| **node != shared.me && nodes.contains(node));
    let answers = others.map(|(node, member)| query_member(shared, *node, &member.address));
    join_all(answers).await.iter().all(Option::is_some)
}

fn note_log_end(shared: &RaftShared) {
    let end = shared.consensus.metrics().borrow_watched().last_log_index.unwrap_or(0);
    shared.leader_state.notes().note_log_end(end);
}

enum CurrentMembership {
    /// A change to these voters is not finished.
    Joint(BTreeSet<NodeId>),
    Uniform(VoterPlanner),
}

/// The members as the leader sees them now. None while the last change is not committed.
fn current_membership(shared: &RaftShared) -> Option<CurrentMembership> {
    let metrics = shared.consensus.metrics().borrow_watched().clone();
    if metrics.membership_config.log_id() != metrics.committed_membership_config.log_id() {
        return None;
    }
    let membership = metrics.membership_config.membership();
    let configs = membership.get_joint_config();
    let voters = configs.last()?.clone();
    if configs.len() > 1 {
        return Some(CurrentMembership::Joint(voters));
    }
    let now = Instant::now();
    let view = shared.view.load();
    let notes = shared.leader_state.notes();
    let seen = |(node, member): (&NodeId, &MemberInfo)| {
        let owner = view.alive(*node).map(|incarnation| Owner { node: *node, incarnation });
        MemberHealth {
            node: *node,
            address: member.address.clone(),
            silent: if *node == shared.me {
                Duration::ZERO
            } else {
                silence(&metrics, *node, now, &notes)
            },
            caught_up: *node == shared.me || has_caught_up(&metrics, *node, &notes),
            is_down: owner.is_none(),
            drains: drains(&view, *node),
            leaves: notes.leaves(*node),
            waiting: owner.and_then(|owner| notes.waiting_for(owner, now)),
        }
    };
    Some(CurrentMembership::Uniform(VoterPlanner {
        me: shared.me,
        voters,
        members: membership.nodes().map(seen).collect(),
        target: if shared.cluster.bootstrap_expect >= 5 { 5 } else { 3 },
        wants_two: shared.cluster.bootstrap_expect == 2,
        replace_after: shared.settings.replace_voter_after,
    }))
}

fn has_caught_up(
    metrics: &openraft::RaftMetrics<TypeConfig>,
    node: NodeId,
    notes: &LeaderNotes,
) -> bool {
    let matching = metrics.replication.as_ref().and_then(|all| all.get(&node)?.as_ref());
    let log_end = metrics.last_log_index.unwrap_or(0);
    matching.is_some_and(|matching| notes.has_caught_up(matching.index, log_end))
}

/// How long a follower has not answered this leader.
fn silence(
    metrics: &openraft::RaftMetrics<TypeConfig>,
    node: NodeId,
    now: Instant,
    notes: &LeaderNotes,
) -> Duration {
    let answered = metrics.heartbeat.as_ref().and_then(|all| all.get(&node).copied().flatten());
    match answered {
        Some(at) => openraft::Instant::elapsed(&*at),
        None => notes.replicating_for(node, now),
    }
}
