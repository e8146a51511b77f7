//! Limits the memory that the packets for all clients take together.
//!
//! A counter holds the size of all packets in memory. A packet is added when it is encoded, and
//! removed when its last recipient has it. A task checks the counter, and disconnects the clients
//! with the fullest outboxes while it is too high. This includes clients whose connection has
//! ended, and who have not fetched their last packets yet.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::MissedTickBehavior;
use tracing::{debug, warn};

use super::Transport;
use super::connection::connection_registry::Connections;
use crate::adapter::Encoded;

/// How often the node checks the counter.
const INTERVAL: Duration = Duration::from_millis(100);

impl Transport {
    /// Whenever packets take more than `max_bytes` of memory, disconnects the clients with the
    /// fullest outboxes. Runs until shutdown.
    pub async fn bound_outboxes(self: Arc<Self>, max_bytes: usize) {
        let mut ticks = tokio::time::interval(INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while self.stop_accepting.run_until_cancelled(ticks.tick()).await.is_some() {
            let Some(excess) = Encoded::bytes_in_memory().checked_sub(max_bytes) else { continue };
            let clients = disconnect_fullest(&self.connections, excess);
            if clients > 0 {
                warn!(
                    clients,
                    max_bytes, "outbox.max_total_bytes exceeded, disconnected the slowest clients"
                );
            }
        }
    }
}

/// Disconnects the clients with the fullest outboxes, until these outboxes held more than `excess`
/// bytes. Returns the number of clients.
///
/// A broadcast counts in each recipient's outbox, so this may free less memory than `excess`. The
/// next check then disconnects more clients.
fn disconnect_fullest(connections: &Connections, excess: usize) -> usize {
    let mut outboxes: Vec<_> = connections
        .outboxes_with_sids()
        .into_iter()
        .map(|(sid, outbox)| (outbox.size().bytes, sid, outbox))
        .filter(|(bytes, ..)| *bytes > 0)
        .collect();
    outboxes.sort_unstable_by_key(|(bytes, ..)| std::cmp::Reverse(*bytes));
    let (mut clients, mut freed) = (0, 0);
    for (bytes, sid, outbox) in outboxes {
        if freed > excess {
            break;
        }
        debug!(%sid, bytes, "outbox.max_total_bytes exceeded, disconnecting this client");
        outbox.close_slow_consumer();
        clients += 1;
        freed += bytes;
    }
    clients
}

#[cfg(test)]
mod tests {
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::adapter::{Outbox, OutboxLimits};
    use crate::engineio::{CloseReason, Sid};
    use crate::transport::connection::connection_registry::ConnectionHandle;
    use crate::transport::shutdown::ShutdownPhases;

    #[test]
    fn fullest_outboxes_go_first_and_no_more_than_needed() {
        let connections =
            Arc::new(Connections::new(ShutdownPhases::new(&CancellationToken::new())));
        let outboxes = [10, 4_000, 0, 3_000, 1_000].map(|bytes| {
            let outbox = Arc::new(Outbox::new(OutboxLimits::default()));
            if bytes > 0 {
                outbox.push(Encoded::engine_text(&"4".repeat(bytes)));
            }
            outbox
        });
        let mut registrations = Vec::new();
        for (n, outbox) in (0..).zip(&outboxes) {
            let handle = ConnectionHandle { outbox: outbox.clone(), commands: None };
            registrations.push(connections.register(Sid::new(1, [n; 9]), handle));
        }
        assert_eq!(disconnect_fullest(&connections, 5_000), 2);
        let slow = Some(CloseReason::SlowConsumer);
        assert_eq!(
            outboxes.each_ref().map(|outbox| outbox.closing()),
            [None, slow, None, slow, None]
        );
        assert_eq!(outboxes[1].size().bytes, 0, "its queued packets are dropped");
    }

    #[test]
    fn packet_counts_once_and_until_its_last_recipient_has_it() {
        // Other tests encode packets at the same time, but none as large.
        const LARGE: usize = 64 << 20;
        let before = Encoded::bytes_in_memory();
        let packet = Encoded::engine_text(&"4".repeat(LARGE));
        let other = packet.clone();
        drop(packet);
        let is_counted = || Encoded::bytes_in_memory() > before + LARGE / 2;
        assert!(is_counted());
        drop(other);
        assert!(!is_counted());
    }
}
