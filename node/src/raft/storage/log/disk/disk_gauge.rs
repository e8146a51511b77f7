//! Measures how large a log on disk is, without keeping it open.

use std::fmt;
use std::sync::{Arc, Mutex, Weak};

use super::open_log::OpenLog;
use crate::util::lock::Lock as _;

#[derive(Clone)]
pub(crate) struct DiskGauge(Weak<Mutex<OpenLog>>);

impl fmt::Debug for DiskGauge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiskGauge").finish_non_exhaustive()
    }
}

impl DiskGauge {
    pub(super) fn of(log: &Arc<Mutex<OpenLog>>) -> Self {
        Self(Arc::downgrade(log))
    }

    /// The number of bytes that the entries from `start` to before `end` take in the log's files.
    pub(in crate::raft::storage::log) fn bytes(&self, start: u64, end: u64) -> u64 {
        let Some(log) = self.0.upgrade() else { return 0 };
        let log = log.locked();
        let Some(first) = log.rows.front().map(|row| row.id.index) else { return 0 };
        let at = |index: u64| (index.max(first) - first).min(log.rows.len() as u64) as usize;
        log.rows.range(at(start)..at(end).max(at(start))).map(|row| row.bytes as u64).sum()
    }
}
