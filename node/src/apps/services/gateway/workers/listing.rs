//! Lists a worker in the replicated state, from feature level 3 on. The state checks its
//! application, and gives it placement keys.

use std::time::Duration;

use serde_json::json;
use tokio::time::Instant;

use super::WorkerAgent;
use super::cores::key_lease::Listing;
use super::worker_stream::StreamEnd;
use crate::apps::services::gateway::placement::{Placement, SINGLE_KEY, hash_of};
use crate::apps::services::gateway::protocol::Frames;
use crate::raft::Receipt;
use crate::state::open::{Change, Outcome};
use crate::state::{FeatureLevel, WorkerStep, bucket_of};

/// How long a new worker waits for the cluster. Then it tries another node.
const LISTING_TIMEOUT: Duration = Duration::from_secs(10);

impl WorkerAgent {
    /// Lists the worker, unless it is listed or the cluster has no level 3 yet.
    pub(super) async fn list(&mut self) -> Result<(), StreamEnd> {
        if self.keys.listing() != Listing::Unlisted || self.gateway.level() < FeatureLevel::THIRD {
            return Ok(());
        }
        let name = if self.hello.name.is_empty() { self.id } else { hash_of(&self.hello.name) };
        let application = self.hello.application.as_str().into();
        let receipt = self.propose_step(WorkerStep::Up { name, application });
        self.keys.handle_listed();
        match tokio::time::timeout(LISTING_TIMEOUT, receipt.result()).await {
            Ok(Ok(Outcome::OtherApplication(other))) => Err(StreamEnd::OtherApplication(other)),
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(StreamEnd::Unlisted),
        }
    }

    /// If this change fails, keys that the worker gets meanwhile wait until it has left.
    pub(super) fn list_as_draining(&self) {
        if self.keys.listing() == Listing::Listed {
            self.gateway.io.cluster().raft().proposals().enqueue(self.change(WorkerStep::Draining));
        }
    }

    /// Frees the keys of the worker. It must have no pending changes, and get no more events.
    /// [`retry_unlisting`](Self::retry_unlisting) must follow.
    pub(super) fn unlist(&mut self, has_released: bool) {
        // A worker that its node sends away dials another one.
        self.keys.leave(has_released, self.gateway.stopping.is_cancelled(), Instant::now());
    }

    pub(super) fn retry_unlisting(&mut self) {
        let Listing::Leaving { may_return, not_before } = self.keys.listing() else { return };
        if Instant::now() < not_before {
            return;
        }
        if self.has_node_ended() || !self.propose_step(WorkerStep::Gone { may_return }).has_failed()
        {
            self.keys.handle_left();
        }
    }

    fn change(&self, step: WorkerStep) -> Change {
        Change::Worker { agent: self.id, step }
    }

    fn propose_step(&mut self, step: WorkerStep) -> Receipt {
        let change = self.change(step);
        self.persistently(|agent| agent.gateway.io.cluster().raft().proposals().enqueue(change))
    }

    /// Called with each tick.
    pub(super) fn renew_lease(&mut self) {
        let Some(placement) = &self.gateway.node.placement else { return };
        let node_lease = self.gateway.io.cluster().raft().lease_left();
        if !self.hello.lease || node_lease.is_zero() || self.outage.has_node_ended() {
            return;
        }
        let (is_active, epoch) = match placement {
            Placement::Single => {
                let (is_active, epoch) = self.role();
                (Some(is_active), epoch)
            }
            Placement::Namespace | Placement::Query(_) | Placement::Cookie(_) => (None, None),
        };
        let lease = self.keys.renew(node_lease, Instant::now());
        let (ms, is_active, epoch) = (lease.as_millis(), json!(is_active), json!(epoch));
        // Also if the queue is full, or a busy worker would lose its lease. One that reads nothing
        // loses its link after `gateway.worker_timeout`.
        self.outgoing.write(None, Frames::one("lease", format_args!("{ms},{is_active},{epoch}")));
    }

    /// Whether this is the active worker of [`Placement::Single`], and its epoch then. If none is
    /// active, the cluster chooses one now, because HTTP requests need it before any client does.
    fn role(&self) -> (bool, Option<u64>) {
        let raft = self.gateway.io.cluster().raft();
        let (place, takes_buckets) =
            raft.read_state(|state| (state.place_of(SINGLE_KEY), state.takes_buckets()));
        if place.is_none() && takes_buckets && self.keys.listing() == Listing::Listed {
            // If this is refused, the next tick proposes it again.
            let _ = raft
                .proposals()
                .enqueue_without_receipt(Change::PlaceBucket(bucket_of(SINGLE_KEY)));
        }
        let own =
            place.filter(|place| place.agent == self.id && self.keys.listing() == Listing::Listed);
        (own.is_some(), own.and_then(|place| place.epoch))
    }
}
