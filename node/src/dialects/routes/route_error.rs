//! [`RouteError`]: the reasons why a request fails, and the answer that its sender gets.

use std::error::Error;
use std::fmt;

use http::StatusCode;
use serde::Serialize;

use crate::server::{Disclosure, EmitError, SessionError};
use crate::util::errors::write_with_causes;

/// The number of times that a request may be forwarded. It stops routes that forward to each
/// other.
pub(super) const MAX_FORWARDS: u8 = 16;

/// The reason why a request failed. If a route returns an error and has not answered yet, the
/// client's ack or the body of the HTTP response is `{"error": {"message"}}`.
///
/// The node logs an error of the application at `warn`, and data that does not fit at `debug`. It
/// logs a panic at `error`, and the client gets `internal error`.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RouteError {
    /// The route could not decode the client's data. The HTTP status is 400.
    #[error(transparent)]
    Data(serde_json::Error),
    /// There is no route with this name. The HTTP status is 404.
    #[error("there is no route {0:?}")]
    Missing(String),
    #[error("forwarded more than {MAX_FORWARDS} times: do routes forward to each other?")]
    Loop,
    /// The action needs a socket, but the request came by HTTP.
    #[error("{0} needs a socket, and this request came by HTTP")]
    NoSocket(&'static str),
    /// The request came by HTTP, and no session layer has added a session to it. The layer adds
    /// none if the setting `session.sources` has no `cookie`.
    #[error(
        "no session: HTTP requests need the setting session.sources = [\"cookie\"], and the layer \
        node.session_layer() in front of the routes"
    )]
    NoSession,
    /// The arguments of `respond` cannot be converted to an HTTP response.
    #[error("respond over HTTP takes JSON, or a status and JSON")]
    Response,
    #[error(transparent)]
    Invalid(#[from] InvalidRoute),
    #[error(transparent)]
    Emit(#[from] EmitError),
    #[error(transparent)]
    Session(#[from] SessionError),
    /// The route panicked. The client does not get the panic message; the node writes it to
    /// stderr.
    #[error("internal error")]
    Panicked,
    /// An error of the application. The client gets `internal server error`, unless it is a string
    /// or a type of this library.
    #[error(transparent)]
    Failed(Box<dyn Error + Send + Sync>),
}

impl RouteError {
    /// Creates an error of the application. The client gets `message`.
    pub fn new(message: impl Into<String>) -> Self {
        Self::Failed(message.into().into())
    }

    pub(super) fn disclosure(&self) -> Disclosure {
        match self {
            Self::Emit(error) => Disclosure::of(error),
            Self::Session(error) => Disclosure::of(error),
            Self::Failed(error) => Disclosure::of(error),
            _ => Disclosure::Shown,
        }
    }

    /// Returns the status of the HTTP response.
    pub fn status(&self) -> StatusCode {
        match self {
            Self::Data(_) => StatusCode::BAD_REQUEST,
            Self::Missing(_) => StatusCode::NOT_FOUND,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }
}

/// Serializes to `{"error": {"message"}}`, like the errors of the controllers dialect.
#[derive(Serialize)]
pub(super) struct ErrorBody<'a> {
    error: ErrorMessage<'a>,
}

#[derive(Serialize)]
struct ErrorMessage<'a> {
    message: &'a str,
}

impl<'a> ErrorBody<'a> {
    pub(super) fn new(message: &'a str) -> Self {
        Self { error: ErrorMessage { message } }
    }
}

/// The error for a route with a reserved name.
///
/// These names are `connect`, `connecting`, `connect_error`, `connect_failed`, `disconnect`,
/// `disconnecting`, `error`, `reconnect`, `reconnecting`, `reconnect_failed`, `newListener` and
/// `removeListener`. The route `message` runs for a client's `socket.send(…)`.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("{name:?} cannot be a route: Socket.IO keeps the event of that name for itself")]
pub struct InvalidRoute {
    pub name: String,
}

impl fmt::Debug for InvalidRoute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_with_causes(self, f)
    }
}
