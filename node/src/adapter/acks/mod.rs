//! Collects the acks that clients send for an emit.
//!
//! - For each socket, its node remembers the acks that the client has not sent yet
//!   ([`PendingAcks`]).
//! - The emitting node has one [`AckCollector`] for each emit that expects acks.
//! - Each node that gets the packet reports how many of its sockets matched, and passes on their
//!   answers. If a socket ends, its node reports that no answer will come.
//! - The emitting node stops waiting for a node that dies. `lapsed_peers` covers the stall grace.
//!
//! So an emit to many sockets completes as soon as no more answers can come.
//!
//! `ack_order`, `pending_packets` and `overdue_event` are about the other direction: the acks that
//! handlers send.

pub(super) mod ack_budget;
pub(super) mod ack_collectors;
mod ack_order;
pub(super) mod diversions;
mod lapsed_peers;
pub(super) mod moved_acks;
pub(super) mod moved_collector;
pub(super) mod overdue_event;
mod packet_waits;
pub(super) mod pending_packets;

use std::collections::BTreeMap;

use smallvec::SmallVec;

use crate::protocol::socketio::Payload;
use crate::state::{NodeId, SocketId};

/// What a node reports about one emit that expects acks.
pub(super) enum AckReport {
    /// How many of its sockets got the packet.
    Count(u32),
    /// The answer of one socket.
    Answer(SocketId, Payload),
    /// One socket has ended without an answer.
    Ended,
    /// The answer of one socket will be missing, because the socket has too many pending acks.
    Dropped,
}

/// Who waits for an ack: the emitting node, and its key for the emit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Requester {
    pub node: NodeId,
    pub key: u64,
}

/// The acks that one socket has not sent yet, by their ids. A later emit has a higher id.
/// `ack_budget.rs` limits their number.
#[derive(Debug, Default)]
pub(super) struct PendingAcks(BTreeMap<u64, Requester>);

impl PendingAcks {
    pub(super) fn add(&mut self, id: u64, requester: Requester) {
        self.0.insert(id, requester);
    }

    pub(super) fn take(&mut self, id: u64) -> Option<Requester> {
        let requester = self.0.remove(&id)?;
        if self.0.is_empty() {
            // Frees the memory, because most sockets have no pending acks most of the time.
            self.0 = BTreeMap::new();
        }
        Some(requester)
    }

    fn take_oldest(&mut self) -> Option<Requester> {
        self.0.pop_first().map(|(_, requester)| requester)
    }

    fn count_up_to(&self, id: u64) -> usize {
        self.0.range(..=id).count()
    }

    fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn into_requesters(self) -> impl Iterator<Item = Requester> {
        self.0.into_values()
    }
}

/// The answers to one emit, one for each socket, in the order of their arrival.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Answers {
    pub answers: Vec<Payload>,
    /// Whether every socket that got the packet has answered or ended, and all live nodes could
    /// be reached. False if an ack was dropped, because too many newer ones were pending.
    pub is_complete: bool,
}

/// An answer with its socket. That is unknown for a question.
pub(crate) type SocketAnswer = (Option<SocketId>, Payload);

/// Like [`Answers`], with their sockets.
#[derive(Debug, Default)]
pub(super) struct SocketAnswers {
    answers: Vec<SocketAnswer>,
    is_complete: bool,
}

impl From<SocketAnswers> for Answers {
    fn from(SocketAnswers { answers, is_complete }: SocketAnswers) -> Self {
        Self { answers: answers.into_iter().map(|(_socket, answer)| answer).collect(), is_complete }
    }
}

/// Collects the answers to one emit from all nodes.
///
/// It is complete when every node has reported how many of its sockets got the packet, and that
/// many have answered or ended.
#[derive(Debug)]
pub(super) struct AckCollector {
    nodes: SmallVec<NodeAcks, 3>,
    answers: Vec<SocketAnswer>,
    /// Whether all nodes that will answer are known. Before that, the collector cannot be
    /// complete.
    asked: bool,
    /// Whether an answer is known to be missing: a node could not be reached, had no answer to a
    /// question, or dropped an ack.
    is_partial: bool,
}

#[derive(Debug)]
struct NodeAcks {
    node: NodeId,
    /// How many sockets of the node got the packet. `None` until the node has reported it.
    sent: Option<u32>,
    /// How many of them have answered or ended.
    settled: u32,
}

impl AckCollector {
    pub(super) fn new() -> Self {
        Self { nodes: SmallVec::new(), answers: Vec::new(), asked: false, is_partial: false }
    }

    /// The packet was sent to `nodes`.
    pub(super) fn handle_asked(&mut self, nodes: impl IntoIterator<Item = NodeId>) {
        self.asked = true;
        self.add_nodes(nodes);
    }

    /// These nodes will get the packet, and others may follow.
    pub(super) fn add_nodes(&mut self, nodes: impl IntoIterator<Item = NodeId>) {
        for node in nodes {
            self.acks_of(node);
        }
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().map(|acks| acks.node)
    }

    /// `node` reports that `sockets` of its sockets got the packet.
    pub(super) fn handle_sent(&mut self, node: NodeId, sockets: u32) {
        self.acks_of(node).sent = Some(sockets);
    }

