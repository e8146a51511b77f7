//! Lets a call of the HTTP API wait for the joins and leaves that workers have already sent.
//!
//! A handler may join a room and then start a job that emits to the room. The join is in the socket
//! of the worker's link before the job starts, but the worker's node may not have read it yet. So
//! each call first passes a *barrier*:
//!
//! 1. The call's node asks each node that has workers (this file). All waiting calls share a *round*
//!    of these requests.
//! 2. That node wakes its agents (`local_links.rs`).
//! 3. Each agent reads the bytes that have arrived on its link, and waits for the commit of the joins
//!    and leaves up to that point (`../agent/barrier.rs`). The worker is not involved, because its
//!    handler may be blocked on the job.
//!
//! `pacing.rs` decides when a round starts, and `patience.rs` when calls stop waiting for a silent node.

mod local_links;
mod pacing;
mod patience;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join_all};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};
use tracing::warn;

use crate::adapter::Cluster;
use crate::state::{Namespace, NodeId, State};
use crate::util::fairness::yield_to_ready;
use crate::util::limits::WarningLimit;
use crate::util::lock::Lock as _;
use local_links::{Passed, Progress, WAIT_FOR_LINKS};
use pacing::Pacing;
use patience::{MAX_WAIT, Patience};

pub(super) use local_links::{LocalLinks, RegisteredLink};
pub(crate) use pacing::UnfinishedCall;

/// How many calls may wait for the next round. Further ones wait for a place in the queue.
const QUEUED_CALLS: usize = 4096;

/// The next round waits for the end of the previous one, but only for this long. So a distant node
/// does not make a call wait for two round trips.
const OVERLAP_AFTER: Duration = Duration::from_millis(5);

/// A request without a response counts as lost after this time, and is sent again.
const RESEND_AFTER: Duration = Duration::from_secs(2);

/// The wait for a response has this many steps. If this node is not scheduled for a while, only one
/// step passes, so its own pause does not count as the other node's silence.
const WAIT_STEPS: u32 = 10;

static WARNINGS: WarningLimit = WarningLimit::new();

/// What a call gets when it has passed the barrier.
#[derive(Default)]
pub(crate) struct Passage {
    /// A log index that includes the earlier joins and leaves. This node may not have applied it yet.
    pub(crate) index: u64,
    /// A call that only writes to the log keeps this until its commit.
    pub(crate) unfinished: Option<UnfinishedCall>,
}

struct WaitingCall {
    passage: oneshot::Sender<Passage>,
    /// Such a call would have to wait for the previous log entry anyway.
    uses_only_log: bool,
}

/// The barrier for the calls of one node. That node need not have a gateway itself.
pub(crate) struct Barrier {
    cluster: Arc<Cluster>,
    calls: mpsc::Sender<WaitingCall>,
    /// The last index that this node has not applied in time. No call waits until it has.
    missed_index: AtomicU64,
}

impl Barrier {
    pub(crate) fn start(cluster: &Arc<Cluster>) -> Self {
        let (calls, waiting) = mpsc::channel(QUEUED_CALLS);
        let rounds = Arc::new(Rounds {
            cluster: cluster.clone(),
            nodes: Mutex::default(),
            pacing: Arc::default(),
        });
        cluster.spawn(rounds.run(waiting));
        Self { cluster: cluster.clone(), calls, missed_index: AtomicU64::new(0) }
    }

    /// Resolves when the joins and leaves that have reached any node are committed.
    pub(crate) async fn wait(&self, uses_only_log: bool) -> Passage {
        let raft = self.cluster.raft();
        // Without a lease, changes must fail and direct emits must continue, both without a delay.
        if !raft.read_state(State::has_workers) || raft.proposals().is_fenced() {
            return Passage::default();
        }
        let (call, passage) = oneshot::channel();
        // Both steps fail only if the node stops.
        let _ = self.calls.send(WaitingCall { passage: call, uses_only_log }).await;
        passage.await.unwrap_or_default()
    }

    /// For a call that does not go through the log, and so depends on this node's own state.
    pub(crate) async fn wait_until_applied(&self, namespace: &Namespace, index: u64) {
        let raft = self.cluster.raft();
        if raft.applied_index() < self.missed_index.load(Ordering::Relaxed) {
            return;
        }
        self.cluster.wait_until_delivered(namespace, index, MAX_WAIT).await;
        if raft.applied_index() < index {
            self.missed_index.fetch_max(index, Ordering::Relaxed);
        }
    }
}

struct Rounds {
    cluster: Arc<Cluster>,
    nodes: Mutex<BTreeMap<NodeId, Patience>>,
    pacing: Arc<Pacing>,
}

