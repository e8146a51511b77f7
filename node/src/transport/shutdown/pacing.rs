//! When a node stops, lets its clients leave one after the other. If all left at once, the other
//! nodes would get all their new connections in the same moment.

use std::num::NonZeroUsize;
use std::time::Duration;

use tokio::time::Instant;

use crate::adapter::Outbox;
use crate::peers::Tunnels;
use crate::transport::Transport;

/// How fast clients leave a node that stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    /// How many clients leave in a second. Without a rate, they leave evenly over `limit`.
    pub rate: Option<NonZeroUsize>,
    /// The longest time in which clients leave.
    pub limit: Duration,
}

/// The minimum number of clients that leave in a second if no rate is set. A node with few clients
/// therefore stops before the limit.
const SLOWEST_RATE: u32 = 10;

impl Pace {
    /// The time over which this number of clients leaves.
    pub fn window(&self, clients: usize) -> Duration {
        self.needed(clients).min(self.limit)
    }

    /// Whether the limit is long enough for the rate.
    pub fn fits_limit(&self, clients: usize) -> bool {
        self.rate.is_none() || self.needed(clients) <= self.limit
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
const ACK_WAIT: Duration = Duration::from_millis(100);

/// How long a relayed connection may take to end before it is overdue. With the default
/// `drain_timeout`, the relaying node cuts it off after 2.5 seconds at the earliest.
const RELAYED_OVERDUE: Duration = Duration::from_secs(1);

/// How often clients are asked to leave.
const STEP: Duration = Duration::from_millis(10);

impl Transport {
    /// The number of clients that have to move if this node stops: its own connections, plus the
    /// WebSockets and the open requests that it relays.
    pub fn clients_to_move(&self) -> usize {
        self.connection_count() + self.relayed_clients()
    }

    fn relayed_clients(&self) -> usize {
        self.tunnels.get().map_or(0, Tunnels::opened)
    }

    /// Asks all clients to leave, evenly spread over `window`. Returns when all have been asked.
    ///
    /// Each connection is asked to end directly after its next ack. [`ACK_WAIT`] later, it is
    /// asked to end as soon as no ack is due. Relayed WebSockets end by themselves in this time.
    pub async fn leave_within(&self, window: Duration) {
        self.connections.phases.start_draining_over(window);
        let outboxes = self.connections.outboxes();
        let (begun, count) = (Instant::now(), outboxes.len());
        let (mut prepared, mut asked) = (0, 0);
        while asked < count || (self.relayed_clients() > 0 && begun.elapsed() < window) {
            let elapsed = begun.elapsed();
            let due = due(elapsed, window, count);
            outboxes[prepared..due].iter().for_each(|outbox| outbox.end_after_ack());
            prepared = due;
            if let Some(elapsed) = elapsed.checked_sub(ACK_WAIT) {
                let due = self::due(elapsed, window, count);
                outboxes[asked..due].iter().for_each(|outbox| outbox.end_when_answered());
                asked = due;
            }
            tokio::time::sleep(STEP).await;
        }
    }

    /// Tells the remaining connections that they will be cut off soon.
    pub(crate) fn mark_all_overdue(&self) {
        self.connections.outboxes().iter().for_each(|outbox| outbox.mark_overdue());
    }
}

/// Ends a connection whose WebSocket comes through a node that stops, in the same steps as that
/// node ends its own connections.
pub(in crate::transport) async fn end_relayed(outbox: &Outbox) {
    outbox.end_after_ack();
    tokio::time::sleep(ACK_WAIT).await;
    outbox.end_when_answered();
    tokio::time::sleep(RELAYED_OVERDUE).await;
    outbox.mark_overdue();
}

/// How many of `count` clients must have been asked to leave after `elapsed`. The first one is
/// asked at once, the others evenly over `window`.
fn due(elapsed: Duration, window: Duration, count: usize) -> usize {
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
    }

    #[test]
    fn rate_decides_within_the_limit() {
        let pace = Pace { rate: NonZeroUsize::new(1_000), limit: LIMIT };
        assert_eq!((pace.window(5_000), pace.fits_limit(5_000)), (Duration::from_secs(5), true));
        assert_eq!((pace.window(50_000), pace.fits_limit(50_000)), (LIMIT, false));
    }

    #[test]
    fn disconnects_are_spread_evenly() {
        let after = |millis| due(Duration::from_millis(millis), LIMIT, 5_000);
        assert_eq!([0, 1_000, 5_000, 9_999, 10_000].map(after), [1, 501, 2_501, 5_000, 5_000]);
        assert_eq!(due(Duration::ZERO, Duration::ZERO, 3), 3);
        assert_eq!(due(Duration::ZERO, LIMIT, 0), 0);
    }
}
