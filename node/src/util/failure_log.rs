//! Decides which failures of a backend get a line in the log: one for each change of its state.

use std::time::Duration;

use tokio::time::Instant;

/// A backend that fails for some requests only changes its state all the time. Then the log gets
/// this many lines in a period, and the state that lasts is logged in the next one.
const MAX_LINES: u32 = 20;
const PERIOD: Duration = Duration::from_secs(60);

const NO_HANDLER: &str = "handler";

/// Why the backend has not taken a request.
#[derive(Debug)]
pub(crate) struct Failure {
    /// Failures of one kind are one state.
    kind: &'static str,
    pub(crate) problem: String,
    /// The pause that the backend has asked for.
    pub(crate) retry_after: Option<Duration>,
    /// The status was 503, which is about the whole backend and not about one request.
    pub(crate) is_outage: bool,
}

impl Failure {
    pub(crate) fn new(kind: &'static str, problem: impl Into<String>) -> Self {
        Self { kind, problem: problem.into(), retry_after: None, is_outage: false }
    }

    /// Nothing was sent, because nobody could take it.
    pub(crate) fn no_handler(problem: &str) -> Self {
        Self::new(NO_HANDLER, problem)
    }

    pub(crate) fn has_reached_nobody(&self) -> bool {
        self.kind == NO_HANDLER
    }

    pub(crate) fn timeout() -> Self {
        Self::new("timeout", "it did not respond within webhook.timeout")
    }
}

#[derive(Default)]
pub(crate) struct FailureLog {
    /// The kinds that were logged since the backend last worked.
    logged: Vec<&'static str>,
    /// When the period began, and its lines.
    period: Option<(Instant, u32)>,
}

impl FailureLog {
    /// Returns whether to log this failure.
    pub(crate) fn handle_failure(&mut self, failure: &Failure, now: Instant) -> bool {
        let is_logged = !self.logged.contains(&failure.kind) && self.take_line(now);
        if is_logged {
            self.logged.push(failure.kind);
        }
        is_logged
    }

    /// Returns whether to log that the backend works again.
    pub(crate) fn handle_success(&mut self, now: Instant) -> bool {
        let is_logged = !self.logged.is_empty() && self.take_line(now);
        if is_logged {
            self.logged.clear();
        }
        is_logged
    }

    fn take_line(&mut self, now: Instant) -> bool {
        self.period.take_if(|(began, _)| now >= *began + PERIOD);
        let (_, lines) = self.period.get_or_insert((now, 0));
        *lines = lines.saturating_add(1);
        *lines <= MAX_LINES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_change_is_logged_once_and_a_flapping_backend_does_not_fill_the_log() {
        let (mut log, now, slow) = (FailureLog::default(), Instant::now(), Failure::timeout());
        assert!(!log.handle_success(now));
        assert!(log.handle_failure(&slow, now) && !log.handle_failure(&slow, now));
        assert!(log.handle_failure(&Failure::new("status", "500"), now));
        assert!(log.handle_success(now) && !log.handle_success(now));
        let flaps =
            (0..1000).flat_map(|_| [log.handle_failure(&slow, now), log.handle_success(now)]);
        assert_eq!(flaps.filter(|is_logged| *is_logged).count(), MAX_LINES as usize - 3);
        assert!(log.handle_success(now + PERIOD));
    }
}
