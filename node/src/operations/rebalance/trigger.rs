//! Decides when `cluster.rebalance_after` starts a rebalance. No I/O.

use std::time::Duration;

use super::run::Survey;
use super::shares::Members;

/// The pause after a rebalance that has stopped. It doubles each time, because each attempt
/// disconnects clients.
const FIRST_BACKOFF: Duration = Duration::from_secs(600);
const MAX_BACKOFF: Duration = Duration::from_secs(86_400);

#[derive(Default)]
pub(super) struct Trigger {
    members: Members,
    uneven_since: Option<Duration>,
    backoff: Duration,
    not_before: Duration,
}

impl Trigger {
    /// Whether the same members have been ready, and clearly uneven, for the time `after`.
    pub(super) fn is_due(&mut self, survey: &Survey, after: Duration, now: Duration) -> bool {
        if let Ok(loads) = survey
            && loads.members() != self.members
        {
            *self = Self { members: loads.members(), ..Self::default() };
        }
        let is_uneven =
            survey.as_ref().is_ok_and(|it| it.obstacle().is_none() && it.is_clearly_uneven());
        self.uneven_since = is_uneven.then(|| self.uneven_since.unwrap_or(now));
        self.uneven_since.is_some_and(|since| now >= self.not_before.max(since + after))
    }

    pub(super) fn note_end(&mut self, is_even: bool, now: Duration) {
        self.backoff = match is_even {
            true => Duration::ZERO,
            false => (2 * self.backoff).clamp(FIRST_BACKOFF, MAX_BACKOFF),
        };
        (self.uneven_since, self.not_before) = (None, now + self.backoff);
    }
}
