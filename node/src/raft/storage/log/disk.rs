//! The log on disk: files of records. An index of all entries, and the newest entries, are in
//! memory.
//!
//! `DiskLog` is the handle that tasks share. `open_log` does the work behind its lock.

mod disk_gauge;
mod log_directory;
mod log_replay;
mod open_log;
mod sync_waiter;

use std::collections::VecDeque;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fmt, io};

use openraft::storage::IOFlushed;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::files::WriteWaiter;
use super::record::damaged;
use super::sync_delay::{SyncDelay, after_delay};
use crate::raft::base::disk_times::DiskTimes;
use crate::raft::base::types::{Entry, LogId, TypeConfig, Vote};
use crate::raft::config::Durability;
use crate::raft::storage::mark::Mark;
use crate::util::lock::Lock as _;
use log_directory::{file_numbers, is_headless};
use open_log::{LIMITS, LogLimits, OpenLog};

pub(crate) use disk_gauge::DiskGauge;
pub(crate) use log_directory::{is_lock, lock};
pub(crate) use log_replay::OnDamage;
pub(crate) use sync_waiter::SyncWaiter;

/// An election waits no longer for the mark of a vote. The write goes on.
const MARK_WAIT: Duration = Duration::from_millis(50);

/// Clones share one log.
#[derive(Clone)]
pub(crate) struct DiskLog {
    /// openraft's core changes the log, while replication reads it. The lock is held only for a
    /// short time: an entry is nearly always in memory, and a write ends in the operating system's
    /// cache or in a queue.
    log: Arc<Mutex<OpenLog>>,
    released: CancellationToken,
    pub(super) vote_mark: Option<Mark>,
}

impl fmt::Debug for DiskLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiskLog").finish_non_exhaustive()
    }
}

impl DiskLog {
    /// With `Fsync`, a write counts as stored once it is synced to disk.
    pub(super) fn open(directory: &Path, durability: Durability) -> io::Result<Self> {
        Self::open_with(directory, durability, LIMITS)
    }

    /// Opens a log that was opened before. Without a file it is damaged.
    pub(super) fn open_existing(
        directory: &Path,
        durability: Durability,
        on_damage: OnDamage,
    ) -> io::Result<Self> {
        let mut numbers = file_numbers(directory).or_else(|error| match error.kind() {
            io::ErrorKind::NotFound => Ok(VecDeque::new()),
            _ => Err(error),
        })?;
        // Check this before any file is created or removed, so that a damaged log stays as it was
        // found.
        let has_headless_file = match numbers.back() {
            Some(last) => is_headless(directory, *last)?,
            None => false,
        };
        if has_headless_file {
            numbers.pop_back();
        }
        if numbers.is_empty() {
            return Err(damaged("the files of the log are missing"));
        }
        Self::open_as(directory, durability, LIMITS, on_damage)
    }

    fn open_with(directory: &Path, durability: Durability, limits: LogLimits) -> io::Result<Self> {
        Self::open_as(directory, durability, limits, OnDamage::Refuse { mark: None, term: 0 })
    }

    fn open_as(
        directory: &Path,
        durability: Durability,
        limits: LogLimits,
        on_damage: OnDamage,
    ) -> io::Result<Self> {
        let released = CancellationToken::new();
        let guard = released.clone().drop_guard();
        let log = OpenLog::open(directory, durability, limits, on_damage, guard)?;
        Ok(Self { log: Arc::new(Mutex::new(log)), released, vote_mark: None })
    }

    /// Cancelled once all clones are dropped and the directory may be opened again.
    pub(super) fn released(&self) -> CancellationToken {
        self.released.clone()
    }

    pub(super) fn read(&self, start: u64, end: u64, max_bytes: usize) -> io::Result<Vec<Entry>> {
        self.log.locked().read(start, end, max_bytes)
    }

    pub(super) fn purged_and_last(&self) -> (Option<LogId>, Option<LogId>) {
        let log = self.log.locked();
        (log.state.purged, log.state.last)
    }

    pub(super) fn vote(&self) -> Option<Vote> {
        self.log.locked().state.vote
    }

    pub(super) async fn save_vote(&self, vote: Vote) -> io::Result<()> {
        let (sender, written) = oneshot::channel();
        self.log.locked().save_vote(vote, WriteWaiter::Caller(sender))?;
        written.await.map_err(|_| io::Error::other("the log's thread ended"))??;
        if let Some(mark) = &self.vote_mark
            && let Ok(Err(error)) =
                tokio::time::timeout(MARK_WAIT, mark.write(vote.leader_id.term)).await
        {
            // A disk that fails ends consensus at the next write of the log.
            debug!(%error, "could not record the term of the vote");
        }
        Ok(())
    }

    /// The gauge does not keep the log open.
    pub(super) fn gauge(&self) -> DiskGauge {
        DiskGauge::of(&self.log)
    }

    /// The waiter does not keep the log open.
    pub(super) fn sync_waiter(&self) -> SyncWaiter {
        SyncWaiter::of(&self.log)
    }

    pub(super) fn disk_times(&self) -> DiskTimes {
        self.log.locked().disk_times.clone()
    }

    pub(super) fn sync_delay(&self) -> SyncDelay {
        self.log.locked().sync_delay.clone()
    }

    pub(super) fn damage(&self) -> Option<String> {
        self.log.locked().damage.clone()
    }

    pub(super) fn committed(&self) -> Option<LogId> {
        self.log.locked().state.committed
    }

    pub(super) fn save_committed(&self, committed: Option<LogId>) {
        let mut log = self.log.locked();
        log.state.committed = committed;
        log.committed_changed = true;
    }

    pub(super) fn append(
        &self,
        entries: impl IntoIterator<Item = Entry>,
        callback: IOFlushed<TypeConfig>,
    ) -> io::Result<()> {
        let begins_delay = self.log.locked().append(entries, callback)?;
        if begins_delay {
            let log = self.sync_waiter();
            after_delay(move || log.end_delay());
        }
        Ok(())
    }

    pub(super) fn truncate_after(&self, last: Option<LogId>) -> io::Result<()> {
        self.log.locked().truncate_after(last)
    }

    pub(super) fn purge(&self, upto: LogId) -> io::Result<()> {
        self.log.locked().purge(upto)
    }
}

#[cfg(test)]
mod tests;
