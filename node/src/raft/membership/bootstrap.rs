//! Finds the node's cluster, or forms one with other nodes. `forming` makes the decisions; this
//! module carries them out, and stores the results.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use flotilla_proto::raft as proto;
use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::Instant;
use tracing::{debug, info, warn};

use super::discovery::data_check::{check_data, withdraw};
use super::discovery::findings::Finding;
use super::discovery::lost_data::{awaits_lost_cluster, is_majority_lost};
use super::discovery::peer_discovery::{answer_of, query_peers, remember_seen};
use super::forming::{FormingStep, OwnReport, PeerReport, next_step};
use super::leader::join_requests::join;
use super::member::status::Status;
use super::raft_shared::RaftShared;
use crate::raft::base::planted::PlantedBug;
use crate::raft::base::types::MemberInfo;
use crate::raft::network::client_pool::ConnectionKind;
use crate::raft::network::wire::member_to_wire;
use crate::raft::storage::identity::Identity;
use crate::state::{FeatureLevel, NodeId};
use crate::util::random;

/// Time between two rounds of `Meet` calls.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// How long a request to join may take. The change of the membership may have to wait for an
/// election.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a DNS name may lack the addresses of nodes that have just started.
const DNS_SETTLE_TIME: Duration = Duration::from_secs(5);

/// The longest time for which an empty node waits for a call before it founds a cluster alone.
const MAX_CALL_WAIT: Duration = Duration::from_secs(2);

/// How long a founder waits for all pledges. Then it gives up, and all nodes begin again.
const FORMING_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a member may have no lease before it asks to join again.
const NO_LEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// For how many leases an empty node waits for a cluster without a quorum, before it reports that.
const LEASES_UNTIL_REPORT: u32 = 3;

const NEEDS_COUNT: &str = "this node has found no cluster, and does not form one, because a seed \
    is a DNS name and cluster.bootstrap_expect is not set. Set it to the number of nodes that \
    form the cluster, such as 3, or to 1 for a single node";

/// What an empty node remembers between its attempts to find or form a cluster.
#[derive(Default)]
struct Attempts {
    forming_since: Option<Instant>,
    single_since: Option<Instant>,
    /// Since when the cluster that this node waits for has had no quorum.
    outage_since: Option<Instant>,
    last_error: Option<String>,
}

/// Returns once this node is a member of a cluster that has a leader, and the membership has its
/// present address.
pub(super) async fn become_member(shared: &RaftShared) {
    let mut known_leader = shared.known_leader.clone();
    let mut attempts = Attempts::default();
    loop {
        let members = shared.members();
        let leader = known_leader.borrow_and_update().leader.clone();
        let is_member = members.get(&shared.me) == Some(&shared.member);
        if is_member && leader.is_some() {
            return;
        }
        if members.is_empty() {
            find_or_form_cluster(shared, &mut attempts).await;
        } else {
            // The other members may have new addresses since this node last ran. They report them
            // in their answers, and learn the address of this node.
            query_peers(shared).await;
            if let Some((leader, member)) = leader {
                ask_to_join(shared, leader, &member.address).await;
            }
        }
        // Look again after a timeout as well as after a change. The channel closes only when this
        // node stops, which also ends this task.
        let _ = tokio::time::timeout(RETRY_INTERVAL, known_leader.changed()).await;
    }
}

/// Asks to join again whenever this node has had no lease for a while. A member that was removed
/// while it was away is not told so: it only sees no leader. One that was removed during its start
/// can have a lease, and would wait for ever to become ready.
pub(super) async fn rejoin_if_removed(shared: &RaftShared) {
    let mut without_lease = None;
    loop {
        tokio::time::sleep(NO_LEASE_TIMEOUT / 2).await;
        let now = Instant::now();
        let has_lease = shared.member_state.lease().is_held(now);
        if has_lease {
            shared.findings.set_outage(None);
            let leader = shared.known_leader.borrow().leader.clone();
            let is_waiting =
                matches!(shared.member_state.status(), Status::Starting | Status::Down);
            if let Some((leader, member)) = leader.filter(|_| is_waiting) {
                ask_to_join(shared, leader, &member.address).await;
            }
        }
        if has_lease || shared.members().is_empty() {
            without_lease = None;
            continue;
        }
        if now < *without_lease.get_or_insert(now) + NO_LEASE_TIMEOUT {
            continue;
        }
        // A copy of this node may have taken its place, while this one could not be reached.
        if let Some(cause) = check_data(shared).await {
            return withdraw(shared, cause);
        }
        let (reports, _) = query_peers(shared).await;
        note_lost_majority(shared, &reports);
        let cluster = shared.client_pool.cluster();
        let member = reports.iter().find(|report| report.formed && report.cluster == cluster);
        if let Some(report) = member {
            ask_to_join(shared, report.node, &report.member.address).await;
        }
    }
}