    /// A socket of `node` has answered, or (`None`) has ended without an answer.
    pub(super) fn handle_answer(&mut self, node: NodeId, answer: Option<Payload>) {
        self.acks_of(node).settled += 1;
        self.answers.extend(answer.map(|answer| (None, answer)));
    }

    /// This socket of `node` has answered.
    pub(super) fn handle_ack(&mut self, node: NodeId, socket: Option<SocketId>, answer: Payload) {
        self.acks_of(node).settled += 1;
        self.answers.push((socket, answer));
    }

    /// A question was sent to `node`, which will give one answer.
    pub(super) fn handle_question(&mut self, node: NodeId) {
        *self.acks_of(node).sent.get_or_insert(0) += 1;
    }

    /// All questions were sent. From now on the collector can be complete.
    pub(super) fn handle_all_asked(&mut self) {
        self.asked = true;
    }

    /// `node` has answered a question, or (`None`) has no answer to it or has dropped an ack.
    pub(super) fn handle_reply(&mut self, node: NodeId, answer: Option<Payload>) {
        self.is_partial |= answer.is_none();
        self.handle_answer(node, answer);
    }

    /// `node` is dead and will not answer any more.
    pub(super) fn handle_node_down(&mut self, node: NodeId) {
        self.nodes.retain(|acks| acks.node != node);
    }

    /// `node` is alive but could not be reached, so its answers will be missing.
    pub(super) fn handle_unreached(&mut self, node: NodeId) {
        self.handle_node_down(node);
        self.is_partial = true;
    }

    /// The emit waits no longer, so further answers will be missing.
    pub(super) fn give_up(&mut self) {
        self.nodes.clear();
        self.asked = true;
        self.is_partial = true;
    }

    /// Whether no more answers can come.
    pub(super) fn is_over(&self) -> bool {
        self.asked
            && self.nodes.iter().all(|acks| acks.sent.is_some_and(|sent| sent <= acks.settled))
    }

    pub(super) fn take(&mut self) -> SocketAnswers {
        SocketAnswers {
            is_complete: self.is_over() && !self.is_partial,
            answers: std::mem::take(&mut self.answers),
        }
    }

    fn acks_of(&mut self, node: NodeId) -> &mut NodeAcks {
        let index = self.nodes.iter().position(|acks| acks.node == node).unwrap_or_else(|| {
            self.nodes.push(NodeAcks { node, sent: None, settled: 0 });
            self.nodes.len() - 1
        });
        &mut self.nodes[index]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REQUESTER: Requester = Requester { node: 1, key: 7 };

    fn payload() -> Payload {
        Payload { json: "[]".into(), attachments: Vec::new() }
    }

    #[test]
    fn pending_ack_is_taken_once() {
        let mut pending_acks = PendingAcks::default();
        pending_acks.add(1, REQUESTER);
        assert_eq!(pending_acks.take(2), None);
        assert_eq!(pending_acks.take(1), Some(REQUESTER));
        assert_eq!(pending_acks.take(1), None);
    }

    #[test]
    fn collector_waits_for_the_count_of_every_node_and_all_answers() {
        let mut collector = AckCollector::new();
        collector.handle_answer(2, Some(payload()));
        assert!(!collector.is_over());
        collector.handle_asked([1, 2]);
        collector.handle_sent(1, 0);
        assert!(!collector.is_over());
        collector.handle_sent(2, 2);
        assert!(!collector.is_over());
        collector.handle_answer(2, None);
        assert!(collector.is_over());
        assert_eq!(
            Answers::from(collector.take()),
            Answers { answers: vec![payload()], is_complete: true }
        );
    }

    #[test]
    fn collector_does_not_wait_for_a_dead_node() {
        let mut collector = AckCollector::new();
        collector.handle_asked([1, 2]);
        collector.handle_sent(1, 0);
        collector.handle_node_down(2);
        assert!(collector.is_over());
    }

    #[test]
    fn unreachable_node_makes_the_answers_partial_and_is_not_waited_for() {
        let mut collector = AckCollector::new();
        collector.handle_asked([1, 2]);
        collector.handle_unreached(2);
        collector.handle_sent(1, 1);
        assert!(!collector.is_over());
        collector.handle_answer(1, Some(payload()));
        assert!(collector.is_over());
        assert_eq!(
            Answers::from(collector.take()),
            Answers { answers: vec![payload()], is_complete: false }
        );
    }

    #[test]
    fn collector_waits_for_one_reply_to_each_question_and_reports_missing_ones() {
        let mut collector = AckCollector::new();
        collector.handle_question(1);
        collector.handle_question(1);
        collector.handle_question(2);
        collector.handle_all_asked();
        collector.handle_reply(1, Some(payload()));
        collector.handle_reply(2, None);
        assert!(!collector.is_over());
        collector.handle_reply(1, Some(payload()));
        assert!(collector.is_over());
        let answers = collector.take();
        assert_eq!((answers.answers.len(), answers.is_complete), (2, false));
    }

    #[test]
    fn nobody_asked_is_over_at_once() {
        let mut collector = AckCollector::new();
        collector.handle_asked([]);
        assert!(collector.is_over());
    }
}
