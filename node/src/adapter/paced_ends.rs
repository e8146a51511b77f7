//! Decides when the ends of sockets are proposed, so that other changes pass between them.
//!
//! When a balancer restarts, thousands of connections end together. Only their log entries wait
//! here. To the other nodes, such a socket seems connected for longer, as after an unnoticed loss.

use std::collections::{BTreeMap, VecDeque};

use super::socket_end::SocketEnd;
use crate::state::SocketId;
use crate::util::fairness::step_size;

/// This many ends take about 1 ms to apply. An emit may wait for two batches of each node.
const ENDS_AT_ONCE: usize = 64;

/// A batch takes at least this fraction of the backlog. That bounds the backlog if sockets end
/// faster than the usual batches are committed.
const MAX_ROUNDS: usize = 256;

#[derive(Debug, Default)]
pub(super) struct PacedEnds {
    /// The changes of each socket, in their order.
    waiting: BTreeMap<SocketId, Vec<SocketEnd>>,
    /// The oldest first. It also has the sockets that were taken out of turn.
    order: VecDeque<SocketId>,
    /// A task takes the batches.
    has_backlog: bool,
}

impl PacedEnds {
    /// Whether a further end must wait, while `open` ends are proposed and not answered.
    pub(super) fn is_busy(&self, open: usize) -> bool {
        self.has_backlog || open >= step_size(ENDS_AT_ONCE)
    }

    /// Returns true if the caller must start the task that takes the batches.
    #[must_use]
    pub(super) fn add(&mut self, socket: SocketId, end: SocketEnd) -> bool {
        let changes = self.waiting.entry(socket).or_insert_with(|| {
            self.order.push_back(socket);
            Vec::with_capacity(1)
        });
        changes.push(end);
        !std::mem::replace(&mut self.has_backlog, true)
    }

    pub(super) fn take(&mut self, socket: SocketId) -> Vec<SocketEnd> {
        self.waiting.remove(&socket).unwrap_or_default()
    }

    /// The task must end when the batch is empty.
    pub(super) fn next_batch(&mut self) -> Vec<SocketEnd> {
        let batch = self.take_oldest(step_size(ENDS_AT_ONCE).max(self.waiting.len() / MAX_ROUNDS));
        if batch.is_empty() {
            *self = Self::default();
        }
        batch
    }

    pub(super) fn take_oldest(&mut self, sockets: usize) -> Vec<SocketEnd> {
        let oldest = std::iter::from_fn(|| self.order.pop_front());
        oldest.filter_map(|socket| self.waiting.remove(&socket)).take(sockets).flatten().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gone(socket: SocketId) -> SocketEnd {
        SocketEnd::Gone { socket, claim: 0 }
    }

    #[test]
    fn backlog_leaves_in_batches_and_in_order() {
        let mut ends = PacedEnds::default();
        assert!(!ends.is_busy(ENDS_AT_ONCE - 1) && ends.is_busy(ENDS_AT_ONCE));
        let sockets: Vec<_> = (0..=ENDS_AT_ONCE).map(|_| SocketId::random()).collect();
        let starts = sockets.iter().filter(|socket| ends.add(**socket, gone(**socket))).count();
        assert_eq!(starts, 1);
        for part in sockets.chunks(ENDS_AT_ONCE) {
            assert_eq!(ends.next_batch(), part.iter().copied().map(gone).collect::<Vec<_>>());
            assert!(ends.is_busy(0));
        }
        assert_eq!(ends.next_batch(), []);
        assert!(!ends.is_busy(0));
    }

    #[test]
    fn recovery_takes_all_changes_of_its_socket_once() {
        let mut ends = PacedEnds::default();
        let [other, socket] = [SocketId::random(), SocketId::random()];
        let spans = SocketEnd::EmptySpans { socket, spans: Box::default() };
        for (id, end) in [(socket, spans.clone()), (other, gone(other)), (socket, gone(socket))] {
            let _ = ends.add(id, end);
        }
        assert_eq!(ends.take(socket), [spans, gone(socket)]);
        assert_eq!(ends.take_oldest(1), [gone(other)]);
        assert_eq!(ends.next_batch(), []);
    }
}
