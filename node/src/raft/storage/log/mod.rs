//! The log storage that openraft uses: entries and the vote, on disk or in memory.

mod disk;
mod files;
mod gauge;
mod memory;
mod open_file;
pub(in crate::raft) mod read_limit;
mod record;
mod sync_delay;

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::Path;

use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::raft::base::disk_times::DiskTimes;
use crate::raft::base::types::{Entry, LogId, TypeConfig, Vote, is_placeholder};
use crate::raft::config::Durability;
use crate::raft::storage::mark::Mark;
use disk::DiskLog;

pub(crate) use disk::SyncWaiter;
pub(crate) use disk::{OnDamage, is_lock, lock};
pub(crate) use gauge::LogGauge;
pub(crate) use memory::MemoryLog;
pub(crate) use sync_delay::SyncDelay;

/// The log storage that openraft uses. Clones share one log.
#[derive(Clone, Debug)]
pub(crate) enum LogStore {
    Disk(DiskLog),
    Memory(MemoryLog),
}

impl LogStore {
    /// Opens the log in `directory`, and creates it if there is none. With `Fsync`, an entry
    /// counts as stored once it is synced to disk, otherwise once the operating system has it.
    ///
    /// A half-written record at the end is dropped, because nobody was told that it is stored.
    /// Any other damage is an error of kind `InvalidData`. If another process has the log open,
    /// the error is of kind `WouldBlock`.
    pub(crate) fn open(directory: &Path, durability: Durability) -> io::Result<Self> {
        DiskLog::open(directory, durability).map(Self::Disk)
    }

    /// Like [`open`](Self::open), for a log that was opened before. It is damaged if it has no
    /// file, or only one whose head is incomplete.
    pub(crate) fn open_existing(
        directory: &Path,
        durability: Durability,
        on_damage: OnDamage,
    ) -> io::Result<Self> {
        DiskLog::open_existing(directory, durability, on_damage).map(Self::Disk)
    }

    /// Notes the term of each saved vote in `mark`, so that a lost vote is noticed.
    pub(super) fn marking_votes_in(mut self, mark: Mark) -> Self {
        if let Self::Disk(log) = &mut self {
            log.vote_mark = Some(mark);
        }
        self
    }

    /// The index of the last entry, even if that was purged.
    pub(crate) fn last_index(&self) -> Option<u64> {
        let (_, last) = match self {
            Self::Disk(log) => log.purged_and_last(),
            Self::Memory(log) => log.purged_and_last(),
        };
        last.map(|id| id.index)
    }

    pub(crate) fn disk_times(&self) -> DiskTimes {
        match self {
            Self::Disk(log) => log.disk_times(),
            Self::Memory(log) => log.disk_times(),
        }
    }

    pub(crate) fn sync_delay(&self) -> SyncDelay {
        match self {
            Self::Disk(log) => log.sync_delay(),
            Self::Memory(log) => log.sync_delay(),
        }
    }

    /// The damage at which [`OnDamage::Stop`] has ended the log.
    pub(crate) fn damage(&self) -> Option<String> {
        match self {
            Self::Disk(log) => log.damage(),
            Self::Memory(_) => None,
        }
    }

    pub(crate) fn gauge(&self) -> LogGauge {
        match self {
            Self::Disk(log) => LogGauge::Disk(log.gauge()),
            Self::Memory(log) => LogGauge::Memory(log.clone()),
        }
    }

    /// `None` for a log in memory, where nothing waits for a disk.
    pub(crate) fn sync_waiter(&self) -> Option<SyncWaiter> {
        match self {
            Self::Disk(log) => Some(log.sync_waiter()),
            Self::Memory(_) => None,
        }
    }

    /// Cancelled once the log is closed everywhere and may be opened again.
    pub(crate) fn released(&self) -> CancellationToken {
        match self {
            Self::Disk(log) => log.released(),
            Self::Memory(_) => {
                let released = CancellationToken::new();
                released.cancel();
                released
            }
        }
    }

