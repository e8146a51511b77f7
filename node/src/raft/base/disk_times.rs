//! Measures how long the disk of the log takes.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use super::election_pace::ElectionPace;
use crate::metrics;
use crate::util::lock::Lock as _;

/// A disk is slow if all its syncs take this long, for [`SLOW_PERIOD`].
pub(in crate::raft) const SLOW_SYNC: Duration = Duration::from_millis(150);

/// The sum of consecutive slow syncs. Pauses between the syncs do not count.
const SLOW_PERIOD: Duration = Duration::from_secs(3);

/// After this time without a sync, nothing is known about the disk.
const MEMORY: Duration = Duration::from_secs(30);

/// Clones share the times. The lock is never held during I/O, so a hung disk blocks no reader.
#[derive(Clone, Debug, Default)]
pub(crate) struct DiskTimes(Arc<Mutex<Times>>);

#[derive(Debug, Default)]
struct Times {
    /// When the open operations began, the oldest first.
    open: Vec<Instant>,
    /// The number and the sum of the latest syncs that were all slow.
    slow_syncs: (u32, Duration),
    last_sync: Option<Instant>,
    elections: ElectionPace,
}

impl DiskTimes {
    /// Notes that a write or a sync begins. Pass the result to [`end`](Self::end).
    pub(in crate::raft) fn begin(&self) -> Instant {
        let now = Instant::now();
        self.0.locked().open.push(now);
        now
    }

    pub(in crate::raft) fn end(&self, began: Instant) {
        let open = &mut self.0.locked().open;
        if let Some(at) = open.iter().position(|other| *other == began) {
            open.remove(at);
        }
    }

    /// Notes that a sync has ended.
    pub(in crate::raft) fn note_sync(&self, began: Instant) {
        let (took, mut times) = (began.elapsed(), self.0.locked());
        metrics::SYNC_DURATION.record_all([took].into_iter());
        let (count, sum) = times.slow_syncs;
        times.slow_syncs =
            if took < SLOW_SYNC { (0, Duration::ZERO) } else { (count + 1, sum + took) };
        times.last_sync = Some(began + took);
    }

    /// Notes that a vote of `term` is stored.
    pub(in crate::raft) fn note_vote(&self, term: u64, began: Instant) {
        self.0.locked().elections.note_vote(term, began.elapsed(), Instant::now());
    }

    /// Notes that the last election has brought a leader that grants leases.
    pub(in crate::raft) fn note_elected(&self) {
        self.0.locked().elections = ElectionPace::default();
    }

    /// Resolves with true if the open operation lasts for `limit`, and with false once it has ended.
    pub(in crate::raft) async fn hangs_for(&self, limit: Duration) -> bool {
        let oldest = || self.0.locked().open.first().copied();
        let Some(began) = oldest() else { return false };
        while oldest() == Some(began) && began.elapsed() < limit {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        oldest() == Some(began)
    }

    /// Whether the last election may still be waiting for a disk.
    pub(in crate::raft) fn is_election_open(&self) -> bool {
        self.0.locked().elections.is_open(Instant::now())
    }

    /// The age of the oldest write or sync that has not ended.
    pub(in crate::raft) fn open_for(&self) -> Duration {
        self.0.locked().open.first().map_or(Duration::ZERO, Instant::elapsed)
    }

    /// One long sync does not count, because the process may have been paused.
    pub(in crate::raft) fn is_slow(&self) -> bool {
        let times = self.0.locked();
        let (count, sum) = times.slow_syncs;
        count > 1 && sum >= SLOW_PERIOD && times.last_sync.is_some_and(|at| at.elapsed() < MEMORY)
    }

    /// Whether the disk explains why this node stores entries or answers calls late.
    pub(in crate::raft) fn is_holding_up(&self) -> bool {
        self.is_slow() || self.open_for() >= Duration::from_secs(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn sync(disk: &DiskTimes, millis: u64) {
        let (began, time) = (disk.begin(), Duration::from_millis(millis));
        tokio::time::advance(time).await;
        assert_eq!(disk.open_for(), time);
        disk.end(began);
        disk.note_sync(began);
    }

    #[tokio::test(start_paused = true)]
    async fn disk_hangs_only_if_one_operation_outlasts_the_limit() {
        let disk = DiskTimes::default();
        let began = disk.begin();
        assert!(disk.hangs_for(MEMORY).await);
        let next = async {
            disk.end(began);
            disk.begin()
        };
        assert!(!tokio::join!(disk.hangs_for(2 * MEMORY), next).0);
    }

    #[tokio::test(start_paused = true)]
    async fn disk_is_slow_only_while_all_its_syncs_are() {
        let disk = DiskTimes::default();
        sync(&disk, 9000).await;
        assert!(!disk.is_holding_up());
        sync(&disk, 200).await;
        assert!(disk.is_slow());
        sync(&disk, 5).await;
        for _ in 0..15 {
            assert!(!disk.is_slow());
            sync(&disk, 200).await;
        }
        assert!(disk.is_slow());
        tokio::time::advance(MEMORY).await;
        assert!(!disk.is_slow());
    }
}
