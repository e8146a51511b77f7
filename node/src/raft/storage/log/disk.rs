//! The log on disk: files of records. An index of all entries, and the newest entries, are in
//! memory.

mod disk_gauge;
mod sync_waiter;

use std::collections::VecDeque;
use std::fs::{File, TryLockError};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::{fmt, fs, io};

use bytes::Bytes;
use openraft::storage::IOFlushed;
use tokio::sync::oneshot;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::files::{LogFiles, LogWriter, MAGIC, WriteWaiter, later_format, path_of};
use super::read_limit::{entry_len, take_bytes};
use super::record;
use super::record::{LogState, ReadResult, Record, damaged, of_later_version};
use crate::raft::base::types::{Entry, LogId, TypeConfig, Vote};

pub(crate) use disk_gauge::DiskGauge;
pub(crate) use sync_waiter::SyncWaiter;

/// How much a log keeps in one file, and in memory.
#[derive(Clone, Copy, Debug)]
struct LogLimits {
    /// When a file has this many bytes, the log begins another one. The entries of the open file
    /// stay in memory, so this limits their memory too.
    file_bytes: u64,
    /// Above these limits, entries of closed files leave the memory, and are read back from disk.
    cache_bytes: usize,
    cache_entries: usize,
}

const LIMITS: LogLimits =
    LogLimits { file_bytes: 32 << 20, cache_bytes: 64 << 20, cache_entries: 64 << 10 };

const LOCK_FILE: &str = "lock";

/// Clones share one log.
#[derive(Clone)]
pub(crate) struct DiskLog {
    /// openraft's core changes the log, while replication reads it. The lock is held only for a
    /// short time: an entry is nearly always in memory, and a write ends in the operating system's
    /// cache or in a queue.
    log: Arc<Mutex<OpenLog>>,
    released: CancellationToken,
}

struct OpenLog {
    directory: PathBuf,
    limits: LogLimits,
    state: LogState,
    /// One row for each entry that is not purged.
    rows: VecDeque<EntryRow>,
    /// How many rows have their entries in memory, which are always the last ones, and the bytes of
    /// these entries.
    cached: usize,
    cached_bytes: usize,
    /// The numbers of the files, oldest first. The last file is open.
    files: VecDeque<u64>,
    /// The length of the open file, with all bytes that are on their way to it.
    open_bytes: u64,
    /// The number of the file that the writer has open. It may be behind the last of `files`.
    writer_file: Arc<AtomicU64>,
    /// Records that the writer does not have yet. The field keeps the allocated memory.
    buffer: Vec<u8>,
    /// `state.committed` has changed since the last write. It is written with the next entries.
    /// After a restart, it only spares the node some waiting.
    committed_changed: bool,
    writer: LogWriter,
    /// The number of the file that was read last, and the file.
    reader: Option<(u64, File)>,
    /// Keeps other processes out while the log is open.
    _lock: File,
    /// Tells that the log is closed. This is the last field, because fields are dropped in their
    /// order.
    _released: DropGuard,
}

/// Where an entry is in the files.
struct EntryRow {
    id: LogId,
    file: u64,
    at: u64,
    bytes: usize,
    entry: Option<Entry>,
}

impl fmt::Debug for DiskLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiskLog").finish_non_exhaustive()
    }
}

impl DiskLog {
    /// With `sync`, a write counts as stored once it is synced to disk.
    pub(super) fn open(directory: &Path, sync: bool) -> io::Result<Self> {
        Self::open_with(directory, sync, LIMITS)
    }

