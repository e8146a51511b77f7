//! Locks the directory of a log, lists its files, and prepares them before the log is opened.

use std::collections::VecDeque;
use std::fs::{File, TryLockError};
use std::io::Write;
use std::path::Path;
use std::{fs, io};

use bytes::Bytes;

use crate::raft::storage::log::files::{MAGIC, path_of};
use crate::raft::storage::log::record;
use crate::raft::storage::log::record::{LogState, ReadResult, Record, damaged};
use crate::raft::storage::private_directory;
use crate::util::system;

const LOCK_FILE: &str = "lock";

#[derive(Debug)]
pub(crate) struct DirectoryLock(File);

impl Drop for DirectoryLock {
    fn drop(&mut self) {
        // To close the file is not enough: a child process that another thread is starting has it
        // open too, for a moment. If this fails, the lock ends after that moment.
        let _ = self.0.unlock();
    }
}

/// Keeps other processes out of the log in `directory`, until the result is dropped.
/// Creates the directory if there is none. If another process has the lock, the error is of kind
/// `WouldBlock`.
pub(crate) fn lock(directory: &Path) -> io::Result<DirectoryLock> {
    private_directory::create(directory)?;
    let lock = File::create(directory.join(LOCK_FILE))?;
    lock.try_lock().map_err(|error| match error {
        TryLockError::WouldBlock => io::ErrorKind::WouldBlock.into(),
        TryLockError::Error(error) => error,
    })?;
    Ok(DirectoryLock(lock))
}

pub(crate) fn is_lock(file: &Path) -> bool {
    file.file_name().is_some_and(|name| name == LOCK_FILE)
}

/// The numbers of a log's files, sorted.
pub(super) fn file_numbers(directory: &Path) -> io::Result<VecDeque<u64>> {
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
pub(super) fn remove_headless_file(
    directory: &Path,
    numbers: &mut VecDeque<u64>,
) -> io::Result<()> {
    let Some(last) = numbers.back() else { return Ok(()) };
    if is_headless(directory, *last)? {
        fs::remove_file(path_of(directory, *last))?;
        numbers.pop_back();
    }
    Ok(())
}

/// Whether a file ends before its head does.
pub(super) fn is_headless(directory: &Path, number: u64) -> io::Result<bool> {
    let bytes = Bytes::from(fs::read(path_of(directory, number))?);
    Ok(match bytes.get(MAGIC.len()..) {
        None => MAGIC.starts_with(&bytes) || bytes.iter().all(|byte| *byte == 0),
        Some(_) if !bytes.starts_with(MAGIC) => bytes.iter().all(|byte| *byte == 0),
        Some(_) => matches!(record::read(&bytes.slice(MAGIC.len()..)), Ok(ReadResult::CutOff)),
    })
}

/// Creates the first file of a log, and makes it durable, whatever the settings say. A node stores
/// that it belongs to a cluster only after this file exists. So it can notice later that it has
/// lost its log.
pub(super) fn create_first_file(directory: &Path) -> io::Result<()> {
    let mut bytes = Vec::new();
    put_head(&LogState::default(), &mut bytes);
    let mut file = File::create(path_of(directory, 0))?;
    file.write_all(&bytes)?;
    file.sync_all()?;
    system::sync_directory(directory)
}

pub(super) fn put_head(state: &LogState, out: &mut Vec<u8>) {
    out.extend_from_slice(MAGIC);
    record::put(&Record::State(state.clone()), out);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_ends_although_a_child_process_has_inherited_its_file() {
        let directory = tempfile::tempdir().unwrap();
        let held = lock(directory.path()).unwrap();
        let _inherited = held.0.try_clone().unwrap();
        assert_eq!(lock(directory.path()).unwrap_err().kind(), io::ErrorKind::WouldBlock);
        drop(held);
        lock(directory.path()).unwrap();
    }
}