/// Tells the operator if this member's cluster has lost the data of most voters.
fn note_lost_majority(shared: &RaftShared, reports: &[PeerReport]) {
    let config = shared.consensus.server_metrics().borrow_watched().membership_config.clone();
    let mut running: BTreeMap<NodeId, MemberInfo> =
        reports.iter().map(|report| (report.node, report.member.clone())).collect();
    running.insert(shared.me, shared.member.clone());
    // During a change of the voters, both the old and the new ones need a majority.
    let is_lost = config.membership().get_joint_config().iter().any(|voter_ids| {
        let mut voters = shared.members();
        voters.retain(|node, _| voter_ids.contains(node));
        is_majority_lost(&voters, &running)
    });
    // With a quorum elsewhere, the list of voters on this node is outdated.
    let is_lost = is_lost && !reports.iter().any(|report| report.has_lease);
    shared.findings.set_outage(is_lost.then_some(Finding::LostMajority));
}

/// Makes one attempt to find or form a cluster, on a node that has none.
async fn find_or_form_cluster(shared: &RaftShared, attempts: &mut Attempts) {
    let Attempts { forming_since, single_since, outage_since, last_error } = attempts;
    // Read the own pledge before the peers are asked. Otherwise this could happen: a founder
    // answers that it has no cluster yet, this node then pledges itself to that founder, and the
    // old answer looks as if the founder had given up.
    let mut local = own_report(shared).await;
    let (mut reports, all_answered) = query_peers(shared).await;
    if shared.outputs.planted.has(PlantedBug::PledgeReadLate) {
        local = own_report(shared).await;
    }
    remember_seen(shared, &reports);
    // Seeds come first: the address of this node may once have belonged to another cluster.
    if reports.is_empty() && all_answered && has_fixed_address(shared) {
        reports = shared.callers().members(Instant::now());
    }
    let step = next_step(&local, &reports, all_answered);
    let is_waiting = matches!(step, FormingStep::Wait | FormingStep::Join { .. });
    let is_outage = is_waiting && awaits_lost_cluster(local.cluster, &reports);
    *outage_since = is_outage.then(|| outage_since.unwrap_or_else(Instant::now));
    let patience = shared.cluster.lease * LEASES_UNTIL_REPORT;
    let is_lasting = outage_since.is_some_and(|since| since.elapsed() >= patience);
    shared.findings.set_outage(is_lasting.then_some(Finding::AwaitsLostCluster));
    if !may_take_step(shared, &step, single_since) {
        return;
    }
    let done = match step {
        FormingStep::Wait => Ok(()),
        FormingStep::TwoClusters(one, other) => {
            shared.findings.note(Finding::MixedSeeds(one, other));
            Ok(())
        }
        FormingStep::Join { cluster, node, address } => {
            join_existing(shared, cluster, node, &address).await
        }
        FormingStep::Form(_) if local.may_only_join => {
            shared.outputs.set_failure(NEEDS_COUNT.to_owned());
            // `Raft::failed` reports the cause, and the node exits.
            let _ = shared.consensus.shutdown().await;
            Ok(())
        }
        FormingStep::Form(members) => begin_forming(shared, members).await,
        FormingStep::Resume => {
            let since = *forming_since.get_or_insert_with(Instant::now);
            resume_forming(shared, since).await
        }
        FormingStep::ReleasePledge => release_pledge(shared, local.cluster).await,
    };
    if !matches!(done, Ok(())) || shared.client_pool.cluster() == 0 {
        *forming_since = None;
    }
    let error = done.err().map(|error| error.to_string());
    let is_repeated = error == *last_error;
    if let Some(error) = error.as_ref().filter(|_| !is_repeated) {
        warn!(%error, "could not form or join the cluster");
    }
    shared.wait_reasons.set_failure(error.clone());
    *last_error = error;
}

