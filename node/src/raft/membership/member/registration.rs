//! Keeps this node registered in the replicated state, and renews its lease.
//!
//! Each registration starts a new *incarnation* of the node. The leader declares the incarnation
//! dead if the node does not renew its lease in time. The node fences itself before that: it
//! refuses new proposals. Once it is declared dead, it registers again.
//!
//! A renewal also reports the stage of the node. A starting node becomes ready when the reply no
//! longer tells it to wait, which `leader/voters.rs` decides. From then on it stays ready, even if
//! another node is missing.

use std::io;
use std::time::Duration;

use flotilla_proto::raft as proto;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::duplicate_names::warn_of_duplicates;
use super::status::Status;
use crate::raft::lifecycle::core::Core;
use crate::raft::lifecycle::planted::PlantedBug;
use crate::raft::membership::bootstrap::{become_member, rejoin_if_removed};
use crate::raft::network::node_clients::ConnectionKind;
use crate::raft::network::wire::encode_proposal;
use crate::raft::proposals::leader_client::{LeaderClient, Propose};
use crate::raft::storage::identity::Identity;
use crate::random;
use crate::state::{Change, Incarnation, NodeUp, Proposal};

/// How long an attempt to register may take before it is repeated. The state recognizes a repeated
/// registration by its boot number.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(2);

/// Pause before the next renewal, if the last one brought no lease, or if this node waits to become
/// ready.
const RENEW_PAUSE: Duration = Duration::from_millis(50);

pub(crate) async fn run_member_tasks(core: &Core, stop: CancellationToken) {
    let proposer =
        LeaderClient::new(core.directory.clone(), core.consensus.clone(), core.lead.clone());
    tokio::select! {
        () = stay_registered(core, proposer) => {}
        () = warn_of_duplicates(core) => {}
        () = rejoin_if_removed(core) => {}
        () = core.has_left.cancelled() => {}
        () = stop.cancelled() => {}
    }
}

/// Joins the cluster, registers, and renews the lease. Begins again whenever the cluster has
/// declared this node dead.
async fn stay_registered(core: &Core, mut proposer: LeaderClient) {
    let mut has_been_ready = false;
    loop {
        become_member(core).await;
        let incarnation = register(core, &mut proposer).await;
        info!(node = core.me, incarnation, "registered");
        if let Err(error) = note_joined(core).await {
            // A disk that cannot be written ends consensus, which reports the error.
            warn!(%error, "could not note that this node has joined");
        }
        keep_lease(core, incarnation, &mut has_been_ready).await;
        warn!(incarnation, "the cluster gave this node up");
        core.own_lease.end();
        core.proposals.fence();
        set_status(core, Status::Down);
    }
}

/// Stores once that the log of this node has entries. If they are lost later, the node then refuses
/// to start with this id.
async fn note_joined(core: &Core) -> io::Result<()> {
    let mut identity = core.identity.lock().await;
    if identity.joined {
        return Ok(());
    }
    // This node applies an entry when a majority has stored it, which may be before its own disk
    // has.
    if let Some(settler) = &core.settler {
        settler.settle().await?;
    }
    let joined = Identity { joined: true, ..identity.clone() };
    core.storage.keep_identity(&joined)?;
    *identity = joined;
    Ok(())
}

/// Proposes this process as a new incarnation, until this node has applied the registration.
async fn register(core: &Core, proposer: &mut LeaderClient) -> Incarnation {
    let boot = random::number();
    core.deliveries.set_boot(boot);
    // The registration carries a timestamp. The reply to this request brings the cluster's time,
    // but no lease yet.
    ask_lease(core, 0, Instant::now(), proto::Stage::Starts).await;
    let up = NodeUp {
        boot,
        name: core.member.name.as_str().into(),
        address: core.member.address.as_str().into(),
        version: core.version.as_str().into(),
    };
    let proposal = Proposal {
        node: core.me,
        incarnation: 0,
        first_seq: 0,
        stamp_ms: core.clock.now_ms(),
        changes: vec![Change::NodeUp(Box::new(up))],
    };
    let bytes = encode_proposal(&proposal);
    let mut registration = core.deliveries.registration.subscribe();
    loop {
        let until = Instant::now() + REGISTER_TIMEOUT;
        let attempt = async {
            if proposer.propose(bytes.clone(), 1, false, until).await.is_ok() {
                // The leader has applied the registration. Wait until this node has applied it,
                // too.
                tokio::time::sleep_until(until).await;
            }
        };
        tokio::select! {
            biased;
            Ok(registration) = registration.wait_for(|registration| registration.live.is_some()) => {
                return registration.live.expect("it was waited for");
            }
            () = attempt => {}
        }
    }
}

