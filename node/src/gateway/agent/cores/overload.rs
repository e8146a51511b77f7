//! Decides whether a worker is overloaded.

use std::time::Duration;

use crate::gateway::protocol::Backlog;

/// A worker whose frames wait this long is overloaded.
const OVERLOAD: Duration = Duration::from_secs(5);

/// The overload ends below this delay, so that the state does not flap.
const RECOVERY: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct WorkerLoad {
    /// The last report of the worker.
    pub(crate) backlog: Backlog,
    pub(crate) delay: Duration,
    pub(crate) is_overloaded: bool,
}

impl WorkerLoad {
    /// `pong_delay` also shows the backlog of a worker whose reports are late, or that sends none.
    /// Returns whether the overload has begun or ended.
    pub(crate) fn update(&mut self, pong_delay: Duration) -> bool {
        self.delay = pong_delay.max(self.backlog.age);
        let limit = if self.is_overloaded { RECOVERY } else { OVERLOAD };
        let was_overloaded = std::mem::replace(&mut self.is_overloaded, self.delay >= limit);
        was_overloaded != self.is_overloaded
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overload_follows_the_later_of_pongs_and_reports_and_does_not_flap() {
        let mut load = WorkerLoad::default();
        let changes = [4, 5, 3, 6, 1].map(|seconds| load.update(Duration::from_secs(seconds)));
        assert_eq!(changes, [false, true, false, false, true]);
        load.backlog.age = OVERLOAD;
        assert!(load.update(Duration::ZERO) && load.is_overloaded);
    }
}
