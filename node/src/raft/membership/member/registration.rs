//! Keeps this node registered in the replicated state, and renews its lease.
//!
//! Each registration starts a new *incarnation* of the node. The leader declares the incarnation
//! dead if the node does not renew its lease in time. The node fences itself before that: it
//! refuses new proposals. Once it is declared dead, it registers again.
//!
//! A renewal also reports the stage of the node. A starting node becomes ready when the reply no
//! longer tells it to wait, which `leader/voters/` decides, and when it has the feature level that
//! the reply names, and at least the floor. From then on it stays ready, even if another node is
//! missing.

use std::io;
use std::time::Duration;

use flotilla_proto::raft as proto;
use futures_util::StreamExt as _;
use futures_util::future::join3;
use futures_util::stream::FuturesUnordered;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use super::duplicate_names::warn_of_duplicates;
use super::lease_renewal::{LogProgress, RenewalError, RenewalStep};
use super::status::Status;
use crate::raft::base::planted::PlantedBug;
use crate::raft::membership::bootstrap::{become_member, rejoin_if_removed};
use crate::raft::membership::discovery::clones::check_claims;
use crate::raft::membership::discovery::data_check::{check_data, stay_out, withdraw};
use crate::raft::membership::discovery::survey::survey;
use crate::raft::membership::raft_shared::RaftShared;
use crate::raft::membership::waiting::explain_wait;
use crate::raft::network::client_pool::{ConnectionKind, NodeClient};
use crate::raft::network::wire::encode_proposal;
use crate::raft::proposals::leader_client::{LeaderClient, Propose};
use crate::raft::storage::identity::Identity;
use crate::state::{Change, FeatureLevel, Incarnation, NodeUp, Proposal};
use crate::util::random;

/// How long an attempt to register may take before it is repeated. The state recognizes a repeated
/// registration by its boot number.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(2);

/// Pause before the next renewal, if the last one brought no lease, or if this node waits to
/// become ready.
const RENEW_PAUSE: Duration = Duration::from_millis(50);

/// After this wait for the lowest feature level, a node names the members of other versions. After
/// a restart of all nodes, their old registrations have expired by then.
const LEVEL_PATIENCE: Duration = Duration::from_secs(10);

pub(crate) async fn run_member_tasks(shared: &RaftShared, stop: CancellationToken) {
    let tasks = async {
        shared.has_withdrawn.run_until_cancelled(take_part(shared)).await;
        stay_out(shared).await;
    };
    tokio::select! {
        () = tasks => {}
        () = shared.has_left.cancelled() => {}
        () = stop.cancelled() => {}
    }
}

/// Returns only if this node withdraws from its cluster.
async fn take_part(shared: &RaftShared) {
    if let Some(cause) = check_data(shared).await {
        return withdraw(shared, cause);
    }
    shared.client_pool.set_takes_part(true);
    tokio::select! {
        () = stay_registered(shared, shared.leader_client()) => {}
        () = warn_of_duplicates(shared) => {}
        () = rejoin_if_removed(shared) => {}
        _ = join3(survey(shared), check_claims(shared), explain_wait(shared)) => {}
    }
}

/// Joins the cluster, registers, and renews the lease. Begins again whenever the registration
/// ends.
async fn stay_registered(shared: &RaftShared, mut proposer: LeaderClient) {
    let mut has_been_ready = false;
    loop {
        shared.health.wait_until_lease_is_allowed().await;
        become_member(shared).await;
        let incarnation = register(shared, &mut proposer).await;
        info!(node = shared.me, incarnation, "registered");
        if let Err(error) = note_joined(shared).await {
            // A disk that cannot be written ends consensus, which reports the error.
            warn!(%error, "could not store in the identity file that this node has joined");
        }
        keep_lease(shared, incarnation, &mut has_been_ready).await;
        warn!(incarnation, "this node was declared dead or missed changes, and registers again");
        shared.member_state.fence(Status::Down);
    }
}

/// Waits until the registration is on disk, and records in the identity file that the log of this
/// node has entries. If they are lost later, the node then refuses to start with this id.
async fn note_joined(shared: &RaftShared) -> io::Result<()> {
    // This node applies an entry when a majority has stored it, which may be before its own disk
    // has.
    if let Some(sync_waiter) = &shared.sync_waiter {
        sync_waiter.wait_synced().await?;
    }
    let mut identity = shared.identity.lock().await;
    if identity.joined {
        return Ok(());
    }
    let joined = Identity { joined: true, ..identity.clone() };
    shared.storage.store_identity(&joined)?;
    *identity = joined;
    Ok(())
}