impl Rounds {
    async fn run(self: Arc<Self>, mut waiting: mpsc::Receiver<WaitingCall>) {
        let mut pause_start = Instant::now();
        while let Some(first) = waiting.recv().await {
            let mut calls = vec![first];
            self.pacing.gather(&mut calls, &mut waiting, pause_start, |it| it.uses_only_log).await;
            yield_to_ready().await;
            calls.extend(std::iter::from_fn(|| waiting.try_recv().ok()).take(QUEUED_CALLS));
            let mut round = self.clone().run_round(calls).boxed();
            if timeout(OVERLAP_AFTER, &mut round).await.is_ok() {
                pause_start = Instant::now();
            } else {
                self.cluster.spawn(round);
            }
        }
    }

    async fn run_round(self: Arc<Self>, calls: Vec<WaitingCall>) {
        let nodes = self.cluster.raft().read_state(State::nodes_with_workers);
        self.nodes.locked().retain(|node, _| nodes.contains(node));
        let first = self.wait_for_all(&nodes).await;
        // A worker may have left one node after the other node had responded.
        let second = self.wait_for_all(&first.moved_to).await;
        let index = first.index.max(second.index);
        for call in calls {
            // The caller may have closed its connection.
            let _ =
                call.passage.send(Passage { index, unfinished: Some(self.pacing.begin_call()) });
        }
    }

    async fn wait_for_all(self: &Arc<Self>, nodes: &[NodeId]) -> Passed {
        let mut all = Passed::default();
        let requests: Vec<_> = nodes.iter().map(|node| self.wait_for(*node)).collect();
        for passed in join_all(requests).await {
            let Some(Passed { index, moved_to }) = passed else { continue };
            all.index = all.index.max(index);
            all.moved_to.extend(moved_to);
        }
        all.moved_to.sort_unstable();
        all.moved_to.dedup();
        all
    }

    /// Returns `None` if the round must go on without this node.
    async fn wait_for(self: &Arc<Self>, node: NodeId) -> Option<Passed> {
        let patience = self.nodes.locked().entry(node).or_default().limit()?;
        let deadline = Instant::now() + MAX_WAIT;
        let mut request = self.clone().ask(node, None).boxed();
        let mut steps_left = WAIT_STEPS;
        while steps_left > 0 && Instant::now() < deadline {
            match timeout(patience / WAIT_STEPS, &mut request).await {
                Ok(progress) => match progress? {
                    Progress::Passed(passed) => return Some(passed),
                    Progress::Waiting(number) => {
                        request = self.clone().ask(node, Some(number)).boxed();
                        steps_left = WAIT_STEPS;
                    }
                },
                Err(_elapsed) => steps_left -= 1,
            }
        }
        self.skip(node, request);
        None
    }

    /// Starts a barrier at the node, or asks for the progress of the one with this number. Returns
    /// `None` if the node is unreachable, or is of a release without barriers.
    async fn ask(self: Arc<Self>, node: NodeId, number: Option<u64>) -> Option<Progress> {
        loop {
            let sent = Instant::now();
            match self.cluster.call(&WAIT_FOR_LINKS, node, &number, RESEND_AFTER).await {
                Ok(progress) => {
                    let now = Instant::now();
                    self.nodes.locked().entry(node).or_default().note_response(now - sent, now);
                    return Some(progress);
                }
                Err(_) if sent.elapsed() >= RESEND_AFTER => {}
                Err(_) => return None,
            }
        }
    }

    /// Leaves the node out of later rounds until it has responded to `request`, and has caught up.
    fn skip(self: &Arc<Self>, node: NodeId, request: BoxFuture<'static, Option<Progress>>) {
        if !self.nodes.locked().entry(node).or_default().begin_skipping() {
            return;
        }
        if WARNINGS.admit(&node.to_string()) {
            warn!(
                peer = node,
                "a node is slow to confirm the joins of its workers, so calls of the HTTP API stop \
                 waiting for it until it responds"
            );
        }
        let rounds = self.clone();
        self.cluster.spawn(async move {
            rounds.until_passed(node, request.await).await;
            // Otherwise a lasting backlog would delay calls again and again.
            loop {
                let began = Instant::now();
                rounds.until_passed(node, rounds.clone().ask(node, None).await).await;
                if began.elapsed() < MAX_WAIT / 2 {
                    break;
                }
            }
            rounds.nodes.locked().entry(node).or_default().end_skipping();
        });
    }

    async fn until_passed(self: &Arc<Self>, node: NodeId, mut progress: Option<Progress>) {
        while let Some(Progress::Waiting(number)) = progress {
            progress = self.clone().ask(node, Some(number)).await;
        }
    }
}
