//! The stored forms of handlers and middleware, and the values that they get when they run.

use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use bytestring::ByteString;
use serde::de::DeserializeOwned;

use super::namespace_object::NamespaceHandle;
use super::server_object::Io;
use super::socket_object::Socket;
use crate::adapter::Reply;
use crate::protocol::engineio::TransportKind;
use crate::protocol::socketio::{Payload, from_event};
use crate::server::base::connect_error::ConnectError;
use crate::server::base::event_values::{Args, EventError, ExtractError};
use crate::state::NodeId;
use crate::util::lock::Lock as _;

pub(crate) type HandlerFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A type-erased handler.
pub(crate) type BoxHandler =
    Arc<dyn Fn(&Context<'_>) -> Result<HandlerFuture, ExtractError> + Send + Sync>;

pub(crate) type MiddlewareFuture = Pin<Box<dyn Future<Output = Result<(), ConnectError>> + Send>>;

/// Type-erased middleware.
pub(crate) type BoxMiddleware = Arc<dyn Fn(Socket) -> MiddlewareFuture + Send + Sync>;

pub(crate) type EventFuture = Pin<Box<dyn Future<Output = Result<(), EventError>> + Send>>;

/// Type-erased middleware for the events of a socket.
pub(crate) type BoxEventMiddleware = Arc<dyn Fn(Event) -> EventFuture + Send + Sync>;

pub(crate) type BoxServerHandler = Arc<dyn Fn(ServerEvent) -> HandlerFuture + Send + Sync>;

/// The call of a handler: [`FromContext`](crate::server::FromContext) takes the arguments of the
/// handler from it.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    pub socket: &'a Socket,
    pub occasion: Occasion<'a>,
}

impl<'a> Context<'a> {
    /// Returns a context for several handlers that share the flag `shared`, so that only the first
    /// answer is sent.
    pub(in crate::server) fn answered_once(mut self, shared: &'a AckOnce) -> Self {
        if let Occasion::Event { answered, .. } = &mut self.occasion {
            answered.get_or_insert(shared);
        }
        self
    }
}

/// The reason for which a handler is called.
#[derive(Clone, Copy)]
pub enum Occasion<'a> {
    Connect,
    Event {
        name: &'a str,
        payload: &'a Payload,
        /// Set if the client asked for an ack.
        ack_id: Option<u64>,
        /// Set if several handlers can answer the event. It lets only the first answer through.
        answered: Option<&'a AckOnce>,
    },
    /// Also for `disconnecting`, and for the end of the connection.
    Disconnect {
        reason: &'static str,
    },
    Error(&'a EventError),
    /// The connection has been upgraded to another transport.
    Upgrade(TransportKind),
    /// The client has answered a ping. With Engine.IO 3, the client has sent a ping.
    Heartbeat,
}

impl Occasion<'_> {
    /// Returns the name of the event for the log. Shares the memory of the event, because most of
    /// these names are never logged.
    pub(in crate::server) fn name(&self) -> ByteString {
        ByteString::from_static(match self {
            Self::Event { name, payload, .. } => return payload.slice(name),
            Self::Connect => "connection",
            Self::Disconnect { .. } => "disconnect",
            Self::Error(_) => "error",
            Self::Upgrade(_) => "upgrade",
            Self::Heartbeat => "heartbeat",
        })
    }
}

/// A flag that lets only the first ack of an event through, if several handlers can answer the
/// event. It does not contain the answer. Clones share the flag.
#[derive(Clone, Debug, Default)]
pub struct AckOnce {
    record: Arc<AnswerRecord>,
    /// Whether this clone is for catch-all listeners.
    is_observer: bool,
}

impl AckOnce {
    /// Returns a clone for catch-all listeners. They may answer, but the node only logs their
    /// errors.
    pub(in crate::server) fn for_observers(&self) -> Self {
        Self { record: self.record.clone(), is_observer: true }
    }

    pub(in crate::server) fn is_observer(&self) -> bool {
        self.is_observer
    }

    /// Sets the function that runs if the last clone is dropped without an answer. Only the first
    /// call has an effect. `send` must not own a clone: that would be a reference cycle.
    pub(in crate::server) fn send_on_drop(&self, send: impl FnOnce() + Send + Sync + 'static) {
        drop(self.record.answer_on_drop.set(Box::new(send)));
    }

    /// Returns true for the first call, and false for all later ones.
    pub(in crate::server) fn mark_answered(&self) -> bool {
        !self.record.is_answered.swap(true, Ordering::Relaxed)
    }
}

#[derive(Default)]
struct AnswerRecord {
    is_answered: AtomicBool,
    /// Sends an error or a default answer, if no handler has answered when the record is dropped.
    answer_on_drop: OnceLock<Box<dyn FnOnce() + Send + Sync>>,
}

impl Drop for AnswerRecord {
    fn drop(&mut self) {
        let is_answered = *self.is_answered.get_mut();
        if let Some(send) = self.answer_on_drop.take()
            && !is_answered
        {
            send();
        }
    }
}

impl std::fmt::Debug for AnswerRecord {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("AnswerRecord").field(&self.is_answered).finish()
    }
}

/// An event of a client, as the middleware of [`Socket::with`] gets it.
///
/// ```
/// # use flotilla::prelude::*;
/// use flotilla::server::{Event, EventError};
///
/// # async fn example(socket: Socket) -> anyhow::Result<()> {
/// socket.with(async |event: Event| match event.name() {
///     "delete" => Err(EventError::new("read only")),
///     _ => Ok(()),
/// });
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Event {
    socket: Socket,
    name: String,
    payload: Payload,
    wants_ack: bool,
}

impl Event {
    pub(crate) fn new(socket: Socket, name: &str, payload: &Payload, wants_ack: bool) -> Self {
        Self { socket, name: name.to_owned(), payload: payload.clone(), wants_ack }
    }

    pub fn socket(&self) -> &Socket {
        &self.socket
    }

    pub fn name(&self) -> &str {
        &self.name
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

    /// Whether the client asked for an ack.
    pub fn wants_ack(&self) -> bool {
        self.wants_ack
    }
}

/// An event from the application on another node (`serverSideEmit` in Socket.IO).
///
/// ```
/// # use flotilla::prelude::*;
/// # async fn example(io: Io) -> anyhow::Result<()> {
/// io.of("/").on_server_event("count", async |event: ServerEvent| {
///     let clients = event.io().clients_count();
///     event.answer(clients).expect("a number is JSON");
/// });
/// let answers = io.server_side_emit_with_ack("count", ()).await?;
/// # Ok(())
/// # }
/// ```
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
    pub(in crate::server) fn new(
        from: NodeId,
        namespace: NamespaceHandle,
        io: Io,
        payload: Payload,
        reply: Reply,
    ) -> Self {
        Self { from, namespace, io, payload, reply: Arc::new(Mutex::new(Some(reply))) }
    }

    pub(in crate::server) fn payload(&self) -> &Payload {
        &self.payload
    }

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

    pub(in crate::server) fn reply(&self) -> MutexGuard<'_, Option<Reply>> {
        self.reply.locked()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_of_an_event_is_not_copied() {
        let payload = Payload::event("order", "1", Vec::new());
        let name = payload.event_name().unwrap();
        let occasion =
            Occasion::Event { name: &name, payload: &payload, ack_id: None, answered: None };
        assert_eq!(occasion.name(), "order");
        assert_eq!(occasion.name().as_ptr(), name.as_ptr());
    }
}
