//! The three phases of a node that stops.
//!
//! 1. *Draining*: connections are asked to end. Clients still get their queued packets.
//! 2. *Port closed*: no new requests arrive. The token `stop_accepting` begins this phase.
//! 3. *Cut-off*: the node no longer waits for clients that do not read or do not finish a request.
//!
//! Clients leave one after the other ([`Pace`]). If all left at once, the other nodes would get all
//! their new connections in the same moment.

use std::num::NonZeroUsize;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use crate::adapter::Outbox;
use crate::util::random;

/// How long a draining node waits for the next request of a polling client. Clients poll again as
/// soon as they have a response.
const LAST_POLL_TIMEOUT: Duration = Duration::from_secs(2);

/// Tells the tasks of all connections how far the shutdown is.
#[derive(Clone)]
pub(crate) struct ShutdownPhases {
    draining: CancellationToken,
    stop_accepting: CancellationToken,
    cut_off: CancellationToken,
    /// The drain window: the time over which the disconnects are spread. If it is not set, all
    /// clients are disconnected at once.
    window: Arc<OnceLock<Duration>>,
}

impl ShutdownPhases {
    /// Draining begins with `stop_accepting`, unless [`start_draining`](Self::start_draining) was
    /// called before.
    pub(crate) fn new(stop_accepting: &CancellationToken) -> Self {
        let (draining, cut_off) = (stop_accepting.child_token(), CancellationToken::new());
        Self { draining, stop_accepting: stop_accepting.clone(), cut_off, window: Arc::default() }
    }

    pub(crate) fn start_draining(&self) {
        self.draining.cancel();
    }

    /// Begins to drain. The clients leave within `window`.
    pub(crate) fn start_draining_over(&self, window: Duration) {
        let _ = self.window.set(window);
        self.start_draining();
    }

    /// Resolves at a random moment of the drain window, so that relayed clients do not all
    /// reconnect together. Resolves at once when the port closes.
    pub(crate) async fn until_relayed_client_must_leave(&self) {
        let random_moment = async {
            self.draining.cancelled().await;
            let window = self.window.get().copied().unwrap_or_default();
            let wait = window * (random::number() % 1000) as u32 / 1000;
            // Boxed, because each relayed stream has memory for this future.
            Box::pin(tokio::time::sleep(wait)).await;
        };
        self.stop_accepting.run_until_cancelled(random_moment).await;
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.draining.is_cancelled()
    }

    /// Begins the last phase, which ends every wait in [`until_cut_off`](Self::until_cut_off).
    pub(crate) fn cut_off(&self) {
        self.cut_off.cancel();
    }

    /// Runs `work`, unless draining begins first.
    pub(crate) async fn until_draining<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        self.draining.run_until_cancelled(work).await
    }

    /// Runs `work`, which waits for requests of a polling client. Once the node drains, `work` has
    /// only [`last_poll_timeout`](Self::last_poll_timeout) left. When the port closes, `work`
    /// ends.
    pub(crate) async fn until_polling_ends<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let missed = async {
            self.draining.cancelled().await;
            tokio::time::sleep(self.last_poll_timeout()).await;
        };
        tokio::select! {
            biased;
            done = work => Some(done),
            () = missed => None,
            () = self.stop_accepting.cancelled() => None,
        }
    }

    /// How long to wait for a client's next poll.
    pub(crate) fn last_poll_timeout(&self) -> Duration {
        if self.stop_accepting.is_cancelled() { Duration::ZERO } else { LAST_POLL_TIMEOUT }
    }

    /// Runs `work` until the cut-off. If `work` can finish without waiting, it always does.
    pub(crate) async fn until_cut_off<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = work => Some(done),
            () = self.cut_off.cancelled() => None,
        }
    }
}

/// How fast clients leave a node that stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pace {
    /// How many clients leave in a second. Without a rate, they leave evenly over `limit`.
    pub(crate) rate: Option<NonZeroUsize>,
    /// The longest time in which clients leave.
    pub(crate) limit: Duration,
}

