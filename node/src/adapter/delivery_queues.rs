//! The two queues of a delivery task: committed changes, and direct packets of other nodes.

use std::collections::{BTreeMap, VecDeque};

use tokio::sync::mpsc;

use super::node_messages::inbound_budget::Reservation;
use crate::adapter::peers::Broadcast;
use crate::metrics::DROPS_VOLATILE;
use crate::raft::DeliveryBatch;
use crate::state::NodeId;

/// A broadcast that waits for the delivery task, with its sender and its share of the budget.
pub(super) type InboundBroadcast = (NodeId, Broadcast, Reservation);

pub(super) struct BatchQueue {
    /// Taken early, so that the apply task does not wait for a marker. Its deadline limits them.
    held: VecDeque<DeliveryBatch>,
    receiver: mpsc::Receiver<DeliveryBatch>,
}

impl BatchQueue {
    pub(super) fn new(receiver: mpsc::Receiver<DeliveryBatch>) -> Self {
        Self { held: VecDeque::new(), receiver }
    }

    pub(super) fn len(&self) -> usize {
        self.held.len() + self.receiver.len()
    }

    pub(super) fn try_next(&mut self) -> Option<DeliveryBatch> {
        self.held.pop_front().or_else(|| self.receiver.try_recv().ok())
    }

    /// `None` when the adapter is retired.
    pub(super) async fn next(&mut self) -> Option<DeliveryBatch> {
        match self.held.pop_front() {
            Some(batch) => Some(batch),
            None => self.receiver.recv().await,
        }
    }

    pub(super) async fn hold_next(&mut self) -> Option<()> {
        self.held.push_back(self.receiver.recv().await?);
        Some(())
    }
}

pub(super) struct PacketQueue {
    /// The packets that wait for the log, by sender. They keep their share of the budget.
    held: BTreeMap<NodeId, VecDeque<(Broadcast, Reservation)>>,
    receiver: mpsc::Receiver<InboundBroadcast>,
    /// For each sender, the index of the last log entry with a packet of it that was delivered.
    last_logged: BTreeMap<NodeId, u64>,
}

impl PacketQueue {
    pub(super) fn new(receiver: mpsc::Receiver<InboundBroadcast>) -> Self {
        Self { held: BTreeMap::new(), receiver, last_logged: BTreeMap::new() }
    }

    fn hold(&mut self, (from, packet, reservation): InboundBroadcast) {
        // Most packets wait alone.
        let packets = self.held.entry(from).or_insert_with(|| VecDeque::with_capacity(1));
        packets.push_back((packet, reservation));
    }

    pub(super) async fn hold_next(&mut self) -> Option<()> {
        let next = self.receiver.recv().await?;
        self.hold(next);
        Some(())
    }

    /// Resolves when at least one packet is held.
    pub(super) async fn hold_any(&mut self) -> Option<()> {
        if self.held.is_empty() { self.hold_next().await } else { Some(()) }
    }

    pub(super) fn hold_arrived(&mut self) {
        for _ in 0..self.receiver.len() {
            let Ok(next) = self.receiver.try_recv() else { return };
            self.hold(next);
        }
    }

    /// The highest log index that a held packet follows.
    pub(super) fn needed_index(&self) -> Option<u64> {
        self.held.values().flatten().map(|(packet, _)| packet.applied).max()
    }

    pub(super) fn note_logged(&mut self, sender: NodeId, index: u64) {
        self.last_logged.insert(sender, index);
    }

    /// Passes on the held packets of each sender, up to one that follows an entry after `index`.
    /// Drops a packet with a [marked target](crate::state::Target::is_volatile) that the log has overtaken.
    pub(super) fn release(&mut self, index: u64, mut deliver: impl FnMut(NodeId, &Broadcast)) {
        self.held.retain(|from, packets| {
            while let Some((packet, _)) = packets.front().filter(|(it, _)| it.applied <= index) {
                if packet.target.is_volatile() && self.last_logged.get(from) > Some(&packet.applied)
                {
                    DROPS_VOLATILE.add(1);
                } else {
                    deliver(*from, packet);
                }
                packets.pop_front();
            }
            !packets.is_empty()
        });
    }
}
