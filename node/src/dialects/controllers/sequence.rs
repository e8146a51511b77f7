//! [`Sequence`]: the steps of each call of a handler. The defaults invoke the handler, then send
//! its result or its error in the ack.

use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;

use futures_util::FutureExt as _;
use serde::Serialize;
use tracing::{debug, error};

use super::call::{Call, Occurrence};
use super::controller::{Invoked, Method};
use super::handler_error::Error;
use super::server_state::ServerState;
use crate::adapter::{Activity, EventProblem};
use crate::metrics;
use crate::protocol::socketio::{Payload, Raw, to_payload};
use crate::server::{EmitError, SharedAck, Socket};

/// The steps of each call of a handler, for events and disconnects. An application can replace
/// them for all controllers of a server with
/// [`SocketServer::sequence`](super::SocketServer::sequence).
///
/// Each step has a default. For example, a sequence that logs each call overrides `invoke`:
///
/// ```
/// use flotilla::apps::controllers::{Error, Invocation, Output, Sequence};
///
/// struct Logged;
///
/// impl Sequence for Logged {
///     async fn invoke(&self, invocation: Invocation) -> Result<Output, Error> {
///         let handler = format!("{}.{}", invocation.controller(), invocation.method());
///         let result = invocation.proceed().await;
///         println!("{handler}: {}", if result.is_ok() { "done" } else { "failed" });
///         result
///     }
/// }
/// ```
pub trait Sequence: Send + Sync + 'static {
    /// Runs the whole sequence: `invoke`, then `send` or `reject`.
    fn handle(&self, invocation: Invocation, reply: Reply) -> impl Future<Output = ()> + Send {
        async move {
            match self.invoke(invocation).await {
                Ok(output) => self.send(output, reply).await,
                Err(error) => self.reject(error, reply).await,
            }
        }
    }

    /// Calls the handler.
    fn invoke(&self, invocation: Invocation) -> impl Future<Output = Result<Output, Error>> + Send {
        invocation.proceed()
    }

    /// Sends the ack `{"result": value}`, or `{}` if the handler returned nothing.
    ///
    /// A handler that subscribed by pattern and returns nothing leaves the ack to the other
    /// handlers of the event. If its pattern matches every event, it only observes: an event
    /// without another handler is answered with the error [`Error::UNKNOWN_EVENT`].
    fn send(&self, output: Output, reply: Reply) -> impl Future<Output = ()> + Send {
        async move {
            if output.value().is_none() && reply.is_observer() {
                return;
            }
            let answer = AckBody { result: output.value(), error: None };
            let sent = if output.value().is_none() && reply.is_by_pattern() {
                reply.send_last(&answer)
            } else {
                reply.send(&answer)
            };
            sent.expect("an Output holds valid JSON");
        }
    }

    /// Sends the ack `{"error": {"message", …}}`. If the client asked for no ack, the error is
    /// counted and logged at `debug`.
    fn reject(&self, error: Error, reply: Reply) -> impl Future<Output = ()> + Send {
        async move {
            if !reply.is_wanted() {
                metrics::CONTROLLER_ERRORS.add(1);
                let (sid, socket) = (&reply.socket.handshake().sid, reply.socket.id());
                debug!(%sid, %socket, %error, "handler failed, and the client asked for no ack");
            }
            let answer = AckBody { result: None, error: Some(&error) };
            reply.send(&answer).expect("an error is a JSON object");
        }
    }
}

#[derive(Serialize)]
struct AckBody<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    result: Option<&'a Raw>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a Error>,
}

/// The sequence of a server for which the application has set no other.
#[derive(Clone, Copy, Debug, Default)]
pub struct DefaultSequence;

impl Sequence for DefaultSequence {}

/// A [`Sequence`] as a trait object.
pub(super) trait AnySequence: Send + Sync {
    fn handle(self: Arc<Self>, invocation: Invocation, reply: Reply) -> Handled;
}

pub(super) type Handled = Pin<Box<dyn Future<Output = ()> + Send>>;

impl<S: Sequence> AnySequence for S {
    fn handle(self: Arc<Self>, invocation: Invocation, reply: Reply) -> Handled {
        Box::pin(async move { Sequence::handle(&*self, invocation, reply).await })
    }
}

/// A call of a handler that has not started yet.
pub struct Invocation {
    socket: Socket,
    occurrence: Occurrence,
    shared: Arc<ServerState>,
    controller: &'static str,
    method: &'static str,
    call: BoxCall,
}

type BoxCall = Box<dyn FnOnce(&Call<'_>) -> Result<Invoked, Error> + Send>;

impl Invocation {
    pub(super) fn new<C: super::Controller>(
        controller: Arc<C>,
        method: Method<C>,
        socket: Socket,
        occurrence: Occurrence,
        shared: Arc<ServerState>,
    ) -> Self {
        let call = Box::new(move |call: &Call<'_>| (method.invoke)(controller, call));
        Self { socket, occurrence, shared, controller: C::NAME, method: method.name, call }
    }

    pub fn socket(&self) -> &Socket {
        &self.socket
    }

    /// The type name of the controller.
    pub fn controller(&self) -> &'static str {
        self.controller
    }

    /// The name of the handler.
    pub fn method(&self) -> &'static str {
        self.method
    }

    /// The reason for the call: an event or a disconnect.
    pub fn occurrence(&self) -> &Occurrence {
        &self.occurrence
    }

    /// The name and the payload of the event; `None` for a disconnect.
    pub fn event(&self) -> Option<(&str, &Payload)> {
        match &self.occurrence {
            Occurrence::Event { name, payload } => Some((name, payload)),
            Occurrence::Connect | Occurrence::Disconnect(_) => None,
        }
    }

    /// Supplies the parameters and calls the handler. A panic of the handler is returned as an
    /// error.
    pub async fn proceed(self) -> Result<Output, Error> {
        let Self { socket, occurrence, shared, controller, method, call } = self;
        let called = async {
            let returned = call(&Call::new(&socket, &occurrence, &shared))?;
            returned.await
        };
        let result = AssertUnwindSafe(called).catch_unwind().await.unwrap_or_else(|_panic| {
            error!(socket = %socket.id(), controller, method, "handler panicked");
            Err(Error::internal())
        });
        let hidden = result.as_ref().err().and_then(|error| error.1.as_deref());
        let cause = hidden.map(|hidden| hidden.report(&socket, method));
        if let (Err(error), Occurrence::Event { name, .. }) = (&result, &occurrence) {
            let problem = match error.code() {
                Some(Error::INVALID_ARGUMENT) => EventProblem::BAD_ARGUMENTS,
                _ => EventProblem::Failed(cause.or_else(|| error.message()).unwrap_or_default()),
            };
            socket.report(Activity::EventProblem(name, problem));
        }
        result
    }
}

