//! The messages from the apply task to the delivery task of a namespace.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::raft::base::markers::AwaitedMarker;
use crate::raft::base::receipt::Waiter;
use crate::state::{Effect, LogPosition, Outcome};

/// One batch for the delivery task of a namespace.
#[derive(Debug)]
pub(crate) struct DeliveryBatch {
    pub(crate) batch: Vec<Delivery>,
    /// Keep this until the task has acted on the whole batch.
    pub(crate) handled: BatchGuard,
}

/// One message to the delivery task of a namespace. Messages arrive in the order of the log.
#[derive(Debug)]
pub(crate) struct Delivery {
    /// The event that the task must act on.
    pub(crate) news: DeliveryEvent,
    /// The task answers this after it has acted on `news`. Changes of other nodes have no waiter
    /// here.
    pub(crate) waiter: Option<(Waiter, Outcome)>,
}

impl Delivery {
    /// A delivery that nobody waits for.
    pub(super) fn of(event: DeliveryEvent) -> Self {
        Self { news: event, waiter: None }
    }

    /// A delivery whose `waiter` is answered when the task has acted on it.
    pub(super) fn awaited(event: DeliveryEvent, waiter: Waiter) -> Self {
        Self { news: event, waiter: Some((waiter, Outcome::Applied)) }
    }
}

#[derive(Debug)]
pub(crate) enum DeliveryEvent {
    /// A change was applied, at its position in the log.
    Applied(LogPosition, Effect),
    /// This process has a new incarnation from here on. For the cluster, none of its open sockets
    /// belongs to it any more.
    Registered,
    /// The proposal queue is about to open. The task must first propose the changes that give this
    /// node its connected sockets back.
    Opening,
    /// The next changes follow direct packets that may still be on their way.
    Marker(AwaitedMarker),
}

/// Counts the batches that the delivery task of a namespace was given and is not done with.
#[derive(Clone, Debug, Default)]
pub(crate) struct UnhandledBatches(Arc<AtomicUsize>);

impl UnhandledBatches {
    pub(crate) fn is_none(&self) -> bool {
        self.0.load(Ordering::Acquire) == 0
    }

    pub(in crate::raft) fn begin(&self) -> BatchGuard {
        self.0.fetch_add(1, Ordering::Release);
        BatchGuard(self.0.clone())
    }
}

/// Counts one batch until this is dropped.
#[derive(Debug)]
pub(crate) struct BatchGuard(Arc<AtomicUsize>);

impl Drop for BatchGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Release);
    }
}
