//! The counts of the events with one name, or with one value of the label `event`.

use std::time::Duration;

use super::failed_clients::Failures;
use super::visitor::PublicAddress;

/// The upper bounds of the histogram's buckets. The last one is exported as `+Inf`.
pub(super) const BOUNDS_MS: [u64; 16] =
    [1, 5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10_000, 30_000, 60_000, 120_000, 300_000];

#[derive(Clone, Default)]
pub(super) struct EventCounts {
    pub(super) events: u64,
    pub(super) failures: u64,
    /// The events whose ack the node has begun to await.
    pub(super) requests: u64,
    /// The requests among them that the socket's middleware has rejected.
    pub(super) rejected: u64,
    /// The acks that have become overdue.
    pub(super) missed: u64,
    /// The acks in each bucket, without those of lower buckets.
    pub(super) buckets: [u64; BOUNDS_MS.len()],
    pub(super) sum_micros: u64,
}

impl EventCounts {
    #[inline]
    pub(super) fn count_ack(&mut self, time: Duration) {
        let micros = time.as_secs() * 1_000_000 + u64::from(time.subsec_micros());
        let bucket = BOUNDS_MS.iter().position(|bound| micros <= bound * 1000);
        self.buckets[bucket.unwrap_or(BOUNDS_MS.len() - 1)] += 1;
        self.sum_micros += micros;
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.events += other.events;
        self.failures += other.failures;
        self.requests += other.requests;
        self.rejected += other.rejected;
        self.missed += other.missed;
        self.buckets.iter_mut().zip(other.buckets).for_each(|(sum, count)| *sum += count);
        self.sum_micros += other.sum_micros;
    }

    pub(super) fn acks(&self) -> u64 {
        self.buckets.iter().sum()
    }

    /// The acks in the buckets that lie entirely above `time`.
    pub(super) fn acks_above(&self, time: Duration) -> u64 {
        let by_lower_bound = BOUNDS_MS.into_iter().zip(&self.buckets[1..]);
        let above = by_lower_bound.filter(|(bound, _)| Duration::from_millis(*bound) >= time);
        above.map(|(_, count)| count).sum()
    }

    /// The upper bound of the bucket that has this percentile. `None` without acks.
    pub(super) fn percentile(&self, percent: u64) -> Option<Duration> {
        let rank = (self.acks() * percent).div_ceil(100).max(1);
        let mut seen = 0;
        let bucket = self.buckets.iter().position(|count| {
            seen += count;
            seen >= rank
        })?;
        Some(Duration::from_millis(BOUNDS_MS[bucket]))
    }
}

/// What has happened to the events of one name since the last collection.
#[derive(Default)]
pub(super) struct NameSample {
    /// When the event of the last ack had arrived.
    pub(super) last_answered: Option<tokio::time::Instant>,
    pub(super) counts: EventCounts,
    /// The acks that are awaited now.
    pub(super) awaited: u64,
    /// The overdue acks among them whose events came after the name's last ack.
    pub(super) stuck: u64,
    /// The open connections that wait for those acks, with repetitions.
    pub(super) stuck_connections: Vec<u32>,
    /// The clients that have left without those acks, with repetitions.
    pub(super) given_up: Vec<PublicAddress>,
    pub(super) failures: Vec<Failures>,
}
