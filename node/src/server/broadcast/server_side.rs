//! Server-side events: the application on one node sends them to the application on the other
//! nodes.
//!
//! The same task also answers the questions of other nodes about the details of sockets. It handles
//! the questions of each node in the order in which that node asked.

use std::collections::HashMap;
use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;

use super::ack_emit::AckEmit;
use super::receipts::EmitError;
use super::socket_details;
use crate::adapter::{Adapter, InboundQuestion, Reply};
use crate::peers::Question;
use crate::raft::Receipt;
use crate::server::handlers::event_values::Args;
use crate::server::handlers::handler;
use crate::server::handlers::handler::HandlerFuture;
use crate::server::handlers::handler_context::ExtractError;
use crate::server::io::Io;
use crate::server::namespace::NamespaceHandle;
use crate::socketio::{Payload, from_event, to_payload};
use crate::state::NodeId;

/// How long a server-side emit waits for answers by default.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Names that cannot be used for server-side events, as in Socket.IO.
const RESERVED: [&str; 3] = ["connect", "connection", "new_namespace"];

pub(crate) type BoxServerHandler = Arc<dyn Fn(ServerEvent) -> HandlerFuture + Send + Sync>;

/// The handlers for server-side events of a namespace, by the name of the event.
pub(crate) type ServerHandlers = HashMap<Box<str>, Vec<BoxServerHandler>>;

/// An event from the application on another node (`serverSideEmit` in Socket.IO).
#[derive(Clone, Debug)]
pub struct ServerEvent {
    from: NodeId,
    namespace: NamespaceHandle,
    io: Io,
    payload: Payload,
    /// All handlers of the event share the reply, and the first answer takes it. If no handler
    /// answers, the last one drops it, which tells the other node that there is no answer.
    reply: Arc<Mutex<Option<Reply>>>,
}

impl ServerEvent {
    /// Returns the node that emitted the event.
    pub fn from(&self) -> NodeId {
        self.from
    }

    pub fn namespace(&self) -> &NamespaceHandle {
        &self.namespace
    }

    pub fn io(&self) -> &Io {
        &self.io
    }

    /// Decodes the arguments of the event. A tuple takes several arguments, any other type takes
    /// the first.
    pub fn data<T: DeserializeOwned>(&self) -> Result<T, ExtractError> {
        from_event(&self.payload).map_err(ExtractError::Shape)
    }

    /// Returns the arguments without decoding them.
    pub fn args(&self) -> Args {
        Args { event: self.payload.clone() }
    }

    /// Whether the other node still waits for an answer from this node.
    pub fn wants_answer(&self) -> bool {
        self.reply().as_ref().is_some_and(Reply::is_wanted)
    }

    /// Sends the answer to the other node, unless another handler has answered already. A tuple or
    /// an array of fixed length is several arguments.
    ///
    /// If no handler answers, the other node learns this at once, and its answers are
    /// [`Partial`](crate::server::AckError::Partial).
    pub fn answer(self, args: impl Serialize) -> Result<(), EmitError> {
        let payload = to_payload(None, &args).map_err(EmitError::Encode)?;
        let reply = self.reply().take();
        if let Some(reply) = reply {
            reply.send(payload);
        }
        Ok(())
    }

    fn reply(&self) -> MutexGuard<'_, Option<Reply>> {
        self.reply.lock().expect("nothing panics while it holds a reply")
    }
}

pub(crate) fn boxed<F, Fut>(handler: F) -> BoxServerHandler
where
    F: Fn(ServerEvent) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = ()> + Send + 'static,
{
    Arc::new(move |event| Box::pin(handler(event)))
}

/// Sends an event to all other live nodes. Each node gets the events in the order in which they
/// were sent.
pub(crate) fn emit(
    adapter: &Arc<Adapter>,
    event: &str,
    args: &(impl Serialize + ?Sized),
) -> Result<(), EmitError> {
    let payload = payload(event, args)?;
    let cluster = adapter.cluster();
    for node in cluster.other_nodes() {
        let question = Question::ServerEvent(payload.clone());
        cluster.tell_node(node, adapter.name().clone(), question);
    }
    Ok(())
}

/// Like [`emit`], and waits for one answer from each node.
pub(crate) fn emit_with_ack(
    adapter: &Arc<Adapter>,
    event: &str,
    args: &(impl Serialize + ?Sized),
) -> AckEmit {
    let sent = payload(event, args).map(|payload| {
        let cluster = adapter.cluster();
        let nodes = cluster.other_nodes().into_iter();
        let questions = nodes.map(|node| (node, Question::ServerEvent(payload.clone()))).collect();
        (Receipt::done(), cluster.ask_nodes(adapter.name(), questions))
    });
    AckEmit::new(sent, ANSWER_TIMEOUT)
}

fn payload(event: &str, args: &(impl Serialize + ?Sized)) -> Result<Payload, EmitError> {
    if RESERVED.contains(&event) {
        return Err(EmitError::Reserved);
    }
    to_payload(Some(event), args).map_err(EmitError::Encode)
}

/// Answers the questions of other nodes, one after the other, until this node stops.
pub(crate) async fn answer_questions(io: Io, mut questions: mpsc::Receiver<InboundQuestion>) {
    while let Some(InboundQuestion { from, namespace, question, reply }) = questions.recv().await {
        match (question, io.namespace(&namespace)) {
            // This node does not have the namespace. Dropping the reply says that there is no
            // answer.
            (Question::Details(_) | Question::ServerEvent(_), None) => {}
            (Question::Details(sockets), Some(namespace)) => {
                let details = socket_details::local_details(&namespace.adapter, &sockets);
                if let Ok(payload) = to_payload(None, &(details,)) {
                    reply.send(payload);
                }
            }
            (Question::ServerEvent(payload), Some(namespace)) => {
                let namespace = NamespaceHandle(namespace);
                let reply = Arc::new(Mutex::new(Some(reply)));
                call(&ServerEvent { from, namespace, io: io.clone(), payload, reply });
            }
        }
    }
}

/// Calls the handlers of an event. Without handlers, the reply is dropped.
fn call(event: &ServerEvent) {
    let Some(name) = event.payload.event_name() else { return };
    let handlers = event.namespace.0.handlers();
    for handler in handlers.server_events.get(&*name).into_iter().flatten() {
        handler::call_in_place(|| handler(event.clone()), event.io.cluster());
    }
}
