//! Decides when a polling connection that ends may send its close packet. It does no I/O.
//!
//! The queued packets and the close packet need two polls, as with the official server. Official
//! clients handle a close packet before the packets that precede it in the same payload. With one
//! poll, a client would report a lost transport instead of a DISCONNECT, and would get the queued
//! packets again after a recovery.

use std::time::Duration;

use tokio::time::Instant;

/// The wait for the poll that will get the close packet.
pub(crate) struct LastPoll {
    deadline: Instant,
    /// The time for the second poll. It is granted once, so that no client can put off the end.
    extension: Option<Duration>,
}

/// What the connection does next.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum LastPollStep {
    /// Wait for a request. At this time, give up and end without a close packet.
    WaitUntil(Instant),
    /// Answer the open poll with the queued packets.
    SendQueued,
    /// Answer the open poll with the close packet.
    Close,
}

impl LastPoll {
    /// The client has `timeout` for each of the two polls.
    pub(crate) fn new(timeout: Duration, now: Instant) -> Self {
        Self { deadline: now + timeout, extension: Some(timeout) }
    }

    pub(crate) fn next_step(
        &mut self,
        has_poll: bool,
        queued_packets: usize,
        now: Instant,
    ) -> LastPollStep {
        if has_poll && queued_packets > 0 {
            if let Some(timeout) = self.extension.take() {
                self.deadline = now + timeout;
            }
            LastPollStep::SendQueued
        } else if has_poll {
            LastPollStep::Close
        } else {
            LastPollStep::WaitUntil(self.deadline)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::LastPollStep::{Close, SendQueued, WaitUntil};
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn close_packet_gets_its_own_poll() {
        let now = Instant::now();
        let mut last_poll = LastPoll::new(SECOND, now);
        assert_eq!(last_poll.next_step(true, 3, now), SendQueued);
        assert_eq!(last_poll.next_step(false, 0, now), WaitUntil(now + SECOND));
        assert_eq!(last_poll.next_step(true, 0, now), Close);
    }

    #[test]
    fn only_the_first_answered_poll_moves_the_deadline() {
        let start = Instant::now();
        let at = |seconds: u32| start + SECOND * seconds;
        let mut last_poll = LastPoll::new(SECOND * 2, start);
        assert_eq!(last_poll.next_step(false, 1, at(1)), WaitUntil(at(2)));
        assert_eq!(last_poll.next_step(true, 1, at(1)), SendQueued);
        assert_eq!(last_poll.next_step(true, 1, at(2)), SendQueued);
        assert_eq!(last_poll.next_step(false, 0, at(2)), WaitUntil(at(3)));
    }
}