/// The minimum number of clients that leave in a second if no rate is set. A node with few clients
/// therefore stops before the limit.
const SLOWEST_RATE: u32 = 10;

impl Pace {
    /// The time over which this number of clients leaves.
    pub(crate) fn window(&self, clients: usize) -> Duration {
        self.needed(clients).min(self.limit)
    }

    /// Whether the limit is long enough for the rate.
    pub(crate) fn fits_limit(&self, clients: usize) -> bool {
        self.rate.is_none() || self.needed(clients) <= self.limit
    }

    /// How many clients leave in a second, if the node has this many and need not stop in time.
    pub(crate) fn per_second(&self, clients: usize) -> usize {
        let within_limit = (clients as f64 / self.limit.as_secs_f64().max(1.0)) as usize;
        self.rate.map_or_else(|| within_limit.max(SLOWEST_RATE as usize), NonZeroUsize::get)
    }

    fn needed(&self, clients: usize) -> Duration {
        let number = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        let rate = self.rate.map_or(SLOWEST_RATE, |rate| number(rate.get()));
        Duration::from_secs(1) * number(clients) / rate
    }
}

/// How long a draining connection waits for its next ack. The best moment to end is directly after
/// an ack, before the client sends its next event. Without an ack in this time, the client is
/// probably idle, and the connection ends as soon as no ack is due.
pub(super) const ACK_WAIT: Duration = Duration::from_millis(100);

/// How long a relayed connection may take to end before it is overdue. With the default
/// `drain_timeout`, the relaying node cuts it off after 2.5 seconds at the earliest.
const RELAYED_OVERDUE: Duration = Duration::from_secs(1);

/// How often clients are asked to leave.
pub(super) const STEP: Duration = Duration::from_millis(10);

/// Ends a connection whose WebSocket comes through a node that stops, in the same steps as that
/// node ends its own connections.
pub(super) async fn end_relayed(outbox: &Outbox) {
    outbox.end_after_ack();
    tokio::time::sleep(ACK_WAIT).await;
    outbox.end_when_answered();
    tokio::time::sleep(RELAYED_OVERDUE).await;
    outbox.mark_overdue();
}

/// How many of `count` clients must have been asked to leave after `elapsed`. The first one is
/// asked at once, the others evenly over `window`.
pub(super) fn due(elapsed: Duration, window: Duration, count: usize) -> usize {
    if elapsed >= window {
        return count;
    }
    let part = elapsed.as_secs_f64() / window.as_secs_f64();
    ((count as f64 * part) as usize + 1).min(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(10);

    #[test]
    fn many_clients_leave_evenly_over_the_limit_and_few_sooner() {
        let pace = Pace { rate: None, limit: LIMIT };
        assert_eq!(pace.window(5_000), LIMIT);
        assert_eq!(pace.window(3), Duration::from_millis(300));
        assert_eq!(pace.window(0), Duration::ZERO);
        assert_eq!(pace.window(usize::MAX), LIMIT);
        assert_eq!([3, 5_000].map(|clients| pace.per_second(clients)), [10, 500]);
    }

    #[test]
    fn rate_decides_within_the_limit() {
        let pace = Pace { rate: NonZeroUsize::new(1_000), limit: LIMIT };
        assert_eq!((pace.window(5_000), pace.fits_limit(5_000)), (Duration::from_secs(5), true));
        assert_eq!((pace.window(50_000), pace.fits_limit(50_000)), (LIMIT, false));
        assert_eq!(pace.per_second(50_000), 1_000);
    }

    #[test]
    fn disconnects_are_spread_evenly() {
        let after = |millis| due(Duration::from_millis(millis), LIMIT, 5_000);
        assert_eq!([0, 1_000, 5_000, 9_999, 10_000].map(after), [1, 501, 2_501, 5_000, 5_000]);
        assert_eq!(due(Duration::ZERO, Duration::ZERO, 3), 3);
        assert_eq!(due(Duration::ZERO, LIMIT, 0), 0);
    }
}
