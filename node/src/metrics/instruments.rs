//! Counters and a histogram that are cheap enough for the places where they count.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::util::lock::Lock as _;

#[repr(align(64))]
struct Cell(AtomicU64);

const CELLS: usize = 8;

thread_local! {
    static CELL: usize = {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        NEXT.fetch_add(1, Ordering::Relaxed) as usize % CELLS
    };
}

/// A counter for the hot path. Threads are spread over several cache lines, so that they rarely
/// contend. A scrape adds the values up.
pub struct Counter {
    cells: [Cell; CELLS],
}

impl Counter {
    pub(crate) const fn new() -> Self {
        Self { cells: [const { Cell(AtomicU64::new(0)) }; CELLS] }
    }

    pub(crate) fn add(&self, count: u64) {
        CELL.with(|cell| self.cells[*cell].0.fetch_add(count, Ordering::Relaxed));
    }

    pub fn total(&self) -> u64 {
        self.cells.iter().map(|cell| cell.0.load(Ordering::Relaxed)).sum()
    }
}

impl Default for Counter {
    fn default() -> Self {
        Self::new()
    }
}

/// Counts by text, behind a lock. It is for events that cost much more than the lock, such as the
/// end of a connection.
pub(super) struct Tally {
    /// These texts start at 0, because `rate()` misses the first count of a new series.
    known: &'static [&'static str],
    counts: Mutex<BTreeMap<&'static str, u64>>,
}

impl Tally {
    pub(super) const fn new(known: &'static [&'static str]) -> Self {
        Self { known, counts: Mutex::new(BTreeMap::new()) }
    }

    pub(super) fn count(&self, text: &'static str) {
        *self.counts.locked().entry(text).or_default() += 1;
    }

    pub(super) fn totals(&self) -> Vec<(&'static str, u64)> {
        let mut totals: BTreeMap<_, _> = self.known.iter().map(|text| (*text, 0)).collect();
        totals.extend(self.counts.locked().iter());
        totals.into_iter().collect()
    }
}

/// A histogram of durations for the hot path.
pub(crate) struct Delays {
    buckets: [Counter; Self::BOUNDS_SECONDS.len() + 1],
    sum_micros: Counter,
}

impl Delays {
    /// The upper bounds of the buckets. The last bucket has none.
    pub(crate) const BOUNDS_SECONDS: [f64; 12] =
        [0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 1.0, 10.0];
    const BOUNDS: [Duration; Self::BOUNDS_SECONDS.len()] = [
        Duration::from_micros(100),
        Duration::from_micros(250),
        Duration::from_micros(500),
        Duration::from_millis(1),
        Duration::from_micros(2_500),
        Duration::from_millis(5),
        Duration::from_millis(10),
        Duration::from_millis(25),
        Duration::from_millis(50),
        Duration::from_millis(100),
        Duration::from_secs(1),
        Duration::from_secs(10),
    ];

    pub(crate) const fn new() -> Self {
        Self {
            buckets: [const { Counter::new() }; Self::BOUNDS_SECONDS.len() + 1],
            sum_micros: Counter::new(),
        }
    }

    /// Records all delays of one write, with one addition for each bucket.
    pub(crate) fn record_all(&self, delays: impl Iterator<Item = Duration>) {
        let mut counts = [0; Self::BOUNDS_SECONDS.len() + 1];
        let mut sum_micros = 0;
        for delay in delays {
            counts[Self::BOUNDS.partition_point(|bound| *bound < delay)] += 1;
            sum_micros += delay.as_micros() as u64;
        }
        for (bucket, count) in self.buckets.iter().zip(counts) {
            if count > 0 {
                bucket.add(count);
            }
        }
        self.sum_micros.add(sum_micros);
    }

    /// The number of delays in each bucket, without those of lower buckets.
    pub(crate) fn totals(&self) -> [u64; Self::BOUNDS_SECONDS.len() + 1] {
        std::array::from_fn(|bucket| self.buckets[bucket].total())
    }

    pub(crate) fn sum_seconds(&self) -> f64 {
        self.sum_micros.total() as f64 / 1e6
    }
}

impl Default for Delays {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_texts_of_a_tally_start_at_zero() {
        let tally = Tally::new(&["a", "b"]);
        tally.count("b");
        tally.count("c");
        assert_eq!(tally.totals(), [("a", 0), ("b", 1), ("c", 1)]);
    }

    #[test]
    fn delays_fall_into_the_bucket_whose_bound_they_do_not_exceed() {
        let delays = Delays::new();
        let micros = [0, 100, 101, 1_000, 60_000_000];
        delays.record_all(micros.into_iter().map(Duration::from_micros));
        assert_eq!(delays.totals(), [2, 1, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 1]);
        assert!((delays.sum_seconds() - 60.001201).abs() < 1e-9);
        for (seconds, bound) in Delays::BOUNDS_SECONDS.iter().zip(Delays::BOUNDS) {
            assert!((seconds - bound.as_secs_f64()).abs() < 1e-9);
        }
    }
}
