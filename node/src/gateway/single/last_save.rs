//! Tracks the time between the `release` of the active worker and the end of its link.
//!
//! The application's shutdown code runs in this time, and may save. So the worker keeps the single
//! key, and no other worker can become active, until the link ends or `gateway.save_timeout` passes.

use tokio::time::Instant;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum LastSave {
    #[default]
    NotAwaited,
    AwaitedUntil(Instant),
}

impl LastSave {
    /// A repeated `release` does not extend the wait.
    pub(crate) fn begin(&mut self, deadline: Instant) {
        *self = Self::AwaitedUntil(self.deadline().unwrap_or(deadline));
    }

    pub(crate) fn deadline(self) -> Option<Instant> {
        match self {
            Self::NotAwaited => None,
            Self::AwaitedUntil(deadline) => Some(deadline),
        }
    }

    /// Returns true once, when the deadline has passed.
    pub(crate) fn take_overdue(&mut self, now: Instant) -> bool {
        let is_overdue = self.deadline().is_some_and(|deadline| now >= deadline);
        if is_overdue {
            *self = Self::NotAwaited;
        }
        is_overdue
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn wait_ends_once_at_its_first_deadline() {
        let now = Instant::now();
        let deadline = now + Duration::from_secs(15);
        let mut save = LastSave::default();
        assert!(!save.take_overdue(deadline));
        save.begin(deadline);
        save.begin(deadline + Duration::from_secs(1));
        assert_eq!([now, deadline, deadline].map(|at| save.take_overdue(at)), [false, true, false]);
    }
}
