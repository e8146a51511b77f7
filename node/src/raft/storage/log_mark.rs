//! Notes beside the log how far it reaches, so that a node notices a log that was cut short.
//!
//! The log alone cannot show that: a crash leaves a cut-off end, too.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::log::SyncWaiter;
use super::mark::Mark;
use crate::state::NodeId;
use crate::util::ticks::sleep_about;

/// Time between two marks. After a crash, a loss of the entries of this time goes unnoticed here.
const INTERVAL: Duration = Duration::from_secs(1);

/// Fails with `InvalidData` if the log of `node` once reached beyond `log_end`.
pub(in crate::raft) fn check_log_mark(
    directory: &Path,
    node: NodeId,
    log_end: u64,
) -> io::Result<()> {
    match Mark::of_log_end(directory, node).read() {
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

/// Moves the mark while the log grows, and a last time when the node stops. If the log `syncs`,
/// makes the first mark durable, and then lets the log write zeros ahead.
pub(in crate::raft) async fn keep_log_mark(
    directory: PathBuf,
    node: NodeId,
    log: SyncWaiter,
    syncs: bool,
    stop: CancellationToken,
) {
    let file = Mark::of_log_end(&directory, node);
    let mut marked = None;
    let mut wants_zeros = syncs;
    let mut is_running = true;
    while is_running {
        let pause = if wants_zeros { INTERVAL / 20 } else { INTERVAL };
        is_running = stop.run_until_cancelled(sleep_about(pause)).await.is_some();
        let Some(index) = log.last_committed().filter(|index| Some(*index) > marked) else {
            continue;
        };
        let mark = async {
            log.wait_synced().await?;
            file.write(index).await?;
            if is_running && wants_zeros {
                file.sync().await?;
                log.allow_zeros()?;
                wants_zeros = false;
            }
            Ok(())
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
            failed => debug!(?failed, "could not record the end of the log"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_an_intact_mark_of_the_same_node_refuses_a_shorter_log() {
        let directory = tempfile::tempdir().unwrap();
        let accepts = |node, log_end| check_log_mark(directory.path(), node, log_end).is_ok();
        assert!(accepts(7, 0));
        Mark::of_log_end(directory.path(), 7).write(100).await.unwrap();
        assert!(accepts(7, 100) && !accepts(7, 99) && accepts(8, 0));
        let path = directory.path().join("log-end");
        let line = std::fs::read_to_string(&path).unwrap();
        std::fs::write(path, line.replacen("100", "900", 1)).unwrap();
        assert!(accepts(7, 0));
    }
}
