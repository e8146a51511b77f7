//! A small file beside the log, with a number that the log has reached.
//!
//! A mark is a lower bound. A write is not synced, and a mark that is missing or unreadable says
//! nothing.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use crate::state::NodeId;
use crate::util::system;

#[derive(Clone, Debug)]
pub(crate) struct Mark {
    path: PathBuf,
    node: NodeId,
}

impl Mark {
    /// The index of a committed entry.
    pub(super) fn of_log_end(directory: &Path, node: NodeId) -> Self {
        Self { path: directory.join("log-end"), node }
    }

    /// The term of a saved vote.
    pub(super) fn of_vote(directory: &Path, node: NodeId) -> Self {
        Self { path: directory.join("vote-term"), node }
    }

    /// The mark of an earlier id in this directory does not count.
    pub(super) fn read(&self) -> Option<u64> {
        let text = fs::read_to_string(&self.path).ok()?;
        let number = text.split(' ').nth(1)?.parse().ok()?;
        (text == self.line(number)).then_some(number)
    }

    /// Overwrites the file in place. To replace or truncate it would make some file systems sync.
    pub(super) async fn write(&self, number: u64) -> io::Result<()> {
        let path = self.path.clone();
        let line = self.line(number);
        let write = move || {
            let mut file = File::options().write(true).create(true).truncate(false).open(path)?;
            file.write_all(line.as_bytes())
        };
        tokio::task::spawn_blocking(write).await?
    }

    /// After this, a power cut leaves this number or a later one.
    pub(super) async fn sync(&self) -> io::Result<()> {
        let path = self.path.clone();
        let sync = move || {
            system::sync_file(&path)?;
            system::sync_directory(&path.with_file_name("."))
        };
        tokio::task::spawn_blocking(sync).await?
    }

    /// Has the same length for all values, and ends with a checksum.
    fn line(&self, number: u64) -> String {
        let values = format!("{:020} {number:020}", self.node);
        format!("{values} {:08x}\n", crc32fast::hash(values.as_bytes()))
    }
}
