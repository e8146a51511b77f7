//! Decides which entries may wait for a later sync: those that arrive already committed.
//!
//! No commit needs such an entry on this node's disk, so a spare follower or a learner syncs the
//! entries of several rounds together. It applies them immediately, but confirms them only after
//! the sync. Any other write ends the delay, so a follower that is needed again syncs immediately.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio_util::task::TaskTracker;

use crate::raft::base::types::LogId;

/// How long a sync is delayed at most. The leader sends additional heartbeats to a follower whose
/// confirmations take half of `raft.heartbeat_interval`.
const MAX_DELAY: Duration = Duration::from_millis(20);

/// Connects the stream that receives entries with the log that stores them. Clones share the state.
#[derive(Clone, Debug, Default)]
pub(crate) struct SyncDelay(Arc<Indexes>);

/// Each value is one more than an index, or zero for none.
#[derive(Debug, Default)]
struct Indexes {
    allowed_end: AtomicU64,
    delayed_end: AtomicU64,
}

impl SyncDelay {
    /// Allows a delay for the entries up to `committed`. Call it before openraft gets them.
    pub(crate) fn allow_up_to(&self, committed: Option<LogId>) {
        self.0.allowed_end.store(committed.map_or(0, |id| id.index + 1), Ordering::Relaxed);
    }

    /// Whether the log has delayed the sync of this entry, or of a later one.
    pub(crate) fn has_delayed(&self, entry: LogId) -> bool {
        entry.index < self.0.delayed_end.load(Ordering::Relaxed)
    }

    /// Returns whether the sync of the entries up to `last` may wait. The log must then delay it.
    pub(super) fn try_delay(&self, last: Option<LogId>) -> bool {
        let allowed_end = self.0.allowed_end.load(Ordering::Relaxed);
        let Some(last) = last.filter(|last| last.index < allowed_end) else { return false };
        self.0.delayed_end.store(last.index + 1, Ordering::Relaxed);
        true
    }
}

/// Calls `sync` when a delay that begins now is over.
pub(super) fn after_delay(sync: impl FnOnce() + Send + 'static) {
    // The task ends after the delay, or with its runtime.
    TaskTracker::new().spawn(async move {
        tokio::time::sleep(MAX_DELAY).await;
        sync();
    });
}
