//! Writes the log's files: directly, or on a thread that syncs them.

use std::fs::OpenOptions;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;
use std::{fs, io};

use openraft::storage::IOFlushed;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::open_file::OpenFile;
use crate::raft::base::disk_times::DiskTimes;
use crate::raft::base::types::TypeConfig;
use crate::raft::config::Durability;
use crate::util::system;

/// Each file begins with these bytes. The last one is the number of the file's format.
pub(super) const MAGIC: &[u8; 8] = b"flotlog1";

/// The format of the file, if a later version wrote it.
pub(super) fn later_format(file: &[u8]) -> Option<&str> {
    let (magic, _) = file.split_at_checked(MAGIC.len())?;
    let number = magic.strip_prefix(b"flotlog")?;
    let is_later = number[0].is_ascii_digit() && number[0] > MAGIC[7];
    std::str::from_utf8(magic).ok().filter(|_| is_later)
}

/// How many bytes may wait for the disk. If there are more, consensus waits.
const QUEUED_BYTES: usize = 256 << 20;

/// Writes that never pause must not put off the sync for ever.
const STEPS_PER_SYNC: usize = 16 << 10;

pub(super) fn path_of(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{number:016}.wal"))
}

/// Who is told when a write is stored.
pub(super) enum WriteWaiter {
    Entries(IOFlushed<TypeConfig>),
    /// A caller that has written a vote, or that only waits for earlier writes.
    Caller(oneshot::Sender<io::Result<()>>),
    Nobody,
    /// The callbacks of earlier entries whose sync was delayed, and the waiter of this write.
    AfterDelayed(Vec<IOFlushed<TypeConfig>>, Box<Self>),
}

impl WriteWaiter {
    fn notify(self, files: &LogFiles) {
        match self {
            Self::Entries(callback) => callback.io_completed(files.outcome()),
            // This fails only if the caller has stopped waiting.
            Self::Caller(sender) => drop(sender.send(files.outcome())),
            Self::Nobody => {}
            Self::AfterDelayed(delayed, waiter) => {
                // The newest callback covers the older ones, so openraft wakes only once.
                for callback in delayed.into_iter().rev() {
                    callback.io_completed(files.outcome());
                }
                waiter.notify(files);
            }
        }
    }
}

/// Writes the records of the log, in order.
pub(super) enum LogWriter {
    /// Without sync. To write to the operating system's cache is cheaper than to wake another
    /// thread.
    Inline(LogFiles),
    /// With sync. Each sync stores all writes that arrived during the one before.
    Syncing {
        steps: Option<Sender<WriteStep>>,
        queued_bytes: Arc<AtomicUsize>,
        thread: Option<JoinHandle<()>>,
    },
}

pub(super) enum WriteStep {
    Write(Vec<u8>, WriteWaiter),
    Begin(u64),
    Remove(Vec<u64>),
    AllowZeros,
}

impl WriteStep {
    /// The memory that this step takes in the queue.
    fn bytes(&self) -> usize {
        size_of::<Self>() + if let Self::Write(bytes, _) = self { bytes.len() } else { 0 }
    }
}

impl LogWriter {
    pub(super) fn new(files: LogFiles) -> io::Result<Self> {
        if files.durability != Durability::Fsync {
            return Ok(Self::Inline(files));
        }
        let ((steps, receiver), queued_bytes) = (channel(), Arc::<AtomicUsize>::default());
        let queued = queued_bytes.clone();
        let thread = std::thread::Builder::new().name("raft-log".to_owned());
        let thread = thread.spawn(move || run_sync_thread(files, &receiver, &queued))?;
        Ok(Self::Syncing { steps: Some(steps), queued_bytes, thread: Some(thread) })
    }

    pub(super) fn syncs(&self) -> bool {
        matches!(self, Self::Syncing { .. })
    }

    /// Writes `bytes` and leaves the vector empty. Then tells `waiter`.
    pub(super) fn write(&mut self, bytes: &mut Vec<u8>, waiter: WriteWaiter) -> io::Result<()> {
        match self {
            Self::Inline(files) => {
                files.write(bytes)?;
                bytes.clear();
                waiter.notify(files);
                Ok(())
            }
            Self::Syncing { .. } => self.send(WriteStep::Write(std::mem::take(bytes), waiter)),
        }
    }

    /// Begins a new file for all later writes.
    pub(super) fn begin(&mut self, number: u64) -> io::Result<()> {
        match self {
            Self::Inline(files) => files.begin(number),
            Self::Syncing { .. } => self.send(WriteStep::Begin(number)),
        }
    }

    /// Deletes files, after all earlier writes are stored.
    pub(super) fn remove(&mut self, numbers: Vec<u64>) -> io::Result<()> {
        match self {
            Self::Inline(files) => files.remove(&numbers),
            Self::Syncing { .. } => self.send(WriteStep::Remove(numbers)),
        }
    }

    /// Lets a writer that syncs put zeros ahead of the records.
    pub(super) fn allow_zeros(&self) -> io::Result<()> {
        self.send(WriteStep::AllowZeros)
    }

    fn send(&self, step: WriteStep) -> io::Result<()> {
        let Self::Syncing { steps: Some(steps), queued_bytes, thread: Some(thread) } = self else {
            return Ok(());
        };
        while queued_bytes.load(Ordering::Relaxed) > QUEUED_BYTES && !thread.is_finished() {
            std::thread::park_timeout(Duration::from_millis(1));
        }
        queued_bytes.fetch_add(step.bytes(), Ordering::Relaxed);
        steps.send(step).map_err(|_| io::Error::other("the log's thread ended"))
    }
}

