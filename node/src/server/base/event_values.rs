//! Plain values that handlers get: raw arguments, errors and reasons of disconnects.

use serde_json::Value;

use crate::protocol::engineio::CloseReason;
use crate::protocol::socketio::Payload;

/// The error that `on_error` handlers get (the event `error` of a socket in Socket.IO).
///
/// Middleware has rejected an event of the socket, or the client has sent an invalid packet. After
/// an invalid packet, the node closes the connection.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("{message}")]
pub struct EventError {
    pub message: String,
    pub data: Option<Value>,
}

impl EventError {
    pub fn new(message: impl Into<String>) -> Self {
        Self { message: message.into(), data: None }
    }

    pub fn with_data(message: impl Into<String>, data: Value) -> Self {
        Self { message: message.into(), data: Some(data) }
    }
}

/// The arguments of an event as the client sent them. Use this type to pass them on without
/// decoding or copying them.
///
/// ```
/// # use flotilla::prelude::*;
/// # async fn example(namespace: NamespaceHandle) -> anyhow::Result<()> {
/// namespace.on("say", async |socket: Socket, args: Args| {
///     socket.broadcast().emit_payload(args.into_event("said"))
/// });
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Args {
    pub(in crate::server) event: Payload,
}

impl Args {
    /// Returns the arguments as JSON text, separated by commas. Binary data is replaced by
    /// placeholders.
    ///
    /// Before you parse the text, pass it to [`to_well_formed`](crate::protocol::socketio::to_well_formed): a
    /// client may have cut a string in the middle of a character.
    pub fn text(&self) -> &str {
        self.event.args().text()
    }

    /// Creates an event with these arguments. Send it with
    /// [`emit_payload`](crate::server::Operator::emit_payload).
    pub fn into_event(self, name: &str) -> Payload {
        let text = self.event.args().text();
        Payload::event(name, text, self.event.attachments.clone())
    }
}

/// The reason of a disconnect, as in Socket.IO: for example `transport close` or `ping timeout`.
///
/// Flotilla adds the reason `slow consumer`: the queue of packets for the client was full.
///
/// ```
/// # use flotilla::prelude::*;
/// # async fn example(namespace: NamespaceHandle) -> anyhow::Result<()> {
/// namespace.on_disconnect(async |socket: Socket, Reason(reason): Reason| {
///     println!("{} has left: {reason}", socket.id());
/// });
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reason(pub &'static str);

impl Reason {
    pub(crate) const CLIENT: &'static str = "client namespace disconnect";
    pub(crate) const SERVER: &'static str = "server namespace disconnect";

    pub(crate) fn of(reason: CloseReason) -> &'static str {
        reason.as_str()
    }
}

/// Why an argument of a handler is missing. The handler does not run then, unless it takes a
/// `Result<_, ExtractError>`.
///
/// ```
/// # use flotilla::prelude::*;
/// # async fn example(namespace: NamespaceHandle) -> anyhow::Result<()> {
/// namespace.on("age", async |age: Result<Data<u8>, ExtractError>, ack: Ack| ack.send(age.is_ok()));
/// # Ok(())
/// # }
/// ```
#[derive(Debug, thiserror::Error)]
pub enum ExtractError {
    /// The data from the client does not fit the type.
    #[error("arguments have another shape")]
    Shape(#[source] serde_json::Error),
    /// The handler takes a type that does not exist for this call, for example `Data` in a
    /// connect handler, or a `State` that the application has not set.
    #[error("{}", describe_absent(.0))]
    Absent(&'static str),
}

/// `name` is that of an extractor. For a stored value, it is the whole name of the generic type.
fn describe_absent(name: &str) -> String {
    let (path, parameters) = name.split_at(name.find('<').unwrap_or(name.len()));
    let (extractor, fix) =
        match path.strip_prefix("flotilla::").and_then(|it| it.rsplit("::").next()) {
            Some(it @ "State") => (it, "store it with Io::set_state"),
            Some(it @ "Extension") => {
                (it, "store it with Socket::set_extension, also after a recovery")
            }
            Some(it @ "HttpExtension") => (it, "add the layer that inserts it after Node::layer"),
            _ => return format!("{name} is not available in this kind of handler"),
        };
    format!("{extractor}{parameters} is missing; {fix}")
}
