//! Server-side events: the application on one node sends them to the application on the other
//! nodes.
//!
//! One task, [`answer_questions`], receives these events, and also the questions of other nodes
//! about the details of sockets. It handles the questions of each node in the order in which that
//! node asked.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use tokio::sync::mpsc;

use super::dynamic::first_allowing;
use crate::adapter::peers::Question;
use crate::adapter::{Adapter, InboundQuestion, Reply};
use crate::protocol::socketio::{Payload, to_payload};
use crate::raft::Receipt;
use crate::server::base::error::Error;
use crate::server::broadcast::ack_emit::AckEmit;
use crate::server::broadcast::receipts::EmitError;
use crate::server::broadcast::socket_details;
use crate::server::handlers::handler;
use crate::server::handlers::reserved_events::SERVER_EVENTS;
use crate::server::objects::handler_call::{BoxServerHandler, ServerEvent};
use crate::server::objects::namespace_object::{Handlers, NamespaceHandle, ParentInner};
use crate::server::objects::server_object::Io;
use crate::state::NodeId;
use crate::util::errors::ErrorKind;

/// How long a server-side emit waits for answers by default.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) fn boxed<F, Fut>(handler: F) -> BoxServerHandler
where
    F: Fn(ServerEvent) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = ()> + Send + 'static,
{
    let handler = Arc::new(handler);
    Arc::new(move |event| {
        let (io, handler) = (event.io().clone(), handler.clone());
        Box::pin(io.run_hook(async move { handler(event).await }))
    })
}

/// Sends an event to all other live nodes. Each node gets the events in the order in which they
/// were sent.
pub(crate) fn emit(
    adapter: &Arc<Adapter>,
    event: &str,
    args: &(impl Serialize + ?Sized),
) -> Result<(), EmitError> {
    let payload = payload(event, args).map_err(EmitError::of)?;
    let cluster = adapter.cluster();
    for node in cluster.live_peers() {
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
        let nodes = cluster.live_peers().into_iter();
        let questions = nodes.map(|node| (node, Question::ServerEvent(payload.clone()))).collect();
        (Receipt::done(), cluster.ask_nodes(adapter.name(), questions))
    });
    AckEmit::new(sent, ANSWER_TIMEOUT)
}

fn payload(event: &str, args: &(impl Serialize + ?Sized)) -> Result<Payload, Error> {
    if SERVER_EVENTS.contains(&event) {
        return Err(ErrorKind::Reserved.into());
    }
    to_payload(Some(event), args).map_err(Error::encode)
}

/// Answers the questions of other nodes, one after the other, until this node stops.
pub(crate) async fn answer_questions(io: Io, mut questions: mpsc::Receiver<InboundQuestion>) {
    while let Some(InboundQuestion { from, namespace, question, reply }) = questions.recv().await {
        match question {
            Question::ServerEvent(payload) => dispatch(&io, &namespace, from, payload, reply),
            Question::Details(sockets) => {
                let namespace = io.namespace(&namespace);
                let adapter = namespace.as_ref().map(|namespace| &*namespace.adapter);
                if let Some(payload) = socket_details::answer(adapter, &sockets) {
                    reply.send(payload);
                }
                // A node that is about to claim this socket waits for its end.
                if let [socket] = sockets[..] {
                    io.cluster().ends.bring_forward(socket);
                }
            }
        }
    }
}

/// Calls the handlers of the namespace `name`. If it is a child that its parent has not created or
/// adopted on this node, also calls the parent's. Without handlers, the reply is dropped, which
/// tells the sender that there is no answer.
fn dispatch(io: &Io, name: &str, from: NodeId, payload: Payload, reply: Reply) {
    let existing = io.namespace(name);
    let parents = match &existing {
        Some(namespace) if namespace.parent().is_some() => Vec::new(),
        Some(namespace) => io.parents_to_ask(namespace),
        None => io.possible_parents(name),
    };
    let listens = |parent: &Arc<ParentInner>| {
        payload.event_name().is_some_and(|it| parent.handlers().server_events.contains_key(&*it))
    };
    let does_parent_listen = parents.iter().any(listens);
    let parent = does_parent_listen.then(|| io.parent_by_key(name, io.stored_key(name))).flatten();
    let namespace = match existing {
        Some(namespace) => NamespaceHandle(namespace),
        None if does_parent_listen => io.address(name, parent.as_deref()),
        None => return,
    };
    let event = ServerEvent::new(from, namespace, io.clone(), payload, reply);
    if let Some(parent) = parent {
        call(&event, &parent.handlers());
    } else if does_parent_listen {
        // The namespace has no socket that names its parent, so only the functions can tell.
        let event = event.clone();
        let search = async move {
            let found = first_allowing(event.io(), &parents, event.namespace().name(), None).await;
            if let Ok(Some(parent)) = found {
                call(&event, &parent.handlers());
            }
        };
        handler::run_own_work(Box::pin(search), io.cluster());
    }
    call(&event, &event.namespace().0.handlers());
}

fn call(event: &ServerEvent, handlers: &Handlers) {
    let Some(name) = event.payload().event_name() else { return };
    for handler in handlers.server_events.get(&*name).into_iter().flatten() {
        handler::call_in_place(|| handler(event.clone()), event.io().cluster());
    }
}

impl ServerEvent {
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
}
