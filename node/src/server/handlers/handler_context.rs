//! The call of a handler, from which the handler takes its arguments.

use bytestring::ByteString;

use super::event_values::EventError;
use crate::engineio::TransportKind;
use crate::server::socket::Socket;
use crate::server::socket::ack::Answered;
use crate::socketio::Payload;

/// The call of a handler: [`FromContext`] takes the arguments of the handler from it.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    pub socket: &'a Socket,
    pub occasion: Occasion<'a>,
}

impl<'a> Context<'a> {
    /// Returns a context for several handlers that share the flag `shared`, so that only the first
    /// answer is sent.
    pub(in crate::server) fn answered_once(mut self, shared: &'a Answered) -> Self {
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
        /// Set if several handlers can answer the event: whether one of them has.
        answered: Option<&'a Answered>,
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
    pub(super) fn name(&self) -> ByteString {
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

/// Why an argument of a handler is missing. The handler does not run then, unless it takes a
/// `Result<_, ExtractError>`.
#[derive(Debug, thiserror::Error)]
pub enum ExtractError {
    /// The data from the client does not fit the type.
    #[error("arguments have another shape")]
    Shape(#[source] serde_json::Error),
    /// The handler takes a type that does not exist for this call, for example `Data` in a
    /// connect handler.
    #[error("{0} is not part of this occasion")]
    Absent(&'static str),
}

/// A type that a handler can take as an argument.
///
/// Implement this trait to use types of your own. Handlers can also take `Result<T, ExtractError>`,
/// to handle invalid arguments themselves.
#[diagnostic::on_unimplemented(
    message = "a handler cannot take `{Self}`",
    label = "this handler has an argument of the type `{Self}`",
    note = "take what the client sent as `Data`: `Data(name): Data<String>`, not `name: String`",
    note = "`Data` holds owned values: `Data<String>`, not `Data<&str>`"
)]
pub trait FromContext: Sized {
    fn from_context(context: &Context<'_>) -> Result<Self, ExtractError>;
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
