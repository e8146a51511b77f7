//! The lease that this node holds. `registration` renews it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

/// The lease that this node holds. The task that renews it writes it; all others read it.
#[derive(Debug)]
pub(crate) struct OwnLease {
    start: Instant,
    lease: Duration,
    /// The node must renew its lease before this time, or fence itself. In microseconds after
    /// `start`; 0: the lease has ended.
    until_micros: AtomicU64,
    log_end: AtomicU64,
}

impl OwnLease {
    pub(crate) fn new(lease: Duration) -> Self {
        Self {
            start: Instant::now(),
            lease,
            until_micros: AtomicU64::new(0),
            log_end: AtomicU64::new(u64::MAX),
        }
    }

    pub(crate) fn is_held(&self, now: Instant) -> bool {
        now < self.until()
    }

    /// Index of the last entry in the leader's log at the last renewal. Nothing beyond it was
    /// committed at that time. `u64::MAX` before the first lease.
    pub(crate) fn log_end(&self) -> u64 {
        self.log_end.load(Ordering::Acquire)
    }

    pub(crate) fn until(&self) -> Instant {
        self.start + Duration::from_micros(self.until_micros.load(Ordering::Acquire))
    }

    /// Extends the lease from the time of the request, not of the reply, and lets it end a fifth
    /// early. So this node fences itself before another node can take it for dead, even if their
    /// clocks do not run at the same speed.
    pub(super) fn renew(&self, requested_at: Instant, log_end: u64) {
        let until = self.end_if_requested_at(requested_at);
        let micros = until.saturating_duration_since(self.start).as_micros() as u64;
        self.log_end.store(log_end, Ordering::Release);
        self.until_micros.store(micros, Ordering::Release);
    }

    pub(super) fn end_if_requested_at(&self, requested_at: Instant) -> Instant {
        requested_at + self.lease - self.lease / 5
    }

    pub(super) fn end(&self) {
        self.until_micros.store(0, Ordering::Release);
    }

    /// The time between two renewals.
    pub(crate) fn interval(&self) -> Duration {
        self.lease / 6
    }
}
