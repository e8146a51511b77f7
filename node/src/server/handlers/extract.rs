//! The types that a handler can take as arguments.

use serde::de::DeserializeOwned;

use super::ack::Ack;
use crate::protocol::engineio::TransportKind;
use crate::protocol::socketio::{Payload, from_event};
use crate::server::base::event_values::{Args, EventError, ExtractError, Reason};
use crate::server::objects::handler_call::{Context, Occasion};
use crate::server::objects::namespace_object::NamespaceHandle;
use crate::server::objects::server_object::Io;
use crate::server::objects::socket_object::Socket;
use crate::server::session::Session;

/// A type that a handler can take as an argument.
///
/// Implement this trait to use types of your own. Handlers can also take
/// `Result<T, ExtractError>`, to handle invalid arguments themselves.
///
/// | Type | Handlers |
/// | --- | --- |
/// | [`Socket`], [`Io`], [`NamespaceHandle`], [`Session`], [`Auth`] | all |
/// | [`State`](crate::extractors::State), [`Extension`](crate::extractors::Extension), [`HttpExtension`](crate::extractors::HttpExtension) | all |
/// | [`Data`], [`Args`], [`EventName`], [`Ack`] | of events |
/// | [`Reason`] | `on_disconnecting`, `on_disconnect`, `on_close` |
/// | [`EventError`] | `on_error` |
/// | [`Transport`] | `on_upgrade` |
///
/// ```
/// # use flotilla::prelude::*;
/// use flotilla::server::{Context, FromContext};
///
/// struct Address(String);
///
/// impl FromContext for Address {
///     fn from_context(context: &Context<'_>) -> Result<Self, ExtractError> {
///         Ok(Self(context.socket.handshake_details().address.to_string()))
///     }
/// }
/// ```
#[diagnostic::on_unimplemented(
    message = "a handler cannot take `{Self}`",
    label = "this handler has an argument of the type `{Self}`",
    note = "take what the client sent as `Data`: `Data(name): Data<String>`, not `name: String`",
    note = "`Data` holds owned values: `Data<String>`, not `Data<&str>`",
    note = "for an optional value, take `Result<T, ExtractError>`, not `Option<T>`",
    note = "take `State` and `Extension` from `flotilla::extractors`, not from axum or the controllers"
)]
pub trait FromContext: Sized {
    fn from_context(context: &Context<'_>) -> Result<Self, ExtractError>;
}

impl FromContext for Socket {
    fn from_context(context: &Context<'_>) -> Result<Self, ExtractError> {
        Ok(context.socket.clone())
    }
}

impl FromContext for Io {
    fn from_context(context: &Context<'_>) -> Result<Self, ExtractError> {
        Ok(context.socket.io())
    }
}

impl FromContext for NamespaceHandle {
    fn from_context(context: &Context<'_>) -> Result<Self, ExtractError> {
        Ok(context.socket.namespace())
    }
}

impl FromContext for Session {
    fn from_context(context: &Context<'_>) -> Result<Self, ExtractError> {
        Ok(context.socket.session())
    }
}

/// The decoded arguments of an event. A tuple takes several arguments, any other type takes the
/// first.
///
/// A missing argument is read as `null`. Surplus arguments are ignored. A tuple, or an array of
/// fixed length such as `[f64; 2]`, also accepts one argument that is an array.
///
/// If the arguments do not fit `T`, the handler does not run. The node logs a warning once a minute
/// for each event, and counts `flotilla_events_refused_total`. If no other handler answers, the ack
/// is `{"error": {"message": …}}`. A string that the client has cut in the middle of a character
/// ends in U+FFFD.
///
/// ```
/// # use flotilla::prelude::*;
/// # async fn example(namespace: NamespaceHandle) -> anyhow::Result<()> {
/// // socket.emit("move", "e2", "e4")
/// namespace.on("move", async |Data((from, to)): Data<(String, String)>| println!("{from}-{to}"));
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Data<T>(pub T);

impl<T: DeserializeOwned> FromContext for Data<T> {
    fn from_context(context: &Context<'_>) -> Result<Self, ExtractError> {
        let Occasion::Event { payload, .. } = &context.occasion else {
            return Err(ExtractError::Absent("Data"));
        };
        from_event(payload).map(Self).map_err(ExtractError::Shape)
    }
}

/// Lets a handler run even if `T` is missing, for example to answer invalid arguments.
impl<T: FromContext> FromContext for Result<T, ExtractError> {
    fn from_context(context: &Context<'_>) -> Result<Self, ExtractError> {
        Ok(T::from_context(context))
    }
}

impl FromContext for Args {
    fn from_context(context: &Context<'_>) -> Result<Self, ExtractError> {
        match &context.occasion {
            Occasion::Event { payload, .. } => Ok(Self { event: Payload::clone(payload) }),
            _ => Err(ExtractError::Absent("Args")),
        }
    }
}

impl FromContext for Ack {
    fn from_context(context: &Context<'_>) -> Result<Self, ExtractError> {
        let (id, answered) = match context.occasion {
            Occasion::Event { ack_id, answered, .. } => (ack_id, answered.cloned()),
            _ => (None, None),
        };
        Ok(Self::of_handler(context.socket.clone(), id, answered))
    }
}

/// The name of the event.
///
/// ```
/// # use flotilla::prelude::*;
/// # async fn example(namespace: NamespaceHandle) -> anyhow::Result<()> {
/// namespace.on_fallback(async |EventName(name): EventName| println!("no handler for {name}"));
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct EventName(pub String);

impl FromContext for EventName {
    fn from_context(context: &Context<'_>) -> Result<Self, ExtractError> {
        match context.occasion {
            Occasion::Event { name, .. } => Ok(Self(name.to_owned())),
            _ => Err(ExtractError::Absent("EventName")),
        }
    }
}

/// The decoded `auth` option of the client (`socket.handshake.auth` in Socket.IO). It is `null` if
/// the client has not set it.
///
/// ```
/// # use flotilla::prelude::*;
/// # async fn example(namespace: NamespaceHandle) -> anyhow::Result<()> {
/// #[derive(serde::Deserialize)]
/// struct Login {
///     name: String,
/// }
///
/// namespace.on_connect(async |socket: Socket, Auth(login): Auth<Login>| socket.join(login.name));
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Auth<T>(pub T);

impl<T: DeserializeOwned> FromContext for Auth<T> {
    fn from_context(context: &Context<'_>) -> Result<Self, ExtractError> {
        context.socket.auth().map(Self).map_err(ExtractError::Shape)
    }
}

impl FromContext for Reason {
    fn from_context(context: &Context<'_>) -> Result<Self, ExtractError> {
        match context.occasion {
            Occasion::Disconnect { reason } => Ok(Self(reason)),
            _ => Err(ExtractError::Absent("Reason")),
        }
    }
}

impl FromContext for EventError {
    fn from_context(context: &Context<'_>) -> Result<Self, ExtractError> {
        match context.occasion {
            Occasion::Error(error) => Ok(error.clone()),
            _ => Err(ExtractError::Absent("EventError")),
        }
    }
}

/// The new transport of a connection, after an upgrade.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transport(pub TransportKind);

impl FromContext for Transport {
    fn from_context(context: &Context<'_>) -> Result<Self, ExtractError> {
        match context.occasion {
            Occasion::Upgrade(transport) => Ok(Self(transport)),
            _ => Err(ExtractError::Absent("Transport")),
        }
    }
}
