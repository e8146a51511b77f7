//! Limits the memory of the messages of other nodes that wait on this node.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tracing::warn;

use crate::metrics;
use crate::state::{Namespace, NodeId};
use crate::util::limits::WarningLimit;

/// The size of the budget: the full queues of four peers, and 4 MiB for the charges.
const MAX_BYTES: usize = 260 << 20;

/// What a message counts in addition to its texts and attachments.
const CHARGE_BYTES: usize = 256;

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
    /// A channel of this capacity never fills before the budget does. It allocates only what it uses.
    pub(in crate::adapter) const MAX_MESSAGES: usize = MAX_BYTES / CHARGE_BYTES;

    /// Returns `None` if too few bytes are left. The caller then drops the message.
    pub(in crate::adapter) fn reserve(&self, bytes: usize) -> Option<Reservation> {
        self.0.clone().try_acquire_many_owned(u32::try_from(bytes + CHARGE_BYTES).ok()?).ok()
    }
}

/// Counts a message that was dropped because its queue or its budget is full. Warns once a minute
/// for each namespace.
pub(in crate::adapter) fn report_dropped(peer: NodeId, namespace: &Namespace) {
    metrics::DROPS_INBOUND_FULL.add(1);
    if WARNINGS.admit(namespace) {
        warn!(peer, ?namespace, "dropping messages from other nodes, because too many are waiting");
    }
}