impl Drop for LogWriter {
    fn drop(&mut self) {
        if let Self::Syncing { steps, thread, .. } = self {
            drop(steps.take());
            // The log may be opened again at once, and must then have all writes.
            if let Some(thread) = thread.take() {
                let _ = thread.join();
            }
        }
    }
}

/// Runs on the thread that syncs. It ends after the log is dropped and everything is written.
fn run_sync_thread(mut files: LogFiles, steps: &Receiver<WriteStep>, queued_bytes: &AtomicUsize) {
    while let Ok(first) = steps.recv() {
        let mut waiting = Vec::new();
        let mut removed = Vec::new();
        for step in std::iter::once(first).chain(steps.try_iter().take(STEPS_PER_SYNC)) {
            queued_bytes.fetch_sub(step.bytes(), Ordering::Relaxed);
            // After a failure, `files` does nothing more. The waiters are told below.
            let _ = match step {
                WriteStep::Write(bytes, waiter) => {
                    waiting.push(waiter);
                    files.write(&bytes)
                }
                WriteStep::Begin(number) => files.begin(number),
                WriteStep::Remove(numbers) => {
                    removed.extend(numbers);
                    Ok(())
                }
                WriteStep::AllowZeros => {
                    files.writes_zeros = true;
                    Ok(())
                }
            };
        }
        let _ = files.sync().and_then(|()| files.remove(&removed));
        for waiter in waiting {
            waiter.notify(&files);
        }
    }
    // If this fails, the next start cuts them.
    let _ = files.attempt(|files| files.file.cut_zeros());
}

/// The files of a log. The newest one is open.
pub(super) struct LogFiles {
    directory: PathBuf,
    file: OpenFile,
    writes_zeros: bool,
    durability: Durability,
    /// The number of the open file. Entries in older files can be read back from disk.
    open: Arc<AtomicU64>,
    /// The first failure. `LogFiles` does nothing after it: a disk that has failed once cannot be
    /// trusted later, and a record after an incomplete one could not be read.
    failure: Option<io::Error>,
    pub(super) times: DiskTimes,
}

impl LogFiles {
    /// Opens file `number` to append to it, and creates it if there is none.
    pub(super) fn open(directory: &Path, number: u64, durability: Durability) -> io::Result<Self> {
        let file = append_to(directory, number, durability)?;
        let open = Arc::new(AtomicU64::new(number));
        Ok(Self {
            directory: directory.to_owned(),
            file,
            writes_zeros: false,
            durability,
            open,
            failure: None,
            times: DiskTimes::default(),
        })
    }

    pub(super) fn open_number(&self) -> Arc<AtomicU64> {
        self.open.clone()
    }

    /// The first failure, if there was one.
    fn outcome(&self) -> io::Result<()> {
        match &self.failure {
            None => Ok(()),
            Some(error) => Err(io::Error::new(error.kind(), error.to_string())),
        }
    }

    /// Does a step, unless an earlier one has failed.
    fn attempt(&mut self, step: impl FnOnce(&mut Self) -> io::Result<()>) -> io::Result<()> {
        if self.failure.is_none() {
            let began = self.times.begin();
            self.failure = step(self).err();
            self.times.end(began);
        }
        self.outcome()
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.attempt(|files| files.file.append(bytes))
    }

    fn sync(&mut self) -> io::Result<()> {
        let began = Instant::now();
        let synced = self.attempt(|files| {
            if files.writes_zeros {
                files.file.write_zeros();
            }
            files.file.sync()
        });
        synced.inspect(|()| self.times.note_sync(began))
    }

    fn begin(&mut self, number: u64) -> io::Result<()> {
        self.attempt(|files| {
            if files.durability == Durability::Fsync {
                files.file.cut_zeros()?;
                files.file.sync()?;
            }
            files.file = append_to(&files.directory, number, files.durability)?;
            files.open.store(number, Ordering::Release);
            Ok(())
        })
    }

    fn remove(&mut self, numbers: &[u64]) -> io::Result<()> {
        self.attempt(|files| {
            for number in numbers {
                fs::remove_file(path_of(&files.directory, *number))?;
            }
            Ok(())
        })
    }

    /// Simulates a disk that is full from now on.
    #[cfg(test)]
    pub(super) fn fill(mut self) -> Self {
        self.file = OpenFile::new(system::unwritable_file().0);
        self
    }
}

/// Opens a file to append to it. If the file is new, the caller writes its head.
fn append_to(directory: &Path, number: u64, durability: Durability) -> io::Result<OpenFile> {
    let file = OpenOptions::new()
        .create(true)
        .write(true)
        .truncate(false)
        .open(path_of(directory, number))?;
    if durability == Durability::Fsync {
        // Makes the name of a new file durable.
        system::sync_directory(directory)?;
    }
    Ok(OpenFile::new(file))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_done_after_a_failure() {
        let directory = tempfile::tempdir().unwrap();
        let mut files = LogFiles::open(directory.path(), 1, Durability::Os).unwrap();
        let full = |result: io::Result<()>| {
            assert_eq!(result.unwrap_err().kind(), system::unwritable_file().1);
        };
        files.write(b"before").unwrap();
        let mut files = files.fill();
        full(files.write(b"torn"));
        // The disk has room again.
        files.file = append_to(directory.path(), 1, Durability::Os).unwrap();
        full(files.write(b"after"));
        full(files.sync());
        full(files.begin(2));
        full(files.remove(&[1]));
        assert_eq!(fs::read(path_of(directory.path(), 1)).unwrap(), b"before");
        assert!(!path_of(directory.path(), 2).exists());
    }
}
