//! The error with which an application chooses what a client learns of a failure.

use std::fmt::{self, Display};
use std::sync::Arc;

use serde_json::Value;

use super::connect_error::ConnectError;
use super::handler_calls;

/// Rejects a client in middleware, or an event in a handler: permanently, or until a retry.
///
/// | Constructor | In middleware | In a handler |
/// | --- | --- | --- |
/// | [`new`](Self::new), [`with_data`](Self::with_data) | `connect_error` | an error ack with this message |
/// | [`retry`](Self::retry) | the connection closes, and the client reconnects | no ack, so the client retries |
/// | [`internal`](Self::internal) | `connect_error` with `internal server error` | an error ack with that text |
///
/// `?` converts the errors of emits, joins and session writes. Their temporary failures, such as a
/// missing quorum, ask for a retry. A handler may also return a rejection inside another error:
///
/// ```
/// use flotilla::extractors::Rejection;
/// use flotilla::prelude::*;
///
/// async fn order(Data(item): Data<String>, ack: Ack) -> anyhow::Result<()> {
///     if item == "soup" {
///         anyhow::bail!(Rejection::new("sold out"));
///     }
///     tokio::fs::write("order.txt", item).await.map_err(Rejection::retry)?;
///     Ok(ack.send("saved")?)
/// }
/// ```
#[derive(Debug)]
pub struct Rejection(Arc<Verdict>);

#[derive(Debug)]
pub(in crate::server) enum Verdict {
    Refuse(ConnectError),
    /// The text is only for the log.
    Retry(String),
    /// The text is only for the log.
    Internal(String),
}

impl Rejection {
    fn of_verdict(verdict: Verdict) -> Self {
        let verdict = Arc::new(verdict);
        handler_calls::note_rejection(&verdict);
        Self(verdict)
    }

    /// Sends `message` to the client. Official clients do not try again after that.
    pub fn new(message: impl Into<String>) -> Self {
        ConnectError::new(message).into()
    }

    /// Like [`new`](Self::new), with details: `err.data` of a `connect_error`, or `error.data` of an
    /// ack.
    pub fn with_data(message: impl Into<String>, data: Value) -> Self {
        ConnectError::with_data(message, data).into()
    }

    /// Makes the client try again. Use it for a temporary failure:
    /// `database.find(id).await.map_err(Rejection::retry)?`. In middleware, it closes the client's
    /// connection with all its sockets.
    ///
    /// The node logs `cause`, and does not send it to the client.
    pub fn retry(cause: impl Display) -> Self {
        Self::of_verdict(Verdict::Retry(format!("{cause:#}")))
    }

    /// Reports a permanent failure whose `cause` is only for the log. The client receives the
    /// message `internal server error`.
    pub fn internal(cause: impl Display) -> Self {
        Self::of_verdict(Verdict::Internal(format!("{cause:#}")))
    }

    /// Whether the client is asked to retry.
    pub fn is_retry(&self) -> bool {
        matches!(*self.0, Verdict::Retry(_))
    }

    pub(in crate::server) fn verdict(&self) -> &Verdict {
        &self.0
    }
}

impl Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // If another task has created this rejection, the handler first meets it here, when the
        // node formats the error around it.
        handler_calls::note_rejection(&self.0);
        match &*self.0 {
            Verdict::Refuse(error) => error.fmt(f),
            Verdict::Retry(text) | Verdict::Internal(text) => f.write_str(text),
        }
    }
}

impl std::error::Error for Rejection {}

impl From<ConnectError> for Rejection {
    fn from(error: ConnectError) -> Self {
        Self::of_verdict(Verdict::Refuse(error))
    }
}
