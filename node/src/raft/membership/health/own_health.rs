//! Holds the results of the health check.

use std::sync::{Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::diagnosis::Sickness;
use crate::raft::base::lag::Lag;

/// What the health check shares with other tasks.
#[derive(Debug, Default)]
pub(crate) struct OwnHealth {
    lag: Mutex<Lag>,
    pub(super) sickness: watch::Sender<Option<Sickness>>,
    pub(super) isolation_timeout: OnceLock<Duration>,
}

impl OwnHealth {
    /// Notes how far the log of the cluster reaches now.
    pub(in crate::raft) fn note_log_end(&self, log_end: u64) {
        self.lag().note_log_end(log_end, Instant::now());
    }

    pub(in crate::raft) fn may_hold_lease(&self) -> bool {
        !self.sickness.borrow().is_some_and(Sickness::gives_up_lease)
    }

    pub(in crate::raft) async fn wait_until_lease_is_allowed(&self) {
        let mut sickness = self.sickness.subscribe();
        // `self` holds the sender, so the channel stays open.
        let _ = sickness.wait_for(|it| !it.is_some_and(Sickness::gives_up_lease)).await;
    }

    pub(super) fn lag(&self) -> MutexGuard<'_, Lag> {
        self.lag.lock().expect("no code panics under this lock")
    }
}
