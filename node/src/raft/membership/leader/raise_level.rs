//! Raises the cluster's feature level once all members agree to a higher one.
//!
//! A new version may add changes that older versions cannot read. Each such change belongs to a
//! feature level. The cluster uses the change only after it has reached that level.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::Instant;
use tracing::info;

use super::known_levels::ProposedRaise;
use crate::raft::membership::raft_shared::RaftShared;
use crate::state::{Change, FeatureLevel, NodeId, Owner, State};
use crate::util::errors::ErrorKind;
use crate::util::ticks::every;

/// How often the leader checks whether all members know a higher level.
const INTERVAL: Duration = Duration::from_secs(1);

/// How long a starting node waits for a raise. A member may have died before its first report.
const START_PATIENCE: Duration = Duration::from_secs(5);

/// The level that a starting node must have before it is ready. So a new cluster has all
/// features at its first call.
pub(super) fn awaited_by(shared: &RaftShared, starting: Owner) -> FeatureLevel {
    let view = shared.view.load();
    let agreed = view.feature_level();
    let waited = shared.leader_state.notes().waiting_for(starting, Instant::now());
    if agreed >= FeatureLevel::LATEST || waited > Some(START_PATIENCE) {
        return agreed;
    }
    let members = members(shared, &view);
    let known = shared.leader_state.known_levels();
    if known.next(agreed, &members).is_ok() {
        shared.leader_state.level_review.notify_one();
    }
    let is_away = |node: &NodeId| view.node(*node).is_some() && view.alive(*node).is_none();
    if members.keys().any(is_away) {
        return agreed;
    }
    let reported = members.values().filter_map(|owner| known.reported_by((*owner)?));
    reported.min().unwrap_or(agreed).max(agreed)
}

/// Raises the feature level whenever this node leads and all members agree to a higher one.
pub(in crate::raft::membership) async fn raise_feature_level(shared: &RaftShared) {
    let mut ticks = every(INTERVAL);
    let (mut previous, mut logged) = (Vec::new(), Vec::new());
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            () = shared.leader_state.level_review.notified() => {}
        }
        let agreed = shared.view.read_state(State::feature_level);
        if agreed >= FeatureLevel::LATEST || !shared.leads_with_quorum() {
            logged.clear();
            continue;
        }
        match try_raise(shared).await {
            Ok(()) => {}
            // After the first check, some members may not have reported their levels yet. So log
            // the lagging members only if two checks in a row find the same ones.
            Err(lagging) if lagging != previous => previous = lagging,
            Err(lagging) if lagging != logged => {
                let view = shared.view.load();
                let nodes = lagging.iter().map(|node| describe(shared, &view, *node));
                let nodes = nodes.collect::<Vec<_>>().join(", ");
                info!(%agreed, nodes, "the feature level waits for members that do not accept a higher one");
                logged = lagging;
            }
            Err(_) => {}
        }
    }
}

/// Proposes a higher level if all members agree to one. Otherwise returns the members that prevent
/// this.
async fn try_raise(shared: &RaftShared) -> Result<(), Vec<NodeId>> {
    // A node that joins before this block counts as a member. A later join sees `proposed`.
    let (level, earlier_raise) = {
        let _change = shared.leader_state.membership_change.lock().await;
        // The leader may have changed during the wait.
        if !shared.leads_with_quorum() {
            return Ok(());
        }
        let view = shared.view.load();
        let Some(incarnation) = view.alive(shared.me) else { return Err(vec![shared.me]) };
        let members = members(shared, &view);
        let mut known = shared.leader_state.known_levels();
        known.note(Owner { node: shared.me, incarnation }, shared.cluster.highest_feature_level());
        let level = known.next(view.feature_level(), &members)?;
        (level, known.proposed.replace(ProposedRaise { level, incarnation }))
    };
    info!(%level, "all members know a higher feature level");
    // If this fails, the next tick proposes it again.
    let outcome = shared.proposals.enqueue(Change::RaiseFeatureLevel { level }).await;
    if outcome.is_err_and(ErrorKind::is_final) {
        shared.leader_state.known_levels().proposed = earlier_raise;
    }
    Ok(())
}

/// All nodes that may read the log: the members of the raft group, and live nodes, which will
/// become members.
fn members(shared: &RaftShared, view: &State) -> BTreeMap<NodeId, Option<Owner>> {
    let alive = |node| view.alive(node).map(|incarnation| Owner { node, incarnation });
    let membership = shared.consensus.server_metrics().borrow_watched().membership_config.clone();
    let members = membership.nodes().map(|(node, _)| *node);
    let registered = view.nodes().map(|(node, _)| node).filter(|node| alive(*node).is_some());
    members.chain(registered).map(|node| (node, alive(node))).collect()
}

/// Describes a member for a log message. The id is necessary because a replaced node and
/// its successor may have the same name.
fn describe(shared: &RaftShared, view: &State, node: NodeId) -> String {
    let registered = view.node(node).map(|row| row.up.name.to_string());
    let member = || shared.members().get(&node).map(|member| member.name.clone());
    let name = registered.or_else(member).unwrap_or_default();
    let away = if view.alive(node).is_none() { ", away" } else { "" };
    format!("{name} (node {node}{away})")
}
