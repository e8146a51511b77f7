//! Timers for periodic tasks, which tick at common instants (timer coalescing).
//!
//! An idle node spends most of its CPU time on waking up, and little on the tasks themselves.

use std::pin::Pin;
use std::sync::OnceLock;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

/// A timer ticks at multiples of the first of these steps that divides its period.
const STEPS_MS: [u64; 2] = [100, 250];

/// A tick that is at most this late does not delay the following ones.
const ON_TIME: Duration = Duration::from_millis(5);

/// The step of [`ping_time`]. A longer one would make larger bursts of work.
const PING_STEP_MS: u64 = 50;

static ORIGIN: OnceLock<Instant> = OnceLock::new();

/// Without this call, each timer keeps its own phase. Simulated clocks have no common origin.
pub(crate) fn coalesce() {
    ORIGIN.get_or_init(Instant::now);
}

/// The first tick is immediate. Missed ticks are not made up for, so a timeout that is counted in
/// ticks does not expire while the process is suspended.
pub(crate) fn every(period: Duration) -> Ticks {
    Ticks { period, next: Box::pin(sleep_until(Instant::now())) }
}

/// Sleeps until the common instant that is nearest to the end of `period`.
pub(crate) fn sleep_about(period: Duration) -> Sleep {
    sleep_until(next_tick(ORIGIN.get().copied(), Instant::now(), period))
}

/// A common instant, at most 50 ms before `exact`. This reads no clock.
pub(crate) fn ping_time(exact: Instant) -> Instant {
    ORIGIN.get().map_or(exact, |origin| round_down(*origin, exact, PING_STEP_MS))
}

#[derive(Debug)]
pub(crate) struct Ticks {
    period: Duration,
    next: Pin<Box<Sleep>>,
}

impl Ticks {
    /// Returns the time for which the tick was planned. This is cancel safe.
    pub(crate) async fn tick(&mut self) -> Instant {
        self.next.as_mut().await;
        let planned = self.next.deadline();
        let start = if planned.elapsed() <= ON_TIME { planned } else { Instant::now() };
        self.next.as_mut().reset(next_tick(ORIGIN.get().copied(), start, self.period));
        planned
    }

    /// Moves the next tick to exactly one period from now.
    pub(crate) fn reset(&mut self) {
        self.next.as_mut().reset(Instant::now() + self.period);
    }
}

fn next_tick(origin: Option<Instant>, now: Instant, period: Duration) -> Instant {
    let exact = now + period;
    let period_ms = period.as_millis() as u64;
    let step =
        STEPS_MS.into_iter().find(|step| period_ms >= *step && period_ms.is_multiple_of(*step));
    let Some((origin, step)) = origin.zip(step) else { return exact };
    round_down(origin, exact + Duration::from_millis(step / 2), step)
}

fn round_down(origin: Instant, exact: Instant, step_ms: u64) -> Instant {
    let exact_ms = (exact - origin).as_millis() as u64;
    origin + Duration::from_millis(exact_ms - exact_ms % step_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn timers_of_different_phases_and_periods_tick_together() {
        let origin = Instant::now();
        for (now, period) in [(37, 1000), (470, 500), (751, 250), (902, 100), (970, 30)] {
            assert_eq!(next_tick(Some(origin), origin + now * MS, period * MS), origin + 1000 * MS);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn missed_ticks_are_not_made_up_for() {
        let mut ticks = every(30 * MS);
        tokio::time::sleep(1000 * MS).await;
        let resumed = Instant::now();
        ticks.tick().await;
        ticks.tick().await;
        assert_eq!(resumed.elapsed(), 30 * MS);
    }
}
