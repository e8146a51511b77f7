//! Notes beside the log how far it reaches, so that a node notices a log that was cut short.
//!
//! The log alone cannot show that: a crash leaves a cut-off end, too. The mark is a lower bound.
//! It is not synced, and a mark that is missing or unreadable says nothing.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::log::SyncWaiter;
use crate::state::NodeId;

const FILE: &str = "log-end";

/// Time between two marks. After a crash, a loss of the entries of this time goes unnoticed here.
const INTERVAL: Duration = Duration::from_secs(1);

/// Fails with `InvalidData` if the log of `node` once reached beyond `log_end`.
pub(in crate::raft) fn check_log_mark(
    directory: &Path,
    node: NodeId,
    log_end: u64,
) -> io::Result<()> {
    match read(directory, node) {
        Some(mark) if mark > log_end => {
            let error = format!(
                "the log has lost entries: it ends at {log_end}, but reached {mark}. If no other \
                 node has the data, `flotilla recover` keeps what is left"
            );
            Err(io::Error::new(io::ErrorKind::InvalidData, error))
        }
        Some(_) | None => Ok(()),
    }
}

/// Moves the mark while the log grows, and a last time when the node stops.
pub(in crate::raft) async fn keep_log_mark(
    directory: PathBuf,
    node: NodeId,
    log: SyncWaiter,
    stop: CancellationToken,
) {
    let mut marked = None;
    let mut is_running = true;
    while is_running {
        is_running = stop.run_until_cancelled(tokio::time::sleep(INTERVAL)).await.is_some();
        let Some(index) = log.last_committed().filter(|index| Some(*index) > marked) else {
            continue;
        };
        let directory = directory.clone();
        let mark = async {
            log.wait_synced().await?;
            tokio::task::spawn_blocking(move || write(&directory, node, index)).await?
        };
        let given_up = async {
            stop.cancelled().await;
            tokio::time::sleep(INTERVAL).await;
        };
        let written: io::Result<()> = tokio::select! {
            written = mark => written,
            () = given_up => return,
        };
        match written {
            Ok(()) => marked = Some(index),
            // A disk that fails ends consensus, which reports the error.
            failed => debug!(?failed, "could not note the end of the log"),
        }
    }
}

/// The mark of `node`. That of an earlier id in this directory does not count.
pub(super) fn read(directory: &Path, node: NodeId) -> Option<u64> {
    let text = fs::read_to_string(directory.join(FILE)).ok()?;
    let index = text.split(' ').nth(1)?.parse().ok()?;
    (text == line(node, index)).then_some(index)
}

/// Overwrites the file in place. To replace or truncate it would make some file systems sync.
fn write(directory: &Path, node: NodeId, index: u64) -> io::Result<()> {
    let mut options = File::options();
    let mut file = options.write(true).create(true).truncate(false).open(directory.join(FILE))?;
    file.write_all(line(node, index).as_bytes())
}

/// Has the same length for all values, and ends with a checksum.
fn line(node: NodeId, index: u64) -> String {
    let values = format!("{node:020} {index:020}");
    format!("{values} {:08x}\n", crc32fast::hash(values.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_intact_mark_of_the_same_node_refuses_a_shorter_log() {
        let directory = tempfile::tempdir().unwrap();
        let accepts = |node, log_end| check_log_mark(directory.path(), node, log_end).is_ok();
        assert!(accepts(7, 0));
        write(directory.path(), 7, 100).unwrap();
        assert!(accepts(7, 100) && !accepts(7, 99) && accepts(8, 0));
        fs::write(directory.path().join(FILE), line(7, 100).replacen("100", "900", 1)).unwrap();
        assert!(accepts(7, 0));
    }
}
