//! An open log on disk: appends and reads records, and keeps the index and the cache of entries.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use openraft::storage::IOFlushed;
use tokio_util::sync::DropGuard;

use super::log_directory::{
    DirectoryLock, create_first_file, file_numbers, lock, put_head, remove_headless_file,
};
use super::log_replay::OnDamage;
use crate::raft::base::disk_times::DiskTimes;
use crate::raft::base::types::{Entry, LogId, TypeConfig, Vote};
use crate::raft::config::Durability;
use crate::raft::storage::log::files::{LogFiles, LogWriter, WriteWaiter, path_of};
use crate::raft::storage::log::read_limit::{entry_len, take_bytes};
use crate::raft::storage::log::record;
use crate::raft::storage::log::record::{LogState, ReadResult, Record, damaged};
use crate::raft::storage::log::sync_delay::SyncDelay;
use crate::util::system;

/// A sync is delayed only while fewer bytes wait for it. A follower that is needed again must
/// write them before it can confirm the next entry.
const MAX_DELAYED_BYTES: usize = 256 << 10;

/// How much a log keeps in one file, and in memory.
#[derive(Clone, Copy, Debug)]
pub(super) struct LogLimits {
    /// When a file has this many bytes, the log begins another one. The entries of the open file
    /// stay in memory, so this limits their memory too.
    pub(super) file_bytes: u64,
    /// Above these limits, entries of closed files leave the memory, and are read back from disk.
    pub(super) cache_bytes: usize,
    pub(super) cache_entries: usize,
}

pub(super) const LIMITS: LogLimits =
    LogLimits { file_bytes: 32 << 20, cache_bytes: 64 << 20, cache_entries: 64 << 10 };

pub(super) struct OpenLog {
    pub(super) directory: PathBuf,
    limits: LogLimits,
    pub(super) state: LogState,
    /// One row for each entry that is not purged.
    pub(super) rows: VecDeque<EntryRow>,
    /// How many rows have their entries in memory, which are always the last ones, and the bytes
    /// of these entries.
    pub(super) cached: usize,
    cached_bytes: usize,
    /// The numbers of the files, oldest first. The last file is open.
    pub(super) files: VecDeque<u64>,
    /// The length of the open file, with all bytes that are on their way to it.
    pub(super) open_bytes: u64,
    /// The number of the file that the writer has open. It may be behind the last of `files`.
    writer_file: Arc<AtomicU64>,
    /// Records that the writer does not have yet. The field keeps the allocated memory.
    buffer: Vec<u8>,
    /// The callbacks of the entries that wait in `buffer` for a delayed sync.
    pub(super) delayed: Vec<IOFlushed<TypeConfig>>,
    pub(super) sync_delay: SyncDelay,
    /// `state.committed` has changed since the last write. It is written with the next entries.
    /// Losing it is safe: after a restart, the node then waits for the leader's commit index.
    pub(super) committed_changed: bool,
    pub(super) writer: LogWriter,
    pub(super) disk_times: DiskTimes,
    /// The damage at which [`OnDamage::Stop`] has ended the log.
    pub(super) damage: Option<String>,
    /// The number of the file that was read last, and the file.
    reader: Option<(u64, File)>,
    /// Keeps other processes out while the log is open.
    _lock: DirectoryLock,
    /// Tells that the log is closed. This is the last field, because fields are dropped in their
    /// order.
    _released: DropGuard,
}

impl OpenLog {
    pub(super) fn open(
        directory: &Path,
        durability: Durability,
        limits: LogLimits,
        on_damage: OnDamage,
        released: DropGuard,
    ) -> io::Result<Self> {
        let lock = lock(directory)?;
        let mut numbers = file_numbers(directory)?;
        remove_headless_file(directory, &mut numbers)?;
        if numbers.is_empty() {
            create_first_file(directory)?;
            numbers.push_back(0);
        }
        let open = *numbers.back().expect("a log has at least one file");
        let files = LogFiles::open(directory, open, durability)?;
        let mut log = Self {
            directory: directory.to_owned(),
            limits,
            state: LogState::default(),
            rows: VecDeque::new(),
            cached: 0,
            cached_bytes: 0,
            files: numbers,
            open_bytes: 0,
            writer_file: files.open_number(),
            buffer: Vec::new(),
            delayed: Vec::new(),
            sync_delay: SyncDelay::default(),
            committed_changed: false,
            disk_times: files.times.clone(),
            damage: None,
            writer: LogWriter::new(files)?,
            reader: None,
            _lock: lock,
            _released: released,
        };
        log.replay(on_damage)?;
        Ok(log)
    }

