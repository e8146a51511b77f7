//! Waits until a log on disk has stored its writes, without keeping the log open.

use std::sync::{Arc, Mutex, Weak};
use std::{fmt, io};

use tokio::sync::oneshot;

use super::WriteWaiter;
use super::open_log::OpenLog;
use crate::util::lock::Lock as _;

/// Waits until a log has stored all that was written to it.
#[derive(Clone)]
pub(crate) struct SyncWaiter(Weak<Mutex<OpenLog>>);

impl fmt::Debug for SyncWaiter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SyncWaiter").finish_non_exhaustive()
    }
}

impl SyncWaiter {
    pub(super) fn of(log: &Arc<Mutex<OpenLog>>) -> Self {
        Self(Arc::downgrade(log))
    }

    /// The index of the last committed entry that was written. The log never again ends before it.
    pub(crate) fn last_committed(&self) -> Option<u64> {
        let log = self.0.upgrade()?;
        let log = log.locked();
        Some(log.state.committed?.index.min(log.state.last?.index))
    }

    /// Lets the log write zeros ahead. Its mark must be durable, because a torn write then leaves a
    /// hole, which only the mark tells from damage.
    pub(crate) fn allow_zeros(&self) -> io::Result<()> {
        let Some(log) = self.0.upgrade() else { return Ok(()) };
        log.locked().writer.allow_zeros()
    }

    /// Puts later entries into a new file, so that they do not keep the earlier ones on disk.
    pub(crate) fn close_file(&self) -> io::Result<()> {
        let Some(log) = self.0.upgrade() else { return Ok(()) };
        log.locked().close_file()
    }

    /// Starts the sync of the entries whose sync is delayed, if there are any.
    pub(crate) fn end_delay(&self) {
        let Some(log) = self.0.upgrade() else { return };
        log.locked().end_delay();
    }

    /// Resolves once all earlier writes are stored. Returns an error if a write failed, or if the
    /// log is closed.
    pub(crate) async fn wait_synced(&self) -> io::Result<()> {
        let (sender, written) = oneshot::channel();
        {
            let log = self.0.upgrade().ok_or_else(|| io::Error::other("the log is closed"))?;
            let mut log = log.locked();
            log.notify_when_synced(WriteWaiter::Caller(sender))?;
        }
        written.await.map_err(|_| io::Error::other("the log's thread ended"))?
    }
}
