//! Stops a node: the clients leave, then the workers. Raft then hands over leadership and commits
//! the last changes. The other tasks end after that, and raft stops last.
//!
//! Socket.IO cannot make a client wait before it is disconnected, so an event from a client may
//! be in flight when the server closes, and gets no ack. This is least likely directly after an
//! ack. Therefore clients leave in these steps:
//!
//! 1. `/readyz` answers 503. For `drain_delay`, the node serves clients as before, and accepts new
//!    ones, so that no client is refused until the load balancer has noticed. Then the current
//!    runs of periodic tasks get up to half of `drain_timeout` to finish.
//! 2. One after the other, the connections are asked to end (`transport/shutdown.rs`).
//!    The clients leave evenly over at most half of `drain_timeout`, so that they do not all
//!    connect to the other nodes in the same moment. `transport/connection/planned_close.rs`
//!    describes how a connection ends.
//! 3. The port stays open until the last polling client has left, because these clients come
//!    through it.
//! 4. If clients remain, the node refuses new changes, so that no ack waits for a commit. Later it
//!    allows each socket only one unanswered event, and answers further ones with an error.
//!    Finally it cuts the clients off. `drain_schedule.rs` has a table of these deadlines.
//! 5. The events that wait for the webhook are still sent. The calls in the responses need the log,
//!    so a node with `webhook.events` refuses no changes in step 4.
//! 6. The HTTP server of a Rust application is asked to end, and the node waits for it and for the
//!    handlers, unless `drain_handlers` is off. Their calls need the log too.

use std::fmt;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::Node;
use super::drain_schedule::DrainSchedule;
use crate::node::telemetry::flush_log;
use crate::transport::Pace;
use crate::util::errors::write_with_causes;

/// Some tasks had not ended when the drain timeout expired.
#[derive(thiserror::Error)]
#[error(
    "{remaining} tasks were still running after {timeout:?}; if they need longer, set \
     drain_timeout"
)]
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

/// The HTTP server of an application that embeds the node.
#[derive(Clone, Default)]
pub(super) struct ApplicationServer {
    /// Resolves [`Drained`](super::Drained).
    pub(super) must_end: CancellationToken,
    pub(super) has_ended: CancellationToken,
}

/// Stops all parts at once if a drain is dropped. Nothing else could stop them afterwards.
struct AbortOnDrop<'a>(&'a Node);

