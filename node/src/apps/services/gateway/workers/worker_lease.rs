//! Gives a worker a lease for its placement keys, which ends before they can move.
//!
//! Without it, a worker whose node falls silent would keep its documents and run its timers until
//! `gateway.worker_timeout`, long after another worker has got them. Keys move in two ways:
//!
//! - The node is declared dead, and 2 s have passed. So the worker's lease is that of its node, and
//!   a part of these seconds.
//! - The link ends, and this agent says so. It first waits for the lease that it has granted,
//!   because the worker may not have noticed the end.

use std::time::Duration;

use serde_json::json;
use tokio::time::Instant;

use super::{Listing, WorkerAgent};
use crate::apps::services::gateway::placement::{Placement, SINGLE_KEY};
use crate::apps::services::gateway::protocol::Frames;
use crate::state::bucket_of;
use crate::state::open::Change;

/// A worker's lease outlasts that of its node by this much.
const BEYOND_NODE: Duration = Duration::from_secs(1);

/// The time for the frame to reach the worker, and for the worker to let its sockets go.
const MARGIN: Duration = Duration::from_secs(1);

/// A longer `cluster.lease` does not make a worker's lease longer than this, because the clients
/// of a killed worker wait for it.
const MAX_LEASE: Duration = Duration::from_secs(3);

impl WorkerAgent {
    /// Called with each tick.
    pub(super) fn renew_lease(&mut self) {
        let Some(placement) = &self.gateway.node.placement else { return };
        let node_lease = self.gateway.io.cluster().raft().lease_left();
        if !self.hello.lease || node_lease.is_zero() || self.outage.has_node_ended {
            return;
        }
        let (is_active, epoch) = match placement {
            Placement::Single => {
                let (is_active, epoch) = self.role();
                (Some(is_active), epoch)
            }
            Placement::Namespace | Placement::Query(_) | Placement::Cookie(_) => (None, None),
        };
        let lease = (node_lease + BEYOND_NODE).min(MAX_LEASE);
        self.lease_ends = Some(Instant::now() + lease);
        let (ms, is_active, epoch) = (lease.as_millis(), json!(is_active), json!(epoch));
        // Also if the queue is full, or a busy worker would lose its lease. One that reads nothing
        // loses its link after `gateway.worker_timeout`.
        self.outgoing.write(None, Frames::one("lease", format_args!("{ms},{is_active},{epoch}")));
    }

    /// A worker that has moved here may still have the lease of its previous node.
    pub(super) fn inherit_lease(&mut self) {
        if self.hello.lease && self.gateway.node.placement.is_some() {
            self.lease_ends = Some(Instant::now() + MAX_LEASE);
        }
    }

    /// Whether this is the active worker of [`Placement::Single`], and its epoch then. If none is
    /// active, the cluster chooses one now, because HTTP requests need it before any client does.
    fn role(&self) -> (bool, Option<u64>) {
        let raft = self.gateway.io.cluster().raft();
        let (place, takes_buckets) =
            raft.read_state(|state| (state.place_of(SINGLE_KEY), state.takes_buckets()));
        if place.is_none() && takes_buckets && self.listing == Listing::Listed {
            // If this is refused, the next tick proposes it again.
            let _ = raft
                .proposals()
                .enqueue_without_receipt(Change::PlaceBucket(bucket_of(SINGLE_KEY)));
        }
        let own = place.filter(|place| place.agent == self.id && self.listing == Listing::Listed);
        (own.is_some(), own.and_then(|place| place.epoch))
    }

    /// When a worker whose link has just ended has let its keys go.
    pub(super) fn keys_free_at(&self) -> Instant {
        self.lease_ends.map_or_else(Instant::now, |ends| ends + MARGIN)
    }
}
