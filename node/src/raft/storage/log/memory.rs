//! A log in memory, for `durability = "memory"` and for simulated machines.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::storage::IOFlushed;
use tokio_util::task::TaskTracker;

use super::read_limit::{entry_len, take_bytes};
use super::sync_delay::{SyncDelay, after_delay};
use crate::raft::base::disk_times::DiskTimes;
use crate::raft::base::planted::{Planted, PlantedBug};
use crate::raft::base::types::{Entry, LogId, TypeConfig, Vote};
use crate::util::lock::Lock as _;

/// Clones share one log: a simulated machine gives it to its next process.
#[derive(Clone, Debug, Default)]
pub(crate) struct MemoryLog(Arc<Mutex<MemoryLogState>>);

#[derive(Default)]
struct MemoryLogState {
    image: LogImage,
    /// Only on a simulated machine.
    disk: Option<SlowDisk>,
    times: DiskTimes,
    sync_delay: SyncDelay,
}

/// The content of a log.
#[derive(Clone, Debug, Default)]
struct LogImage {
    entries: BTreeMap<u64, Entry>,
    purged: Option<LogId>,
    committed: Option<LogId>,
    vote: Option<Vote>,
}

/// One change of a log. Whenever a machine crashes, its disk has all changes up to some point, and
/// none after it.
enum LogWrite {
    Append(Vec<Entry>),
    TruncateAfter(Option<LogId>),
    Purge(LogId),
    Committed(Option<LogId>),
    Vote(Vote),
}

/// A simulated disk. A sync takes some time, and a crash loses what was not synced.
struct SlowDisk {
    sync_time: Duration,
    synced: LogImage,
    unsynced: Vec<LogWrite>,
    /// The number of all writes that were ever synced.
    synced_count: usize,
    /// Callbacks that wait for the next sync.
    waiting: Vec<IOFlushed<TypeConfig>>,
    /// Callbacks that wait for a delayed sync.
    delayed: Vec<IOFlushed<TypeConfig>>,
    syncing: bool,
    planted: Planted,
}

impl MemoryLog {
    /// A log whose entries and votes count as stored only `sync_time` after they were written.
    #[cfg(feature = "planted-bugs")]
    pub(crate) fn slow(sync_time: Duration) -> Self {
        let disk = SlowDisk {
            sync_time,
            synced: LogImage::default(),
            unsynced: Vec::new(),
            synced_count: 0,
            waiting: Vec::new(),
            delayed: Vec::new(),
            syncing: false,
            planted: Planted::default(),
        };
        Self(Arc::new(Mutex::new(MemoryLogState { disk: Some(disk), ..MemoryLogState::default() })))
    }

    /// Simulates a crash of the machine: removes what was not synced, and returns the number of
    /// lost writes.
    #[cfg(feature = "planted-bugs")]
    pub(crate) fn crash(&self) -> usize {
        let mut inner = self.0.locked();
        inner.times = DiskTimes::default();
        inner.sync_delay = SyncDelay::default();
        let Some(disk) = &mut inner.disk else { return 0 };
        let lost = std::mem::take(&mut disk.unsynced).len();
        disk.waiting.clear();
        disk.delayed.clear();
        disk.syncing = false;
        inner.image = disk.synced.clone();
        lost
    }

    pub(super) fn read(&self, start: u64, end: u64, max_bytes: usize) -> Vec<Entry> {
        let image = &self.0.locked().image;
        let entries = image.entries.range(start..end);
        let entries = entries.map(|(_, entry)| Ok::<_, Infallible>(entry.clone()));
        let Ok(entries) = take_bytes(entries, max_bytes);
        entries
    }

    pub(super) fn purged_and_last(&self) -> (Option<LogId>, Option<LogId>) {
        let image = &self.0.locked().image;
        (image.purged, image.last().or(image.purged))
    }

    pub(super) fn bytes(&self, start: u64, end: u64) -> u64 {
        let image = &self.0.locked().image;
        image.entries.range(start..end.max(start)).map(|(_, entry)| entry_len(entry) as u64).sum()
    }

    pub(super) fn vote(&self) -> Option<Vote> {
        self.0.locked().image.vote
    }

    /// Stores the vote. It is durable once this returns.
    pub(super) async fn save_vote(&self, vote: Vote) {
        let written = self.write(LogWrite::Vote(vote));
        if self.0.locked().disk.is_some() {
            self.wait_for_disk().await;
            self.0.locked().sync_to(written);
        }
    }

    pub(super) fn committed(&self) -> Option<LogId> {
        self.0.locked().image.committed
    }

    pub(super) fn save_committed(&self, committed: Option<LogId>) {
        self.write(LogWrite::Committed(committed));
    }

    /// Appends entries, and calls `stored` once they are durable.
    pub(super) fn append(
        &self,
        entries: impl IntoIterator<Item = Entry>,
        stored: IOFlushed<TypeConfig>,
    ) {
        let written = self.write(LogWrite::Append(entries.into_iter().collect()));
        let mut inner = self.0.locked();
        let sync_time = inner.disk.as_ref().map_or(Duration::ZERO, |disk| disk.sync_time);
        let is_delayed = !sync_time.is_zero() && inner.sync_delay.try_delay(inner.image.last());
        let Some(disk) = inner.disk.as_mut().filter(|_| !sync_time.is_zero()) else {
            inner.sync_to(written);
            drop(inner);
            return stored.io_completed(Ok(()));
        };
        if is_delayed && disk.planted.has(PlantedBug::ConfirmationBeforeSync) {
            stored.io_completed(Ok(()));
            disk.delayed.push(IOFlushed::noop());
        } else {
            disk.delayed.push(stored);
        }
        let is_first = disk.delayed.len() == 1;
        drop(inner);
        if !is_delayed {
            self.end_delay();
        } else if is_first {
            let log = self.clone();
            after_delay(move || log.end_delay());
        }
    }

