//! Stops a node. Its parts stop in the reverse order of their start.
//!
//! Socket.IO cannot make a client wait before it is disconnected, so an event from a client may
//! cross the close on its way. This is least likely directly after an ack. Therefore clients leave
//! in these steps:
//!
//! 1. `/readyz` answers 503. For `drain_delay`, the node serves clients as before, and accepts new
//!    ones, so that no client is refused until the load balancer has noticed.
//! 2. One after the other, the connections are asked to end (`shutdown/pacing.rs`). Many clients
//!    leave evenly over half of `drain_timeout`, so that they do not all connect to the other nodes
//!    in the same moment. `transport/connection/draining.rs` describes how a connection ends.
//! 3. The port stays open until the last polling client has left, because these clients come
//!    through it.
//! 4. A while after the last client was asked, the node refuses changes. So acks that wait for the
//!    cluster's agreement come at once.
//! 5. A sixteenth of `drain_timeout` before the cut-off, the connections become *overdue*: each
//!    socket can begin only one event with ack at a time (`adapter/acks/pending_answers.rs`).
//! 6. After half of `drain_timeout`, the node cuts off the remaining clients. If many clients
//!    leave, this is up to an eighth of `drain_timeout` later.

use std::fmt;
use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};
use tracing::{info, warn};

use super::Node;
use crate::errors::write_with_causes;
use crate::transport::Pace;

/// Some tasks had not ended when the drain timeout expired.
#[derive(thiserror::Error)]
#[error("{remaining} tasks still ran after {timeout:?}; if they need longer, set drain_timeout")]
pub struct DrainError {
    pub remaining: usize,
    pub timeout: Duration,
}

impl fmt::Debug for DrainError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_with_causes(self, f)
    }
}

/// How often a draining node checks whether its connections have ended.
const DRAIN_POLL: Duration = Duration::from_millis(20);

impl Node {
    /// Resolves when an operator asks for a drain on the admin port.
    pub async fn drain_requested(&self) {
        self.drain_requested.cancelled().await;
    }

    /// Resolves with the reason if a part fails that the node cannot work without.
    pub async fn failed(&self) -> String {
        self.health.failed().await
    }

    /// Stops the node: accepts no new clients, completes the work that was accepted, closes every
    /// connection, hands over leadership, and waits until all tasks have ended.
    ///
    /// This begins after `drain_delay`, in which `/readyz` is already 503. After half of
    /// `drain_timeout`, the node cuts off the clients that are still connected. After nine tenths,
    /// it no longer waits for changes that the cluster has not agreed on.
    pub async fn drain(self) -> Result<(), DrainError> {
        self.drain_requested.cancel();
        // The clients of a node that has failed are gone already.
        if self.health.failure().is_none() {
            tokio::time::sleep(self.config.drain_delay).await;
        }
        let timeout = self.config.drain_timeout;
        let begun = Instant::now();
        let window = self.leave_window();
        let refuse_from = begun + (window + timeout / 16).max(timeout / 8);
        // The rest of the time is for changes that the cluster still has to agree on, and for tasks
        // that end.
        let clients_until = begun + (window + timeout / 8).max(timeout / 2);
        let nodes_until = begun + timeout * 9 / 10;
        let raft = self.backbone.raft.clone();
        let drained = tokio::time::timeout(timeout, async {
            raft.announce_drain().await;
            if let Some(gateway) = &self.gateway {
                gateway.move_workers();
            }
            let overdue_from = clients_until - timeout / 16;
            let leaving = self.disconnect_clients(window, refuse_from, overdue_from);
            if timeout_at(clients_until, leaving).await.is_err() {
                self.transport_shutdown.cancel();
                self.transport.cut_off();
            }
            if let Some(gateway) = &self.gateway
                && timeout_at(begun + timeout * 3 / 4, gateway.finish()).await.is_err()
            {
                warn!("there was no time left for workers to finish");
            }
            if timeout_at(nodes_until, raft.drain()).await.is_err() {
                warn!("there was no time left to settle proposals");
            }
            self.shutdown.cancel();
            self.tasks.close();
            if timeout_at(clients_until, self.tasks.wait()).await.is_err() {
                self.transport.cut_off();
                self.tasks.wait().await;
            }
        })
        .await;
        self.shutdown.cancel();
        raft.stop().await;
        drained.map_err(|_elapsed| DrainError { remaining: self.tasks.len(), timeout })
    }

    /// Returns the time in which the clients leave.
    fn leave_window(&self) -> Duration {
        let clients = self.transport.client_count();
        let pace = Pace { rate: self.config.drain_rate, limit: self.config.drain_timeout / 2 };
        let window = pace.window(clients);
        info!(clients, ?window, "clients leave");
        if !pace.is_kept(clients) {
            warn!("clients leave faster than drain_rate; set a longer drain_timeout");
        }
        window
    }

    /// Asks all clients to leave within `window`, and waits until they have left.
    ///
    /// A client that always waits for some ack gives its connection no moment to end. From
    /// `refuse_from` on, changes are refused as `Draining`, so that such acks come at once. From
    /// `overdue_from` on, its overlapping events are refused, too.
    async fn disconnect_clients(
        &self,
        window: Duration,
        refuse_from: Instant,
        overdue_from: Instant,
    ) {
        self.transport.leave_within(window).await;
        // Some may have connected since then.
        self.transport.leave_all();
        let mut all_left = pin!(async {
            // Polling clients fetch their last packets through the same port.
            while self.transport.has_polling() {
                tokio::time::sleep(DRAIN_POLL).await;
            }
            self.transport_shutdown.cancel();
            while self.transport.connection_count() > 0 || self.transport.relayed_count() > 0 {
                tokio::time::sleep(DRAIN_POLL).await;
            }
        });
        if timeout_at(refuse_from, &mut all_left).await.is_ok() {
            return;
        }
        self.backbone.raft.refuse_changes();
        if timeout_at(overdue_from, &mut all_left).await.is_err() {
            self.transport.mark_all_overdue();
            all_left.await;
        }
    }
}
