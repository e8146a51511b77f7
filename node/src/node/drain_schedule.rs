//! Computes the deadlines of a drain. It does no I/O, and time is an argument.
//!
//! `T` is what remains of `drain_timeout` when the periodic tasks have stopped, and all times count
//! from that moment. `W` is the time over which the clients are asked to leave, at most `T/2`. The
//! examples have the default `T` of 20 s.
//!
//! | Deadline          | Time                     | `W` = 0 | `W` = 10 s |
//! | ----------------- | ------------------------ | ------- | ---------- |
//! | `refuse_changes`  | `max(W + T/16, T/8)`     | 2.5 s   | 11.25 s    |
//! | `mark_overdue`    | `cut_off_clients - T/16` | 8.75 s  | 11.25 s    |
//! | `cut_off_clients` | `max(W + T/8, T/2)`      | 10 s    | 12.5 s     |
//! | `abandon_workers` | `T * 3/4`                | 15 s    | 15 s       |
//! | `abandon_changes` | `T * 9/10`               | 18 s    | 18 s       |
//!
//! The last tenth of `T` is left for the tasks of the node to end.

use std::time::Duration;

use tokio::time::Instant;

/// The times at which a draining node acts, if it is still waiting by then.
pub(super) struct DrainSchedule {
    /// The node refuses new changes, so that acks no longer wait for a commit. A connection ends
    /// only when its client waits for no ack.
    pub(super) refuse_changes: Instant,
    /// The connections become *overdue*: each socket may have only one unanswered event at a time
    /// (`adapter/acks/overdue_event.rs`).
    pub(super) mark_overdue: Instant,
    /// The node closes the remaining connections.
    pub(super) cut_off_clients: Instant,
    /// The node stops waiting for the application, the webhook and the workers of the gateway.
    pub(super) abandon_workers: Instant,
    /// The node stops waiting for raft to commit its last changes and to transfer leadership.
    pub(super) abandon_changes: Instant,
}

impl DrainSchedule {
    pub(super) fn new(start: Instant, timeout: Duration, window: Duration) -> Self {
        let cut_off_clients = start + (window + timeout / 8).max(timeout / 2);
        Self {
            refuse_changes: start + (window + timeout / 16).max(timeout / 8),
            mark_overdue: cut_off_clients - timeout / 16,
            cut_off_clients,
            abandon_workers: start + timeout * 3 / 4,
            abandon_changes: start + timeout * 9 / 10,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deadlines_ms(window_ms: u64) -> [u64; 5] {
        let start = Instant::now();
        let schedule =
            DrainSchedule::new(start, Duration::from_secs(20), Duration::from_millis(window_ms));
        [
            schedule.refuse_changes,
            schedule.mark_overdue,
            schedule.cut_off_clients,
            schedule.abandon_workers,
            schedule.abandon_changes,
        ]
        .map(|deadline| (deadline - start).as_millis() as u64)
    }

    #[test]
    fn long_window_delays_only_the_deadlines_for_clients() {
        assert_eq!(deadlines_ms(0), [2_500, 8_750, 10_000, 15_000, 18_000]);
        assert_eq!(deadlines_ms(10_000), [11_250, 11_250, 12_500, 15_000, 18_000]);
    }

    #[test]
    fn deadlines_are_in_order_and_after_the_window() {
        for window_ms in (0..=10_000).step_by(250) {
            let deadlines = deadlines_ms(window_ms);
            assert!(window_ms < deadlines[0] && deadlines.is_sorted(), "{deadlines:?}");
        }
    }
}
