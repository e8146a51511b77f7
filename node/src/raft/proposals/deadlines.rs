//! Lets changes wait beyond `raft.propose_timeout` while the log is busy with large transfers.

use std::time::Duration;

use tokio::time::Instant;

use super::queue::ChangeQueue;
use crate::net::Progress;
use crate::raft::network::transfers::MAX_EXTENSION;

/// A change expires when its own deadline has passed, and no large transfer has moved for the
/// timeout. It waits at most [`MAX_EXTENSION`] times the timeout, and no longer than usual while
/// the node is fenced: a transfer to one member says nothing about the quorum.
pub(super) struct Deadlines {
    pub(super) timeout: Duration,
    pub(super) transfers: Progress,
}

impl Deadlines {
    /// When a change with this deadline expires, if nothing moves from now on.
    pub(super) fn extend(&self, deadline: Instant, queue: &ChangeQueue) -> Instant {
        let Some(moved) = self.moved(queue) else { return deadline };
        (moved + self.timeout).clamp(deadline, deadline + self.max_extension())
    }

    /// Refuses the queued changes that have expired. Returns when the next one may expire.
    pub(super) fn expire(&self, queue: &ChangeQueue) -> Option<Instant> {
        let now = Instant::now();
        let is_busy = self.moved(queue).is_some_and(|moved| now < moved + self.timeout);
        let earlier = now.checked_sub(self.max_extension()).filter(|_| is_busy);
        queue.expire(earlier.unwrap_or(now)).map(|next| self.extend(next, queue))
    }

    fn moved(&self, queue: &ChangeQueue) -> Option<Instant> {
        self.transfers.last().filter(|_| !queue.is_fenced())
    }

    fn max_extension(&self) -> Duration {
        self.timeout * (MAX_EXTENSION - 1)
    }
}
