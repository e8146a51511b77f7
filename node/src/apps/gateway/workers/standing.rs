//! How an agent stands with the cluster. `outages.rs` and `listing.rs` act on it.

use crate::state::Incarnation;

pub(super) struct Outage {
    /// The incarnation of the node when the worker connected.
    pub(super) incarnation: Incarnation,
    pub(super) fenced_ticks: u128,
    /// The incarnation has ended.
    pub(super) has_node_ended: bool,
    /// Set once an action is lost with the incarnation: whether it was certainly not committed.
    pub(super) lost_action: Option<bool>,
    /// An action of the worker's present message has failed.
    pub(super) has_message_failed: bool,
}

impl Outage {
    pub(super) fn none(incarnation: Incarnation) -> Self {
        Self {
            incarnation,
            fenced_ticks: 0,
            has_node_ended: false,
            lost_action: None,
            has_message_failed: false,
        }
    }
}

/// What the state knows, or must still learn, of the worker.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Listing {
    Unlisted,
    Listed,
    /// The worker is gone, but the queue has not accepted this change yet.
    Leaving {
        may_return: bool,
    },
    Left,
}