    /// Opens a log that was opened before. Without a file it is damaged.
    pub(super) fn open_existing(directory: &Path, sync: bool) -> io::Result<Self> {
        let mut numbers = numbers(directory).or_else(|error| match error.kind() {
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
            return Err(damaged("the log is gone"));
        }
        Self::open(directory, sync)
    }

    fn open_with(directory: &Path, sync: bool, limits: LogLimits) -> io::Result<Self> {
        let released = CancellationToken::new();
        let log = OpenLog::open(directory, sync, limits, released.clone().drop_guard())?;
        Ok(Self { log: Arc::new(Mutex::new(log)), released })
    }

    /// Cancelled once all clones are dropped and the directory may be opened again.
    pub(super) fn released(&self) -> CancellationToken {
        self.released.clone()
    }

    pub(super) fn read(&self, start: u64, end: u64, max_bytes: usize) -> io::Result<Vec<Entry>> {
        self.lock().read(start, end, max_bytes)
    }

    pub(super) fn purged_and_last(&self) -> (Option<LogId>, Option<LogId>) {
        let log = self.lock();
        (log.state.purged, log.state.last)
    }

    pub(super) fn vote(&self) -> Option<Vote> {
        self.lock().state.vote
    }

    pub(super) async fn save_vote(&self, vote: Vote) -> io::Result<()> {
        let (sender, written) = oneshot::channel();
        self.lock().save_vote(vote, WriteWaiter::Vote(sender))?;
        written.await.map_err(|_| io::Error::other("the log's thread ended"))?
    }

    /// The gauge does not keep the log open.
    pub(super) fn gauge(&self) -> DiskGauge {
        DiskGauge::of(&self.log)
    }

    /// The waiter does not keep the log open.
    pub(super) fn sync_waiter(&self) -> SyncWaiter {
        SyncWaiter::of(&self.log)
    }

    pub(super) fn committed(&self) -> Option<LogId> {
        self.lock().state.committed
    }

    pub(super) fn save_committed(&self, committed: Option<LogId>) {
        let mut log = self.lock();
        log.state.committed = committed;
        log.committed_changed = true;
    }

    pub(super) fn append(
        &self,
        entries: impl IntoIterator<Item = Entry>,
        callback: IOFlushed<TypeConfig>,
    ) -> io::Result<()> {
        self.lock().append(entries, callback)
    }

    pub(super) fn truncate_after(&self, last: Option<LogId>) -> io::Result<()> {
        self.lock().truncate_after(last)
    }

    pub(super) fn purge(&self, upto: LogId) -> io::Result<()> {
        self.lock().purge(upto)
    }

    fn lock(&self) -> MutexGuard<'_, OpenLog> {
        self.log.lock().expect("nothing panics while it holds the log")
    }
}

/// Keeps other processes out of the log in `directory`, as long as the returned file is open.
/// Creates the directory if there is none. If another process has the lock, the error is of kind
/// `WouldBlock`.
pub(crate) fn lock(directory: &Path) -> io::Result<File> {
    fs::create_dir_all(directory)?;
    let lock = File::create(directory.join(LOCK_FILE))?;
    lock.try_lock().map_err(|error| match error {
        TryLockError::WouldBlock => io::ErrorKind::WouldBlock.into(),
        TryLockError::Error(error) => error,
    })?;
    Ok(lock)
}

pub(crate) fn is_lock(file: &Path) -> bool {
    file.file_name().is_some_and(|name| name == LOCK_FILE)
}

fn next_index(id: Option<LogId>) -> u64 {
    id.map_or(0, |id| id.index + 1)
}

