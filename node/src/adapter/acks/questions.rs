//! Questions between nodes: server-side events, and data that only the owner of a socket has.
//!
//! One task of the server part answers the questions of other nodes, in the order in which each
//! node asked. The answers are collected like acks.

use std::sync::{Arc, Mutex};

use tokio::sync::mpsc;

use super::ack_collectors::AnswersFuture;
use crate::adapter::cluster::Cluster;
use crate::metrics;
use crate::peers::{Message, Peers, Question};
use crate::socketio::Payload;
use crate::state::{Namespace, NodeId};

/// How many questions of other nodes may wait for the application. Further ones are dropped, and
/// the asking node is told that there is no answer.
const INBOUND_QUESTIONS: usize = 4096;

/// A question of another node.
#[derive(Debug)]
pub struct Asked {
    pub from: NodeId,
    pub namespace: Namespace,
    pub question: Question,
    pub reply: Reply,
}

/// Sends the answer to a question. If it is dropped unused, the asking node is told that there is
/// no answer, so that it does not wait for its timeout.
pub struct Reply {
    peers: Peers,
    to: NodeId,
    request: Option<u64>,
}

impl Reply {
    /// Whether the asking node waits for an answer.
    pub fn is_wanted(&self) -> bool {
        self.request.is_some()
    }

    pub fn send(mut self, payload: Payload) {
        self.answer(Some(payload));
    }

    fn answer(&mut self, payload: Option<Payload>) {
        if let Some(request) = self.request.take() {
            // If this fails, the asking node stops waiting at its timeout, and returns the answers
            // that it has.
            let answer = Message::Answer { request, payload };
            if self.peers.send(self.to, answer).is_err() {
                let nothing = Message::Answer { request, payload: None };
                let _ = self.peers.send(self.to, nothing);
            }
        }
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        self.answer(None);
    }
}

impl std::fmt::Debug for Reply {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reply").field("to", &self.to).field("request", &self.request).finish()
    }
}

/// The queue of questions from other nodes. The receiver is here until [`Cluster::questions`] takes
/// it.
#[derive(Debug)]
pub(in crate::adapter) struct Questions {
    sender: mpsc::Sender<Asked>,
    receiver: Mutex<Option<mpsc::Receiver<Asked>>>,
}

impl Default for Questions {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(INBOUND_QUESTIONS);
        Self { sender, receiver: Mutex::new(Some(receiver)) }
    }
}

impl Cluster {
    /// The questions of other nodes, for the server part to answer. Returns `None` after the first
    /// call.
    pub fn questions(&self) -> Option<mpsc::Receiver<Asked>> {
        self.questions.receiver.lock().expect("nothing panics while it holds the receiver").take()
    }

    pub(in crate::adapter) fn handle_question(
        &self,
        from: NodeId,
        request: Option<u64>,
        namespace: Namespace,
        question: Question,
    ) {
        let reply = Reply { peers: self.peers.clone(), to: from, request };
        let asked = Asked { from, namespace, question, reply };
        if self.questions.sender.try_send(asked).is_err() {
            metrics::DROPS_INBOUND_FULL.add(1);
        }
    }

    /// All other live nodes.
    pub fn other_nodes(&self) -> Vec<NodeId> {
        let (view, me) = (self.view(), self.raft.node_id());
        let nodes = view.nodes().map(|(node, _)| node);
        nodes.filter(|node| *node != me && view.alive(*node).is_some()).collect()
    }

    /// Whether there is a connection to the node now.
    pub fn is_in_reach(&self, node: NodeId) -> bool {
        self.peers.is_up(node)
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
    pub fn ask_nodes(
        self: &Arc<Self>,
        namespace: &Namespace,
        asked: Vec<(NodeId, Question)>,
    ) -> AnswersFuture {
        let (key, collector) = self.ack_collectors.open();
        self.ack_collectors.feed(key, |collector| {
            for (node, _) in &asked {
                collector.handle_question(*node);
            }
        });
        for (node, question) in asked {
            let message =
                Message::Ask { request: Some(key), namespace: namespace.clone(), question };
            if self.peers.send(node, message).is_err() {
                self.ack_collectors.feed(key, |collector| collector.handle_reply(node, None));
            }
        }
        self.ack_collectors.feed(key, |collector| collector.handle_all_asked());
        collector
    }
}