    pub(super) fn read(
        &mut self,
        start: u64,
        end: u64,
        max_bytes: usize,
    ) -> io::Result<Vec<Entry>> {
        let Some(first) = self.rows.front().map(|row| row.id.index) else { return Ok(Vec::new()) };
        let start = start.max(first);
        let end = end.min(first + self.rows.len() as u64);
        take_bytes((start..end).map(|index| self.entry((index - first) as usize)), max_bytes)
    }

    /// The entry of a row. It is read back from disk if it is not in memory.
    fn entry(&mut self, at: usize) -> io::Result<Entry> {
        let Self { rows, reader, directory, .. } = self;
        let row = &rows[at];
        if let Some(entry) = &row.entry {
            return Ok(entry.clone());
        }
        if reader.as_ref().is_none_or(|(number, _)| *number != row.file) {
            *reader = Some((row.file, File::open(path_of(directory, row.file))?));
        }
        let (_, file) = reader.as_ref().expect("the file was opened above");
        let mut bytes = vec![0; row.bytes];
        system::read_exact_at(file, &mut bytes, row.at)?;
        match record::read(&bytes.into())? {
            ReadResult::Record(Record::Entry(entry), _) if entry.log_id == row.id => Ok(entry),
            _ => Err(damaged("an entry is no longer at its offset in the file")),
        }
    }

    /// Returns true if a delay begins. The caller must then call [`end_delay`](Self::end_delay)
    /// later.
    pub(super) fn append(
        &mut self,
        entries: impl IntoIterator<Item = Entry>,
        callback: IOFlushed<TypeConfig>,
    ) -> io::Result<bool> {
        if std::mem::take(&mut self.committed_changed)
            && let Some(committed) = self.state.committed
        {
            self.put(&Record::Committed(committed));
        }
        for entry in entries {
            if self.open_bytes >= self.limits.file_bytes {
                self.next_file()?;
            }
            let (file, at) = (self.open_number(), self.open_bytes);
            let record = Record::Entry(entry);
            let len = self.put(&record);
            let Record::Entry(entry) = record else { unreachable!("the record is an entry") };
            self.add(entry, file, at, len)?;
        }
        if self.writer.syncs()
            && self.buffer.len() < MAX_DELAYED_BYTES
            && self.sync_delay.try_delay(self.state.last)
        {
            self.delayed.push(callback);
        } else {
            self.write(WriteWaiter::Entries(callback))?;
        }
        self.evict(self.writer_file.load(Ordering::Acquire));
        Ok(self.delayed.len() == 1)
    }

    /// Starts the sync of the delayed entries, if there are any.
    pub(super) fn end_delay(&mut self) {
        if !self.delayed.is_empty() {
            // This fails only if the log's thread has ended, which the next write reports.
            let _ = self.write(WriteWaiter::Nobody);
        }
    }

    /// Passes the buffer to the writer, including the delayed entries.
    fn write(&mut self, mut waiter: WriteWaiter) -> io::Result<()> {
        if !self.delayed.is_empty() {
            waiter = WriteWaiter::AfterDelayed(std::mem::take(&mut self.delayed), Box::new(waiter));
        }
        self.writer.write(&mut self.buffer, waiter)
    }

    pub(super) fn save_vote(&mut self, vote: Vote, waiter: WriteWaiter) -> io::Result<()> {
        self.state.vote = Some(vote);
        self.put(&Record::Vote(vote));
        self.write(waiter)
    }

    /// Tells `waiter` once all earlier writes are stored.
    pub(super) fn notify_when_synced(&mut self, waiter: WriteWaiter) -> io::Result<()> {
        self.write(waiter)
    }

