//! Proposes this node's changes to the leader.
//!
//! `ProposalQueue` accepts changes. `ProposeTask` takes all changes that are queued, and encodes
//! them once, as one proposal. The leader, the log and the followers pass these bytes on
//! unchanged. One proposal is in flight at a time; changes that arrive meanwhile form the next
//! one. The `Batcher` briefly delays a proposal, so that more changes share its replication round.
//!
//! A node learns from its own log that a proposal was applied. The leader answers another node
//! only if a proposal was not applied.

pub(super) mod batch_timing;
pub(super) mod batcher;
mod call_markers;
mod deadlines;
mod gate;
pub(super) mod leader_client;
mod queue;
pub(super) mod queue_contents;
mod send_progress;
pub(super) mod single_node;
mod task;

use std::sync::Arc;
use std::time::Duration;

use super::base::agreed_level::AgreedLevel;
use super::base::receipt::{Receipt, Waiter};
use crate::state::{Change, SocketId};
use crate::util::errors::ErrorKind;
use gate::GateCheck;
use queue::ChangeQueue;
use queue_contents::{AcceptPolicy, Urgency};

pub(crate) use queue_contents::{Persistence, QueueLimits};

pub(crate) use task::ProposeTask;

/// The changes that this node wants to propose. Changes are proposed in the order in which they
/// were added.
///
/// Adding a change never waits. The queue refuses a change that exceeds the limits (`QueueLimits`).
/// A change fails with `NoQuorum` if it could not be sent within the timeout.
///
/// A change that was sent, but is not known to be applied within the timeout, is reported as
/// `Timeout`: its outcome is unknown. This node continues to propose it, with the same sequence
/// number. The state applies each sequence number only once.
///
/// The timeout is extended while large messages move between the nodes.
#[derive(Clone, Debug)]
pub struct ProposalQueue {
    queue: Arc<ChangeQueue>,
}

impl ProposalQueue {
    /// The new queue refuses all changes until `open` is called.
    pub(crate) fn new(limits: QueueLimits, agreed_level: AgreedLevel) -> Self {
        Self { queue: Arc::new(ChangeQueue::new(limits, agreed_level)) }
    }

    /// Proposes a change. Dropping the receipt does not withdraw the change.
    pub fn enqueue(&self, change: Change) -> Receipt {
        let (waiter, receipt) = Receipt::pending();
        self.enqueue_with(change, waiter);
        receipt
    }

    /// Proposes changes that enter the log in one entry, or not at all. Returns a receipt for each.
    pub(crate) fn enqueue_all(&self, changes: Vec<Change>) -> Result<Vec<Receipt>, ErrorKind> {
        self.queue.push_all(changes)
    }

    /// Proposes a change, and answers `waiter` with the outcome, even if the queue refuses the
    /// change.
    pub(crate) fn enqueue_with(&self, change: Change, waiter: Waiter) {
        self.push(change, waiter, AcceptPolicy::IfOpen, Urgency::Now);
    }

    /// Proposes a deferrable change: it waits up to 5 ms for other changes and shares their
    /// proposal. It keeps its place in the order.
    pub(crate) fn enqueue_deferrable(&self, change: Change, waiter: Waiter) {
        self.push(change, waiter, AcceptPolicy::IfOpen, Urgency::Deferrable);
    }

    /// Like [`enqueue_deferrable`](Self::enqueue_deferrable), but returns the error if the queue
    /// refuses the change.
    pub(crate) fn try_enqueue_deferrable(&self, change: Change) -> Result<Receipt, ErrorKind> {
        let (waiter, receipt) = Receipt::pending();
        let accept = AcceptPolicy::IfOpen;
        match self.queue.push(change, Some(waiter), accept, Urgency::Deferrable, None) {
            Ok(()) => Ok(receipt),
            Err((error, _waiter)) => Err(error),
        }
    }

    /// Proposes a change even while the queue is fenced. So it precedes all changes that are added
    /// after the queue has opened again. A node that was declared dead uses this to reclaim its
    /// sockets.
    pub(crate) fn enqueue_while_fenced(&self, change: Change, waiter: Waiter) {
        self.push(change, waiter, AcceptPolicy::EvenIfFenced, Urgency::Now);
    }

