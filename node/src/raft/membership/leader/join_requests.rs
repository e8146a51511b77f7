//! Answers the nodes that ask to become members.

use std::collections::BTreeMap;

use flotilla_proto::raft as proto;
use openraft::ChangeMembers;
use tokio::time::Instant;
use tracing::{info, warn};

use super::known_levels::JoinDecision;
use crate::raft::base::types::MemberInfo;
use crate::raft::membership::discovery::clones::accept_address;
use crate::raft::membership::raft_shared::RaftShared;
use crate::raft::network::wire::{WireError, member_from_wire, member_to_wire};
use crate::state::{FeatureLevel, NodeId};

/// Adds a node as a learner, or updates the address of a member.
pub(crate) async fn join(
    shared: &RaftShared,
    request: proto::JoinRequest,
) -> Result<proto::JoinReply, WireError> {
    let (node, member) = member_from_wire(request.member.ok_or(WireError::Missing("member"))?);
    if !shared.leads() {
        let leader = shared.known_leader.borrow().leader.clone();
        let leader = leader.map(|(node, member)| member_to_wire(node, &member));
        return Ok(proto::JoinReply { leader, ..proto::JoinReply::default() });
    }
    let level = FeatureLevel::from_number(request.feature_level);
    if let JoinDecision::TooOld { agreed } = decide(shared, level) {
        return Ok(refuse_too_old(shared, node, &member.name, agreed));
    }
    // Before the lock: the change that holds it may need this node for its quorum.
    if !accept_address(shared, node, &member).await {
        return Ok(proto::JoinReply::default());
    }
    let _change = shared.leader_state.membership_change.lock().await;
    // The level may have risen during the wait.
    Ok(match decide(shared, level) {
        JoinDecision::Admit => {
            let accepted = set_member(shared, node, &member).await;
            proto::JoinReply { accepted, ..proto::JoinReply::default() }
        }
        JoinDecision::AskAgain => proto::JoinReply::default(),
        JoinDecision::TooOld { agreed } => refuse_too_old(shared, node, &member.name, agreed),
    })
}

fn decide(shared: &RaftShared, level: FeatureLevel) -> JoinDecision {
    let view = shared.view.load();
    let known = shared.leader_state.known_levels();
    known.decide_join(level, view.feature_level(), view.alive(shared.me))
}

fn refuse_too_old(
    shared: &RaftShared,
    node: NodeId,
    name: &str,
    agreed: FeatureLevel,
) -> proto::JoinReply {
    if shared.leader_state.known_levels().note_refused(node) {
        warn!(node, name, %agreed, "a node cannot join: its version does not know the feature level");
    }
    proto::JoinReply { needs_feature_level: agreed.number(), ..proto::JoinReply::default() }
}

/// Returns whether the membership now has the node with this name and address.
async fn set_member(shared: &RaftShared, node: NodeId, member: &MemberInfo) -> bool {
    let is_retry = shared.leader_state.failed_changes().contains(&node);
    let changed = match shared.members().get(&node) {
        Some(known) if known == member => return true,
        // The node asks again.
        _ if !shared.has_commit_of_term().await => return false,
        Some(_) => {
            if !is_retry {
                info!(
                    node,
                    name = member.name,
                    address = member.address,
                    "a member has a new address"
                );
            }
            let nodes = BTreeMap::from([(node, member.clone())]);
            shared.consensus.change_membership(ChangeMembers::SetNodes(nodes), true).await
        }
        None => {
            if !is_retry {
                info!(node, name = member.name, address = member.address, "a node joins");
            }
            shared.leader_state.notes().note_joining(node, Instant::now());
            shared.single_node.end();
            shared.consensus.add_learner(node, member.clone(), false).await
        }
    };
    shared.leader_state.note_change(node, &member.name, changed.as_ref().err());
    changed.is_ok()
}
