//! Passes a barrier to the agents of this node, and responds when all of them have passed it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Context;
use std::time::Duration;

use futures_util::task::AtomicWaker;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::adapter::{Cluster, NodeCall};
use crate::state::NodeId;
use crate::util::lock::Lock as _;

/// The request is `None` for a new barrier, or the number from [`Progress::Waiting`].
pub(super) const WAIT_FOR_LINKS: NodeCall<Option<u64>, Progress> =
    NodeCall::new(",barrier", "links");

/// A node that still waits for a link or a commit says so after this time. The caller can then tell
/// it from a silent node.
const REPORT_AFTER: Duration = Duration::from_millis(20);

/// For how long responses name the new node of a worker. This is longer than a round can take.
const RECENT_MOVE: Duration = Duration::from_secs(2);

#[derive(Deserialize, Serialize)]
pub(super) enum Progress {
    /// The barrier with this number is not passed yet.
    Waiting(u64),
    Passed(Passed),
}

#[derive(Default, Deserialize, Serialize)]
pub(super) struct Passed {
    /// A log index that includes the joins and leaves before the barrier.
    pub(super) index: u64,
    /// The nodes to which workers have just moved. The caller must ask them afterwards.
    pub(super) moved_to: Vec<NodeId>,
}

/// The links of this node's workers, and the barriers that they have passed.
#[derive(Default)]
pub(crate) struct LocalLinks {
    /// The number of the newest barrier.
    requested: AtomicU64,
    /// When the newest barrier has begun.
    requested_at: Mutex<Option<Instant>>,
    table: watch::Sender<Table>,
}

#[derive(Default)]
struct Table {
    links: BTreeMap<u64, Row>,
    last_key: u64,
    /// See [`Passed::index`].
    index: u64,
    /// When a worker has last moved to each node.
    moves: BTreeMap<NodeId, Instant>,
}

struct Row {
    passed: u64,
    agent: Arc<AtomicWaker>,
}

impl LocalLinks {
    pub(crate) fn start(cluster: &Cluster) -> Arc<Self> {
        let links = Arc::<Self>::default();
        cluster.register(&WAIT_FOR_LINKS, &links, Self::respond);
        links
    }

    /// Makes later barriers wait for a link. Also returns the last barrier that does not.
    pub(crate) fn register(self: &Arc<Self>) -> (RegisteredLink, u64) {
        let agent = Arc::<AtomicWaker>::default();
        let passed = self.requested.load(Ordering::SeqCst);
        let mut key = 0;
        self.table.send_modify(|table| {
            table.last_key += 1;
            key = table.last_key;
            table.links.insert(key, Row { passed, agent: agent.clone() });
        });
        (RegisteredLink { links: self.clone(), key, agent }, passed)
    }

    async fn respond(self: Arc<Self>, number: Option<u64>) -> Progress {
        let number = match number {
            // The number may be from before a restart of this node.
            Some(number) => number.min(self.requested.load(Ordering::SeqCst)),
            None => self.begin_barrier(),
        };
        let mut changes = self.table.subscribe();
        let passed = changes.wait_for(|it| it.links.values().all(|link| link.passed >= number));
        let Ok(Ok(table)) = timeout(REPORT_AFTER, passed).await else {
            return Progress::Waiting(number);
        };
        let recent = table.moves.iter().filter(|(_, at)| at.elapsed() < RECENT_MOVE);
        let moved_to = recent.map(|(node, _)| *node).collect();
        Progress::Passed(Passed { index: table.index, moved_to })
    }

    pub(crate) fn has_barrier_within(&self, period: Duration) -> bool {
        self.requested_at.locked().is_some_and(|at| at.elapsed() < period)
    }

    fn begin_barrier(&self) -> u64 {
        *self.requested_at.locked() = Some(Instant::now());
        let number = self.requested.fetch_add(1, Ordering::SeqCst) + 1;
        self.table.borrow().links.values().for_each(|link| link.agent.wake());
        number
    }
}

/// Barriers wait for a link until this is dropped.
pub(crate) struct RegisteredLink {
    links: Arc<LocalLinks>,
    key: u64,
    agent: Arc<AtomicWaker>,
}

impl RegisteredLink {
    /// Returns the number of the newest barrier. The next one wakes the task.
    pub(crate) fn newest_barrier(&self, context: &Context<'_>) -> u64 {
        self.agent.register(context.waker());
        self.links.requested.load(Ordering::SeqCst)
    }

    /// Passes all barriers up to `number`. `index` includes the link's newly committed changes.
    pub(crate) fn pass(&self, number: u64, index: u64) {
        self.links.table.send_modify(|table| {
            table.index = table.index.max(index);
            table.links.entry(self.key).and_modify(|link| link.passed = number);
        });
    }

    /// Refers barriers to the worker's next node, which must have registered its new link.
    pub(crate) fn note_move(&self, node: NodeId) {
        self.links.table.send_modify(|table| {
            table.moves.retain(|_, at| at.elapsed() < RECENT_MOVE);
            table.moves.insert(node, Instant::now());
        });
    }
}

impl Drop for RegisteredLink {
    fn drop(&mut self) {
        self.links.table.send_modify(|table| _ = table.links.remove(&self.key));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn barrier_waits_for_each_link_until_it_has_passed_or_ended() {
        let links = Arc::<LocalLinks>::default();
        let [(staying, _), (moving, _)] = [(); 2].map(|()| links.register());
        assert!(matches!(links.clone().respond(None).await, Progress::Waiting(1)));
        staying.pass(1, 7);
        assert!(matches!(links.clone().respond(Some(1)).await, Progress::Waiting(1)));
        let _later = links.register();
        moving.note_move(3);
        drop(moving);
        let Progress::Passed(passed) = links.clone().respond(Some(1)).await else {
            panic!("no link is left to wait for");
        };
        assert_eq!((passed.index, passed.moved_to), (7, vec![3]));
    }
}
