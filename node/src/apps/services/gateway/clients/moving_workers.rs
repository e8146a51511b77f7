//! The router's part in the move of a worker's link. `workers/link_moves.rs` explains the steps.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::sync::Notify;

use super::routing::{Hold, Item};
use super::{Router, Worker, WorkerId, WorkerQuestion};
use crate::apps::services::gateway::protocol::{ConnectionNumber, Frames, RouterSlot};
use crate::apps::services::gateway::{Gateway, lock};
use crate::state::NodeId;

impl Gateway {
    /// Keeps the frames for a worker, and the acks for its emits with these keys, for its next agent.
    pub(crate) fn hold_worker(&self, id: WorkerId, ack_keys: Vec<u64>) {
        let diversion = (!ack_keys.is_empty()).then(|| self.io.cluster().park_acks(ack_keys));
        let mut router = self.router();
        let Some(worker) = router.workers.get_mut(&id) else { return };
        worker.hold = Hold::Unconfirmed;
        worker.queue.is_leaving = true;
        worker.ack_diversion = diversion;
        worker.wake.notify_one();
    }

    /// Gives a held worker to its new agent on this node.
    pub(crate) fn resume_own_worker(
        &self,
        agent: u64,
        slot: RouterSlot,
    ) -> Option<(WorkerId, Arc<Notify>)> {
        let mut channels = lock(&self.remote_workers);
        self.resume_worker(&mut channels, self.io.cluster().raft().node_id(), agent, slot)
    }

    /// The number of workers at this node that take clients.
    pub(crate) fn own_worker_count(&self) -> usize {
        let router = self.router();
        let queues = router.workers.values().map(|worker| &worker.queue);
        queues.filter(|queue| !queue.is_remote && !queue.is_draining()).count()
    }
}

impl Router {
    /// Returns `None` if this router has given the worker up, or does not hold it.
    pub(super) fn resume_worker(
        &mut self,
        agent: u64,
        slot: RouterSlot,
        node: NodeId,
        is_remote: bool,
    ) -> Option<(WorkerId, Arc<Notify>)> {
        let (&id, worker) = self.workers.iter_mut().find(|(_, worker)| {
            worker.agent == agent && worker.queue.slot == slot && worker.hold == Hold::Confirmed
        })?;
        if worker.queue.is_draining() {
            return None;
        }
        worker.hold = Hold::None;
        worker.queue.is_leaving = false;
        worker.queue.is_remote = is_remote;
        if let Some(diversion) = &worker.ack_diversion {
            diversion.redirect(node);
        }
        // The old agent learns of the move, and the new one gets the waiting items.
        std::mem::take(&mut worker.wake).notify_one();
        worker.wake.notify_one();
        let wake = worker.wake.clone();
        self.set_reachable(id, true);
        Some((id, wake))
    }

    /// Whether the agent of this worker is on this node.
    pub(crate) fn is_own_worker(&self, id: WorkerId) -> bool {
        self.workers.get(&id).is_some_and(|worker| !worker.queue.is_remote)
    }

    /// Omits the connections whose `closed` is sent, because the next agent would never see it.
    pub(crate) fn connections_of(&self, id: WorkerId) -> BTreeSet<ConnectionNumber> {
        let Some(Worker { queue, .. }) = self.workers.get(&id) else { return BTreeSet::new() };
        let closes = queue.sent().iter().filter(|(_, item)| matches!(item, Item::Closed(_)));
        let closed = closes.filter_map(|(number, _)| *number).collect();
        queue.connections.difference(&closed).map(|number| number.with_slot(queue.slot)).collect()
    }

    /// Passes late answers of a worker's old agent on to the worker.
    pub(crate) fn forward_answers(&mut self, id: WorkerId, answers: &Frames) {
        let Some(worker) = self.workers.get_mut(&id) else { return };
        for frame in answers.split() {
            let question = WorkerQuestion::Forwarded(frame.into());
            worker.push(None, Item::Question { number: None, question });
        }
    }
}
