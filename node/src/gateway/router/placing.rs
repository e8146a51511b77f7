//! Gives the connections that have a placement key to the worker that the cluster has chosen for
//! this key. `state/workers.rs` makes the choice. Also tells the cluster which keys are in use.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};

use super::core::{BucketUses, KeyStep, UseReport};
use crate::gateway::placement::SINGLE_KEY;
use crate::gateway::{Gateway, Placement};
use crate::state::{Change, bucket_of};
use crate::util::ticks::every;

/// How often waiting connections are checked. Nothing announces that a worker is no longer full,
/// or that another node has changed the state. A bucket is asked for at most this often.
const RETRY: Duration = Duration::from_millis(50);

/// A key counts as load of its worker for up to this long after its last connection.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

impl Gateway {
    pub(crate) async fn place_connections(self: Arc<Self>) {
        let raft = self.io.cluster().raft();
        let mut uses = BucketUses::new(raft.node_id());
        let mut answered = Vec::new();
        let mut unlisted = Vec::new();
        let mut reports = every(REPORT_INTERVAL);
        let (mut commits, mut retries) = (FuturesUnordered::new(), every(RETRY));
        loop {
            let lacks_names = self.learn_names();
            let (mut wanted, is_waiting) = self.place_known_keys(&mut uses);
            wanted.append(&mut unlisted);
            for bucket in wanted.into_iter().filter(|bucket| uses.asked.insert(*bucket)) {
                let receipt = raft.proposals().enqueue(Change::PlaceBucket(bucket));
                // After a failure, the bucket is asked for again.
                commits.push(receipt.map(move |outcome| (bucket, outcome.is_ok())));
            }
            let mut commit = None;
            tokio::select! {
                () = self.signals.placement_due.notified() => {}
                Some(first) = commits.next() => commit = Some(first),
                _ = retries.tick(), if is_waiting || lacks_names || !answered.is_empty() => {
                    for bucket in answered.drain(..) {
                        uses.asked.remove(&bucket);
                    }
                }
                _ = reports.tick(), if self.config.placement.is_some() => {
                    unlisted = self.report_uses(&mut uses);
                }
            }
            // One entry of the log answers many buckets.
            while let Some((bucket, is_applied)) =
                commit.take().or_else(|| commits.next().now_or_never().flatten())
            {
                if is_applied {
                    uses.confirm(bucket);
                }
                answered.push(bucket);
            }
        }
    }

    /// The one key of [`Placement::Single`] is in use even without clients, and is never freed.
    fn has_many_keys(&self) -> bool {
        self.config.placement.as_ref().is_some_and(|placement| *placement != Placement::Single)
    }

    /// Releases the buckets without connections. Returns the buckets to ask for.
    fn report_uses(&self, uses: &mut BucketUses) -> Vec<u16> {
        let raft = self.io.cluster().raft();
        if raft.lease_left().is_zero() {
            return Vec::new();
        }
        if !self.has_many_keys() {
            return self.is_tenure_abandoned().then(|| bucket_of(SINGLE_KEY)).into_iter().collect();
        }
        let state = raft.view();
        let changes = self.route(|router, _| router.bucket_counts.take_changes());
        let UseReport { unlisted, unused } = uses.report(&state, changes);
        let frees_unused = raft.allows_expiry();
        if !unused.is_empty() || state.needs_bucket_cleanup(raft.cluster_time_ms(), frees_unused) {
            let release = Change::ReleaseBuckets { buckets: unused.into(), frees_unused };
            // If this is refused, the next report proposes it again.
            let _ = raft.proposals().enqueue_without_receipt(release);
        }
        unlisted
    }

    /// Looks up the names of new workers. Returns whether some are not listed yet.
    fn learn_names(&self) -> bool {
        let agents: Vec<u64> = self
            .router()
            .workers
            .iter()
            .filter(|it| it.name.is_none())
            .map(|it| it.agent)
            .collect();
        let mut lacks_names = false;
        for agent in agents {
            match self.io.cluster().raft().read_state(|state| state.name_of_agent(agent)) {
                Some(name) => self.route(|router, _| router.name_worker(agent, name)),
                None => lacks_names = true,
            }
        }
        lacks_names
    }

    /// Returns the buckets to ask for, and whether connections or checks still wait.
    fn place_known_keys(&self, uses: &mut BucketUses) -> (Vec<u16>, bool) {
        let mut keys = self.poll_keys_of_questions();
        let has_waiting_checks = !keys.is_empty();
        keys.iter().for_each(|key| uses.expect_connection(*key));
        keys.extend(self.router().waiting.keys());
        let steps: Vec<_> = self.io.cluster().raft().read_state(|state| {
            keys.iter().map(|key| uses.step_for(state, *key, self.has_many_keys())).collect()
        });
        let mut shell = self.router();
        let mut wanted = Vec::new();
        for (key, step) in keys.into_iter().zip(steps) {
            match step {
                KeyStep::Assign(place) => {
                    shell.run(|router, facts| router.place(key, place, facts))
                }
                KeyStep::AskForBucket => wanted.push(bucket_of(key)),
                KeyStep::AwaitWorker => {}
            }
        }
        (wanted, has_waiting_checks || shell.waiting.has_keys())
    }
}
