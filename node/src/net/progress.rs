//! Remembers when a large message last moved, so that callers can tell slow from dead.

use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use tokio::time::Instant;

use crate::util::lock::Lock as _;

/// When bytes of a large message last moved on a connection, in either direction, or on any of
/// several connections. Clones share the time.
///
/// A slow transfer is noted about four times a second.
#[derive(Clone, Debug, Default)]
pub(crate) struct Progress(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    times: Mutex<Times>,
    parent: OnceLock<Progress>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Times {
    moved: Option<Instant>,
    backlog: Option<Instant>,
    heard: Option<Instant>,
    heard_before: Option<Instant>,
}

impl Progress {
    /// A new `Progress` whose notes also count for this one.
    pub(crate) fn child(&self) -> Self {
        let child = Self::default();
        child.report_to(self);
        child
    }

    /// Lets the notes also count for `parent`. Only the first call has an effect.
    pub(crate) fn report_to(&self, parent: &Self) {
        self.0.parent.get_or_init(|| parent.clone());
    }

    /// Lets the connection on which `request` has arrived count for this `Progress`.
    pub(crate) fn follow<T>(&self, request: &tonic::Request<T>) {
        if let Some(connection) = request.extensions().get::<Self>() {
            connection.report_to(self);
        }
    }

    pub(crate) fn note(&self, now: Instant) {
        self.times().moved = Some(now);
        if let Some(parent) = self.0.parent.get() {
            parent.note(now);
        }
    }

    pub(crate) fn last(&self) -> Option<Instant> {
        self.times().moved
    }

    pub(crate) fn has_moved_within(&self, time: Duration) -> bool {
        self.last().is_some_and(|last| last.elapsed() < time)
    }

    pub(super) fn note_heard(&self, now: Instant) {
        let mut times = self.times();
        times.heard_before = times.heard.replace(now);
    }

    /// Whether any bytes have arrived within `time`. The end that has opened a connection sends a
    /// ping twice a second.
    pub(crate) fn was_heard_within(&self, time: Duration) -> bool {
        self.times().heard.is_some_and(|last| last.elapsed() < time)
    }

    /// The time since the last bytes arrived.
    pub(crate) fn silence(&self) -> Option<Duration> {
        Some(self.times().heard?.elapsed())
    }

    /// How long no bytes had arrived before the last ones.
    pub(crate) fn last_gap(&self) -> Option<Duration> {
        let times = self.times();
        Some(times.heard? - times.heard_before?)
    }

    pub(super) fn note_backlog(&self, now: Instant) {
        self.times().backlog = Some(now);
    }

    /// Whether the connection has worked at the limit of its link within `time`. A message that
    /// was sent on it may then still be on its way.
    pub(crate) fn had_backlog_within(&self, time: Duration) -> bool {
        self.times().backlog.is_some_and(|last| last.elapsed() < time)
    }

    /// The result of `work`, or `None` if that takes longer than `limit`. If bytes move meanwhile,
    /// it may take until they have stood still for `stall`.
    pub(crate) async fn unless_stalled<T>(
        &self,
        limit: Duration,
        stall: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let (mut work, start) = (pin!(work), Instant::now());
        let mut until = start + limit;
        loop {
            if let Ok(done) = tokio::time::timeout_at(until, &mut work).await {
                return Some(done);
            }
            let extended = self.last().filter(|last| *last >= start)? + stall;
            if extended <= until {
                return None;
            }
            until = extended;
        }
    }

    fn times(&self) -> MutexGuard<'_, Times> {
        self.0.times.locked()
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn work_is_given_up_only_after_its_bytes_have_stood_still() {
        let (all, start) = (Progress::default(), Instant::now());
        let connection = all.child();
        let work = async {
            for _ in 0..60 {
                tokio::time::sleep(SECOND).await;
                connection.note(Instant::now());
            }
            pending::<()>().await;
        };
        assert_eq!(all.unless_stalled(2 * SECOND, 3 * SECOND, work).await, None);
        assert_eq!(start.elapsed(), 63 * SECOND);
    }

    #[tokio::test(start_paused = true)]
    async fn earlier_transfer_does_not_extend_the_limit() {
        let (progress, start) = (Progress::default(), Instant::now());
        progress.note(start);
        tokio::time::sleep(SECOND).await;
        assert_eq!(progress.unless_stalled(SECOND, 9 * SECOND, pending::<()>()).await, None);
        assert_eq!(start.elapsed(), 2 * SECOND);
    }
}
