//! Proposes the slices of the calls for many sockets (`state/apply/slices.rs`).

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::raft::membership::raft_shared::RaftShared;
use crate::state::{Change, State};
use crate::util::fairness::step_size;
use crate::util::ticks::every;

/// How soon a new leader continues, and a failed slice is proposed again.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// About 900 joins. They take up to 10 ms to apply.
const BUDGET: usize = 4500;

/// About 170 session writes. Among a million sockets, they cost more than the state counts for them.
const SESSION_BUDGET: usize = 1500;

/// After each such time of slices, the leader pauses, so that slower nodes keep up.
const WORK: Duration = Duration::from_millis(20);
const PAUSE: Duration = Duration::from_millis(2);

pub(super) async fn continue_sliced_calls(shared: &RaftShared) {
    tokio::join!(propose_slices(shared), time_out_callers(shared));
}

async fn propose_slices(shared: &RaftShared) {
    let mut ticks = every(CHECK_INTERVAL);
    loop {
        tokio::select! {
            biased;
            () = shared.outputs.call_waiters.call_begun.notified() => {}
            _ = ticks.tick() => {}
        }
        let mut since = Instant::now();
        while shared.leads() && shared.view.read_state(State::running_calls) > 0 {
            let is_small = shared.view.read_state(State::next_slice_writes_sessions);
            let budget = if is_small { SESSION_BUDGET } else { BUDGET };
            let slice = Change::NextSlice { budget: step_size(budget) as u32 };
            if shared.proposals.enqueue(slice).await.is_err() {
                break;
            }
            if since.elapsed() >= WORK {
                sleep(PAUSE).await;
                since = Instant::now();
            }
        }
    }
}

/// This acts on every node.
async fn time_out_callers(shared: &RaftShared) {
    let timeout = shared.settings.propose_timeout;
    let mut ticks = every(CHECK_INTERVAL);
    loop {
        ticks.tick().await;
        let is_log_busy = shared.client_pool.transfers.log.has_moved_within(timeout);
        if !is_log_busy || shared.proposals.is_fenced() {
            shared.outputs.call_waiters.time_out(timeout, Instant::now());
        }
    }
}
