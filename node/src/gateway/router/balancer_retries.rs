//! Lets a load balancer take a new client to another node, while the worker of this node restarts.
//!
//! A worker of another node could serve that client, but the client would then depend on two
//! machines for as long as it stays connected.

use std::sync::atomic::Ordering;

use crate::gateway::Gateway;
use crate::metrics::worker_metrics::HANDSHAKES_PASSED_ON;
use crate::server::Handshake;

/// With this header, a balancer promises to retry at another node after the status 503.
const HEADER: &str = "flotilla-retry";

/// A node that has been without a worker for this long takes clients again.
const RESTART_SECONDS: u32 = 90;

impl Gateway {
    /// Called once a second.
    pub(crate) fn count_seconds_without_worker(&self) {
        if self.has_staying_worker() {
            self.seconds_without_worker.store(0, Ordering::Relaxed);
        } else {
            self.seconds_without_worker.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// True only if each other node has a worker, so that no second node refuses the handshake.
    /// Counts the refusal.
    pub(super) fn leaves_to_other_node(&self, handshake: &Handshake) -> bool {
        let is_restarting = handshake.headers.iter().any(|(name, _)| &**name == HEADER)
            && self.config.placement.is_none()
            && self.seconds_without_worker.load(Ordering::Relaxed) < RESTART_SECONDS
            && !self.has_staying_worker();
        let leaves = is_restarting && {
            let others = self.io.cluster().live_peers();
            !others.is_empty() && others.into_iter().all(|node| self.has_staying_worker_at(node))
        };
        if leaves {
            HANDSHAKES_PASSED_ON.add(1);
        }
        leaves
    }

    fn has_staying_worker(&self) -> bool {
        self.router().workers.iter().any(|it| !it.queue.is_remote && it.queue.stays())
    }
}
