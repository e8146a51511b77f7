//! Supplies the parameters of a controller's handlers: injected values and the client's arguments.

use std::ops::Deref;
use std::sync::Arc;

use serde::de::DeserializeOwned;

use super::handler_error::Error;
use super::server_state::ServerState;
use crate::protocol::socketio::{Elements, Payload, explain_argument, from_element};
use crate::server::{Context, ExtractError, FromContext, Occasion, Socket};

/// The reason for calling a handler.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Occurrence {
    Connect,
    Event {
        name: Arc<str>,
        payload: Payload,
    },
    /// Contains the reason for the disconnect.
    Disconnect(&'static str),
}

impl Occurrence {
    fn occasion(&self) -> Occasion<'_> {
        match self {
            Self::Connect => Occasion::Connect,
            // A handler cannot extract the ack: the sequence sends the handler's return value.
            Self::Event { name, payload } => {
                Occasion::Event { name, payload, ack_id: None, answered: None }
            }
            Self::Disconnect(reason) => Occasion::Disconnect { reason },
        }
    }
}

/// One call of a handler.
pub struct Call<'a> {
    context: Context<'a>,
    pub(super) shared: &'a Arc<ServerState>,
}

impl<'a> Call<'a> {
    pub(super) fn new(
        socket: &'a Socket,
        occurrence: &'a Occurrence,
        shared: &'a Arc<ServerState>,
    ) -> Self {
        Self { context: Context { socket, occasion: occurrence.occasion() }, shared }
    }

    /// The same call, in the form that extractors of the server API take.
    pub fn context(&self) -> &Context<'a> {
        &self.context
    }

    /// The client's arguments. Only an event has arguments.
    pub fn arguments(&self) -> Arguments<'a> {
        let payload = match self.context.occasion {
            Occasion::Event { payload, .. } => Some((payload, payload.args())),
            _ => None,
        };
        Arguments { payload, taken: 0 }
    }
}

/// The arguments of an event. A handler takes them one after the other.
pub struct Arguments<'a> {
    payload: Option<(&'a Payload, Elements<'a>)>,
    taken: usize,
}

impl Arguments<'_> {
    /// Decodes the next argument as a `T`. A missing argument counts as `null`, so an `Option`
    /// becomes `None`.
    pub fn take<T: DeserializeOwned>(&mut self) -> Result<T, Error> {
        self.taken += 1;
        let next = self.payload.as_mut().and_then(|(payload, rest)| Some((*payload, rest.next()?)));
        let argument = || format!("argument {}", self.taken);
        match next {
            Some((payload, element)) => from_element(payload, element).map_err(|error| {
                Error::invalid_argument(explain_argument(&argument(), element, &error))
            }),
            None => serde_json::from_str("null").map_err(|_no_option| {
                Error::invalid_argument(format!("{} is missing", argument()))
            }),
        }
    }
}

/// The server supplies the value for a parameter of such a type. These types are every
/// [extractor](FromContext) of the server API, the application's [`State`], and the
/// [`SocketServer`](super::SocketServer). Parameters of other types take the client's arguments.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be injected",
    label = "connect, disconnect and create handlers receive no client arguments",
    note = "an injected type implements `FromContext`, or is a `State` or the `SocketServer`"
)]
pub trait Inject: Sized {
    fn inject(call: &Call<'_>) -> Result<Self, ExtractError>;
}

impl<T: FromContext> Inject for T {
    fn inject(call: &Call<'_>) -> Result<Self, ExtractError> {
        T::from_context(call.context())
    }
}

/// A value that the application shares between its handlers.
/// [`SocketServer::state`](super::SocketServer::state) sets it. Without such a value, the handler
/// gets that of [`Io::set_state`](crate::server::Io::set_state).
///
/// If `T` is a tuple struct, its first field is `state.0.0`.
#[derive(Debug)]
pub struct State<T>(pub Arc<T>);

impl<T> Clone for State<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Deref for State<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T: Send + Sync + 'static> Inject for State<T> {
    fn inject(call: &Call<'_>) -> Result<Self, ExtractError> {
        let state = call.shared.find_state().or_else(|| call.context.socket.io().get_state());
        state.map(Self).ok_or(ExtractError::Absent("State"))
    }
}