/// Proposes this process as a new incarnation, until this node has applied the registration.
async fn register(shared: &RaftShared, proposer: &mut LeaderClient) -> Incarnation {
    let boot = random::number();
    shared.outputs.set_boot(boot);
    // The registration carries a timestamp. The reply to this request brings the cluster's time,
    // but no lease yet. Without a reply, this node uses the time that it has.
    let _ = request_lease(shared, 0, Instant::now(), proto::Stage::Starts).await;
    let up = NodeUp {
        boot,
        name: shared.member.name.as_str().into(),
        address: shared.member.address.as_str().into(),
        version: shared.version.as_str().into(),
    };
    let proposal = Proposal {
        node: shared.me,
        incarnation: 0,
        first_seq: 0,
        stamp_ms: shared.clock.now_ms(),
        changes: vec![Change::NodeUp(Box::new(up))],
    };
    let bytes = encode_proposal(&proposal);
    let mut registration = shared.outputs.registration.subscribe();
    loop {
        let until = Instant::now() + REGISTER_TIMEOUT;
        let attempt = async {
            if proposer.propose(bytes.clone(), 1, false, until).await.is_ok() {
                // The leader has answered, so a repeat would not help. Wait for this node's log.
                tokio::time::sleep_until(until).await;
            }
        };
        tokio::select! {
            biased;
            Ok(registration) = registration.wait_for(|registration| registration.live.is_some()) => {
                return registration.live.expect("`wait_for` has checked the incarnation");
            }
            // The log may have skipped the registration with a snapshot.
            _ = tokio::time::timeout_at(until, attempt) => {}
        }
    }
}

/// Renews the lease until `incarnation` is no longer `OwnRegistration::live`. Sets the status to
/// ready when the leader allows it.
async fn keep_lease(shared: &RaftShared, incarnation: Incarnation, has_been_ready: &mut bool) {
    let mut registration = shared.outputs.registration.subscribe();
    let lease = shared.member_state.lease();
    let mut next = Instant::now();
    let mut progress = LogProgress::default();
    let warn_at = next + LEVEL_PATIENCE;
    loop {
        tokio::select! {
            biased;
            _ = registration.wait_for(|registration| registration.live != Some(incarnation)) => return,
            () = tokio::time::sleep_until(next) => {}
        }
        shared.health.wait_until_lease_is_allowed().await;
        let requested_at = Instant::now();
        let stage = if *has_been_ready { proto::Stage::Serves } else { proto::Stage::Starts };
        let mut reply = request_lease(shared, incarnation, requested_at, stage).await;
        let may_hand_over = reply.as_ref().is_ok_and(|reply| reply.may_hand_over);
        if let Ok(reply) = &mut reply {
            let level = shared.view.agreed_level().get();
            let awaited = FeatureLevel::from_number(reply.awaited_feature_level);
            reply.must_wait |= level < awaited.max(FeatureLevel::FLOOR);
            if level < FeatureLevel::FLOOR
                && requested_at >= warn_at
                && let Some(cause) = shared.old_members_obstacle()
            {
                shared
                    .old_members_logged
                    .call_once(|| warn!(cause, "this node cannot become ready"));
            }
            note_taken_out(shared, reply);
        }
        let now = Instant::now();
        next = now + RENEW_PAUSE;
        match RenewalStep::after(reply, *has_been_ready, lease.is_held(now)) {
            RenewalStep::Extend { .. } if !shared.health.may_hold_lease() => {}
            RenewalStep::Extend { .. } if shared.findings.is_second_cluster() => {
                wait_while_second_cluster(shared).await;
            }
            RenewalStep::Extend { log_end, is_ready: true }
                if progress.is_stuck_after(
                    own_log_end(shared),
                    log_end,
                    may_hand_over || is_busy(shared),
                ) =>
            {
                wait_for_entries(shared).await;
            }
            RenewalStep::Extend { log_end, is_ready } => {
                shared.disk.note_elected();
                shared.health.note_log_end(log_end);
                shared.member_state.extend_lease(requested_at, log_end, &shared.outputs).await;
                if is_ready {
                    *has_been_ready = true;
                    shared.member_state.become_ready();
                    next = requested_at + lease.interval();
                }
            }
            RenewalStep::Retry(cause) => debug!(%cause, "could not renew the lease"),
            RenewalStep::Fence(_) if shared.outputs.planted.has(PlantedBug::NoFence) => {}
            RenewalStep::Fence(cause) => {
                let is_new = shared.member_state.fence(Status::Fenced);
                if is_new {
                    warn!(%cause, "this node has lost its lease, and rejects changes");
                }
            }
        }
    }
}

/// Notes which ends of this node's broken links the leader has taken out of service.
fn note_taken_out(shared: &RaftShared, reply: &proto::RenewReply) {
    if reply.lease() != proto::Lease::Granted {
        return;
    }
    // The decision outlasts an election.
    let until = Instant::now() + 2 * shared.cluster.lease;
    shared.health.set_taken_out_for(reply.taken_out_for.clone(), until);
    shared.contacts.peers_taken_out.send_if_modified(|known| {
        std::mem::replace(known, reply.peers_taken_out.clone()) != reply.peers_taken_out
    });
}

