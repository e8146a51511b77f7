//! Lists a worker in the replicated state, from feature level 3 on. The state checks its
//! application, and gives it placement keys.

use std::time::Duration;

use tokio::time::Instant;

use super::worker_stream::StreamEnd;
use super::{Listing, WorkerAgent};
use crate::apps::services::gateway::placement::hash_of;
use crate::raft::Receipt;
use crate::state::open::{Change, Outcome};
use crate::state::{FeatureLevel, WorkerStep};

/// How long a new worker waits for the cluster. Then it tries another node.
const LISTING_TIMEOUT: Duration = Duration::from_secs(10);

impl WorkerAgent {
    /// Lists the worker, unless it is listed or the cluster has no level 3 yet.
    pub(super) async fn list(&mut self) -> Result<(), StreamEnd> {
        if self.listing != Listing::Unlisted || self.gateway.level() < FeatureLevel::THIRD {
            return Ok(());
        }
        let name = if self.hello.name.is_empty() { self.id } else { hash_of(&self.hello.name) };
        let application = self.hello.application.as_str().into();
        let receipt = self.propose_step(WorkerStep::Up { name, application });
        self.listing = Listing::Listed;
        match tokio::time::timeout(LISTING_TIMEOUT, receipt.result()).await {
            Ok(Ok(Outcome::OtherApplication(other))) => Err(StreamEnd::OtherApplication(other)),
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(StreamEnd::Unlisted),
        }
    }

    /// If this change fails, keys that the worker gets meanwhile wait until it has left.
    pub(super) fn list_as_draining(&self) {
        if self.listing == Listing::Listed {
            self.gateway.io.cluster().raft().proposals().enqueue(self.change(WorkerStep::Draining));
        }
    }

    /// Frees the keys of the worker. It must have no pending changes, and get no more events.
    /// [`retry_unlisting`](Self::retry_unlisting) must follow.
    pub(super) fn unlist(&mut self, not_before: Instant) {
        if self.listing == Listing::Listed {
            // A worker that its node sends away dials another one.
            let may_return = self.gateway.stopping.is_cancelled();
            self.listing = Listing::Leaving { may_return, not_before };
        }
    }

    pub(super) fn retry_unlisting(&mut self) {
        let Listing::Leaving { may_return, not_before } = self.listing else { return };
        if Instant::now() < not_before {
            return;
        }
        if self.has_node_ended() || !self.propose_step(WorkerStep::Gone { may_return }).has_failed()
        {
            self.listing = Listing::Left;
        }
    }

    fn change(&self, step: WorkerStep) -> Change {
        Change::Worker { agent: self.id, step }
    }

    fn propose_step(&mut self, step: WorkerStep) -> Receipt {
        let change = self.change(step);
        self.persistently(|agent| agent.gateway.io.cluster().raft().proposals().enqueue(change))
    }
}