    pub(crate) fn vote(&self) -> Option<Vote> {
        match self {
            Self::Disk(log) => log.vote(),
            Self::Memory(log) => log.vote(),
        }
    }

    /// Begins a log on disk. The entries up to `last` are in a snapshot.
    pub(crate) async fn begin_after(&self, last: LogId, vote: Vote) -> io::Result<()> {
        let Self::Disk(log) = self else { return Err(io::ErrorKind::Unsupported.into()) };
        log.purge(last)?;
        // The purge is stored once the vote is, because writes are stored in order.
        log.save_vote(vote).await
    }

    /// All entries from index `from` on, to inspect the log of a node that is not running.
    pub(crate) fn all_from(&self, from: u64) -> io::Result<Vec<Entry>> {
        let end = self.last_index().map_or(0, |last| last + 1);
        match self {
            Self::Disk(log) => log.read(from, end, usize::MAX),
            Self::Memory(log) => Ok(log.read(from, end, usize::MAX)),
        }
    }

    /// The committed entries from index `from` on, to inspect the log of a node that is not
    /// running.
    pub(crate) fn committed_from(&self, from: u64) -> io::Result<Vec<Entry>> {
        match self {
            Self::Disk(log) => {
                let end = log.committed().map_or(0, |id| id.index + 1);
                log.read(from, end, usize::MAX)
            }
            Self::Memory(log) => {
                let end = log.committed().map_or(0, |id| id.index + 1);
                Ok(log.read(from, end, usize::MAX))
            }
        }
    }
}

/// How many bytes of entries are read for one message to a follower. The last entry may exceed
/// this.
const MAX_READ_BYTES: usize = 8 << 20;

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let (start, end) = half_open(&range);
        match self {
            Self::Disk(log) => log.read(start, end, usize::MAX),
            Self::Memory(log) => Ok(log.read(start, end, usize::MAX)),
        }
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(match self {
            Self::Disk(log) => log.vote(),
            Self::Memory(log) => log.vote(),
        })
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        match self {
            Self::Disk(log) => log.read(start, end, MAX_READ_BYTES),
            Self::Memory(log) => Ok(log.read(start, end, MAX_READ_BYTES)),
        }
    }
}

fn half_open(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(index) => *index,
        Bound::Excluded(index) => index + 1,
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(index) => index + 1,
        Bound::Excluded(index) => *index,
        Bound::Unbounded => u64::MAX,
    };
    (start, end.max(start))
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let (last_purged_log_id, last_log_id) = match self {
            Self::Disk(log) => log.purged_and_last(),
            Self::Memory(log) => log.purged_and_last(),
        };
        Ok(LogState { last_purged_log_id, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let (began, is_new) = (Instant::now(), self.vote().is_some_and(|old| old != *vote));
        match self {
            Self::Disk(log) => log.save_vote(*vote).await?,
            Self::Memory(log) => log.save_vote(*vote).await,
        }
        // A node stores its present vote at the start, which is no election.
        if is_new && !is_placeholder(vote) {
            self.disk_times().note_vote(vote.leader_id.term, began);
        }
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        match self {
            Self::Disk(log) => log.save_committed(committed),
            Self::Memory(log) => log.save_committed(committed),
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(match self {
            Self::Disk(log) => log.committed(),
            Self::Memory(log) => log.committed(),
        })
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        match self {
            Self::Disk(log) => log.append(entries, callback),
            Self::Memory(log) => {
                log.append(entries, callback);
                Ok(())
            }
        }
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        match self {
            Self::Disk(log) => log.truncate_after(last),
            Self::Memory(log) => {
                log.truncate_after(last);
                Ok(())
            }
        }
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        match self {
            Self::Disk(log) => log.purge(upto),
            Self::Memory(log) => {
                log.purge(upto);
                Ok(())
            }
        }
    }
}
