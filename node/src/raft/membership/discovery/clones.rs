//! Notices two processes with one id, and keeps the address of a member from being taken by a clone.
//!
//! A member that has moved and a clone both call from a new address with a known id. Only the
//! address in the membership tells them apart: if another process with that id still responds
//! there, the caller is a clone. `data_check` is the clone's own side of this check.

use flotilla_proto::raft as proto;
use futures_util::future::join_all;

use super::findings::Finding;
use super::peer_discovery::query_peer;
use crate::raft::base::types::MemberInfo;
use crate::raft::membership::forming::PeerReport;
use crate::raft::membership::raft_shared::RaftShared;
use crate::state::NodeId;

/// The entry of `node` in the membership, if it has another address than `claimed`.
fn listed_elsewhere(shared: &RaftShared, node: NodeId, claimed: &MemberInfo) -> Option<MemberInfo> {
    shared.members().remove(&node).filter(|listed| listed.address != claimed.address)
}

/// Like [`listed_elsewhere`], unless this node has already accepted the new address.
fn contested(shared: &RaftShared, node: NodeId, claimed: &MemberInfo) -> Option<MemberInfo> {
    listed_elsewhere(shared, node, claimed)
        .filter(|_| !shared.client_pool.has_learned(node, &claimed.address))
}

/// Notes the address of a caller. A check takes as long as the caller waits for its response, so
/// [`check_claims`] makes it later.
pub(super) fn note_caller(shared: &RaftShared, node: NodeId, caller: &MemberInfo) {
    if node == shared.me {
        // A seed may lead to this node itself.
        if caller.address != shared.member.address {
            note_own_twin(shared, caller.clone());
        }
    } else if contested(shared, node, caller).is_some() {
        shared.claims.add(node, caller.clone());
    } else {
        shared.client_pool.learn(node, &caller.address);
    }
}

/// Checks the addresses that [`note_caller`] has left open. Never returns.
pub(in crate::raft::membership) async fn check_claims(shared: &RaftShared) {
    loop {
        let claims = shared.claims.take().await;
        join_all(claims.iter().map(|(node, claimed)| accept_address(shared, *node, claimed))).await;
    }
}

/// Uses the `claimed` address for `node` from now on, unless that is a clone's. Returns whether it
/// does.
pub(in crate::raft::membership) async fn accept_address(
    shared: &RaftShared,
    node: NodeId,
    claimed: &MemberInfo,
) -> bool {
    if node == shared.me && claimed.address != shared.member.address {
        note_own_twin(shared, claimed.clone());
        return false;
    }
    if node != shared.me
        && let Some(listed) = contested(shared, node, claimed)
    {
        look_for_original(shared, node, &listed, claimed).await;
        if shared.claims.is_protected(node) {
            return false;
        }
    }
    shared.client_pool.learn(node, &claimed.address);
    true
}

/// Notes a clone if another process than `claimed` responds as `node` at the `listed` address.
async fn look_for_original(
    shared: &RaftShared,
    node: NodeId,
    listed: &MemberInfo,
    claimed: &MemberInfo,
) {
    let report = query_peer(shared, &listed.address, proto::MeetRequest::default()).await;
    // The old address may still lead to the process that has moved. It reports its new one then.
    let is_original = |report: &PeerReport| {
        report.node == node
            && report.cluster == shared.client_pool.cluster()
            && report.member.address != claimed.address
    };
    if let Some(original) = report.filter(is_original) {
        note_clone(shared, node, original.member, claimed.clone());
    }
}

fn note_clone(shared: &RaftShared, node: NodeId, original: MemberInfo, copy: MemberInfo) {
    shared.claims.protect(node);
    shared.findings.note(Finding::CopyOfMember { original, copy });
}

fn note_own_twin(shared: &RaftShared, twin: MemberInfo) {
    // Until then, `data_check` decides, and says more.
    if shared.client_pool.takes_part() {
        shared.findings.note(Finding::same_id(shared.member.clone(), twin));
    }
}

/// Whether the process that has responded at `address` may be a clone, or the original of this
/// one. Notes a finding if that is certain.
pub(super) async fn is_suspect(shared: &RaftShared, address: &str, report: &PeerReport) -> bool {
    if report.node == shared.me {
        return check_own_id(shared, address, report);
    }
    let Some(listed) = listed_elsewhere(shared, report.node, &report.member) else { return false };
    look_for_original(shared, report.node, &listed, &report.member).await;
    true
}

/// Notes a finding, and returns true, if a response with this node's id is from another process.
fn check_own_id(shared: &RaftShared, address: &str, report: &PeerReport) -> bool {
    let is_twin = report.process != shared.process;
    if is_twin {
        // A clone may advertise the address of its original.
        let is_same = report.member.address == shared.member.address;
        let address = if is_same { address } else { &report.member.address }.to_owned();
        note_own_twin(shared, MemberInfo { address, ..report.member.clone() });
    }
    is_twin
}

/// Keeps one report of each other node, and learns its address. `responses` has the address at
/// which each report was obtained, and includes those of all members that respond.
pub(super) fn choose_reports(
    shared: &RaftShared,
    responses: Vec<(&str, &PeerReport)>,
) -> Vec<PeerReport> {
    let members = shared.members();
    let is_listed = |report: &PeerReport| {
        members.get(&report.node).is_some_and(|listed| listed.address == report.member.address)
    };
    let mut reports: Vec<PeerReport> = Vec::new();
    for (address, report) in responses {
        // Several addresses may lead to the same node, or to this one.
        if report.node == shared.me {
            check_own_id(shared, address, report);
            continue;
        }
        let Some(chosen) = reports.iter_mut().find(|other| other.node == report.node) else {
            reports.push(report.clone());
            continue;
        };
        if chosen.process == report.process {
            continue;
        }
        let mut other = report.clone();
        if (is_listed(&other), other.has_lease) > (is_listed(chosen), chosen.has_lease) {
            std::mem::swap(chosen, &mut other);
        }
        if is_listed(chosen) {
            note_clone(shared, chosen.node, chosen.member.clone(), other.member);
        } else {
            shared.findings.note(Finding::same_id(chosen.member.clone(), other.member));
        }
    }
    reports.retain(|report| is_listed(report) || !shared.claims.is_protected(report.node));
    for report in &reports {
        shared.client_pool.learn(report.node, &report.member.address);
    }
    reports
}
