//! The questions about HTTP requests and namespaces that no worker has room for yet.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use tokio::sync::watch;

use super::core::WorkerId;
use crate::util::lock::Lock as _;

#[derive(Default)]
pub(crate) struct WaitingQuestions {
    /// The keys without a holder. Dropping a sender wakes the questions for its key.
    pub(super) keys: Mutex<BTreeMap<u64, watch::Sender<()>>>,
    /// One queue for each required worker, and one for the requests that any worker can answer.
    queues: Mutex<BTreeMap<Option<WorkerId>, Weak<Queue>>>,
    /// Each waiting question holds a clone.
    pub(super) count: Arc<()>,
}

/// tokio's mutex is fair. Only the request that holds it watches for room at a worker.
type Queue = tokio::sync::Mutex<()>;

impl WaitingQuestions {
    pub(super) fn len(&self) -> usize {
        Arc::strong_count(&self.count) - 1
    }

    pub(super) fn queue(&self, worker: Option<WorkerId>) -> Arc<Queue> {
        let mut queues = self.queues.locked();
        queues.get(&worker).and_then(Weak::upgrade).unwrap_or_else(|| {
            let queue = Arc::default();
            queues.retain(|_, queue| queue.strong_count() > 0);
            queues.insert(worker, Arc::downgrade(&queue));
            queue
        })
    }
}
