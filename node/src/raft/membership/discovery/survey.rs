//! Calls the seeds and members at whose addresses no live member is known.
//!
//! So a node that has lost its data learns of its cluster, two clusters learn of each other, and
//! a wrong secret or a clone is noticed. A cluster whose seeds and members are all alive makes no
//! call.
//!
//! The survey also reports the members that answer too slowly for the settings.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use super::clones::is_suspect;
use super::findings::Finding;
use super::peer_discovery::{ANSWER_TIMEOUT, introduction, query_peer, resolve_seeds};
use crate::raft::membership::raft_shared::RaftShared;
use crate::state::NodeId;
use crate::util::ticks::sleep_about;

/// Time between two rounds of the leader. An empty node waits longer than this for a call before
/// it founds a cluster.
const LEADER_INTERVAL: Duration = Duration::from_millis(250);

/// Time between two rounds of any node. These rounds also resolve the seeds, and look for the
/// reason why a node does not answer.
const FULL_INTERVAL: Duration = Duration::from_secs(2);

pub(in crate::raft::membership) async fn survey(shared: &RaftShared) {
    let mut seeds = Vec::new();
    // The node that has last answered at each address. A seed may be another name for a member.
    let mut answered: BTreeMap<String, NodeId> = BTreeMap::new();
    let mut next_full = Instant::now();
    loop {
        sleep_about(LEADER_INTERVAL).await;
        let is_full = Instant::now() >= next_full;
        if is_full {
            next_full = Instant::now() + FULL_INTERVAL;
            note_distant_members(shared);
            seeds = resolve_seeds(shared).await.concat();
            answered.retain(|address, _| seeds.contains(address));
        } else if !shared.leads() {
            continue;
        }
        let addresses = unexplained(shared, &seeds, &answered).into_iter();
        let calls = addresses.map(async |address| {
            let node = visit(shared, &address, is_full).await?;
            Some((address, node))
        });
        answered.extend(join_all(calls).await.into_iter().flatten());
    }
}

/// A leader needs a reply within `raft.election_timeout_max`, less the time between two heartbeats.
fn note_distant_members(shared: &RaftShared) {
    let (mut members, limit) = (shared.members(), shared.settings.election_timeout_max * 3 / 5);
    let mut reply_times = shared.client_pool.reply_times();
    reply_times.keep_only(|node| members.contains_key(node));
    members.retain(|node, _| reply_times.is_slower_than(*node, limit, Instant::now()));
    drop(reply_times);
    // Nodes often share their storage, and a node answers nothing while it stores a vote.
    if shared.disk.is_holding_up() {
        return;
    }
    for member in members.into_values() {
        shared.findings.note(Finding::Distant { member, limit });
    }
}

/// The addresses of seeds and members that lead neither to this node nor to a live member.
fn unexplained(
    shared: &RaftShared,
    seeds: &[String],
    answered: &BTreeMap<String, NodeId>,
) -> BTreeSet<String> {
    let members = shared.members();
    // Without a lease, this node does not know who is alive.
    let has_lease = shared.has_lease();
    let is_alive = |node: NodeId| shared.view.read_state(|state| state.alive(node).is_some());
    let is_live = |node: NodeId| {
        node == shared.me || (has_lease && members.contains_key(&node) && is_alive(node))
    };
    let listed = || members.iter().map(|(node, member)| (&member.address, node));
    let is_explained = |address: &String| {
        *address == shared.member.address
            || listed().chain(answered).any(|(known, node)| known == address && is_live(*node))
    };
    let addresses = seeds.iter().chain(listed().map(|(address, _)| address));
    addresses.filter(|address| !is_explained(address)).cloned().collect()
}

/// Returns the node that answers at `address`. A clone does not count, so it is called again.
async fn visit(shared: &RaftShared, address: &str, looks_for_reason: bool) -> Option<NodeId> {
    let report = query_peer(shared, address, introduction(shared)).await;
    if report.is_none() && looks_for_reason {
        let mismatch = shared.client_pool.encryption_mismatch(address);
        if let Ok(Some(reason)) = tokio::time::timeout(ANSWER_TIMEOUT, mismatch).await {
            shared.findings.note(Finding::Encryption { address: address.to_owned(), reason });
        }
    }
    let report = report?;
    (!is_suspect(shared, address, &report).await).then_some(report.node)
}
