//! The timer of a connection, and the short delay that follows the answer to a CONNECT.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::{Instant, Sleep};

/// A timer that is rarely set. Most deadlines move to a later time before they are reached. So the
/// timer is set again only when a deadline moves to an earlier time, or when the timer fires too
/// early.
pub(super) struct Timer {
    sleep: Pin<Box<Sleep>>,
    /// The timer will wake the task, and need not be polled before it has fired.
    is_armed: bool,
}

impl Timer {
    pub(super) fn new(deadline: Instant) -> Self {
        Self { sleep: Box::pin(tokio::time::sleep_until(deadline)), is_armed: false }
    }

    /// Ready once `deadline` has come. Only one task may poll the timer: a later poll by another
    /// task does not change which task is woken.
    pub(super) fn poll(&mut self, context: &mut Context<'_>, deadline: Instant) -> Poll<()> {
        if deadline < self.sleep.deadline() {
            self.reset(deadline);
        }
        if self.is_armed && !self.sleep.is_elapsed() {
            return Poll::Pending;
        }
        while self.sleep.as_mut().poll(context).is_ready() {
            if deadline <= self.sleep.deadline() {
                return Poll::Ready(());
            }
            self.reset(deadline);
        }
        self.is_armed = true;
        Poll::Pending
    }

    fn reset(&mut self, deadline: Instant) {
        self.sleep.as_mut().reset(deadline);
        self.is_armed = false;
    }
}

/// Some clients, such as those of the official test suites, wait for one packet and only then
/// begin to wait for the next. They lose the second packet if both arrive in the same read.
/// Without a delay, this nearly always happens to a packet that the application sends on
/// `connection`. The official server sends such a packet a moment later.
const DELAY: Duration = Duration::from_millis(1);

/// Holds back the packets behind the answer until the client sends something or [`DELAY`] has
/// passed.
///
/// The connection needs a timer only once a packet is queued.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum PostConnectDelay {
    #[default]
    Over,
    /// The delay lasts until then. No packet is queued yet.
    Until(Instant),
    /// Packets are held back until then.
    Holding(Instant),
}

impl PostConnectDelay {
    /// Starts the delay after an answer that was written at `now`.
    pub(super) fn after(now: Instant) -> Self {
        Self::Until(now + DELAY)
    }

    /// Ends the delay, because the client has sent something and so has read the answer. Returns
    /// whether packets were held back.
    pub(super) fn end(&mut self) -> bool {
        matches!(std::mem::take(self), Self::Holding(_))
    }

    /// Packets are queued. Returns whether they must wait until the [deadline](Self::deadline).
    pub(super) fn holds(&mut self, now: Instant) -> bool {
        *self = match *self {
            Self::Until(end) | Self::Holding(end) if now < end => Self::Holding(end),
            Self::Over | Self::Until(_) | Self::Holding(_) => Self::Over,
        };
        matches!(self, Self::Holding(_))
    }

    /// When held packets may be sent. `None` if no packet is held back.
    pub(super) fn deadline(&self) -> Option<Instant> {
        match *self {
            Self::Holding(end) => Some(end),
            Self::Over | Self::Until(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    #[tokio::test]
    async fn timer_fires_at_the_last_deadline_it_was_given() {
        let start = Instant::now();
        let millis = |millis| start + Duration::from_millis(millis);
        let mut timer = Timer::new(millis(5));
        poll_fn(|context| timer.poll(context, millis(20))).await;
        assert!(Instant::now() >= millis(20), "it was set too early, and is set again");

        let mut timer = Timer::new(start + Duration::from_secs(3600));
        poll_fn(|context| timer.poll(context, millis(30))).await;
        let fired = Instant::now();
        assert!(fired >= millis(30) && fired < start + Duration::from_secs(600));
    }

    #[test]
    fn queued_packets_wait_until_the_delay_is_over() {
        let now = Instant::now();
        assert!(!PostConnectDelay::default().holds(now));
        let mut delay = PostConnectDelay::after(now);
        assert_eq!(delay.deadline(), None, "no timer without a queued packet");
        assert!(delay.holds(now));
        assert_eq!(delay.deadline(), Some(now + DELAY));
        assert!(!delay.holds(now + DELAY));
        assert_eq!(delay.deadline(), None);
    }

    #[test]
    fn client_that_sends_something_ends_the_delay() {
        let now = Instant::now();
        let mut delay = PostConnectDelay::after(now);
        assert!(!delay.end(), "nothing was held back");
        assert!(!delay.holds(now));
        delay = PostConnectDelay::after(now);
        assert!(delay.holds(now));
        assert!(delay.end());
        assert!(!delay.holds(now));
    }
}
