//! Sends and answers `Meet` calls, with which nodes find each other and their cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error as _;
use std::io;
use std::time::Duration;

use flotilla_proto::raft as proto;
use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::Instant;
use tracing::debug;

use super::clones::{choose_reports, note_caller};
use super::findings::Finding;
use crate::raft::base::types::MemberInfo;
use crate::raft::membership::forming::{PeerReport, has_seed_answered};
use crate::raft::membership::raft_shared::RaftShared;
use crate::raft::network::wire::{member_from_wire, member_to_wire};
use crate::state::NodeId;
use crate::util::lock::Lock as _;

/// How long a seed or member may take to answer. The next round asks it again.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// How often a node that takes no part in its cluster tells the members why.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_secs(1);

const NO_RESPONSE: &str =
    "no response. Check that the machine is running, and that no firewall blocks this port";

const REFUSED: &str = "connection refused. Check that a node runs with this cluster.address, and \
    that no firewall rejects this port";

const NO_NODE: &str = "the connection opens, but no node responds. Check that this is the \
    cluster.address of a node, and that it has the same encryption settings as this one";

/// Calls `Meet` at every address that the seeds resolve to, and at every known member. Returns the
/// answers, and whether all seeds and members have answered.
pub(in crate::raft::membership) async fn query_peers(
    shared: &RaftShared,
) -> (Vec<PeerReport>, bool) {
    let seeds = resolve_seeds(shared).await;
    let members = shared.members();
    let known = members.values().map(|member| &member.address);
    let addresses: BTreeSet<&String> = seeds
        .iter()
        .flatten()
        .chain(known.clone())
        .filter(|address| **address != shared.member.address)
        .collect();
    let answers = addresses
        .into_iter()
        .map(async |address| (address, query_peer(shared, address, introduction(shared)).await));
    let answers: BTreeMap<&String, Option<PeerReport>> =
        join_all(answers).await.into_iter().collect();
    let has_answered = |address: &String| !matches!(answers.get(address), Some(None));
    let all_answered = seeds.iter().all(|seed| has_seed_answered(seed, has_answered))
        && known.into_iter().all(has_answered);
    let responses =
        answers.iter().filter_map(|(address, report)| Some((address.as_str(), report.as_ref()?)));
    (choose_reports(shared, responses.collect()), all_answered)
}

/// The addresses of each seed.
pub(super) async fn resolve_seeds(shared: &RaftShared) -> Vec<Vec<String>> {
    join_all(shared.cluster.seeds.iter().map(|seed| resolve(shared, seed))).await
}

/// All addresses of a seed; none if its name cannot be resolved now.
async fn resolve(shared: &RaftShared, seed: &str) -> Vec<String> {
    try_resolve(shared, seed).await.unwrap_or_default()
}

/// All addresses of a seed, or a sentence for operators that says why it has none.
pub(in crate::raft::membership) async fn try_resolve(
    shared: &RaftShared,
    seed: &str,
) -> Result<Vec<String>, String> {
    if seed == shared.member.address {
        return Ok(vec![seed.to_owned()]);
    }
    let found = tokio::time::timeout(ANSWER_TIMEOUT, shared.client_pool.resolve(seed)).await;
    let error = match found {
        Ok(Ok(addresses)) if !addresses.is_empty() => return Ok(addresses),
        Ok(Ok(_)) => "the name has no address".to_owned(),
        Ok(Err(error)) => error.to_string(),
        Err(_elapsed) => "DNS does not respond in time".to_owned(),
    };
    debug!(seed, error, "a seed's name has no address");
    Err(format!("{error}. Check its spelling in cluster.seeds, and DNS"))
}

/// Waits for the answer of the node at `address`, and logs why there is none.
pub(in crate::raft::membership) async fn answer_of<T>(
    address: &str,
    call: impl Future<Output = tonic::Result<tonic::Response<T>>>,
) -> Option<T> {
    try_answer_of(address, call).await.ok()
}

/// The error is a sentence for operators.
async fn try_answer_of<T>(
    address: &str,
    call: impl Future<Output = tonic::Result<tonic::Response<T>>>,
) -> Result<T, String> {
    match tokio::time::timeout(ANSWER_TIMEOUT, call).await {
        Ok(Ok(reply)) => Ok(reply.into_inner()),
        Ok(Err(status)) => {
            debug!(address, %status, "a call to a node failed");
            Err(describe_failure(&status))
        }
        Err(_elapsed) => {
            debug!(address, "a node did not answer in time");
            Err(NO_RESPONSE.to_owned())
        }
    }
}

/// One cause must give one text, although a broken connection fails in many ways.
fn describe_failure(status: &tonic::Status) -> String {
    let causes = std::iter::successors(status.source(), |error| (*error).source());
    let kind =
        causes.filter_map(|error| error.downcast_ref::<io::Error>()).last().map(io::Error::kind);
    match kind {
        Some(io::ErrorKind::ConnectionRefused) => REFUSED.to_owned(),
        Some(io::ErrorKind::TimedOut | io::ErrorKind::HostUnreachable) => NO_RESPONSE.to_owned(),
        Some(io::ErrorKind::NetworkUnreachable) => {
            "the network is unreachable. Check the address, and the routes".to_owned()
        }
        // The dialer's own error, or the response of a node that takes no part in its cluster.
        _ if status.code() == tonic::Code::Unavailable => status.message().to_owned(),
        _ => NO_NODE.to_owned(),
    }
}