    /// Proposes a change without a receipt. The result only says whether the queue accepted it.
    pub(crate) fn enqueue_without_receipt(&self, change: Change) -> Result<(), ErrorKind> {
        let pushed = self.queue.push(change, None, AcceptPolicy::IfOpen, Urgency::Now, None);
        pushed.map_err(|(error, _waiter)| error)
    }

    /// Proposes a change that may be persistent. Returns the receipt of the waiter, or one with the
    /// error if the queue refuses the change: see [`Receipt::admission`].
    pub(crate) fn enqueue_as(
        &self,
        change: Change,
        (waiter, receipt): (Waiter, Receipt),
        persistence: Option<Persistence>,
    ) -> Receipt {
        let accept = AcceptPolicy::IfOpen;
        let pushed = self.queue.push(change, Some(waiter), accept, Urgency::Now, persistence);
        let Err((error, waiter)) = pushed else { return receipt };
        if let Some(waiter) = waiter {
            waiter.resolve(Err(error));
        }
        Receipt::resolved(Err(error))
    }

    /// Proposes a persistent change.
    pub(crate) fn persist(&self, change: Change, persistence: Persistence) -> Receipt {
        self.enqueue_as(change, Receipt::pending(), Some(persistence))
    }

    /// The result only says whether the queue accepted the persistent change.
    pub(crate) fn persist_without_receipt(
        &self,
        change: Change,
        persistence: Persistence,
    ) -> Result<(), ErrorKind> {
        let accept = AcceptPolicy::IfOpen;
        let pushed = self.queue.push(change, None, accept, Urgency::Now, Some(persistence));
        pushed.map_err(|(error, _waiter)| error)
    }

    /// Makes the changes of the open group deferrable, so that later ones can share their entry.
    pub(crate) fn defer_group(&self, limit: Duration) {
        self.queue.defer_group(limit);
    }

    /// Proposes the deferrable changes now.
    pub(crate) fn flush(&self) {
        self.queue.flush();
    }

    /// Removes the `SocketUp` of `socket` from the queue, if it is still deferred and among the
    /// newest changes. Returns whether it was removed. Its receipt then fails with `Gone`.
    pub(crate) fn withdraw(&self, socket: SocketId) -> bool {
        self.queue.withdraw(socket)
    }

    /// Puts the changes that `propose` proposes into one log entry, unless the entry gets full.
    /// Later changes wait meanwhile, so `propose` must be short.
    pub(crate) fn together<R>(&self, propose: impl FnOnce() -> R) -> R {
        let _group = self.queue.group();
        propose()
    }

    /// Sets the function that may delay each proposal. Only the first call counts.
    pub(crate) fn set_gate(&self, check: GateCheck) {
        self.queue.gate.set(check);
    }

    pub(crate) fn open(&self) {
        self.queue.open();
    }

    /// Whether the queue refuses changes because this node has no lease.
    pub(crate) fn is_fenced(&self) -> bool {
        self.queue.is_fenced()
    }

    /// If the queue is open, refuses all queued and new changes with `NoQuorum`. Persistent
    /// changes, and those that were already sent, are not affected.
    pub(crate) fn fence(&self) {
        self.queue.fence();
    }

    /// Refuses new changes. Queued changes are still proposed.
    pub(crate) fn close(&self) {
        self.queue.close();
    }

    /// Refuses all queued and new changes, because the task that proposes them has ended.
    pub(crate) fn abandon(&self) {
        self.queue.abandon();
    }

    /// Refuses new changes, and waits until the outcome of all accepted ones is known.
    pub(crate) async fn drain(&self) {
        self.close();
        self.queue.wait_until_idle().await;
    }

    /// Whether no change is queued or in flight, and the queue would accept `change`.
    pub(crate) fn is_idle_and_accepts(&self, change: &Change) -> bool {
        self.queue.is_idle_and_accepts(change)
    }

    /// Whether this node has applied all its changes.
    pub(crate) fn is_idle(&self) -> bool {
        self.queue.is_idle()
    }

    /// The number of queued changes, and their size in bytes.
    pub(crate) fn queued(&self) -> (usize, usize) {
        self.queue.size()
    }

    fn push(&self, change: Change, waiter: Waiter, accept: AcceptPolicy, urgency: Urgency) {
        let pushed = self.queue.push(change, Some(waiter), accept, urgency, None);
        if let Err((error, Some(waiter))) = pushed {
            waiter.resolve(Err(error));
        }
    }
}

#[cfg(test)]
mod tests;
