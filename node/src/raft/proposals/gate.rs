//! Lets the adapter delay a proposal that could overtake messages outside the log.

use std::fmt;
use std::sync::OnceLock;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::queue_contents::QueuedChange;
use crate::raft::base::markers::Marker;
use crate::state::Change;

/// Gets the changes of a proposal. Returns what they must wait for, which ends by the given time.
/// The wait results in the markers that the proposal must name.
pub(crate) type GateCheck = Box<
    dyn Fn(&mut dyn Iterator<Item = &Change>, Instant) -> Option<BoxFuture<'static, Vec<Marker>>>
        + Send
        + Sync,
>;

#[derive(Default)]
pub(super) struct Gate(OnceLock<GateCheck>);

impl Gate {
    pub(super) fn set(&self, check: GateCheck) {
        self.0.get_or_init(|| check);
    }

    /// The wait takes at most half of the time that the changes have left, so that it fails none.
    /// `extend` gives the deadline that a change has behind large transfers.
    pub(super) fn wait(
        &self,
        changes: &[QueuedChange],
        timeout: Duration,
        extend: impl FnOnce(Instant) -> Instant,
    ) -> Option<BoxFuture<'static, Vec<Marker>>> {
        let check = self.0.get()?;
        let now = Instant::now();
        let first = changes.iter().find(|queued| queued.persists_for.is_none());
        let left = first.map_or(timeout, |it| extend(it.deadline).saturating_duration_since(now));
        check(&mut changes.iter().map(|queued| &queued.change), now + left / 2)
    }
}

impl fmt::Debug for Gate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Gate")
    }
}
