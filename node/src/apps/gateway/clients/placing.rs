//! Gives the connections that have a placement key to the worker that the cluster has chosen for
//! this key. `state/workers.rs` makes the choice.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use tracing::warn;

use super::Router;
use crate::apps::gateway::protocol::ConnectionNumber;
use crate::apps::gateway::{Gateway, ticks};
use crate::limits::WarningLimit;
use crate::state::{FeatureLevel, LogChange, bucket_of};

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
            let (free_buckets, is_waiting) = self.place_known_keys();
            for bucket in free_buckets.into_iter().filter(|bucket| asked.insert(*bucket)) {
                let receipt = raft.proposals().propose_logged(LogChange::PlaceBucket(bucket));
                // After a failure, the bucket is still free, and is asked for again.
                commits.push(receipt.map(move |_outcome| bucket));
            }
            tokio::select! {
                () = due.notified() => {}
                Some(bucket) = commits.next() => answered.push(bucket),
                _ = retries.tick(), if is_waiting || !answered.is_empty() => {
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

    /// Returns the buckets to ask for, and whether connections still wait.
    fn place_known_keys(&self) -> (Vec<u16>, bool) {
        let mut keys: Vec<u64> = self.router().unplaced.iter().map(|(key, _)| *key).collect();
        keys.dedup();
        if !keys.is_empty() && self.level() < FeatureLevel::THIRD && WARNINGS.admit("level") {
            warn!("clients wait, because gateway.placement needs feature level 3 on all nodes");
        }
        let (agents, takes_buckets): (Vec<_>, _) = self.io.cluster().raft().read_state(|state| {
            (keys.iter().map(|key| state.agent_of(*key)).collect(), state.takes_buckets())
        });
        let (mut router, mut free_buckets) = (self.router(), Vec::new());
        for (key, agent) in keys.into_iter().zip(agents) {
            match agent {
                Some(agent) => router.place(key, agent),
                None if takes_buckets => free_buckets.push(bucket_of(key)),
                None => {}
            }
        }
        (free_buckets, !router.unplaced.is_empty())
    }
}

impl Router {
    /// Gives the connections with this key to the worker of `agent`, as long as it takes clients.
    fn place(&mut self, key: u64, agent: u64) {
        let Some((&id, _)) = self.workers.iter().find(|(_, worker)| worker.agent == agent) else {
            return;
        };
        let with_key = (key, ConnectionNumber(0))..=(key, ConnectionNumber(u64::MAX));
        while self.workers.get(&id).is_some_and(|worker| worker.queue.takes_clients(&self.config))
            && let Some(&(_, number)) = self.unplaced.range(with_key.clone()).next()
        {
            self.unplaced.remove(&(key, number));
            self.assign(number, id);
        }
    }
}
