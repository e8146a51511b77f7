//! Decides when a node takes a snapshot, and which entries its log purges then.
//!
//! The larger the state, the more a snapshot costs. The longer the log, the more a restart costs.
//! So a node takes a snapshot after one of these:
//!
//! - `raft.snapshot_interval` entries, if they take as many bytes as the last snapshot
//! - ten times as many entries
//! - 64 MiB of entries, or twice the size of the last snapshot, if that is more
//!
//! Before each snapshot, a node lowers these limits by a random amount of up to a quarter.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::MissedTickBehavior;
use tracing::debug;

use super::state_machine::Consensus;
use crate::raft::storage::log::LogGauge;
use crate::random;

/// How often a node checks the length of its log.
const INTERVAL: Duration = Duration::from_millis(200);

/// A log of this size causes a snapshot, however few entries it has. If twice the size of the last
/// snapshot is more, that is the limit.
const MIN_LOG_BYTES: u64 = 64 << 20;

/// A node with a large state takes a snapshot after this many intervals at the latest, because
/// entries take memory.
const MAX_INTERVALS: u64 = 10;

/// The size of the newest snapshot in bytes. Clones share the value.
#[derive(Clone, Debug, Default)]
pub(crate) struct SnapshotSize(Arc<AtomicU64>);

impl SnapshotSize {
    pub(crate) fn set(&self, bytes: usize) {
        self.0.store(bytes as u64, Ordering::Relaxed);
    }

    fn get(&self) -> u64 {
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
        let has_many = reaches(entries, self.entries)
            && (reaches(bytes, snapshot_bytes) || reaches(entries, self.entries * MAX_INTERVALS));
        has_many || reaches(bytes, MIN_LOG_BYTES.max(2 * snapshot_bytes))
    }
}

/// Tells openraft when to take a snapshot and which entries to purge.
#[derive(Debug)]
pub(crate) struct Compaction {
    pub(crate) consensus: Consensus,
    pub(crate) log: LogGauge,
    pub(crate) snapshot_size: SnapshotSize,
    /// The number of log entries between two snapshots of a small state.
    pub(crate) interval: u64,
}

impl Compaction {
    pub(crate) async fn run(self) {
        let metrics = self.consensus.data_metrics();
        let mut ticks = tokio::time::interval(INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut threshold = SnapshotThreshold::draw(self.interval);
        let mut snapshot = None;
        // `length` covers the entries from the end of the snapshot to before the index `counted`.
        let (mut length, mut counted) = (LogLength::default(), 0);
        loop {
            ticks.tick().await;
            // Copied at once, because a borrowed metric blocks openraft's core.
            let now = metrics.borrow_watched().clone();
            if now.snapshot != snapshot {
                if let Some(before) = snapshot {
                    self.purge(before.index).await;
                }
                snapshot = now.snapshot;
                threshold = SnapshotThreshold::draw(self.interval);
                length = LogLength::default();
                counted = snapshot.map_or(0, |id| id.index + 1);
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

    /// Purges the entries that are in the snapshot before the newest one. The entries between the
    /// two stay: a follower that is being sent the older snapshot needs them next.
    async fn purge(&self, upto: u64) {
        let _ = self.consensus.trigger().purge_log(upto).await;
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
        assert!(is_due(100_000, MIB, 53 * MIB), "entries take memory");
    }

    #[test]
    fn nodes_draw_limits_of_three_quarters_to_all_of_the_interval() {
        let drawn: Vec<u64> = (0..100).map(|_| SnapshotThreshold::draw(10_000).parts).collect();
        assert!(drawn.iter().all(|parts| (769..=1024).contains(parts)));
        assert!(drawn.iter().any(|parts| parts != &drawn[0]));
    }
}