    /// Starts the sync of all appended entries.
    fn end_delay(&self) {
        let mut inner = self.0.locked();
        let Some(disk) = &mut inner.disk else { return };
        disk.waiting.append(&mut disk.delayed);
        let was_syncing = std::mem::replace(&mut disk.syncing, true);
        drop(inner);
        if !was_syncing {
            // The task ends by itself, or with the runtime of the simulated machine.
            TaskTracker::new().spawn(self.clone().sync());
        }
    }

    pub(super) fn truncate_after(&self, last: Option<LogId>) {
        self.write(LogWrite::TruncateAfter(last));
    }

    pub(super) fn purge(&self, upto: LogId) {
        self.write(LogWrite::Purge(upto));
    }

    /// Returns the number of the write among all writes to a slow disk.
    fn write(&self, write: LogWrite) -> usize {
        let mut inner = self.0.locked();
        inner.image.apply(&write);
        let Some(disk) = &mut inner.disk else { return 0 };
        disk.unsynced.push(write);
        disk.synced_count + disk.unsynced.len()
    }

    /// Syncs as long as somebody waits for it. Entries that are appended during a sync wait for
    /// the next one.
    async fn sync(self) {
        loop {
            let (written, waiting) = {
                let mut inner = self.0.locked();
                let Some(disk) = &mut inner.disk else { return };
                if disk.waiting.is_empty() {
                    disk.syncing = false;
                    return;
                }
                let written = disk.synced_count + disk.unsynced.len();
                (written, std::mem::take(&mut disk.waiting))
            };
            self.wait_for_disk().await;
            self.0.locked().sync_to(written);
            for stored in waiting {
                stored.io_completed(Ok(()));
            }
        }
    }

    /// Takes the time of one sync, which may change meanwhile.
    async fn wait_for_disk(&self) {
        let times = self.disk_times();
        let began = times.begin();
        let sync_time =
            || self.0.locked().disk.as_ref().map_or(Duration::ZERO, |disk| disk.sync_time);
        while began.elapsed() < sync_time() {
            let left = sync_time().saturating_sub(began.elapsed());
            tokio::time::sleep(left.min(Duration::from_millis(500))).await;
        }
        times.end(began);
        times.note_sync(began);
    }

    pub(super) fn disk_times(&self) -> DiskTimes {
        self.0.locked().times.clone()
    }

    pub(super) fn sync_delay(&self) -> SyncDelay {
        self.0.locked().sync_delay.clone()
    }

    #[cfg(feature = "planted-bugs")]
    pub(crate) fn plant(&self, planted: Planted) {
        if let Some(disk) = &mut self.0.locked().disk {
            disk.planted = planted;
        }
    }

    #[cfg(feature = "planted-bugs")]
    pub(crate) fn is_delaying_sync(&self) -> bool {
        self.0.locked().disk.as_ref().is_some_and(|disk| !disk.delayed.is_empty())
    }

    #[cfg(feature = "planted-bugs")]
    pub(crate) fn set_sync_time(&self, sync_time: Duration) {
        if let Some(disk) = &mut self.0.locked().disk {
            disk.sync_time = sync_time;
        }
    }
}

impl MemoryLogState {
    fn sync_to(&mut self, written: usize) {
        let Some(disk) = &mut self.disk else { return };
        let count = written.saturating_sub(disk.synced_count);
        for write in disk.unsynced.drain(..count) {
            disk.synced.apply(&write);
        }
        disk.synced_count += count;
    }
}

impl LogImage {
    fn last(&self) -> Option<LogId> {
        self.entries.last_key_value().map(|(_, entry)| entry.log_id)
    }

    fn apply(&mut self, write: &LogWrite) {
        match write {
            LogWrite::Append(entries) => {
                let rows = entries.iter().map(|entry| (entry.log_id.index, entry.clone()));
                self.entries.extend(rows);
            }
            LogWrite::TruncateAfter(last) => {
                self.entries.split_off(&last.map_or(0, |id| id.index + 1));
            }
            LogWrite::Purge(upto) => {
                self.entries = self.entries.split_off(&(upto.index + 1));
                self.purged = self.purged.max(Some(*upto));
            }
            LogWrite::Committed(committed) => self.committed = *committed,
            LogWrite::Vote(vote) => self.vote = Some(*vote),
        }
    }
}

impl std::fmt::Debug for MemoryLogState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MemoryLogState").field("image", &self.image).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn committed(index: u64) -> Option<LogId> {
        Some(LogId::new_term_index(1, index))
    }

    #[tokio::test(start_paused = true)]
    async fn crash_leaves_what_was_synced() {
        let log = MemoryLog::slow(Duration::from_millis(5));
        log.save_committed(committed(1));
        log.save_vote(Vote::new(1, 1)).await;
        log.save_committed(committed(2));
        assert_eq!(log.committed(), committed(2));
        assert_eq!(log.crash(), 1);
        assert_eq!(log.committed(), committed(1));
        assert_eq!(log.vote(), Some(Vote::new(1, 1)));
    }

    #[tokio::test(start_paused = true)]
    async fn vote_that_was_being_saved_is_lost() {
        let log = MemoryLog::slow(Duration::from_millis(5));
        let saving = log.save_vote(Vote::new(1, 1));
        assert!(tokio::time::timeout(Duration::from_millis(2), saving).await.is_err());
        log.crash();
        assert_eq!(log.vote(), None);
    }
}