/// A request that tells who this node is, and which cluster it has.
pub(super) fn introduction(shared: &RaftShared) -> proto::MeetRequest {
    let members = members_to_wire(&shared.members());
    proto::MeetRequest {
        from: Some(member_to_wire(shared.me, &shared.member)),
        cluster: if members.is_empty() { 0 } else { shared.client_pool.cluster() },
        members,
        has_lease: shared.has_lease(),
        ..Default::default()
    }
}

fn members_to_wire(members: &BTreeMap<NodeId, MemberInfo>) -> Vec<proto::Member> {
    members.iter().map(|(node, member)| member_to_wire(*node, member)).collect()
}

/// Asks the node at `address`, whichever that is.
pub(super) async fn query_peer(
    shared: &RaftShared,
    address: &str,
    request: proto::MeetRequest,
) -> Option<PeerReport> {
    try_query_peer(shared, address, request).await.ok()
}

/// Like [`query_peer`]. The error is a sentence for operators.
pub(in crate::raft::membership) async fn try_query_peer(
    shared: &RaftShared,
    address: &str,
    request: proto::MeetRequest,
) -> Result<PeerReport, String> {
    let call = async { shared.client_pool.client_at(address)?.meet(request).await };
    let report = report_of(try_answer_of(address, call).await?).ok_or(NO_NODE)?;
    note_other_cluster(shared, &report);
    Ok(report)
}

/// Notes a finding if this node and the other one are members of different clusters.
fn note_other_cluster(shared: &RaftShared, other: &PeerReport) {
    let members = shared.members();
    if members.is_empty() || !other.formed || other.cluster == shared.client_pool.cluster() {
        return;
    }
    // One finding for the cluster is enough, whichever of its members has called.
    let known = other.members.values().filter(|member| member.address != shared.member.address);
    let member = known.min_by_key(|member| &member.name).unwrap_or(&other.member).clone();
    // A cluster without a quorum may be the old one after `flotilla recover`.
    let is_missed =
        other.has_lease && other.members.values().any(|member| *member == shared.member);
    if is_missed && members.len() == 1 {
        shared.findings.note(Finding::SecondCluster(member));
    } else {
        shared.findings.note(Finding::OtherCluster(member));
    }
}

/// Notes a call of raft that was meant for a member of another cluster.
pub(crate) fn note_misdirected_call(shared: &RaftShared) {
    let names_cluster =
        |finding: &Finding| matches!(finding, Finding::OtherCluster(_) | Finding::SecondCluster(_));
    if shared.members().is_empty() {
        shared.callers().note_call(Instant::now());
    } else if shared.findings.own(names_cluster).is_empty() {
        shared.findings.note(Finding::UnknownCaller);
    }
}

/// Asks one member. None if it does not answer, or if another node has its address.
pub(in crate::raft::membership) async fn query_member(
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
        has_lease: reply.has_lease,
        process: reply.process,
        confirmed_index: reply.confirmed_index,
    })
}

pub(in crate::raft::membership) fn remember_seen(shared: &RaftShared, reports: &[PeerReport]) {
    let mut seen: BTreeMap<NodeId, MemberInfo> =
        reports.iter().map(|report| (report.node, report.member.clone())).collect();
    seen.insert(shared.me, shared.member.clone());
    *shared.seen.locked() = seen;
}

/// Answers a `Meet` call: which cluster this node has, and which nodes it sees.
pub(crate) async fn meet(shared: &RaftShared, request: proto::MeetRequest) -> proto::MeetReply {
    let cluster = shared.identity.lock().await.cluster;
    let members = shared.members();
    let mut confirmed = 0;
    let mut partners = Vec::new();
    if request.cluster == cluster && cluster != 0 {
        shared.findings.note_reported(&request.problems, REPORT_INTERVAL);
        confirmed = confirmed_index(shared, request.asks_about);
        if members.contains_key(&request.checker) {
            shared.contacts.called.note(request.checker);
            if request.wants_call_back {
                shared.contacts.wants_call_back.note(request.checker);
            }
            partners.extend(shared.contacts.partners());
        }
    }
    let caller = caller_of(request).inspect(|it| note_caller(shared, it.node, &it.member));
    if let Some(caller) = caller.filter(|caller| caller.node != shared.me) {
        note_other_cluster(shared, &caller);
        if caller.formed && members.is_empty() {
            shared.callers().note_member(caller, Instant::now());
        }
    }
    let seen = members_to_wire(&shared.seen.locked());
    proto::MeetReply {
        from: Some(member_to_wire(shared.me, &shared.member)),
        cluster,
        formed: !members.is_empty(),
        seen,
        members: members_to_wire(&members),
        has_lease: shared.has_lease(),
        process: shared.process,
        confirmed_index: confirmed,
        applied_index: shared.view.index(),
        delay_ms: shared.lag().max(shared.disk.open_for()).as_millis() as u64,
        partners,
    }
}

fn caller_of(request: proto::MeetRequest) -> Option<PeerReport> {
    let (node, member) = member_from_wire(request.from?);
    Some(PeerReport {
        node,
        member,
        cluster: request.cluster,
        formed: request.cluster != 0,
        members: request.members.into_iter().map(member_from_wire).collect(),
        has_lease: request.has_lease,
        ..PeerReport::default()
    })
}

/// An index up to which `node` has stored the log, as far as this node knows.
fn confirmed_index(shared: &RaftShared, node: NodeId) -> u64 {
    // An incarnation is the index of a registration. A node stores that before it proposes
    // changes.
    let registered = shared.view.read_state(|state| {
        state.node(node).filter(|row| row.last_seq > 0).map(|row| row.incarnation)
    });
    let metrics = shared.consensus.metrics();
    let matching = metrics.borrow_watched().replication.as_ref().and_then(|all| *all.get(&node)?);
    registered.max(matching.map(|id| id.index)).unwrap_or(0)
}
