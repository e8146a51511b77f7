//! Decides when a node takes a snapshot, and which entries its log purges then.
//!
//! The larger the state, the more a snapshot costs. The longer the log, the more a restart costs.
//! So a node takes a snapshot after one of these:
//!
//! - `raft.snapshot_interval` entries, if they take as many bytes as the last snapshot
//! - ten times as many entries; with a snapshot of 10 to 100 MiB, as many times as it has MiB
//! - 64 MiB of entries, or twice the size of the last snapshot, if that is more
//!
//! Before each snapshot, a node lowers these limits by a random amount of up to a quarter.
//!
//! The log keeps the entries after the snapshot before the newest one. For a follower on a slow
//! link, it keeps those of two more snapshots.
//!
//! Delivered messages must also leave the disk soon, however few there are. [`aged_step`] decides
//! that from the age of the newest snapshot's file, so a restart does not reset the time. A message
//! takes up to three such rounds: one until its log file is closed, one until a snapshot covers the
//! whole file, and one until the next purge.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftDataMetrics;
use tokio::time::Instant;
use tracing::{debug, warn};

use super::state_machine::Consensus;
use crate::raft::base::types::{LogId, TypeConfig};
use crate::raft::network::client_pool::ClientPool;
use crate::raft::storage::log::{LogGauge, SyncWaiter};
use crate::raft::storage::snapshot_files::Snapshots;
use crate::util::limits::WarningLimit;
use crate::util::random;
use crate::util::ticks::every;

/// How often a node checks the length of its log.
const INTERVAL: Duration = Duration::from_millis(200);

/// The age at which a small snapshot is replaced. The log keeps each entry for at least this long,
/// unless it grows too much, so a node that is away for a minute catches up without a snapshot.
/// `SECURITY.md` states the bounds that follow from these three values.
const MIN_AGE: Duration = Duration::from_secs(70);

/// A large snapshot costs more to write, so it is replaced less often.
const AGE_PER_MIB: Duration = Duration::from_secs(10);
const MAX_AGE: Duration = Duration::from_secs(12 * 60 * 60);

/// How often a node checks the age of its snapshot.
const AGE_INTERVAL: Duration = Duration::from_secs(2);

static WARNINGS: WarningLimit = WarningLimit::new();

/// A log of this size causes a snapshot, however few entries it has. If twice the size of the last
/// snapshot is more, that is the limit.
const MIN_LOG_BYTES: u64 = 64 << 20;

/// A node with a large state takes a snapshot after one interval for each MiB of the last snapshot
/// at the latest, because entries take memory. These are the bounds of that number.
const MIN_INTERVALS: u64 = 10;
const MAX_INTERVALS: u64 = 100;

/// How many snapshots back the log reaches at most, without the newest one.
const MAX_KEPT_SNAPSHOTS: usize = 3;

/// Where the snapshots before the newest one end, the oldest first.
#[derive(Debug, Default)]
struct EarlierSnapshots(VecDeque<u64>);

impl EarlierSnapshots {
    fn push(&mut self, index: u64) {
        if self.0.len() == MAX_KEPT_SNAPSHOTS {
            self.0.pop_front();
        }
        self.0.push_back(index);
    }

    /// No follower keeps the entries up to this index in the log.
    fn limit(&self) -> Option<u64> {
        self.0.front().copied().filter(|_| self.0.len() == MAX_KEPT_SNAPSHOTS)
    }

    /// Up to which index the log is purged. The receiver of a snapshot needs the entries after it
    /// next. Without them it would need another snapshot, and might never catch up.
    fn purge_upto(&self, sends_snapshot: bool) -> Option<u64> {
        if sends_snapshot { self.limit() } else { self.0.back().copied() }
    }
}

/// The size of the newest snapshot in bytes. Clones share the value.
#[derive(Clone, Debug, Default)]
pub(crate) struct SnapshotSize(Arc<AtomicU64>);

impl SnapshotSize {
    pub(crate) fn set(&self, bytes: usize) {
        self.0.store(bytes as u64, Ordering::Relaxed);
    }

    pub(in crate::raft) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The length of the log after the last snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct LogLength {
    entries: u64,
    bytes: u64,
}

/// How long the log may become before the next snapshot.
#[derive(Clone, Copy, Debug)]
struct SnapshotThreshold {
    entries: u64,
    /// Scales the limits by `parts / 1024`, from 0.75 to 1. Each node draws a new random value for
    /// each snapshot, so that nodes with the same log take their snapshots at different times.
    parts: u64,
}

impl SnapshotThreshold {
    fn draw(entries: u64) -> Self {
        Self { entries, parts: 1024 - random::number() % 256 }
    }

