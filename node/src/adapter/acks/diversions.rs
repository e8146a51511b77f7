//! The emits whose reports go to another node than their requester. `moved_acks.rs` has the steps.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, RwLock};

use super::AckReport;
use crate::state::NodeId;

/// The diversions of this node, the newest last. There is at most one for each worker, and two
/// while it moves again.
#[derive(Default)]
pub(in crate::adapter) struct Diversions(pub(super) RwLock<Vec<Arc<DivertedKeys>>>);

pub(super) struct DivertedKeys {
    pub(super) keys: BTreeSet<u64>,
    pub(super) destination: Mutex<Destination>,
}

pub(super) enum Destination {
    /// The pending acks of the sockets bound the number of these reports.
    Parked(Vec<(u64, AckReport)>),
    Node(NodeId),
}
