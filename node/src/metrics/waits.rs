//! Measures how long the events of clients wait, for `flotilla status` and its alert.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use crate::util::lock::Lock as _;

/// A wait of this length causes a warning.
pub(crate) const LONG_WAIT: Duration = Duration::from_secs(5);

/// Late answers count once they have come in this many seconds. One slow handler is no overload.
const LATE_SECONDS: u32 = 3;

/// They count no longer after this many seconds without one.
const QUIET_SECONDS: u32 = 5;

/// The age of a queue's oldest entry, in ticks. The entries need no time stamps.
#[derive(Default)]
pub(crate) struct QueueAge {
    taken: u64,
    ticks: u32,
    /// How many entries had ever been added at a tick, and that tick. At most one for each entry.
    samples: VecDeque<(u64, u32)>,
}

impl QueueAge {
    pub(crate) fn note_taken(&mut self, count: usize) {
        self.taken += count as u64;
    }

    pub(crate) fn taken(&self) -> u64 {
        self.taken
    }

    pub(crate) fn handle_tick(&mut self, length: usize) {
        self.ticks += 1;
        let added = self.taken + length as u64;
        if self.samples.back().is_none_or(|(earlier, _)| *earlier < added) {
            self.samples.push_back((added, self.ticks));
        }
        self.samples.retain(|(added, _)| length > 0 && *added > self.taken);
    }

    pub(crate) fn ticks(&self) -> u32 {
        let oldest = self.samples.iter().find(|(added, _)| *added > self.taken);
        oldest.map_or(0, |(_, tick)| self.ticks - tick)
    }
}

/// Notices handlers that keep ending late. A missing answer shows nothing, because an application
/// need not send one.
#[derive(Default)]
pub(crate) struct LateAnswers {
    in_this_second: Option<Duration>,
    last: Duration,
    late_seconds: u32,
    quiet_seconds: u32,
}

impl LateAnswers {
    /// Records an answer that has taken [`LONG_WAIT`] or more.
    pub(crate) fn note(&mut self, wait: Duration) {
        self.in_this_second = self.in_this_second.max(Some(wait));
    }

    pub(crate) fn handle_second(&mut self) {
        self.quiet_seconds += 1;
        if let Some(last) = self.in_this_second {
            *self = Self { last, late_seconds: self.late_seconds + 1, ..Self::default() };
        } else if self.quiet_seconds >= QUIET_SECONDS {
            *self = Self::default();
        }
    }

    pub(crate) fn wait(&self) -> Duration {
        if self.late_seconds >= LATE_SECONDS { self.last } else { Duration::ZERO }
    }
}

/// The waits for the handlers that run inside a node.
#[derive(Clone, Default)]
pub(crate) struct HandlerWaits(Arc<Mutex<HandlerState>>);

#[derive(Default)]
struct HandlerState {
    late: LateAnswers,
    /// For each thread: how often it has parked or woken, and when it was last known to be idle.
    threads: Vec<(u64, Instant)>,
}

/// Measures a handler until it is dropped.
pub(crate) struct HandlerTimer(HandlerWaits, Instant);

impl Drop for HandlerTimer {
    fn drop(&mut self) {
        let wait = self.1.elapsed();
        if wait >= LONG_WAIT {
            self.0.0.locked().late.note(wait);
        }
    }
}

impl HandlerWaits {
    pub(crate) fn start_timer(&self) -> HandlerTimer {
        HandlerTimer(self.clone(), Instant::now())
    }

    pub(crate) async fn watch(self) {
        loop {
            sleep(Duration::from_secs(1)).await;
            let runtime = Handle::current().metrics();
            let now = Instant::now();
            let mut state = self.0.locked();
            state.late.handle_second();
            state.threads.resize(runtime.num_workers(), (0, now));
            for (index, thread) in state.threads.iter_mut().enumerate() {
                // The count is odd while the thread is parked.
                let count = runtime.worker_park_unpark_count(index);
                if count != thread.0 || count % 2 == 1 {
                    *thread = (count, now);
                }
            }
        }
    }

    pub(crate) fn for_handlers(&self) -> Duration {
        self.0.locked().late.wait()
    }

    /// How long the busiest thread has had no break. Events behind handlers that compute are not
    /// even read, so this is the only sign of them.
    pub(crate) fn for_cpu(&self) -> Duration {
        self.0
            .locked()
            .threads
            .iter()
            .map(|(_, idle_at)| idle_at.elapsed())
            .max()
            .unwrap_or_default()
    }
}

/// The seconds of a wait, if it is long enough for a warning.
pub(crate) fn long_seconds(wait: Duration) -> Option<u64> {
    (wait >= LONG_WAIT).then_some(wait.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn age_is_that_of_the_oldest_entry_however_long_the_queue_is_busy() {
        let mut age = QueueAge::default();
        let ages = [(0, 9), (9, 9), (3, 9), (3, 9), (3, 9), (0, 0)].map(|(taken, length)| {
            age.note_taken(taken);
            age.handle_tick(length);
            age.ticks()
        });
        assert_eq!(ages, [0, 0, 1, 2, 2, 0]);
    }

    #[test]
    fn only_answers_that_keep_coming_late_count() {
        let mut late = LateAnswers::default();
        let second = |sign| {
            if sign == 'x' {
                late.note(LONG_WAIT);
            }
            late.handle_second();
            if late.wait().is_zero() { '.' } else { '!' }
        };
        assert_eq!(
            "x.....x..xx......".chars().map(second).collect::<String>(),
            "..........!!!!!.."
        );
    }
}