    /// Whether a snapshot is due. `snapshot_bytes`: the size of the last snapshot.
    fn is_reached(self, log: LogLength, snapshot_bytes: u64) -> bool {
        let LogLength { entries, bytes } = log;
        let reaches = |count: u64, limit: u64| {
            u128::from(count) * 1024 >= u128::from(limit) * u128::from(self.parts)
        };
        let intervals = (snapshot_bytes >> 20).clamp(MIN_INTERVALS, MAX_INTERVALS);
        let has_many = reaches(entries, self.entries)
            && (reaches(bytes, snapshot_bytes)
                || reaches(entries, self.entries.saturating_mul(intervals)));
        has_many || reaches(bytes, MIN_LOG_BYTES.max(2 * snapshot_bytes))
    }

    /// The age at which a snapshot of this size is replaced.
    fn max_age(self, snapshot_bytes: u64) -> Duration {
        let mebibytes = snapshot_bytes as f64 / f64::from(1 << 20);
        AGE_PER_MIB.mul_f64(mebibytes * self.parts as f64 / 1024.0).clamp(MIN_AGE, MAX_AGE)
    }
}

/// What a node does to remove old entries and snapshots from its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AgedStep {
    /// Close the open log file, and take a snapshot. The usual purge follows.
    Snapshot,
    /// The node is idle. Keep only two copies of the snapshot that ends at this index. This writes
    /// nothing if it was done before.
    KeepOnly(u64),
}

/// `age` is that of the newest snapshot. `snapshot` and `applied` are the indexes of the last entry
/// in that snapshot and in the state.
fn aged_step(
    age: Duration,
    max_age: Duration,
    snapshot: Option<u64>,
    applied: Option<u64>,
) -> Option<AgedStep> {
    if age < max_age {
        None
    } else if applied > snapshot {
        Some(AgedStep::Snapshot)
    } else {
        snapshot.filter(|_| applied == snapshot).map(AgedStep::KeepOnly)
    }
}

/// Tells openraft when to take a snapshot and which entries to purge.
#[derive(Debug)]
pub(crate) struct Compaction {
    pub(crate) consensus: Consensus,
    pub(crate) log: LogGauge,
    /// `None` if the log is in memory.
    pub(crate) sync_waiter: Option<SyncWaiter>,
    pub(crate) snapshots: Snapshots,
    pub(crate) snapshot_size: SnapshotSize,
    /// The number of log entries between two snapshots of a small state.
    pub(crate) interval: u64,
    pub(crate) client_pool: Arc<ClientPool>,
}

impl Compaction {
    pub(crate) async fn run(self) {
        let metrics = self.consensus.data_metrics();
        let mut ticks = every(INTERVAL);
        let mut threshold = SnapshotThreshold::draw(self.interval);
        let (mut snapshot, mut earlier) = (None::<LogId>, EarlierSnapshots::default());
        // `length` covers the entries from the end of the snapshot to before the index `counted`.
        let (mut length, mut counted) = (LogLength::default(), 0);
        let mut age_checked = Instant::now();
        loop {
            ticks.tick().await;
            // Copied at once, because a borrowed metric blocks openraft's core.
            let now = metrics.borrow_watched().clone();
            if now.snapshot != snapshot {
                if let Some(before) = snapshot {
                    earlier.push(before.index);
                    self.purge(&earlier).await;
                }
                snapshot = now.snapshot;
                threshold = SnapshotThreshold::draw(self.interval);
                length = LogLength::default();
                counted = snapshot.map_or(0, |id| id.index + 1);
            }
            if age_checked.elapsed() >= AGE_INTERVAL {
                age_checked = Instant::now();
                let max_age = threshold.max_age(self.snapshot_size.get());
                if let Err(error) = self.remove_aged(&now, max_age).await
                    && WARNINGS.admit("age")
                {
                    warn!(%error, "cannot remove old snapshots; check the disk");
                }
            }
            let end = now.last_applied.map_or(0, |id| id.index + 1);
            if end <= counted {
                continue;
            }
            length.entries += end - counted;
            length.bytes += self.log.bytes(counted, end);
            counted = end;
            if threshold.is_reached(length, self.snapshot_size.get()) {
                debug!(?length, "a snapshot is due");
                // openraft does nothing if it is taking a snapshot already. An error says that
                // consensus has ended.
                let _ = self.consensus.trigger().snapshot().await;
            }
        }
    }

