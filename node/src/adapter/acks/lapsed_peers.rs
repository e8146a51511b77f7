//! Keeps `cluster.stall_grace` from turning a call into a timeout.
//!
//! A peer has *lapsed* if it has been silent for a lease. It has fenced itself, and without the
//! grace it would be dead. A call still waits for it, because it may return. But shortly before
//! its timeout, the call completes without that peer, as after a death.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::adapter::cluster::Cluster;
use crate::state::NodeId;
use crate::util::ticks::every;

const INTERVAL: Duration = Duration::from_millis(100);

/// A call gives lapsed peers up this long before its timeout, so that its result arrives in time.
const LAST_MOMENT: Duration = Duration::from_millis(300);

impl Cluster {
    pub(crate) async fn watch_lapsed_peers(self: Arc<Self>, lease: Duration, grace: Duration) {
        // Without the grace, a death can come this early: the last renewal precedes the silence.
        let shortest = lease - lease / 6;
        // A peer that is still alive after this has only lost its link, and serves its clients.
        let longest = lease + grace + lease / 3;
        let (mut ticks, mut fenced_at) = (every(INTERVAL), Instant::now());
        loop {
            ticks.tick().await;
            let now = Instant::now();
            if self.raft.lease_left().is_zero() {
                fenced_at = now;
            }
            // Silence says nothing about a peer if this node was cut off itself.
            let mut lapsed = self.live_peers();
            lapsed.retain(|node| {
                now - fenced_at >= shortest
                    && !self.peers.was_heard_within(*node, shortest)
                    && self.peers.was_heard_within(*node, longest)
            });
            self.ack_collectors.handle_lapsed(lapsed, now + LAST_MOMENT);
        }
    }

    pub(crate) fn lapsed_peers(&self) -> Vec<NodeId> {
        self.ack_collectors.lapsed()
    }

    /// Resolves when a peer has lapsed, and half of the time until `deadline` has passed.
    pub(crate) async fn until_peer_lapses(&self, deadline: Option<Instant>) {
        let Some(deadline) = deadline else { return std::future::pending().await };
        sleep((deadline - Instant::now()) / 2).await;
        while self.lapsed_peers().is_empty() {
            sleep(INTERVAL).await;
        }
    }

    /// Whether a call that times out at `deadline` must complete without `node` now.
    pub(crate) fn must_skip(&self, node: NodeId, deadline: Instant) -> bool {
        deadline <= Instant::now() + LAST_MOMENT && self.lapsed_peers().contains(&node)
    }
}
