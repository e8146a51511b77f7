//! Keeps the cluster's time, by which changes are stamped, and sessions and recovery windows
//! expire.
//!
//! The clocks of the nodes may differ. The first leader starts the cluster's time at the median of
//! their clocks. All nodes then follow the leader, which sends the time with each lease, and the
//! next leader continues it. So nothing expires early because one clock is wrong. If most clocks
//! come to differ from the cluster's time, the leader sets it again (`leader/timekeeping.rs`).

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::SystemTime;

use tokio::time::Instant;
use tracing::{info, warn};

/// Returns milliseconds since the Unix epoch.
pub(crate) type Clock = Arc<dyn Fn() -> u64 + Send + Sync>;

/// Smaller differences are ignored, because a message between nodes may take as long.
pub(in crate::raft) const TOLERANCE_MS: i64 = 1000;

/// After a step forward, nothing expires for as long as the step, but at most for this time.
const MAX_RESPITE_MS: i64 = 300_000;

pub(crate) struct ClusterClock {
    /// Starts at the system's time, and does not change when somebody sets the system clock.
    steady: Clock,
    system: Clock,
    /// How far `steady` is ahead of the cluster's time.
    ahead_ms: AtomicI64,
    is_known: AtomicBool,
    /// Nothing expires before this time of `steady`.
    respite_until_ms: AtomicU64,
    /// Whether this node has warned that the system clock differs from the cluster's time.
    difference_logged: AtomicBool,
}

impl fmt::Debug for ClusterClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterClock").field("ahead_ms", &self.ahead_ms).finish_non_exhaustive()
    }
}

impl ClusterClock {
    /// Uses `clock` in place of the system clock, if there is one.
    pub(crate) fn new(clock: Option<Clock>) -> Self {
        let (steady, system) = match clock {
            Some(clock) => (clock.clone(), clock),
            None => (steady_clock(), Arc::new(system_clock) as Clock),
        };
        Self {
            steady,
            system,
            ahead_ms: AtomicI64::new(0),
            is_known: AtomicBool::new(false),
            respite_until_ms: AtomicU64::new(0),
            difference_logged: AtomicBool::new(false),
        }
    }

    /// The cluster's time.
    pub(crate) fn now_ms(&self) -> u64 {
        (self.steady)().saturating_add_signed(-self.ahead_ms.load(Ordering::Relaxed))
    }

    /// The time of this machine.
    pub(crate) fn system_ms(&self) -> u64 {
        (self.system)()
    }

    /// The cluster's time, or this machine's while the two agree. With NTP that one is more exact.
    pub(crate) fn calendar_ms(&self, has_majority: impl FnOnce() -> bool) -> u64 {
        let (system, cluster) = (self.system_ms(), self.now_ms());
        let is_wrong = self.is_known() && difference(system, cluster).abs() > TOLERANCE_MS;
        if is_wrong && has_majority() { cluster } else { system }
    }

    /// Whether the time is certain enough to remove what has expired.
    pub(crate) fn allows_expiry(&self) -> bool {
        self.is_known() && (self.steady)() >= self.respite_until_ms.load(Ordering::Relaxed)
    }

    /// Whether this node knows the cluster's time.
    pub(crate) fn is_known(&self) -> bool {
        self.is_known.load(Ordering::Acquire)
    }

    /// How far the system clock is ahead of the cluster's time.
    pub(crate) fn difference_ms(&self) -> i64 {
        difference((self.system)(), self.now_ms())
    }

    /// Takes the cluster's time from the leader.
    pub(crate) fn set_cluster_time(&self, cluster_ms: u64) {
        let ahead = difference((self.steady)(), cluster_ms);
        let step_ms = self.ahead_ms.load(Ordering::Relaxed) - ahead;
        if step_ms.abs() > TOLERANCE_MS {
            if self.is_known() {
                let until = (self.steady)().saturating_add_signed(step_ms.min(MAX_RESPITE_MS));
                self.respite_until_ms.fetch_max(until, Ordering::Relaxed);
            }
            self.ahead_ms.store(ahead, Ordering::Relaxed);
        }
        self.is_known.store(true, Ordering::Release);
        self.log_difference();
    }

    /// Logs once when the system clock begins to differ from the cluster's time, and once when it
    /// agrees again.
    pub(crate) fn log_difference(&self) {
        let difference_ms = self.difference_ms();
        let differs = difference_ms.abs() > TOLERANCE_MS;
        if differs == self.difference_logged.swap(differs, Ordering::Relaxed) {
            return;
        }
        if differs {
            warn!(
                difference_ms,
                "this machine's clock differs from the cluster's time, which is used"
            );
        } else {
            info!("this machine's clock agrees with the cluster's time again");
        }
    }
}

fn difference(a: u64, b: u64) -> i64 {
    a.wrapping_sub(b).cast_signed()
}

pub(crate) fn system_clock() -> u64 {
    SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .map_or(0, |elapsed| elapsed.as_millis() as u64)
}

/// A clock that starts at the system's time and is not affected when somebody sets the system
/// clock.
fn steady_clock() -> Clock {
    let (began_ms, began) = (system_clock(), Instant::now());
    Arc::new(move || began_ms + began.elapsed().as_millis() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: i64 = 3_600_000;
    const NOW_MS: u64 = 1_800_000_000_000;

    fn clock(ahead_ms: i64) -> ClusterClock {
        ClusterClock::new(Some(Arc::new(move || NOW_MS.saturating_add_signed(ahead_ms))))
    }

    #[test]
    fn node_follows_the_leaders_time() {
        for ahead_ms in [HOUR_MS, -HOUR_MS] {
            let clock = clock(ahead_ms);
            assert!(!clock.is_known());
            clock.set_cluster_time(NOW_MS);
            assert!(clock.is_known());
            assert_eq!((clock.now_ms(), clock.difference_ms()), (NOW_MS, ahead_ms));
        }
        let clock = clock(TOLERANCE_MS);
        clock.set_cluster_time(NOW_MS);
        assert_eq!(clock.now_ms(), NOW_MS + 1000, "within the time that a message takes");
    }

    #[test]
    fn calendar_is_that_of_the_machine_unless_it_is_known_to_be_wrong() {
        let (near, wrong) = (clock(300), clock(HOUR_MS));
        assert_eq!(wrong.calendar_ms(|| true), NOW_MS + HOUR_MS as u64);
        near.set_cluster_time(NOW_MS);
        wrong.set_cluster_time(NOW_MS);
        assert_eq!([near.calendar_ms(|| true), wrong.calendar_ms(|| true)], [NOW_MS + 300, NOW_MS]);
        assert_eq!(wrong.calendar_ms(|| false), NOW_MS + HOUR_MS as u64);
    }

    #[test]
    fn step_forward_lets_nothing_expire_at_once() {
        let time = Arc::new(AtomicU64::new(NOW_MS));
        let read = time.clone();
        let clock = ClusterClock::new(Some(Arc::new(move || read.load(Ordering::Relaxed))));
        assert!(!clock.allows_expiry());
        clock.set_cluster_time(NOW_MS + 5000);
        assert!(clock.allows_expiry());
        clock.set_cluster_time(NOW_MS + 65_000);
        time.fetch_add(59_999, Ordering::Relaxed);
        assert!(!clock.allows_expiry());
        time.fetch_add(1, Ordering::Relaxed);
        assert!(clock.allows_expiry());
    }
}