/// The value that a handler returned, or nothing. Binary data in the value is kept as attachments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Output(Option<Raw>);

impl Output {
    /// Encodes a value. `()` is nothing, as is any other type without data that serializes to
    /// `null`. `None` is the value `null`.
    pub fn new<T: Serialize>(value: &T) -> Result<Self, Error> {
        let payload = to_payload(None, &(value,)).map_err(|error| {
            // The socket is not known here. The type leads to the handler.
            let result_type = std::any::type_name::<T>();
            error!(result_type, %error, "cannot encode the result of a handler as JSON");
            Error::internal()
        })?;
        let element = payload.elements().next().unwrap_or("null");
        let is_nothing = size_of::<T>() == 0 && element == "null";
        Ok(Self((!is_nothing).then(|| payload.raw(element))))
    }

    pub fn nothing() -> Self {
        Self(None)
    }

    pub fn value(&self) -> Option<&Raw> {
        self.0.as_ref()
    }
}

/// Sends the ack of an event. If several handlers answer, only the first answer is sent.
#[derive(Debug)]
pub struct Reply {
    pub(super) socket: Socket,
    /// `None` for a disconnect.
    pub(super) ack: Option<Arc<SharedAck>>,
    pub(super) is_by_pattern: bool,
    pub(super) is_observer: bool,
}

impl Reply {
    /// Whether the client asked for an ack.
    pub fn is_wanted(&self) -> bool {
        self.ack.as_ref().is_some_and(|ack| ack.is_wanted())
    }

    /// Whether the handler subscribed by a regular expression and not by the name of the event.
    pub fn is_by_pattern(&self) -> bool {
        self.is_by_pattern
    }

    /// Whether the handler subscribed by a regular expression that matches every event, such as
    /// `.+`.
    pub fn is_observer(&self) -> bool {
        self.is_observer
    }

    /// Sends the ack, unless another handler has already sent it. A tuple is several arguments.
    pub fn send(self, args: &(impl Serialize + ?Sized)) -> Result<(), EmitError> {
        self.encoded(args, |ack, answer| ack.answer(&answer))
    }

    /// Sends the ack after all controllers' handlers of the event have finished, if none of them
    /// has sent another one. Sends nothing if the event also has a handler of the server API: that
    /// one may still answer.
    pub fn send_last(self, args: &(impl Serialize + ?Sized)) -> Result<(), EmitError> {
        self.encoded(args, |ack, answer| ack.set_default_answer(answer))
    }

    fn encoded(
        self,
        args: &(impl Serialize + ?Sized),
        send: impl FnOnce(&SharedAck, Payload),
    ) -> Result<(), EmitError> {
        if let Some(ack) = self.ack.filter(|ack| ack.is_wanted()) {
            send(&ack, to_payload(None, args).map_err(EmitError::Encode)?);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use serde_json::json;

    use super::*;
    use crate::protocol::socketio::Binary;

    fn enveloped<T: Serialize>(value: &T) -> Payload {
        let output = Output::new(value).unwrap();
        to_payload(None, &AckBody { result: output.value(), error: None }).unwrap()
    }

    #[test]
    fn value_is_the_result_and_nothing_is_no_result() {
        assert_eq!(enveloped(&7).json, r#"[{"result":7}]"#);
        assert_eq!(enveloped(&(1, "a")).json, r#"[{"result":[1,"a"]}]"#);
        assert_eq!(enveloped(&None::<u8>).json, r#"[{"result":null}]"#);
        assert_eq!(enveloped(&json!({"a": []})).json, r#"[{"result":{"a":[]}}]"#);
        assert_eq!(enveloped(&()).json, "[{}]");
    }

    #[test]
    fn binary_results_are_attached() {
        let payload = enveloped(&("a", Binary(Bytes::from_static(b"xyz"))));
        assert_eq!(payload.json, r#"[{"result":["a",{"_placeholder":true,"num":0}]}]"#);
        assert_eq!(payload.attachments, ["xyz"]);
    }

    #[test]
    fn value_that_cannot_be_json_is_an_internal_error() {
        let value = std::collections::HashMap::from([([1, 2], 3)]);
        assert_eq!(Output::new(&value), Err(Error::internal()));
    }

    #[test]
    fn error_is_enveloped() {
        let error = Error::new("no").with_code("E_X");
        let payload = to_payload(None, &AckBody { result: None, error: Some(&error) }).unwrap();
        assert_eq!(payload.json, r#"[{"error":{"message":"no","code":"E_X"}}]"#);
    }
}
