//! Lists a worker in the replicated state. The state checks its application, and gives it placement
//! keys.

pub(super) mod takeover;
pub(super) mod worker_load;

use std::time::Duration;

use futures_util::future::OptionFuture;
use serde_json::json;
use tokio::time::Instant;

use super::cores::key_lease::{KeyLease, Listing};
use super::link::Link;
use super::link::worker_stream::StreamEnd;
use super::listing::takeover::Takeover;
use crate::gateway::placement::{Placement, SINGLE_KEY};
use crate::gateway::protocol::Frames;
use crate::raft::Receipt;
use crate::state::{Change, Outcome, WorkerStep, bucket_of};

/// How long a new worker waits for the cluster. Then it tries another node.
const LISTING_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct WorkerListing {
    pub(super) keys: KeyLease,
    takeover: Takeover,
}

impl WorkerListing {
    /// Lists the worker, unless it is listed.
    pub(super) async fn list(&mut self, link: &Link) -> Result<(), StreamEnd> {
        if self.keys.listing() != Listing::Unlisted {
            return Ok(());
        }
        let name = link.holder_name();
        let application = link.hello.application.as_str().into();
        let program = link.hello.program.as_str().into();
        let data = link.loaded_data().map(Box::new);
        let receipt = propose_step(link, WorkerStep::Up { name, application, program, data });
        self.keys.handle_listed();
        // With this choice, the first lease has the worker's role. After a failure, a tick repeats it.
        let chooses = link.gateway.config.placement == Some(Placement::Single);
        let choice = chooses.then(|| link.cluster.raft().proposals().enqueue(choose_active()));
        let listed = futures_util::future::join(receipt, OptionFuture::from(choice));
        match tokio::time::timeout(LISTING_TIMEOUT, listed).await.map(|(outcome, _)| outcome) {
            Ok(Ok(Outcome::OtherApplication(other))) => Err(StreamEnd::OtherApplication(other)),
            Ok(Ok(Outcome::OtherProgram(other))) => Err(StreamEnd::OtherProgram(other)),
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(StreamEnd::Unlisted),
        }
    }

    /// If this change fails, keys that the worker gets meanwhile wait until it has left.
    pub(super) fn list_as_draining(&self, link: &Link) {
        if self.keys.listing() == Listing::Listed {
            link.cluster.raft().proposals().enqueue(change(link, WorkerStep::Draining));
        }
    }

    /// Frees the keys of the worker. It must have no pending changes, and get no more events.
    /// [`retry_unlisting`](Self::retry_unlisting) must follow.
    pub(super) fn unlist(&mut self, link: &Link, has_released: bool) {
        // A worker that its node sends away dials another one.
        self.keys.leave(has_released, link.gateway.stopping.is_cancelled(), Instant::now());
    }

    pub(super) fn retry_unlisting(&mut self, link: &mut Link) {
        let Listing::Leaving { may_return, not_before } = self.keys.listing() else { return };
        if Instant::now() < not_before {
            return;
        }
        if link.has_node_ended()
            || !propose_step(link, WorkerStep::Gone { may_return }).has_failed()
        {
            self.keys.handle_left();
        }
    }

    /// The end of a node that stops frees the keys of its workers, too.
    pub(super) fn must_retry_unlisting(&self, link: &Link) -> bool {
        matches!(self.keys.listing(), Listing::Leaving { .. })
            && !link.gateway.stopping.is_cancelled()
    }

    /// Called with each tick.
    pub(super) fn renew_lease(&mut self, link: &mut Link) {
        let Some(placement) = &link.gateway.config.placement else { return };
        let is_single = *placement == Placement::Single;
        let node_lease = link.cluster.raft().lease_left();
        if node_lease.is_zero() || link.outage.has_node_ended() {
            return;
        }
        let (is_active, epoch) = is_single.then(|| self.role(link)).unzip();
        let lease = self.keys.renew(node_lease, Instant::now());
        let (ms, is_active, epoch) = (lease.as_millis(), json!(is_active), json!(epoch));
        // Also if the queue is full, or a busy worker would lose its lease. One that reads nothing
        // loses its link after `gateway.worker_timeout`.
        link.outgoing.write(None, Frames::one("lease", format_args!("{ms},{is_active},{epoch}")));
    }

    /// Whether this is the active worker of [`Placement::Single`], and its epoch then. If none is
    /// active, the cluster chooses one now, because HTTP requests need it before any client does.
    fn role(&mut self, link: &mut Link) -> (bool, Option<u64>) {
        let raft = link.cluster.raft();
        let (place, takes_buckets) =
            raft.read_state(|state| (state.place_of(SINGLE_KEY), state.takes_buckets()));
        if place.is_none() && takes_buckets && self.keys.listing() == Listing::Listed {
            // If this is refused, the next tick proposes it again.
            let _ = raft.proposals().enqueue_without_receipt(choose_active());
        }
        self.takeover.check(link, place.map(|place| place.agent));
        let own =
            place.filter(|place| place.agent == link.id && self.keys.listing() == Listing::Listed);
        (own.is_some(), own.and_then(|place| place.epoch))
    }
}

fn choose_active() -> Change {
    Change::PlaceBucket(bucket_of(SINGLE_KEY))
}

fn change(link: &Link, step: WorkerStep) -> Change {
    Change::Worker { agent: link.id, step }
}

fn propose_step(link: &Link, step: WorkerStep) -> Receipt {
    link.cluster.raft().proposals().persist(change(link, step), link.as_agent())
}
