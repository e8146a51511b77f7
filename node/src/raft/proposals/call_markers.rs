//! Puts a [`Change::Calls`] before the changes of a worker's link, so that the state can skip them.

use super::queue_contents::QueuedChange;
use crate::raft::base::receipt::Waiter;
use crate::state::{Calls, Change};

/// Returns the changes of a proposal, each with its waiter. Adjacent changes of one link share a
/// marker.
pub(super) fn with_call_markers(queued: Vec<QueuedChange>) -> (Vec<Change>, Vec<Option<Waiter>>) {
    let mut changes = Vec::with_capacity(queued.len() + 1);
    let mut waiters = Vec::with_capacity(queued.len() + 1);
    // The position of the marker for the previous change.
    let mut open = None;
    for QueuedChange { change, waiter, call, .. } in queued {
        match (call, open.and_then(|at| changes.get_mut(at))) {
            (None, _) => open = None,
            (Some((link, number)), Some(Change::Calls(marker))) if marker.link == link => {
                marker.last = marker.last.max(number);
                marker.count += 1;
            }
            (Some((link, last)), _) => {
                open = Some(changes.len());
                changes.push(Change::Calls(Calls { link, last, count: 1 }));
                waiters.push(None);
            }
        }
        changes.push(change);
        waiters.push(waiter);
    }
    (changes, waiters)
}
