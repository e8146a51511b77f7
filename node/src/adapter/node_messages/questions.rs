//! Questions between nodes: server-side events, and data that only the owner of a socket has.
//!
//! One task of the server part answers the questions of other nodes, in the order in which each
//! node asked. The answers are collected like acks.

use std::sync::{Mutex, PoisonError, RwLock};

use futures_util::future::BoxFuture;
use tokio::sync::mpsc;

use super::inbound_budget::{InboundBudget, Reservation};
use crate::adapter::peers::{Message, Peers, Question};
use crate::protocol::socketio::Payload;
use crate::state::{Namespace, NodeId};

/// A question of another node.
#[derive(Debug)]
pub(crate) struct InboundQuestion {
    pub(crate) from: NodeId,
    pub(crate) namespace: Namespace,
    pub(crate) question: Question,
    pub(crate) reply: Reply,
}

/// Sends the answer to a question. If it is dropped unused, the asking node is told that there is
/// no answer, so that it does not wait for its timeout.
pub(crate) struct Reply {
    pub(in crate::adapter) peers: Peers,
    pub(in crate::adapter) to: NodeId,
    pub(in crate::adapter) request: Option<u64>,
    /// The question counts towards the budget until it is answered.
    pub(in crate::adapter) reservation: Option<Reservation>,
}

impl Reply {
    /// Whether the asking node waits for an answer.
    pub(crate) fn is_wanted(&self) -> bool {
        self.request.is_some()
    }

    pub(crate) fn send(mut self, payload: Payload) {
        self.answer(Some(payload));
    }

    fn answer(&mut self, payload: Option<Payload>) {
        if let Some(request) = self.request.take() {
            let answer = Message::Answer { request, payload };
            if self.peers.send(self.to, answer).is_err() {
                // The answer may be too large, so an empty one is tried. If that fails too, the
                // asking node stops waiting at its timeout.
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

/// The queue of questions from other nodes. The receiver is here until `Cluster::questions` takes
/// it.
#[derive(Debug)]
pub(in crate::adapter) struct Questions {
    pub(in crate::adapter) sender: mpsc::Sender<InboundQuestion>,
    pub(in crate::adapter) receiver: Mutex<Option<mpsc::Receiver<InboundQuestion>>>,
    pub(in crate::adapter) budget: InboundBudget,
}

impl Default for Questions {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(InboundBudget::MAX_MESSAGES);
        Self { sender, receiver: Mutex::new(Some(receiver)), budget: InboundBudget::default() }
    }
}

type Responding = BoxFuture<'static, Payload>;

/// Returns `None` if it cannot read the request, or its service has ended.
type StartCall = Box<dyn Fn(&Payload) -> Option<Responding> + Send + Sync>;

pub(super) struct CallHandler {
    pub(super) namespace: &'static str,
    pub(super) event: &'static str,
    pub(super) start: StartCall,
}

/// The handlers of the questions that are calls. These do not enter the queue.
#[derive(Default)]
pub(in crate::adapter) struct CallHandlers(RwLock<Vec<CallHandler>>);

impl CallHandlers {
    pub(super) fn add(&self, handler: CallHandler) {
        self.0.write().unwrap_or_else(PoisonError::into_inner).push(handler);
    }

    /// Returns `None` if the question is no call that this node knows.
    pub(super) fn start(&self, namespace: &str, question: &Payload) -> Option<Responding> {
        let handlers = self.0.read().unwrap_or_else(PoisonError::into_inner);
        let handler = handlers.iter().find(|it| {
            it.namespace == namespace && question.event_name().as_deref() == Some(it.event)
        })?;
        (handler.start)(question)
    }
}
