//! The state that waiting sockets share with the task in `awaited_ends.rs`.

use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::Notify;

use super::routing::EndOrder;

pub(crate) struct AwaitedEnds {
    /// Locked after the router.
    pub(super) order: Mutex<EndOrder>,
    /// Wakes that task.
    pub(super) wait_begun: Notify,
    /// Wakes the new sockets.
    pub(super) outage_settled: Notify,
}

impl AwaitedEnds {
    pub(crate) fn new(lease: Duration) -> Self {
        let order = EndOrder::new(lease).into();
        Self { order, wait_begun: Notify::new(), outage_settled: Notify::new() }
    }
}
