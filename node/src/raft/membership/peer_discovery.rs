//! Sends and answers `Meet` calls, with which nodes find each other and their cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flotilla_proto::raft as proto;
use futures_util::future::join_all;
use tracing::debug;

use super::forming::{PeerReport, has_seed_answered};
use super::raft_shared::RaftShared;
use crate::raft::base::types::MemberInfo;
use crate::raft::network::wire::{member_from_wire, member_to_wire};
use crate::state::NodeId;

/// How long a seed or member may take to answer. The next round asks it again.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Calls `Meet` at every address that the seeds resolve to, and at every known member. Returns the
/// answers, and whether all seeds and members have answered.
pub(super) async fn query_peers(shared: &RaftShared) -> (Vec<PeerReport>, bool) {
    let seeds = join_all(shared.cluster.seeds.iter().map(|seed| resolve(shared, seed))).await;
    let members = shared.members();
    let known = members.values().map(|member| &member.address);
    let addresses: BTreeSet<&String> = seeds
        .iter()
        .flatten()
        .chain(known.clone())
        .filter(|address| **address != shared.member.address)
        .collect();
    let answers =
        addresses.into_iter().map(async |address| (address, query_peer(shared, address).await));
    let answers: BTreeMap<&String, Option<PeerReport>> =
        join_all(answers).await.into_iter().collect();
    let has_answered = |address: &String| !matches!(answers.get(address), Some(None));
    let all_answered = seeds.iter().all(|seed| has_seed_answered(seed, has_answered))
        && known.into_iter().all(has_answered);
    let mut reports: Vec<PeerReport> = Vec::new();
    for report in answers.values().flatten() {
        // Several addresses may lead to the same node, or to this one.
        let is_known = reports.iter().any(|other| other.node == report.node);
        if report.node != shared.me && !is_known {
            shared.client_pool.learn(report.node, &report.member.address);
            reports.push(report.clone());
        }
    }
    (reports, all_answered)
}

/// All addresses of a seed; none if its name cannot be resolved now.
async fn resolve(shared: &RaftShared, seed: &str) -> Vec<String> {
    if seed == shared.member.address {
        return vec![seed.to_owned()];
    }
    let found = tokio::time::timeout(ANSWER_TIMEOUT, shared.client_pool.resolve(seed)).await;
    match found {
        Ok(Ok(addresses)) => addresses,
        Ok(Err(error)) => {
            debug!(seed, %error, "a seed's name has no address");
            Vec::new()
        }
        Err(_elapsed) => {
            debug!(seed, "a seed's name was not resolved in time");
            Vec::new()
        }
    }
}

/// Waits for the answer of the node at `address`, and logs why there is none.
pub(super) async fn answer_of<T>(
    address: &str,
    call: impl Future<Output = tonic::Result<tonic::Response<T>>>,
) -> Option<T> {
    match tokio::time::timeout(ANSWER_TIMEOUT, call).await {
        Ok(Ok(reply)) => return Some(reply.into_inner()),
        Ok(Err(status)) => debug!(address, %status, "a call to a node failed"),
        Err(_elapsed) => debug!(address, "a node did not answer in time"),
    }
    None
}

async fn query_peer(shared: &RaftShared, address: &str) -> Option<PeerReport> {
    let request = proto::MeetRequest { from: Some(member_to_wire(shared.me, &shared.member)) };
    let call = async { shared.client_pool.client_at(address)?.meet(request).await };
    report_of(answer_of(address, call).await?)
}

/// Asks one member. None if it does not answer, or if another node has its address.
pub(super) async fn query_member(
    shared: &RaftShared,
    node: NodeId,
    address: &str,
) -> Option<PeerReport> {
    let request = proto::MeetRequest::default();
    let call = async { shared.client_pool.client_of(node, address)?.meet(request).await };
    report_of(answer_of(address, call).await?).filter(|report| report.node == node)
}

fn report_of(reply: proto::MeetReply) -> Option<PeerReport> {
    let (node, member) = member_from_wire(reply.from?);
    Some(PeerReport {
        node,
        member,
        cluster: reply.cluster,
        formed: reply.formed,
        seen: reply.seen.into_iter().map(|member| member.node).collect(),
        members: reply.members.into_iter().map(member_from_wire).collect(),
    })
}

pub(super) fn remember_seen(shared: &RaftShared, reports: &[PeerReport]) {
    let mut seen: BTreeMap<NodeId, MemberInfo> =
        reports.iter().map(|report| (report.node, report.member.clone())).collect();
    seen.insert(shared.me, shared.member.clone());
    *shared.seen.lock().expect("no code panics under this lock") = seen;
}

/// Answers a `Meet` call: which cluster this node has, and which nodes it sees.
pub(crate) async fn meet(shared: &RaftShared, request: proto::MeetRequest) -> proto::MeetReply {
    if let Some(from) = request.from {
        let (node, member) = member_from_wire(from);
        if node != shared.me {
            shared.client_pool.learn(node, &member.address);
        }
    }
    let members = shared.members();
    let seen = shared.seen.lock().expect("no code panics under this lock").clone();
    let to_wire = |(node, member): (&NodeId, &MemberInfo)| member_to_wire(*node, member);
    proto::MeetReply {
        from: Some(member_to_wire(shared.me, &shared.member)),
        cluster: shared.identity.lock().await.cluster,
        formed: !members.is_empty(),
        seen: seen.iter().map(to_wire).collect(),
        members: members.iter().map(to_wire).collect(),
    }
}
