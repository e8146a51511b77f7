//! The newest file of a log, which can have zeros ahead of its records.
//!
//! The sync of a file that has grown also commits the file system's journal. On ext4, that takes a
//! second flush and four times the bytes. `fallocate` does not avoid it; written zeros do.

use std::fs::File;
use std::io::{self, Seek as _, SeekFrom, Write as _};

use tracing::debug;

use crate::util::system;

/// Small, because a commit waits for these zeros.
const ZERO_BYTES: usize = 256 << 10;

/// Zeros double the bytes that are written. From this size of a sync on, the journal costs less.
const LARGE_SYNC_BYTES: usize = 32 << 10;

pub(super) struct OpenFile {
    file: File,
    /// Where the records end. Unknown before the first write, because a replay may cut the file.
    records_end: Option<u64>,
    zeros_end: u64,
    unsynced_bytes: usize,
}

impl OpenFile {
    pub(super) fn new(file: File) -> Self {
        Self { file, records_end: None, zeros_end: 0, unsynced_bytes: 0 }
    }

    pub(super) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let start = match self.records_end {
            Some(end) => end,
            None => self.file.seek(SeekFrom::End(0))?,
        };
        self.file.write_all(bytes)?;
        self.records_end = Some(start + bytes.len() as u64);
        self.unsynced_bytes = self.unsynced_bytes.saturating_add(bytes.len());
        Ok(())
    }

    /// Writes further zeros if a small write has used up the last ones.
    pub(super) fn write_zeros(&mut self) {
        if let Some(end) = self.records_end.filter(|end| *end >= self.zeros_end)
            && (1..LARGE_SYNC_BYTES).contains(&self.unsynced_bytes)
        {
            self.zeros_end = end + ZERO_BYTES as u64;
            // A disk without room for the zeros may still have room for records.
            if let Err(error) = system::write_all_at(&self.file, &vec![0; ZERO_BYTES], end) {
                debug!(%error, "could not prepare space for the log");
            }
        }
    }

    pub(super) fn sync(&mut self) -> io::Result<()> {
        self.unsynced_bytes = 0;
        self.file.sync_data()
    }

    /// A replay accepts zeros only in the last file, and releases report them as a torn write.
    pub(super) fn cut_zeros(&mut self) -> io::Result<()> {
        let zeros_end = std::mem::take(&mut self.zeros_end);
        self.records_end.filter(|end| *end < zeros_end).map_or(Ok(()), |end| self.file.set_len(end))
    }
}
