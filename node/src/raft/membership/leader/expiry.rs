//! Removes expired sessions and recovery data from the state, a few with each log entry.
//!
//! All clients of a dead node expire in the same second. One entry for all of them would hold up
//! the heartbeats, and every other change.

use std::time::Duration;

use super::drop_ended::PAUSE;
use crate::raft::membership::raft_shared::RaftShared;
use crate::state::{Change, State};
use crate::util::ticks::every;

/// How often the leader looks for expired data. Until then sessions use memory, and clients may
/// recover for longer than their namespace promises.
const INTERVAL: Duration = Duration::from_secs(1);

/// How many sessions end with one entry.
const SESSIONS_AT_ONCE: usize = 1000;

/// Ends sessions that nobody has used for a long time, and those of the connections of dead nodes.
/// Above half of `session.max_total_bytes`, ends the latter sooner, and then empty ones.
pub(super) async fn expire_sessions(shared: &RaftShared) {
    let mut ticks = every(INTERVAL);
    loop {
        ticks.tick().await;
        let Some(now_ms) = leader_time(shared) else { continue };
        in_steps(shared, |state| state.sessions_to_expire(now_ms).take(SESSIONS_AT_ONCE).collect())
            .await;
        let wanted_bytes = shared.leader_state.session_limit.max_total_bytes / 2;
        in_steps(shared, |state| state.sessions_to_free(now_ms, wanted_bytes, SESSIONS_AT_ONCE))
            .await;
        if shared.leader_state.session_limit.ends_empty {
            let step = |state: &State| {
                state.empty_sessions_to_free(now_ms, wanted_bytes, SESSIONS_AT_ONCE)
            };
            in_steps(shared, step).await;
        }
    }
}

/// Removes packets and detached sockets that are older than the recovery window of their
/// namespace. Also removes departed sockets that no application was told of in time, and expired
/// revocations.
pub(super) async fn expire_recovery_windows(shared: &RaftShared) {
    let mut ticks = every(INTERVAL);
    loop {
        ticks.tick().await;
        let Some(now_ms) = leader_time(shared) else { continue };
        let view = shared.view.load();
        // For windows that are older than their keys, as after an upgrade.
        let keys = view.missing_window_keys().filter(|_| view.has_windows());
        let departures = view.departures_to_expire(now_ms).into_iter();
        for change in departures.chain(keys).chain(view.revocations_to_expire(now_ms)) {
            // If this is refused, the next tick proposes it again.
            let _ = shared.proposals.enqueue_without_receipt(change);
        }
        drop(view);
        in_steps(shared, |state| state.next_window_expiries(now_ms)).await;
    }
}

fn leader_time(shared: &RaftShared) -> Option<u64> {
    (shared.leads() && shared.clock.allows_expiry()).then(|| shared.clock.now_ms())
}

/// Proposes the changes of each `step` after those of the last one are applied, until it has none.
/// After a failure, the caller's next tick goes on.
async fn in_steps(shared: &RaftShared, step: impl Fn(&State) -> Vec<Change>) {
    while shared.leads() {
        let mut changes = step(&shared.view.load());
        let Some(last) = changes.pop() else { return };
        for change in changes {
            if shared.proposals.enqueue_without_receipt(change).is_err() {
                return;
            }
        }
        if shared.proposals.enqueue(last).await.is_err() {
            return;
        }
        tokio::time::sleep(PAUSE).await;
    }
}