    async fn remove_aged(
        &self,
        now: &RaftDataMetrics<TypeConfig>,
        max_age: Duration,
    ) -> io::Result<()> {
        // The receiver of a snapshot needs the entries after it, however slow its link is.
        if !self.client_pool.transfers.snapshots().is_empty() {
            return Ok(());
        }
        let [snapshot, applied] = [now.snapshot, now.last_applied].map(|id| Some(id?.index));
        match aged_step(self.snapshots.age().await?, max_age, snapshot, applied) {
            None => {}
            Some(AgedStep::Snapshot) => {
                self.sync_waiter.iter().try_for_each(SyncWaiter::close_file)?;
                let _ = self.consensus.trigger().snapshot().await;
            }
            Some(AgedStep::KeepOnly(index)) => {
                let kept = self.snapshots.keep_twice(index).await;
                if kept.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::InvalidData) {
                    // This call makes the state machine replace the damaged file from memory.
                    let _ = self.consensus.get_snapshot().await;
                }
                kept?;
                if now.purged < now.snapshot {
                    let _ = self.consensus.trigger().purge_log(index).await;
                }
            }
        }
        Ok(())
    }

    async fn purge(&self, earlier: &EarlierSnapshots) {
        let transfers = &self.client_pool.transfers;
        if let Some(upto) = earlier.purge_upto(!transfers.snapshots().is_empty()) {
            let _ = self.consensus.trigger().purge_log(upto).await;
        }
        transfers.set_oldest_kept(earlier.limit().unwrap_or(0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn is_due(entries: u64, bytes: u64, snapshot_bytes: u64) -> bool {
        let threshold = SnapshotThreshold { entries: 10_000, parts: 1024 };
        threshold.is_reached(LogLength { entries, bytes }, snapshot_bytes)
    }

    #[test]
    fn small_state_is_written_each_interval() {
        assert!(!is_due(9_999, 10 * MIB, MIB));
        assert!(is_due(10_000, 10 * MIB, MIB));
    }

    #[test]
    fn large_entries_make_a_snapshot_due_by_their_bytes() {
        assert!(!is_due(70, 63 * MIB, MIB));
        assert!(is_due(75, 64 * MIB, MIB));
    }

    #[test]
    fn large_state_is_written_less_often() {
        // One million sockets, and entries of one kilobyte.
        assert!(!is_due(10_000, 10 * MIB, 53 * MIB));
        assert!(is_due(53_000, 53 * MIB, 53 * MIB));
        assert!(!is_due(150, 105 * MIB, 53 * MIB));
        assert!(is_due(150, 106 * MIB, 53 * MIB));
        for (entries, snapshot) in [(100_000, 2 * MIB), (530_000, 53 * MIB), (1_000_000, 400 * MIB)]
        {
            assert!(!is_due(entries - 1, MIB, snapshot));
            assert!(is_due(entries, MIB, snapshot), "entries take memory");
        }
    }

    #[test]
    fn three_rounds_of_a_small_state_take_under_five_minutes_and_each_over_one() {
        for (parts, bytes) in [(769, 0), (1024, 0), (769, 7 * MIB), (1024, 7 * MIB)] {
            let round = SnapshotThreshold { entries: 10_000, parts }.max_age(bytes);
            assert!(round > Duration::from_secs(60));
            assert!(3 * (round + AGE_INTERVAL) < Duration::from_secs(5 * 60));
        }
    }

    #[test]
    fn rounds_grow_with_the_size_of_the_snapshot() {
        let max_age = |bytes| SnapshotThreshold { entries: 10_000, parts: 1024 }.max_age(bytes);
        assert_eq!(max_age(60 * MIB), Duration::from_secs(600));
        assert_eq!(max_age(100_000 * MIB), MAX_AGE);
    }

    #[test]
    fn only_an_old_snapshot_with_entries_after_it_is_replaced() {
        let step = |age, snapshot, applied| aged_step(age, MIN_AGE, snapshot, applied);
        let young = MIN_AGE - Duration::from_millis(1);
        assert_eq!([step(young, Some(5), Some(9)), step(young, Some(9), Some(9))], [None; 2]);
        assert_eq!(step(MIN_AGE, Some(5), Some(9)), Some(AgedStep::Snapshot));
        assert_eq!(step(MIN_AGE, None, Some(9)), Some(AgedStep::Snapshot));
        assert_eq!(step(MAX_AGE, Some(9), Some(9)), Some(AgedStep::KeepOnly(9)));
        assert_eq!([step(MAX_AGE, None, None), step(MAX_AGE, Some(9), Some(5))], [None; 2]);
    }

    #[test]
    fn snapshot_on_its_way_holds_the_purge_back_by_two_snapshots() {
        let mut earlier = EarlierSnapshots::default();
        let purged = [10, 20, 30, 40].map(|index| {
            earlier.push(index);
            assert_eq!(earlier.purge_upto(false), Some(index));
            earlier.purge_upto(true)
        });
        assert_eq!(purged, [None, None, Some(10), Some(20)]);
    }

    #[test]
    fn nodes_draw_limits_of_three_quarters_to_all_of_the_interval() {
        let drawn: Vec<u64> = (0..100).map(|_| SnapshotThreshold::draw(10_000).parts).collect();
        assert!(drawn.iter().all(|parts| (769..=1024).contains(parts)));
        assert!(drawn.iter().any(|parts| parts != &drawn[0]));
    }
}