impl OpenLog {
    fn open(
        directory: &Path,
        sync: bool,
        limits: LogLimits,
        released: DropGuard,
    ) -> io::Result<Self> {
        let lock = lock(directory)?;
        let mut numbers = numbers(directory)?;
        remove_headless_file(directory, &mut numbers)?;
        if numbers.is_empty() {
            create_first_file(directory)?;
            numbers.push_back(0);
        }
        let open = *numbers.back().expect("there is one, or one was added");
        let files = LogFiles::open(directory, open, sync)?;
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
            committed_changed: false,
            writer: LogWriter::new(files)?,
            reader: None,
            _lock: lock,
            _released: released,
        };
        log.replay()?;
        Ok(log)
    }

    /// Reads all files. A record that was cut off at the end of the last file is dropped.
    fn replay(&mut self) -> io::Result<()> {
        let numbers = self.files.clone();
        for (nth, number) in numbers.iter().enumerate() {
            if nth > 0 && numbers[nth - 1] + 1 != *number {
                return Err(damaged("a file of the log is missing"));
            }
            let bytes = Bytes::from(fs::read(path_of(&self.directory, *number))?);
            let len = self.replay_file(*number, &bytes, nth == 0)?;
            self.open_bytes = len;
            if len == bytes.len() as u64 {
                continue;
            }
            if nth + 1 < numbers.len() {
                return Err(damaged("a file of the log ends too early"));
            }
            let file = File::options().write(true).open(path_of(&self.directory, *number))?;
            file.set_len(len)?;
            file.sync_all()?;
        }
        let after_last = next_index(self.state.last);
        let first = self.rows.front().map_or(after_last, |row| row.id.index);
        // The first entry of a log may have any index.
        let is_whole = self.files[0] == 0 && self.state.purged.is_none();
        if is_whole || first == next_index(self.state.purged) {
            Ok(())
        } else {
            Err(damaged("entries are missing"))
        }
    }

    /// Returns the length of the file up to the end of its last complete record.
    fn replay_file(&mut self, number: u64, bytes: &Bytes, first: bool) -> io::Result<u64> {
        if let Some(format) = later_format(bytes) {
            return Err(of_later_version(format_args!("a file of format {format}")));
        }
        if !bytes.starts_with(MAGIC) {
            return Err(damaged("a file of the log does not begin as one"));
        }
        let mut at = MAGIC.len();
        while at < bytes.len() {
            let ReadResult::Record(record, len) = record::read(&bytes.slice(at..))? else { break };
            let begins = at == MAGIC.len();
            match record {
                Record::State(state) if begins && first => self.state = state,
                Record::State(state) if begins => {
                    if (state.purged, state.last) != (self.state.purged, self.state.last) {
                        return Err(damaged("a file of the log does not follow the one before"));
                    }
                }
                Record::State(_) => return Err(damaged("a file's head in its middle")),
                _ if begins => return Err(damaged("a file of the log without its head")),
                Record::Entry(entry) => {
                    self.add(entry, number, at as u64, len)?;
                    self.evict(number);
                }
                Record::TruncatedAfter(last) => self.forget_after(last),
                Record::PurgedUpto(upto) => self.forget_upto(upto),
                Record::Committed(id) => self.state.committed = Some(id),
                Record::Vote(vote) => self.state.vote = Some(vote),
            }
            at += len;
        }
        Ok(at as u64)
    }

    fn read(&mut self, start: u64, end: u64, max_bytes: usize) -> io::Result<Vec<Entry>> {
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
        let (_, file) = reader.as_ref().expect("it was just opened");
        let mut bytes = vec![0; row.bytes];
        file.read_exact_at(&mut bytes, row.at)?;
        match record::read(&bytes.into())? {
            ReadResult::Record(Record::Entry(entry), _) if entry.log_id == row.id => Ok(entry),
            _ => Err(damaged("another record where an entry was")),
        }
    }

    fn append(
        &mut self,
        entries: impl IntoIterator<Item = Entry>,
        callback: IOFlushed<TypeConfig>,
    ) -> io::Result<()> {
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
            let Record::Entry(entry) = record else { unreachable!("it was just made one") };
            self.add(entry, file, at, len)?;
        }
        self.writer.write(&mut self.buffer, WriteWaiter::Entries(callback))?;
        self.evict(self.writer_file.load(Ordering::Acquire));
        Ok(())
    }

    fn save_vote(&mut self, vote: Vote, waiter: WriteWaiter) -> io::Result<()> {
        self.state.vote = Some(vote);
        self.put(&Record::Vote(vote));
        self.writer.write(&mut self.buffer, waiter)
    }

    /// Tells `waiter` once all earlier writes are stored.
    fn notify_when_synced(&mut self, waiter: WriteWaiter) -> io::Result<()> {
        self.writer.write(&mut self.buffer, waiter)
    }

    fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        if next_index(self.state.last) <= next_index(last) {
            return Ok(());
        }
        self.forget_after(last);
        self.put(&Record::TruncatedAfter(last));
        self.writer.write(&mut self.buffer, WriteWaiter::Nobody)
    }

    fn purge(&mut self, upto: LogId) -> io::Result<()> {
        if Some(upto.index) <= self.state.purged.map(|id| id.index) {
            return Ok(());
        }
        self.forget_upto(upto);
        self.put(&Record::PurgedUpto(upto));
        self.writer.write(&mut self.buffer, WriteWaiter::Nobody)?;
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

    /// Puts a record into the buffer, and returns its size in bytes.
    fn put(&mut self, record: &Record) -> usize {
        let before = self.buffer.len();
        record::put(record, &mut self.buffer);
        let len = self.buffer.len() - before;
        self.open_bytes += len as u64;
        len
    }

    /// Puts the head of a new file into the buffer: all that the earlier files say, except the
    /// entries.
    fn head(&mut self) {
        head(&self.state, &mut self.buffer);
        self.open_bytes = self.buffer.len() as u64;
    }

    fn next_file(&mut self) -> io::Result<()> {
        self.writer.write(&mut self.buffer, WriteWaiter::Nobody)?;
        let number = self.open_number() + 1;
        self.writer.begin(number)?;
        self.files.push_back(number);
        self.head();
        Ok(())
    }

    fn open_number(&self) -> u64 {
        *self.files.back().expect("a log has an open file")
    }

    fn add(&mut self, entry: Entry, file: u64, at: u64, bytes: usize) -> io::Result<()> {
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

    fn forget_after(&mut self, last: Option<LogId>) {
        while self.rows.back().is_some_and(|row| row.id.index >= next_index(last)) {
            let row = self.rows.pop_back();
            self.uncache(row.and_then(|row| row.entry));
        }
        self.state.last = last;
    }

    fn forget_upto(&mut self, upto: LogId) {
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
    fn evict(&mut self, open: u64) {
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

/// The numbers of a log's files, sorted.
fn numbers(directory: &Path) -> io::Result<VecDeque<u64>> {
    let mut numbers = Vec::new();
    for file in fs::read_dir(directory)? {
        let path = file?.path();
        if path.extension().is_some_and(|extension| extension == "wal") {
            let stem = path.file_stem().and_then(|stem| stem.to_str());
            let number = stem.and_then(|stem| stem.parse().ok());
            numbers.push(number.ok_or_else(|| damaged("a file of the log has no number"))?);
        }
    }
    numbers.sort_unstable();
    Ok(numbers.into())
}

/// Removes the last file if its head is incomplete. A process may die after it has created a file,
/// and before it has written the head.
fn remove_headless_file(directory: &Path, numbers: &mut VecDeque<u64>) -> io::Result<()> {
    let Some(last) = numbers.back() else { return Ok(()) };
    if is_headless(directory, *last)? {
        fs::remove_file(path_of(directory, *last))?;
        numbers.pop_back();
    }
    Ok(())
}

/// Whether a file ends before its head does.
fn is_headless(directory: &Path, number: u64) -> io::Result<bool> {
    let bytes = Bytes::from(fs::read(path_of(directory, number))?);
    Ok(match bytes.get(MAGIC.len()..) {
        None => MAGIC.starts_with(&bytes) || bytes.iter().all(|byte| *byte == 0),
        Some(_) if !bytes.starts_with(MAGIC) => bytes.iter().all(|byte| *byte == 0),
        Some(_) => record::read(&bytes.slice(MAGIC.len()..))? == ReadResult::CutOff,
    })
}

/// Creates the first file of a log, and makes it durable, whatever the settings say. A node stores
/// that it belongs to a cluster only after this file exists. So it can notice later that it has
/// lost its log.
fn create_first_file(directory: &Path) -> io::Result<()> {
    let mut bytes = Vec::new();
    head(&LogState::default(), &mut bytes);
    let mut file = File::create(path_of(directory, 0))?;
    file.write_all(&bytes)?;
    file.sync_all()?;
    File::open(directory)?.sync_all()
}

fn head(state: &LogState, out: &mut Vec<u8>) {
    out.extend_from_slice(MAGIC);
    record::put(&Record::State(state.clone()), out);
}

#[cfg(test)]
mod tests;