    pub(super) fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        if next_index(self.state.last) <= next_index(last) {
            return Ok(());
        }
        self.forget_after(last);
        self.put(&Record::TruncatedAfter(last));
        self.write(WriteWaiter::Nobody)
    }

    pub(super) fn purge(&mut self, upto: LogId) -> io::Result<()> {
        if Some(upto.index) <= self.state.purged.map(|id| id.index) {
            return Ok(());
        }
        self.forget_upto(upto);
        self.put(&Record::PurgedUpto(upto));
        // Only closed files are deleted, and a quiet node would take months to fill this one.
        self.next_file()?;
        self.write(WriteWaiter::Nobody)?;
        let open = self.open_number();
        let needed = self.rows.front().map_or(open, |row| row.file);
        let count = self.files.iter().take_while(|number| **number < needed).count();
        if count == 0 {
            return Ok(());
        }
        let removed: Vec<u64> = self.files.drain(..count).collect();
        if self.reader.as_ref().is_some_and(|(number, _)| removed.contains(number)) {
            self.reader = None;
        }
        self.writer.remove(removed)
    }

    /// Begins the next file, unless the open one has no entry.
    pub(super) fn close_file(&mut self) -> io::Result<()> {
        if self.rows.back().is_none_or(|row| row.file != self.open_number()) {
            return Ok(());
        }
        self.next_file()?;
        self.write(WriteWaiter::Nobody)
    }

    /// Puts a record into the buffer, and returns its size in bytes.
    fn put(&mut self, record: &Record) -> usize {
        let before = self.buffer.len();
        record::put(record, &mut self.buffer);
        let len = self.buffer.len() - before;
        self.open_bytes += len as u64;
        len
    }

    /// Puts the head of a new file into the buffer: the magic bytes and the current `LogState`.
    pub(super) fn put_head(&mut self) {
        put_head(&self.state, &mut self.buffer);
        self.open_bytes = self.buffer.len() as u64;
    }

    fn next_file(&mut self) -> io::Result<()> {
        self.write(WriteWaiter::Nobody)?;
        let number = self.open_number() + 1;
        self.writer.begin(number)?;
        self.files.push_back(number);
        self.put_head();
        Ok(())
    }

    pub(super) fn open_number(&self) -> u64 {
        *self.files.back().expect("a log has an open file")
    }

    pub(super) fn add(&mut self, entry: Entry, file: u64, at: u64, bytes: usize) -> io::Result<()> {
        let id = entry.log_id;
        if let Some(last) = self.state.last
            && id.index != last.index + 1
        {
            return Err(damaged(format!("entry {} does not follow {last}", id.index)));
        }
        self.state.last = Some(id);
        self.cached += 1;
        self.cached_bytes += entry_len(&entry);
        self.rows.push_back(EntryRow { id, file, at, bytes, entry: Some(entry) });
        Ok(())
    }

    pub(super) fn forget_after(&mut self, last: Option<LogId>) {
        while self.rows.back().is_some_and(|row| row.id.index >= next_index(last)) {
            let row = self.rows.pop_back();
            self.uncache(row.and_then(|row| row.entry));
        }
        self.state.last = last;
    }

    pub(super) fn forget_upto(&mut self, upto: LogId) {
        while self.rows.front().is_some_and(|row| row.id.index <= upto.index) {
            let row = self.rows.pop_front();
            self.uncache(row.and_then(|row| row.entry));
        }
        self.state.purged = Some(upto);
        if next_index(self.state.last) <= upto.index {
            self.state.last = Some(upto);
        }
    }

    /// Limits the memory that entries take. Entries in file `open` and later ones stay in memory,
    /// because they may not be on disk yet.
    pub(super) fn evict(&mut self, open: u64) {
        let LogLimits { cache_bytes, cache_entries, .. } = self.limits;
        while self.cached > cache_entries || self.cached_bytes > cache_bytes {
            let oldest = self.rows.len() - self.cached;
            if self.rows[oldest].file >= open {
                return;
            }
            let entry = self.rows[oldest].entry.take();
            self.uncache(entry);
        }
    }

    fn uncache(&mut self, entry: Option<Entry>) {
        if let Some(entry) = entry {
            self.cached -= 1;
            self.cached_bytes -= entry_len(&entry);
        }
    }
}

impl Drop for OpenLog {
    fn drop(&mut self) {
        self.end_delay();
    }
}

/// Where an entry is in the files.
pub(super) struct EntryRow {
    pub(super) id: LogId,
    file: u64,
    at: u64,
    pub(super) bytes: usize,
    entry: Option<Entry>,
}

pub(super) fn next_index(id: Option<LogId>) -> u64 {
    id.map_or(0, |id| id.index + 1)
}
