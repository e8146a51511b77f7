//! Limits the memory of the messages of other nodes that wait on this node.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tracing::warn;

use crate::limits::WarningLimit;
use crate::metrics;
use crate::state::{Namespace, NodeId};

/// The size of the budget. It equals the full queues of four peers with the default settings.
const MAX_BYTES: usize = 256 << 20;

static WARNINGS: WarningLimit = WarningLimit::new();

/// The bytes that the waiting messages of one kind may have together.
#[derive(Debug)]
pub(in crate::adapter) struct InboundBudget(Arc<Semaphore>);

/// The share of one message in a budget. Dropping it returns the bytes.
pub(in crate::adapter) type Reservation = OwnedSemaphorePermit;

impl Default for InboundBudget {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_BYTES)))
    }
}

impl InboundBudget {
    /// Returns `None` if too few bytes are left. The caller then drops the message.
    pub(in crate::adapter) fn reserve(&self, bytes: usize) -> Option<Reservation> {
        self.0.clone().try_acquire_many_owned(u32::try_from(bytes).ok()?).ok()
    }
}

/// Counts a message that was dropped because its queue or its budget is full. Warns once a minute
/// for each namespace.
pub(in crate::adapter) fn report_dropped(peer: NodeId, namespace: &Namespace) {
    metrics::DROPS_INBOUND_FULL.add(1);
    if WARNINGS.admit(namespace) {
        warn!(peer, ?namespace, "dropping messages of other nodes, because too many are waiting");
    }
}