/// Whether this node may take the step now.
///
/// A node that has found only itself waits before it forms a single-node cluster:
///
/// - If a seed is a DNS name. Other nodes may be starting, and the name may not have their
///   addresses yet.
/// - If it has a fixed address. It may be a member that has lost its data, which the others call.
fn may_take_step(
    shared: &RaftShared,
    step: &FormingStep,
    single_since: &mut Option<Instant>,
) -> bool {
    let is_single = matches!(step, FormingStep::Form(members) if members.len() == 1);
    if !is_single {
        *single_since = None;
        return true;
    }
    let waited = single_since.get_or_insert_with(Instant::now).elapsed();
    if has_fixed_address(shared) {
        if shared.callers().is_expected(Instant::now()) {
            // The members say where they are once they have declared the old member dead.
            if waited >= shared.cluster.lease * 2 + shared.stall_grace() {
                shared.findings.note(Finding::Expected);
            }
            return false;
        }
        if waited < call_wait(shared) {
            return false;
        }
    }
    waited >= DNS_SETTLE_TIME || !shared.cluster.has_dns_seed(&shared.member.address)
}

/// Whether other nodes may know the address of this one from an earlier process.
pub(super) fn has_fixed_address(shared: &RaftShared) -> bool {
    let cluster = &shared.cluster;
    !cluster.address.ends_with(":0")
        || cluster.advertise.is_some()
        || cluster.seeds.contains(&shared.member.address)
}

/// The time in which a running cluster calls the address of each member: a leader sends
/// heartbeats, its followers renew their leases, and without a leader they ask for votes.
fn call_wait(shared: &RaftShared) -> Duration {
    let interval = shared.member_state.lease().interval().max(shared.settings.election_timeout_max);
    (interval + RETRY_INTERVAL / 2).min(MAX_CALL_WAIT)
}

pub(super) async fn own_report(shared: &RaftShared) -> OwnReport {
    let identity = shared.identity.lock().await;
    OwnReport {
        node: shared.me,
        member: shared.member.clone(),
        cluster: identity.cluster,
        founder: identity.founder,
        expect: shared.cluster.founders(),
        may_only_join: shared.cluster.may_only_join(&shared.member.address),
    }
}

/// Answers a founder that asks for a pledge. A node pledges itself to one cluster only.
pub(crate) async fn pledge(
    shared: &RaftShared,
    request: proto::PledgeRequest,
) -> io::Result<proto::PledgeReply> {
    let included = request.members.iter().any(|member| member.node == shared.me);
    let mut identity = shared.identity.lock().await;
    if identity.cluster == 0 && included && request.cluster != 0 {
        store_identity(shared, &mut identity, request.cluster, request.founder, Vec::new())?;
        info!(founder = request.founder, "agreed to join a new cluster");
    }
    let accepted = included && identity.cluster == request.cluster;
    Ok(proto::PledgeReply { accepted })
}

/// Stores a changed identity on disk before anything acts on it.
fn store_identity(
    shared: &RaftShared,
    identity: &mut Identity,
    cluster: u64,
    founder: NodeId,
    founding: Vec<(NodeId, String, String)>,
) -> io::Result<()> {
    let changed = Identity { cluster, founder, founding, ..identity.clone() };
    shared.storage.store_identity(&changed)?;
    *identity = changed;
    shared.client_pool.set_cluster(cluster);
    Ok(())
}

/// Releases the pledge to `cluster`, unless this node has pledged itself to another cluster since.
async fn release_pledge(shared: &RaftShared, cluster: u64) -> io::Result<()> {
    let mut identity = shared.identity.lock().await;
    if identity.cluster != cluster {
        return Ok(());
    }
    info!("the founder has aborted the new cluster; looking for a cluster again");
    store_identity(shared, &mut identity, 0, 0, Vec::new())
}

async fn begin_forming(
    shared: &RaftShared,
    members: BTreeMap<NodeId, MemberInfo>,
) -> io::Result<()> {
    {
        let mut identity = shared.identity.lock().await;
        if identity.cluster != 0 {
            // Another founder was faster.
            return Ok(());
        }
        let cluster = random::number() | 1;
        info!(members = members.len(), cluster, "founding a cluster");
        let founding =
            members.into_iter().map(|(node, member)| (node, member.name, member.address)).collect();
        store_identity(shared, &mut identity, cluster, shared.me, founding)?;
    }
    resume_forming(shared, Instant::now()).await
}

