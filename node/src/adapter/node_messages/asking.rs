//! Sends questions to other nodes, and queues the questions that they send.

use std::sync::Arc;

use tokio::sync::mpsc;

use super::inbound_budget::report_dropped;
use super::questions::{InboundQuestion, Reply};
use crate::adapter::acks::ack_collectors::AnswersFuture;
use crate::adapter::cluster::Cluster;
use crate::adapter::peers::{Message, Question};
use crate::state::{Namespace, NodeId};
use crate::util::lock::Lock as _;

impl Cluster {
    /// The questions of other nodes, for the server part to answer. Returns `None` after the first
    /// call.
    pub(crate) fn questions(&self) -> Option<mpsc::Receiver<InboundQuestion>> {
        self.questions.receiver.locked().take()
    }

    pub(in crate::adapter) fn handle_question(
        &self,
        from: NodeId,
        request: Option<u64>,
        namespace: Namespace,
        question: Question,
    ) {
        let reservation = self.questions.budget.reserve(question.bytes());
        // If `reply` is dropped, the asking node learns that there is no answer.
        let reply = Reply { peers: self.peers.clone(), to: from, request, reservation };
        if let Question::ServerEvent(event) = &question
            && let Some(responding) = self.call_handlers.start(&namespace, event)
        {
            return self.spawn(async move { reply.send(responding.await) });
        }
        match self.questions.sender.try_reserve() {
            Ok(slot) if reply.reservation.is_some() => {
                slot.send(InboundQuestion { from, namespace, question, reply });
            }
            _ => report_dropped(from, &namespace),
        }
    }

    /// All other live nodes, except those that are out of service because they have no link with
    /// this one.
    pub fn other_nodes(&self) -> Vec<NodeId> {
        let mut nodes = self.live_peers();
        nodes.retain(|node| !self.raft.is_peer_taken_out(*node));
        nodes
    }

    /// All other live nodes. The application also runs on those that are out of service.
    pub(crate) fn live_peers(&self) -> Vec<NodeId> {
        let (view, me) = (self.view(), self.raft.node_id());
        let nodes = view.nodes().map(|(node, _)| node);
        nodes.filter(|node| *node != me && view.alive(*node).is_some()).collect()
    }

    /// Whether there is a connection to the node now.
    pub(crate) fn is_connected_to(&self, node: NodeId) -> bool {
        self.peers.is_up(node)
    }

    /// Whether messages to the node wait behind data that moves.
    pub(crate) fn has_backlog_to(&self, node: NodeId) -> bool {
        self.peers.has_backlog(node)
    }

    /// Whether messages from the node may wait behind data that moves.
    pub(crate) fn may_have_backlog_from(&self, node: NodeId) -> bool {
        self.peers.is_receiving_large(node) && self.peers.is_up(node)
    }

    /// Sends a question that needs no answer. The node gets it after everything that this node has
    /// sent before.
    pub fn tell_node(&self, node: NodeId, namespace: Namespace, question: Question) {
        // Delivery is at most once. If the queue for the peer is full, `send` counts the refused
        // message.
        let _ = self.peers.send(node, Message::Ask { request: None, namespace, question });
    }

    /// Sends questions to other nodes, and collects one answer to each. Must not be used for this
    /// node.
    pub(crate) fn ask_nodes(
        self: &Arc<Self>,
        namespace: &Namespace,
        asked: Vec<(NodeId, Question)>,
    ) -> AnswersFuture {
        let (key, answers) = self.ack_collectors.open();
        self.ack_collectors.feed(key, |collector| {
            for (node, _) in &asked {
                collector.handle_question(*node);
            }
        });
        for (node, question) in asked {
            let message =
                Message::Ask { request: Some(key), namespace: namespace.clone(), question };
            if self.peers.send(node, message).is_err() || self.raft.is_peer_taken_out(node) {
                self.ack_collectors.feed(key, |collector| collector.handle_reply(node, None));
            }
        }
        self.ack_collectors.feed(key, |collector| collector.handle_all_asked());
        answers
    }
}