impl Drop for AbortOnDrop<'_> {
    fn drop(&mut self) {
        let node = self.0;
        node.stop_accepting.cancel();
        node.transport.cut_off();
        node.stop_tasks.cancel();
        let raft = node.backbone.raft.clone();
        raft.abort();
        // If consensus has no threads of its own, only `stop` ends all its tasks.
        if let Ok(runtime) = Handle::try_current() {
            node.tasks.spawn_on(async move { raft.stop().await }, &runtime);
        }
    }
}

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
    /// `drain_timeout` (up to five eighths, if many clients leave), the node cuts off the clients
    /// that are still connected. After nine tenths, it no longer waits for changes that the
    /// cluster has not agreed on.
    ///
    /// Handlers have until three quarters of `drain_timeout` to finish. With
    /// `drain_handlers = false`, they are dropped as soon as the clients have left.
    ///
    /// If the future is dropped during the drain, the node stops at once, as in a crash.
    pub async fn drain(self) -> Result<(), DrainError> {
        self.drain_boxed(None).await
    }

    /// Stops all parts immediately, as in a crash.
    pub(super) fn abort(&self) {
        drop(AbortOnDrop(self));
    }

    /// The future is boxed, so that programs do not compile it again.
    pub(super) fn drain_boxed(
        self,
        server: Option<ApplicationServer>,
    ) -> BoxFuture<'static, Result<(), DrainError>> {
        Box::pin(async move {
            let abort = AbortOnDrop(&self);
            self.drain_requested.cancel();
            // The clients of a node that has failed are gone already.
            if self.health.failure().is_none() {
                tokio::time::sleep(self.config.base.drain_delay).await;
            }
            let timeout = self.config.base.drain_timeout;
            let end = Instant::now() + timeout;
            self.io.stop_single_tasks(timeout / 2).await;
            // The other steps share the time that the tasks have left.
            let start = Instant::now();
            let remaining = end.saturating_duration_since(start);
            let window = self.drain_window(remaining);
            let schedule = DrainSchedule::new(start, remaining, window);
            let drained = timeout_at(end, self.stop_parts(window, &schedule, server)).await;
            self.stop_tasks.cancel();
            self.backbone.raft.stop().await;
            std::mem::forget(abort);
            flush_log();
            let remaining = self.tasks.len() + self.backbone.cluster.handlers.len();
            drained.map_err(|_elapsed| DrainError { remaining, timeout })
        })
    }

    async fn stop_parts(
        &self,
        window: Duration,
        schedule: &DrainSchedule,
        server: Option<ApplicationServer>,
    ) {
        let raft = &self.backbone.raft;
        raft.announce_drain().await;
        self.backbone.cluster.ends.stop_pacing();
        if let Some(gateway) = &self.gateway {
            gateway.move_workers();
        }
        let leaving = self.disconnect_clients(window, schedule);
        if timeout_at(schedule.cut_off_clients, leaving).await.is_err() {
            self.stop_accepting.cancel();
            self.transport.cut_off();
        }
        if self.drains_handlers {
            self.finish_application(server, schedule.abandon_workers).await;
        }
        self.finish_client_events(schedule.abandon_workers).await;
        if let Some(gateway) = &self.gateway
            && timeout_at(schedule.abandon_workers, gateway.finish()).await.is_err()
        {
            warn!("drain timed out while waiting for workers");
        }
        if timeout_at(schedule.abandon_changes, raft.drain()).await.is_err() {
            warn!("drain timed out while waiting for proposals to be committed");
        }
        self.warn_of_running_handlers();
        self.stop_tasks.cancel();
        self.tasks.close();
        if timeout_at(schedule.cut_off_clients, self.tasks.wait()).await.is_err() {
            self.transport.cut_off();
            self.tasks.wait().await;
        }
        let handlers = &self.backbone.cluster.handlers;
        handlers.close();
        handlers.wait().await;
    }

    /// Waits for the requests, the handlers and the session writes of the application.
    async fn finish_application(&self, server: Option<ApplicationServer>, deadline: Instant) {
        let finished = async {
            if let Some(server) = server {
                server.must_end.cancel();
                server.has_ended.cancelled().await;
            }
            // Each of these can start the next one. A connection that was cut off has not started
            // its disconnect handlers yet.
            while self.transport.connection_count() > 0
                || !self.backbone.cluster.handlers.is_empty()
                || !self.io.pending_writes().is_empty()
            {
                tokio::time::sleep(DRAIN_POLL).await;
            }
        };
        if timeout_at(deadline, finished).await.is_err() {
            warn!("drain timed out while waiting for the application; raise drain_timeout");
        }
    }

    fn warn_of_running_handlers(&self) {
        let handlers @ 1.. = self.backbone.cluster.handlers.len() else { return };
        warn!(handlers, "drain cancels running handlers");
    }

    async fn finish_client_events(&self, deadline: Instant) {
        let Some(client_events) = &self.client_events else { return };
        while let events @ 1.. = client_events.pending_count() {
            if Instant::now() >= deadline {
                return warn!(events, "drain drops events for the webhook; raise drain_timeout");
            }
            tokio::time::sleep(DRAIN_POLL).await;
        }
    }

    pub(super) fn drain_pace(&self) -> Pace {
        Pace { rate: self.config.base.drain_rate, limit: self.config.base.drain_timeout / 2 }
    }

    /// Returns the time over which the clients are asked to leave.
    fn drain_window(&self, remaining: Duration) -> Duration {
        let clients = self.transport.clients_to_move();
        let pace = Pace { limit: remaining / 2, ..self.drain_pace() };
        let window = pace.window(clients);
        info!(clients, ?window, "clients leave");
        if !pace.fits_limit(clients) {
            warn!("clients leave faster than drain_rate; set a longer drain_timeout");
        }
        window
    }

    /// Asks all clients to leave within `window`, and waits until they have left.
    async fn disconnect_clients(&self, window: Duration, schedule: &DrainSchedule) {
        self.transport.leave_within(window).await;
        // More clients may have connected during the window.
        self.transport.drain_all();
        let mut all_left = pin!(async {
            // Polling clients fetch their last packets through the same port.
            while self.transport.has_polling() {
                tokio::time::sleep(DRAIN_POLL).await;
            }
            self.stop_accepting.cancel();
            while self.transport.connection_count() > 0 || self.transport.relayed_count() > 0 {
                tokio::time::sleep(DRAIN_POLL).await;
            }
        });
        if timeout_at(schedule.refuse_changes, &mut all_left).await.is_ok() {
            return;
        }
        if self.client_events.is_none() && !self.drains_handlers {
            self.backbone.raft.refuse_changes();
        }
        if timeout_at(schedule.mark_overdue, &mut all_left).await.is_err() {
            self.transport.mark_all_overdue();
            all_left.await;
        }
    }
}
