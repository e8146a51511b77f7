//! Removes the sockets of ended incarnations from the state, a few with each log entry.
//!
//! A node that dies or restarts may have had any number of sockets. The log entry that ends its
//! incarnation only marks them as ended (`state/apply/ended.rs`), so that it takes no longer to
//! apply than any other. The leader then proposes further entries, which remove the rows. At
//! feature level 1, the first entry removes all rows itself.

use std::time::Duration;

use crate::raft::membership::raft_shared::RaftShared;
use crate::state::{Change, State};
use crate::util::ticks::every;

/// How often the leader checks whether there are such sockets.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Pause between two entries, so that most of the time is left for other proposals.
pub(super) const PAUSE: Duration = Duration::from_millis(5);

/// This change takes one or two milliseconds to apply.
const DROP_BATCH: Change = Change::DropEndedSockets { max_dropped: 250 };

pub(in crate::raft::membership) async fn drop_ended_sockets(shared: &RaftShared) {
    let mut ticks = every(CHECK_INTERVAL);
    loop {
        ticks.tick().await;
        while shared.leads() && shared.view.read_state(State::has_ended_sockets) {
            if shared.proposals.enqueue(DROP_BATCH).await.is_err() {
                // The next tick tries again.
                break;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}