/// Whether entries are late for another reason than a broken link. `health` judges such a node.
fn is_busy(shared: &RaftShared) -> bool {
    shared.own_catch_up().is_some() || shared.disk.is_holding_up()
}

fn own_log_end(shared: &RaftShared) -> u64 {
    shared.consensus.metrics().borrow_watched().last_log_index.unwrap_or(0)
}

/// Gives up the lease until entries arrive again. So the leader declares this node dead, and its
/// sockets leave their rooms.
async fn wait_for_entries(shared: &RaftShared) {
    let (address, stuck_at) = (&shared.member.address, own_log_end(shared));
    warn!(address, "this node gets no log entries; check that the other nodes can connect to it");
    shared.member_state.fence(Status::Fenced);
    shared.health.set_log_stuck(true);
    while own_log_end(shared) == stuck_at {
        tokio::time::sleep(RENEW_PAUSE).await;
    }
    shared.health.set_log_stuck(false);
    info!("this node gets log entries again");
}

/// Gives up the lease, so that this node acknowledges no more changes that its real cluster lacks.
async fn wait_while_second_cluster(shared: &RaftShared) {
    shared.member_state.fence(Status::Fenced);
    shared.health.set_log_stuck(true);
    while shared.findings.is_second_cluster() {
        tokio::time::sleep(RENEW_PAUSE).await;
    }
    shared.health.set_log_stuck(false);
}

/// Asks the leader for a lease. Gives up when the leader changes, or when the present or the
/// requested lease ends.
pub(super) async fn request_lease(
    shared: &RaftShared,
    incarnation: Incarnation,
    requested_at: Instant,
    stage: proto::Stage,
) -> Result<proto::RenewReply, RenewalError> {
    let feature_level = shared.cluster.highest_feature_level().number();
    let stage = stage.into();
    let clock_ms = shared.clock.system_ms();
    let problems = shared.findings.own(|finding| !finding.is_outage());
    let (lease, transfers) = (shared.member_state.lease(), &shared.client_pool.transfers);
    let has_slow_fetch = transfers.own_slow_fetch.has_moved_within(lease.interval());
    let request = proto::RenewRequest {
        node: shared.me,
        incarnation,
        feature_level,
        stage,
        clock_ms,
        problems,
        has_slow_fetch,
        links: Some(proto::LinkReport {
            broken: shared.contacts.broken(),
            taken_out_for: shared.health.taken_out_for(),
        }),
    };
    let (leader, member) =
        shared.known_leader.borrow().leader.clone().ok_or(RenewalError::NoLeader)?;
    if leader == shared.me {
        return Ok(crate::raft::membership::leader::renew(shared, &request));
    }
    let mut until = lease.end_if_requested_at(requested_at);
    if lease.is_held(requested_at) {
        until = until.min(lease.until());
    } else if !shared.proposals.is_fenced() {
        // The lease has run out unnoticed, as in a pause. The node fences itself after this call.
        until = requested_at + lease.interval();
    }
    let client = shared.client_pool.client(leader, &member.address, ConnectionKind::Requests);
    let client = client.map_err(RenewalError::InvalidAddress)?;
    let renewed = first_reply(client, request, lease.interval() / 2);
    let mut known_leader = shared.known_leader.clone();
    let reply = tokio::select! {
        biased;
        reply = tokio::time::timeout_at(until, renewed) => reply,
        Ok(_) = known_leader.wait_for(|known| known.id() != Some(leader)) => {
            return Err(RenewalError::Refused);
        }
    };
    let reply = reply.map_err(|_elapsed| RenewalError::Timeout)?;
    let reply = reply.map_err(RenewalError::Call)?.into_inner();
    // The time in a slow reply is old.
    let is_current = requested_at.elapsed() <= lease.interval() || !shared.clock.is_known();
    if is_current && reply.clock_ms > 0 && reply.lease() != proto::Lease::NotLeader {
        shared.clock.set_cluster_time(reply.clock_ms);
    }
    if reply.lease() == proto::Lease::Granted {
        shared.findings.note_reported(&reply.problems, lease.interval());
        transfers.note_reported(&reply, 3 * lease.interval());
    }
    Ok(reply)
}

/// Sends `request` again after each `pause`, without giving up the earlier calls. A full link loses
/// small segments, and further bytes make TCP repeat them sooner than its timer would.
async fn first_reply(
    client: NodeClient,
    request: proto::RenewRequest,
    pause: Duration,
) -> tonic::Result<tonic::Response<proto::RenewReply>> {
    let mut calls = FuturesUnordered::new();
    loop {
        calls.push(call_renew(client.clone(), request.clone()));
        if let Ok(Some(reply)) = tokio::time::timeout(pause, calls.next()).await {
            return reply;
        }
    }
}

async fn call_renew(
    mut client: NodeClient,
    request: proto::RenewRequest,
) -> tonic::Result<tonic::Response<proto::RenewReply>> {
    client.renew(request).await
}
