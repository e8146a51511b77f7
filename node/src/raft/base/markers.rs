//! A *marker* follows direct packets on their stream. A proposal can tell one node to hold its
//! effects back until a marker has arrived. `adapter/namespace/direct_order.rs` says when.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::state::{Namespace, NodeId};

/// A marker, as a proposal names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Marker {
    pub(crate) to: NodeId,
    /// The namespace of the packets before the marker.
    pub(crate) namespace: Namespace,
    /// Grows with each marker of the proposer, also across its restarts.
    pub(crate) number: u64,
    pub(crate) max_wait: Duration,
}

/// Counts the markers that the namespaces of this node still await, by their log index.
#[derive(Clone, Debug, Default)]
pub(crate) struct AwaitedMarkers(watch::Sender<BTreeMap<u64, usize>>);

/// A marker of an applied proposal. It counts as awaited until it is dropped.
#[derive(Debug)]
pub(crate) struct AwaitedMarker {
    pub(crate) from: NodeId,
    pub(crate) number: u64,
    /// The log index of the proposal.
    pub(crate) index: u64,
    /// Counts from when the proposal was applied, so that the waits of a namespace do not add up.
    pub(crate) deadline: Instant,
    all: AwaitedMarkers,
}

impl AwaitedMarkers {
    pub(in crate::raft) fn add(&self, index: u64, from: NodeId, marker: &Marker) -> AwaitedMarker {
        self.0.send_modify(|counts| *counts.entry(index).or_default() += 1);
        let deadline = Instant::now() + marker.max_wait;
        AwaitedMarker { from, number: marker.number, index, deadline, all: self.clone() }
    }

    pub(crate) fn has_any_up_to(&self, index: u64) -> bool {
        self.0.borrow().range(..=index).next().is_some()
    }

    pub(crate) async fn wait_up_to(&self, index: u64) {
        // `self` holds the sender, so the channel stays open.
        let _ = self.0.subscribe().wait_for(|counts| counts.range(..=index).next().is_none()).await;
    }
}

impl Drop for AwaitedMarker {
    fn drop(&mut self) {
        self.all.0.send_modify(|counts| {
            if let Some(count @ 2..) = counts.remove(&self.index) {
                counts.insert(self.index, count - 1);
            }
        });
    }
}
