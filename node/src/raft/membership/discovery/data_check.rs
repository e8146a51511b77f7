//! Keeps a node out of its cluster if its data is a copy of a running node's, or has lost entries.
//!
//! Such a node would vote, and confirm entries, under an id whose promises it does not know. So a
//! node that starts with data asks the others first. It makes and answers no call of raft until
//! then, and tells nobody its address. If no other node answers, it takes part.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flotilla_proto::raft as proto;
use futures_util::future::join_all;

use super::findings::Finding;
use super::peer_discovery::{REPORT_INTERVAL, query_peer, resolve_seeds};
use crate::raft::base::types::MemberInfo;
use crate::raft::membership::forming::PeerReport;
use crate::raft::membership::member::status::Status;
use crate::raft::membership::raft_shared::RaftShared;
use crate::state::NodeId;

type Members = BTreeMap<NodeId, MemberInfo>;

/// How long the start waits for the seeds' names. The members' addresses are known without them.
const RESOLVE_TIMEOUT: Duration = Duration::from_millis(300);

/// Asks the other nodes what is wrong with the data of this one.
pub(in crate::raft::membership) async fn check_data(shared: &RaftShared) -> Option<Finding> {
    let members = stored_members(shared).await;
    let is_here = |(node, member): (&NodeId, &MemberInfo)| {
        *node == shared.me && member.address == shared.member.address
    };
    let is_starting = !shared.client_pool.takes_part();
    // A node with only a pledge knows no members yet, but its original may have become one.
    let has_only_pledge = is_starting && members.is_empty();
    if !has_only_pledge && members.iter().all(is_here) {
        return None;
    }
    let cluster = shared.client_pool.cluster();
    let request = proto::MeetRequest { cluster, asks_about: shared.me, ..Default::default() };
    let mut answers = ask_all(shared, &members, &request).await;
    answers.retain(|_, report| report.cluster == cluster);
    let others = || answers.values().filter(|report| report.node != shared.me);
    // Of two processes with one id, the one at the address in the newest membership stays.
    // The clone of a single node has no other member to ask, so a twin that serves counts too.
    let serving_twin =
        || answers.values().find(|it| is_starting && it.has_lease && it.process != shared.process);
    let newest = others().max_by_key(|report| report.has_lease).or_else(serving_twin);
    let listed = newest.map_or(&members, |report| &report.members).get(&shared.me);
    for member in listed.into_iter().chain([&shared.member]) {
        let report = match answers.get(&member.address) {
            Some(report) => Some(report.clone()),
            None if members.get(&shared.me).is_some_and(|own| own.address == member.address) => {
                None
            }
            None => query_peer(shared, &member.address, request.clone()).await,
        };
        let is_twin =
            |report: &PeerReport| report.node == shared.me && report.process != shared.process;
        if let Some(original) = report.filter(is_twin) {
            let own_address = shared.member.address.clone();
            return Some(Finding::CopyOf { original: original.member, own_address });
        }
    }
    // Only a log on disk is synced before its node acts on a registration.
    let is_on_disk = shared.sync_waiter.is_some();
    let confirmed = others().map(|report| report.confirmed_index).max().unwrap_or(0);
    (is_starting && is_on_disk && confirmed > shared.log_end_at_start)
        .then_some(Finding::LostEntries)
}

/// The members according to the log. openraft's metrics lack them for a moment after the start.
async fn stored_members(shared: &RaftShared) -> Members {
    let stored =
        shared.consensus.with_raft_state(|state| state.membership_state.effective().clone());
    let Ok(stored) = stored.await else { return Members::new() };
    stored.nodes().map(|(node, member)| (*node, member.clone())).collect()
}

/// Sends `request` to all seeds and members, and returns the answers by address.
async fn ask_all(
    shared: &RaftShared,
    members: &Members,
    request: &proto::MeetRequest,
) -> BTreeMap<String, PeerReport> {
    let seeds = tokio::time::timeout(RESOLVE_TIMEOUT, resolve_seeds(shared)).await;
    let mut addresses: BTreeSet<String> = seeds.unwrap_or_default().into_iter().flatten().collect();
    addresses.extend(members.values().map(|member| member.address.clone()));
    let calls = addresses.into_iter().map(async |address| {
        let report = query_peer(shared, &address, request.clone()).await?;
        Some((address, report))
    });
    join_all(calls).await.into_iter().flatten().collect()
}

/// Ends this node's part in its cluster, until the process ends. The first cause counts.
pub(crate) fn withdraw(shared: &RaftShared, cause: Finding) {
    shared.client_pool.set_takes_part(false);
    shared.findings.note(shared.withdrawal.get_or_init(|| cause).clone());
    shared.has_withdrawn.cancel();
}

/// Lets the clients of a node that has withdrawn move, and keeps telling the members why.
pub(in crate::raft::membership) async fn stay_out(shared: &RaftShared) {
    shared.member_state.fence(Status::Fenced);
    shared.health.set_log_stuck(true);
    let members = stored_members(shared).await;
    while let Some(cause) = shared.withdrawal.get() {
        shared.findings.note(cause.clone());
        let problems = shared.findings.own(|finding| finding == cause);
        let cluster = shared.client_pool.cluster();
        let request = proto::MeetRequest { cluster, problems, ..Default::default() };
        tokio::join!(ask_all(shared, &members, &request), tokio::time::sleep(REPORT_INTERVAL));
    }
}