/// Renews the lease until this node has applied that its incarnation is dead. Sets the status to
/// ready when the leader allows it.
async fn keep_lease(core: &Core, incarnation: Incarnation, has_been_ready: &mut bool) {
    let mut registration = core.deliveries.registration.subscribe();
    let mut next = Instant::now();
    loop {
        tokio::select! {
            biased;
            _ = registration.wait_for(|registration| registration.live != Some(incarnation)) => return,
            () = tokio::time::sleep_until(next) => {}
        }
        let asked = Instant::now();
        let stage = if *has_been_ready { proto::Stage::Serves } else { proto::Stage::Starts };
        let reply = ask_lease(core, incarnation, asked, stage).await;
        let lease = reply.map_or(proto::Lease::Unspecified, |reply| reply.lease());
        next = Instant::now() + RENEW_PAUSE;
        if let (proto::Lease::Granted, Some(reply)) = (lease, reply) {
            core.own_lease.renew(asked, reply.log_end);
            resume_proposals(core).await;
            *has_been_ready |= !reply.must_wait;
            if *has_been_ready {
                set_status(core, Status::Ready);
                next = asked + core.own_lease.interval();
            }
        } else if core.deliveries.planted.has(PlantedBug::NoFence) {
            continue;
        } else if lease == proto::Lease::Dead || !core.own_lease.is_held(Instant::now()) {
            core.own_lease.end();
            core.proposals.fence();
            set_status(core, Status::Fenced);
        }
    }
}

/// Accepts proposals again after the node was fenced. Before that, each namespace reclaims its open
/// sockets, or registers those that are not known yet. So later changes to these sockets find that
/// they belong to this node.
async fn resume_proposals(core: &Core) {
    if core.proposals.is_fenced() {
        let asked = core.deliveries.reclaim_sockets();
        // A namespace that needs longer than this does it when its delivery task gets to it.
        let _ = tokio::time::timeout(core.own_lease.interval(), asked).await;
        core.proposals.open();
    }
}

/// Sends one request for a lease. Gives up after one renewal interval, or earlier if the present
/// lease ends.
pub(in crate::raft::membership) async fn ask_lease(
    core: &Core,
    incarnation: Incarnation,
    asked: Instant,
    stage: proto::Stage,
) -> Option<proto::RenewReply> {
    let feature_level = core.cluster.feature_level().number();
    let stage = stage.into();
    let clock_ms = core.clock.own_ms();
    let request =
        proto::RenewRequest { node: core.me, incarnation, feature_level, stage, clock_ms };
    let (leader, member) = core.lead.borrow().leader.clone()?;
    if leader == core.me {
        return Some(crate::raft::membership::leader::renew(core, &request));
    }
    let mut until = asked + core.own_lease.interval();
    if core.own_lease.is_held(asked) {
        until = until.min(core.own_lease.until());
    }
    let mut client =
        core.directory.client(leader, &member.address, ConnectionKind::Requests).ok()?;
    let reply = tokio::time::timeout_at(until, client.renew(request)).await.ok()?.ok()?;
    let reply = reply.into_inner();
    if reply.clock_ms > 0 && reply.lease() != proto::Lease::NotLeader {
        core.clock.set_cluster_time(reply.clock_ms);
    }
    Some(reply)
}

/// Changes the status, with two exceptions: a draining node stays draining, and a node that is
/// starting or down does not become fenced.
fn set_status(core: &Core, status: Status) {
    core.status.send_if_modified(|current| {
        let stays = match *current {
            Status::Draining => true,
            Status::Starting | Status::Down => status == Status::Fenced,
            Status::Ready | Status::Fenced => false,
        };
        let changes = *current != status && !stays;
        if changes {
            info!(?status, "standing changed");
            *current = status;
        }
        changes
    });
}
