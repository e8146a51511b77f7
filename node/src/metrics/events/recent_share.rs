//! Decides whether too many of the recent events have a symptom.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// A symptom needs this many events, and this share of the events in the window.
pub(super) const MIN_AFFECTED: u64 = 5;
pub(super) const MIN_PERCENT: u64 = 20;
pub(super) const WINDOW: Duration = Duration::from_secs(30);

/// The symptom of a rare event lasts this long without a further event, so that an alert can fire.
const RARE_WINDOW: Duration = Duration::from_secs(300);

const SECOND: Duration = Duration::from_secs(1);

/// A sliding window over affected events. For a rare event, it reaches further back.
#[derive(Default)]
pub(super) struct RecentShare(VecDeque<Second>);

/// The sums over the window.
pub(super) struct Share {
    pub(super) since: Instant,
    pub(super) affected: u64,
    pub(super) total: u64,
}

struct Second {
    began_at: Instant,
    affected: u64,
    total: u64,
}

pub(super) fn is_excessive(affected: u64, total: u64) -> bool {
    affected >= MIN_AFFECTED && affected * 100 >= total * MIN_PERCENT
}

impl RecentShare {
    pub(super) fn add(&mut self, affected: u64, total: u64, now: Instant) {
        if affected + total == 0 {
            return;
        }
        match self.0.back_mut().filter(|last| now - last.began_at < SECOND) {
            Some(last) => {
                last.affected += affected;
                last.total += total;
            }
            None => self.0.push_back(Second { began_at: now, affected, total }),
        }
        while self.0.len() as u64 > 2 * MIN_AFFECTED && now - self.0[0].began_at >= WINDOW {
            self.0.pop_front();
        }
    }

    /// The number of affected events, if they are too many.
    pub(super) fn excess(&self, now: Instant) -> Option<u64> {
        self.excessive_share(now).map(|share| share.affected)
    }

    pub(super) fn excessive_share(&self, now: Instant) -> Option<Share> {
        self.share(now).filter(|it| is_excessive(it.affected, it.total))
    }

    pub(super) fn share(&self, now: Instant) -> Option<Share> {
        let mut since = now;
        let mut affected = 0;
        let mut total = 0;
        let last = self.0.back()?;
        let is_rare =
            self.0.iter().nth_back(1).is_some_and(|it| last.began_at - it.began_at >= WINDOW);
        let lasts = is_rare && last.affected > 0 && now - last.began_at < RARE_WINDOW;
        for second in self.0.iter().rev() {
            let has_enough = (affected == 0 && !lasts) || total.max(affected) >= 2 * MIN_AFFECTED;
            if has_enough && now - second.began_at >= WINDOW {
                break;
            }
            affected += second.affected;
            total += second.total;
            since = second.began_at;
        }
        Some(Share { since, affected, total })
    }
}
