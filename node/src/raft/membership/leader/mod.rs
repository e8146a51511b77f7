//! What the leader does for the cluster: it grants leases, declares nodes dead, adds members,
//! chooses the voters, and removes expired data.

mod broken_links;
pub(super) mod drop_ended;
mod expiry;
pub(super) mod join_requests;
pub(super) mod known_levels;
pub(super) mod leader_notes;
pub(super) mod leader_state;
pub(super) mod leases;
mod next_slices;
pub(super) mod raise_level;
pub(in crate::raft) mod timekeeping;
pub(super) mod voters;
pub(super) mod voters_task;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flotilla_proto::raft as proto;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::member::status::Status;
use super::raft_shared::RaftShared;
use crate::raft::network::transfers::CatchUp;
use crate::state::{Change, FeatureLevel, NodeId, NodeStatus, Owner};
use crate::util::ticks::every;
use broken_links::Renewal;
use drop_ended::drop_ended_sockets;
use expiry::{expire_recovery_windows, expire_sessions};
use leases::{LeaderKnowledge, LeaseDecision, StallGrace};
use next_slices::continue_sliced_calls;
use raise_level::raise_feature_level;
use voters_task::maintain_membership;

/// How often the leader looks for leases that have run out.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(100);

/// Renews the lease of a node, or says why not.
pub(crate) fn renew(shared: &RaftShared, request: &proto::RenewRequest) -> proto::RenewReply {
    let owner = Owner { node: request.node, incarnation: request.incarnation };
    let lease = renew_lease(shared, owner);
    let (transfers, interval) =
        (&shared.client_pool.transfers, shared.member_state.lease().interval());
    let (mut must_wait, mut awaited_feature_level) = (false, 0);
    if lease == proto::Lease::Granted {
        note_links(shared, request);
        let mut known = shared.leader_state.known_levels();
        known.note(owner, FeatureLevel::from_number(request.feature_level));
        drop(known);
        shared.findings.note_reported(&request.problems, interval);
        if request.has_slow_fetch {
            transfers.any_slow_fetch.note(Instant::now());
        }
        must_wait = voters_task::handle_report(shared, owner, request);
        if request.stage() == proto::Stage::Starts {
            awaited_feature_level = raise_level::awaited_by(shared, owner).number();
        }
    }
    // This is not the commit index, because openraft may report that only after it has answered a
    // proposal. A node that has applied everything up to `log_end` knows all changes that were
    // acknowledged.
    let log_end = shared.consensus.metrics().borrow_watched().last_log_index.unwrap_or(0);
    let clock_ms = if shared.clock.is_known() { shared.clock.now_ms() } else { 0 };
    let taken_out_for = shared.leader_state.broken_links().taken_out_for(request.node);
    let peers_taken_out = shared.leader_state.broken_links().peers_taken_out(request.node);
    proto::RenewReply {
        taken_out_for,
        peers_taken_out,
        may_hand_over: shared.leader_state.has_grace(Instant::now()),
        lease: lease.into(),
        log_end,
        must_wait,
        awaited_feature_level,
        clock_ms,
        problems: shared.findings.all(),
        is_transferring: transfers.log.has_moved_within(interval),
        has_slow_fetch: transfers.any_slow_fetch.has_moved_within(2 * interval),
        catching_up: shared.followers_catching_up().into_iter().map(CatchUp::to_wire).collect(),
    }
}

fn note_links(shared: &RaftShared, request: &proto::RenewRequest) {
    let node = request.node;
    shared.contacts.renewed.note(node);
    // A node that starts or stops is no reason to take another one out of service.
    let renewal = shared.view.read_state(|state| {
        let is_alive = state.node(node).is_some_and(|row| row.status == NodeStatus::Alive);
        (is_alive && request.stage() == proto::Stage::Serves).then(|| Renewal {
            links: request.links.clone().unwrap_or_default(),
            has_workers: state.has_workers_at(node),
            sockets: state.sockets_of(node),
        })
    });
    if let Some(renewal) = renewal {
        shared.leader_state.broken_links().note(node, renewal, shared.me, Instant::now());
    }
}

fn renew_lease(shared: &RaftShared, owner: Owner) -> proto::Lease {
    let has_quorum = shared.leads_with_quorum();
    let view = shared.view.load();
    let knowledge = LeaderKnowledge {
        me: shared.me,
        has_quorum,
        applied_index: view.index(),
        alive: view.alive(owner.node),
    };
    match shared.leader_state.leases().decide(owner, knowledge, Instant::now()) {
        LeaseDecision::Grant => proto::Lease::Granted,
        LeaseDecision::Dead => proto::Lease::Dead,
        LeaseDecision::AskAgain => proto::Lease::NotLeader,
    }
}

