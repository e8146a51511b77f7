//! Lets another node take over the wait for acks, when the worker that waits moves to that node.
//!
//! 1. Each node *parks* its reports for these emits, and tells the old node so. All earlier reports
//!    have then reached the old node.
//! 2. The old node exports the collectors, and the new node imports them with the same keys.
//! 3. Each node *redirects* the parked reports, and all later ones, to the new node.

use std::sync::{Arc, Mutex, PoisonError};

use super::ack_collectors::AnswersFuture;
use super::diversions::{Destination, DivertedKeys};
use super::moved_collector::MovedCollector;
use super::{AckReport, Requester};
use crate::adapter::cluster::Cluster;
use crate::state::NodeId;
use crate::util::lock::Lock as _;

/// Diverts the reports for some emits until it is dropped.
pub(crate) struct AckDiversion {
    cluster: Arc<Cluster>,
    diverted: Arc<DivertedKeys>,
}

impl Cluster {
    /// Holds back the reports for the collectors with these keys. All reports that were not held
    /// back are sent when this returns.
    pub(crate) fn park_acks(self: &Arc<Self>, keys: Vec<u64>) -> AckDiversion {
        let destination = Mutex::new(Destination::Parked(Vec::new()));
        let diverted = Arc::new(DivertedKeys { keys: keys.into_iter().collect(), destination });
        self.diversions.0.write().unwrap_or_else(PoisonError::into_inner).push(diverted.clone());
        AckDiversion { cluster: self.clone(), diverted }
    }

    /// Continues the wait that [`AnswersFuture::export`] has ended on another node.
    pub(crate) fn import_acks(&self, moved: &MovedCollector) -> AnswersFuture {
        let answers = self.ack_collectors.insert(moved.key, moved.to_collector());
        for &(node, ..) in &moved.nodes {
            if self.raft.read_state(|state| state.alive(node)).is_none() {
                self.ack_collectors.feed(moved.key, |collector| collector.handle_node_down(node));
            }
        }
        answers
    }

    /// Sends a report to the node that waits for acks, which may be this one.
    pub(in crate::adapter) fn report_ack(&self, requester: Requester, report: AckReport) {
        // The lock is held while the report is sent: see `park_acks`.
        let diversions = self.diversions.0.read().unwrap_or_else(PoisonError::into_inner);
        let key = requester.key;
        let Some(diverted) = diversions.iter().rfind(|it| it.keys.contains(&key)) else {
            return self.send_ack_report(requester, report);
        };
        match &mut *diverted.destination.locked_despite_panics() {
            Destination::Parked(reports) => reports.push((key, report)),
            &mut Destination::Node(node) => self.send_ack_report(Requester { node, key }, report),
        }
    }
}

impl AckDiversion {
    /// `node` must have imported the collectors.
    pub(crate) fn redirect(&self, node: NodeId) {
        let mut destination = self.diverted.destination.locked_despite_panics();
        let before = std::mem::replace(&mut *destination, Destination::Node(node));
        if let Destination::Parked(reports) = before {
            for (key, report) in reports {
                self.cluster.send_ack_report(Requester { node, key }, report);
            }
        }
    }
}

impl Drop for AckDiversion {
    fn drop(&mut self) {
        let mut diversions =
            self.cluster.diversions.0.write().unwrap_or_else(PoisonError::into_inner);
        diversions.retain(|other| !Arc::ptr_eq(other, &self.diverted));
    }
}