/// Asks for the pledges, and starts the cluster once all members have given theirs.
async fn resume_forming(shared: &RaftShared, since: Instant) -> io::Result<()> {
    let identity = shared.identity.lock().await.clone();
    let members: BTreeMap<NodeId, MemberInfo> = identity
        .founding
        .iter()
        .map(|(node, name, address)| {
            (*node, MemberInfo { name: name.clone(), address: address.clone() })
        })
        .collect();
    let others = members.iter().filter(|(node, _)| **node != shared.me);
    let asked = others.map(|(_, member)| ask_pledge(shared, identity.cluster, &members, member));
    let answers = join_all(asked).await;
    if answers.iter().all(|answer| *answer == Some(true)) {
        info!(cluster = identity.cluster, "all nodes agreed to join; starting the cluster");
        return shared.consensus.initialize(members).await.map_err(io::Error::other);
    }
    let refused = answers.contains(&Some(false));
    if refused || since.elapsed() >= FORMING_TIMEOUT {
        info!(refused, "aborting the new cluster, because not all nodes agreed to join it");
        let mut identity = shared.identity.lock().await;
        identity.has_aborted = true;
        store_identity(shared, &mut identity, 0, 0, Vec::new())?;
    }
    Ok(())
}

async fn ask_pledge(
    shared: &RaftShared,
    cluster: u64,
    members: &BTreeMap<NodeId, MemberInfo>,
    member: &MemberInfo,
) -> Option<bool> {
    let members = members.iter().map(|(node, member)| member_to_wire(*node, member)).collect();
    let request = proto::PledgeRequest { cluster, founder: shared.me, members };
    let call = async { shared.client_pool.client_at(&member.address)?.pledge(request).await };
    Some(answer_of(&member.address, call).await?.accepted)
}

/// Joins a cluster that exists already.
async fn join_existing(
    shared: &RaftShared,
    cluster: u64,
    node: NodeId,
    address: &str,
) -> io::Result<()> {
    {
        let mut identity = shared.identity.lock().await;
        if identity.cluster == 0 {
            info!(cluster, "found a cluster");
            store_identity(shared, &mut identity, cluster, 0, Vec::new())?;
        }
        if identity.cluster != cluster {
            // This node has pledged itself to another cluster in the meantime.
            return Ok(());
        }
    }
    ask_to_join(shared, node, address).await;
    Ok(())
}

/// Asks to become a member, first at `node`, then at the leader that `node` names.
async fn ask_to_join(shared: &RaftShared, node: NodeId, address: &str) {
    let mut asked = (node, address.to_owned());
    // If the named leader names yet another node, there is no leader yet.
    for _ in 0..2 {
        let Some(reply) = send_join_request(shared, asked.0, &asked.1).await else { return };
        if reply.needs_feature_level > 0 {
            return shared.log_too_old(FeatureLevel::from_number(reply.needs_feature_level));
        }
        match reply.leader {
            Some(leader) if !reply.accepted => asked = (leader.node, leader.address),
            Some(_) | None => return,
        }
    }
}

async fn send_join_request(
    shared: &RaftShared,
    node: NodeId,
    address: &str,
) -> Option<proto::JoinReply> {
    let member = Some(member_to_wire(shared.me, &shared.member));
    let feature_level = FeatureLevel::LATEST.number();
    let request = proto::JoinRequest { member, feature_level };
    if node == shared.me {
        let joined = tokio::time::timeout(JOIN_TIMEOUT, join(shared, request));
        return joined.await.ok()?.ok();
    }
    let mut client = shared.client_pool.client(node, address, ConnectionKind::Requests).ok()?;
    match tokio::time::timeout(JOIN_TIMEOUT, client.join(request)).await {
        Ok(Ok(reply)) => Some(reply.into_inner()),
        Ok(Err(status)) => {
            debug!(node, address, %status, "could not ask to join");
            None
        }
        Err(_elapsed) => {
            debug!(node, address, "a request to join was not answered in time");
            None
        }
    }
}
