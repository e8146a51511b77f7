//! A short delay between the answer to a CONNECT and the packets that follow it.

use std::time::Duration;

use tokio::time::Instant;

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
    use super::*;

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
