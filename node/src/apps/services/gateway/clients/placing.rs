//! Gives the connections that have a placement key to the worker that the cluster has chosen for
//! this key. `state/workers.rs` makes the choice.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use tracing::warn;

use crate::apps::services::gateway::{Gateway, ticks};
use crate::limits::WarningLimit;
use crate::state::open::Change;
use crate::state::{FeatureLevel, bucket_of};

/// How often waiting connections are checked. Nothing announces that a worker is no longer full,
/// or that another node has changed the state. A bucket is asked for at most this often.
const RETRY: Duration = Duration::from_millis(50);

static WARNINGS: WarningLimit = WarningLimit::new();

impl Gateway {
    pub(crate) async fn place_connections(self: Arc<Self>) {
        let (raft, due) = (self.io.cluster().raft(), self.router().placement_due.clone());
        let (mut asked, mut answered) = (BTreeSet::new(), Vec::new());
        let (mut commits, mut retries) = (FuturesUnordered::new(), ticks(RETRY));
        loop {
            let lacks_names = self.learn_names();
            let (free_buckets, is_waiting) = self.place_known_keys();
            for bucket in free_buckets.into_iter().filter(|bucket| asked.insert(*bucket)) {
                let receipt = raft.proposals().enqueue(Change::PlaceBucket(bucket));
                // After a failure, the bucket is still free, and is asked for again.
                commits.push(receipt.result().map(move |_outcome| bucket));
            }
            tokio::select! {
                () = due.notified() => {}
                Some(bucket) = commits.next() => answered.push(bucket),
                _ = retries.tick(), if is_waiting || lacks_names || !answered.is_empty() => {
                    for bucket in answered.drain(..) {
                        asked.remove(&bucket);
                    }
                }
            }
            // One entry of the log answers many buckets.
            while let Some(Some(bucket)) = commits.next().now_or_never() {
                answered.push(bucket);
            }
        }
    }

    /// Looks up the names of new workers. Returns whether some are not listed yet.
    fn learn_names(&self) -> bool {
        let agents: Vec<u64> = {
            let router = self.router();
            router
                .workers
                .values()
                .filter(|worker| worker.name.is_none())
                .map(|worker| worker.agent)
                .collect()
        };
        let mut lacks_names = false;
        for agent in agents {
            match self.io.cluster().raft().read_state(|state| state.name_of_agent(agent)) {
                Some(name) => self.router().name_worker(agent, name),
                None => lacks_names = true,
            }
        }
        lacks_names
    }

    /// Returns the buckets to ask for, and whether connections still wait.
    fn place_known_keys(&self) -> (Vec<u16>, bool) {
        let mut keys: Vec<u64> = self.router().unplaced.iter().map(|(key, _)| *key).collect();
        keys.dedup();
        if !keys.is_empty() && self.level() < FeatureLevel::THIRD && WARNINGS.admit("level") {
            warn!("clients wait, because gateway.placement needs feature level 3 on all nodes");
        }
        let (places, takes_buckets): (Vec<_>, _) = self.io.cluster().raft().read_state(|state| {
            (keys.iter().map(|key| state.place_of(*key)).collect(), state.takes_buckets())
        });
        let (mut router, mut free_buckets) = (self.router(), Vec::new());
        for (key, place) in keys.into_iter().zip(places) {
            match place {
                Some(place) => router.place(key, place),
                None if takes_buckets => free_buckets.push(bucket_of(key)),
                None => {}
            }
        }
        (free_buckets, !router.unplaced.is_empty())
    }
}