/// Runs the tasks of the leader. Each of them acts only while this node leads.
pub(crate) async fn run_leader_tasks(shared: &RaftShared, stop: CancellationToken) {
    tokio::select! {
        () = expire_leases(shared) => {}
        () = maintain_membership(shared) => {}
        () = expire_sessions(shared) => {}
        () = expire_recovery_windows(shared) => {}
        () = drop_ended_sockets(shared) => {}
        () = continue_sliced_calls(shared) => {}
        () = raise_feature_level(shared) => {}
        () = stop.cancelled() => {}
    }
}

/// Declares nodes dead that did not renew their leases.
async fn expire_leases(shared: &RaftShared) {
    let mut ticks = every(EXPIRY_INTERVAL);
    loop {
        ticks.tick().await;
        note_members_lag(shared);
        for owner in expired_leases(shared, Instant::now()) {
            let Owner { node, incarnation } = owner;
            let name = shared.name_of(node);
            warn!(node, name, incarnation, "declaring a node dead, because its lease has expired");
            if shared
                .proposals
                .enqueue_without_receipt(Change::NodeDown { node, incarnation })
                .is_err()
            {
                // The node will not be declared dead, so it may have a lease again.
                let mut leases = shared.leader_state.leases();
                leases.restore(owner, Instant::now());
            }
        }
    }
}

/// Measures the lag of the members on the leader, so that alerts need not trust a sick node.
fn note_members_lag(shared: &RaftShared) {
    if !shared.leads() {
        return;
    }
    let metrics = shared.consensus.metrics().borrow_watched().clone();
    let log_end = metrics.last_log_index.unwrap_or(0);
    let is_alive = |node: NodeId| shared.view.read_state(|state| state.alive(node).is_some());
    let live = metrics.replication.into_iter().flatten().filter(|(node, _)| is_alive(*node));
    let stored = live.map(|(_, stored)| stored.map_or(0, |id| id.index)).min();
    shared.leader_state.notes().note_stored(stored.unwrap_or(log_end), log_end, Instant::now());
}

fn expired_leases(shared: &RaftShared, now: Instant) -> Vec<Owner> {
    let has_quorum = shared.leads_with_quorum();
    let has_grace = shared.leader_state.has_grace(now);
    let spared = if has_grace { shared.contacts.running() } else { BTreeSet::new() };
    let graces = stall_graces(shared);
    let mut leases = shared.leader_state.leases();
    // A leader that is not registered itself cannot propose yet. The leases of the other nodes
    // start when it can. A new cluster needs them to raise its feature level, before it is ready.
    let is_registered = matches!(shared.member_state.status(), Status::Ready | Status::Draining)
        || (shared.member_state.lease().is_held(now) && !shared.proposals.is_fenced());
    let can_propose = shared.leads() && is_registered;
    if can_propose != leases.is_leading() {
        if can_propose {
            leases.start_leading(now);
        } else {
            leases.stop_leading();
        }
    }
    // Without a quorum, this node grants no leases, and the others may have a new leader. Its
    // proposal would reach that leader later, and end nodes that are alive.
    if !has_quorum {
        return Vec::new();
    }
    let view = shared.view.load();
    let alive = view
        .nodes()
        .filter(|(node, row)| *node != shared.me && row.status != NodeStatus::Down)
        .filter(|(node, _)| !spared.contains(node))
        .map(|(node, row)| Owner { node, incarnation: row.incarnation });
    leases.expire(alive, |node| graces.get(&node).copied(), now)
}

/// A node that refuses connections gets no grace, because its process has ended.
fn stall_graces(shared: &RaftShared) -> BTreeMap<NodeId, StallGrace> {
    let length = shared.stall_grace();
    if !shared.leads() {
        return BTreeMap::new();
    }
    // A new leader counts from the last message of its predecessor, so its election delays no death.
    let predecessor = shared.contacts.last_heard_leader();
    let refusing = shared.contacts.refusing();
    let members = shared.members();
    // These times also count entries, which replace the heartbeats in a busy cluster.
    let acked = shared.consensus.metrics().borrow_watched().heartbeat.clone().unwrap_or_default();
    let (reply_times, now) = (shared.client_pool.reply_times(), Instant::now());
    let grace = |node| {
        let confirmed = acked.get(&node).copied().flatten().and_then(|at| {
            let reported = openraft::Instant::elapsed(&*at);
            now.checked_sub(reply_times.confirmation_age(node, reported, now))
        });
        Some((node, StallGrace { length, heard_at: confirmed.max(predecessor)? }))
    };
    members.into_keys().filter(|node| !refusing.contains(node)).filter_map(grace).collect()
}
