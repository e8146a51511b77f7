//! Watches the free space of the disk that holds `data_dir`, for the metrics, the status and the log.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::Duration;

use tokio::sync::oneshot;
use tracing::{debug, info, warn};

use crate::util::errors::FULL_DISK_REMEDY;
use crate::util::lock::Lock as _;
use crate::util::system::{self, DiskSpace};
use crate::util::ticks::sleep_about;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// A disk is low if less than a fifth of it is free, and less than this.
const ENOUGH_BYTES: u64 = 5_000_000_000;

#[derive(Clone, Copy, Debug)]
pub(super) struct DiskReading {
    pub(super) space: DiskSpace,
    pub(super) is_low: bool,
}

impl DiskReading {
    fn new(space: DiskSpace, was_low: bool) -> Self {
        let limit = ENOUGH_BYTES.min(space.size_bytes / 5);
        // The raft log grows and shrinks. Without a margin, the warning would come and go with it.
        let margin = if was_low { limit / 10 } else { 0 };
        Self { space, is_low: space.free_bytes < limit + margin }
    }
}

/// Keeps the last reading, so that no request waits for the disk. Clones share it.
#[derive(Clone)]
pub(super) struct DiskWatch {
    directory: PathBuf,
    last: Arc<Mutex<Option<DiskReading>>>,
}

impl DiskWatch {
    pub(super) fn new(data_dir: &Path) -> Self {
        // An operator who reads the status does not know the working directory of the node.
        let directory = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned());
        Self { directory, last: Arc::default() }
    }

    /// `None` if the node keeps its data in memory, or if the system does not tell the space.
    pub(super) fn reading(&self) -> Option<DiskReading> {
        *self.last.locked()
    }

    pub(super) fn warning(&self, node: &str) -> Option<String> {
        let DiskSpace { free_bytes, size_bytes } = self.reading().filter(|it| it.is_low)?.space;
        let [free, size] = [free_bytes, size_bytes].map(rounded_size);
        Some(format!(
            "the disk of {node} is filling up: {free} of {size} are free for {}. A node with a \
             full disk exits, so {FULL_DISK_REMEDY}",
            self.directory.display()
        ))
    }

    /// Reads on a thread of its own, because a hung disk blocks the call. A runtime that ends would
    /// wait for a thread of its pool.
    pub(super) async fn run(self) {
        let (requests, received) = mpsc::channel::<oneshot::Sender<_>>();
        let directory = self.directory.clone();
        let respond = move || {
            for response in received {
                // The node may have stopped meanwhile.
                let _ = response.send(system::disk_space(&directory));
            }
        };
        if let Err(error) = thread::Builder::new().name("disk-space".to_owned()).spawn(respond) {
            return warn!(%error, "cannot watch the free space of the disk");
        }
        loop {
            let (request, response) = oneshot::channel();
            // If the thread has ended, `response` fails.
            let _ = requests.send(request);
            let Ok(space) = response.await else { return };
            let space = space.inspect_err(|error| debug!(%error, "cannot read the free space"));
            // Some file systems report 0 for all figures.
            self.update(space.ok().filter(|space| space.size_bytes > 0));
            sleep_about(CHECK_INTERVAL).await;
        }
    }

    fn update(&self, space: Option<DiskSpace>) {
        let was_low = self.reading().is_some_and(|it| it.is_low);
        let reading = space.map(|space| DiskReading::new(space, was_low));
        *self.last.locked() = reading;
        let Some(DiskReading { space, is_low }) = reading else { return };
        let directory = self.directory.display();
        let free_bytes = space.free_bytes;
        if is_low && !was_low {
            warn!(%directory, free_bytes, "the disk is filling up; {FULL_DISK_REMEDY}");
        } else if was_low && !is_low {
            info!(%directory, free_bytes, "the disk has enough free space again");
        }
    }
}

fn rounded_size(bytes: u64) -> String {
    match bytes {
        ..1_000_000_000 => format!("{} MB", bytes / 1_000_000),
        _ => format!("{:.1} GB", bytes as f64 / 1e9),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_is_low_if_both_its_free_share_and_its_free_bytes_are_small() {
        for (free_mb, size_mb, was_low, is_low) in [
            (21, 100, false, false),
            (19, 100, false, true),
            (21, 100, true, true),
            (23, 100, true, false),
            (4_000, 10_000, false, false),
            (4_000, 40_000, false, true),
            (6_000, 1_000_000, false, false),
            (4_000, 1_000_000, false, true),
        ] {
            let [free_bytes, size_bytes] = [free_mb, size_mb].map(|mb| mb * 1_000_000);
            let reading = DiskReading::new(DiskSpace { free_bytes, size_bytes }, was_low);
            assert_eq!(reading.is_low, is_low, "{free_mb} of {size_mb} MB, was low: {was_low}");
        }
    }
}
