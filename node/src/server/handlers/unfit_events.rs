//! Reports events whose arguments do not fit the types of their handler: in the log, and to
//! clients that wait for an ack.

use tracing::{debug, warn};

use super::ack::ErrorAck;
use crate::limits::{WarningLimit, shorten};
use crate::server::base::event_values::ExtractError;
use crate::server::objects::handler_call::Context;
use crate::socketio::{argument_number, explain_arguments};

static WARNINGS: WarningLimit = WarningLimit::new();

/// Reports that a handler did not run.
pub(super) fn report(context: &Context<'_>, error: &ExtractError) {
    log(context, error);
    let Some(ack) = ErrorAck::of(&context.occasion) else { return };
    let message = match error {
        ExtractError::Shape(_) => explain(error),
        // A fault of the application.
        ExtractError::Absent(_) => "internal server error".to_owned(),
    };
    ack.send(context.socket.clone(), &message);
}

/// Logs a warning once a minute for each name of an event, and otherwise a debug message.
fn log(context: &Context<'_>, error: &ExtractError) {
    let name = context.occasion.name();
    let name = shorten(&name);
    let namespace = context.socket.namespace_name();
    let (sid, socket) = (&context.socket.handshake().sid, context.socket.id());
    let error = explain(error);
    if WARNINGS.admit(name) {
        warn!(event = %name, %namespace, %socket, %error, "event does not fit its handler");
    } else {
        debug!(event = %name, %namespace, %sid, %socket, %error, "event does not fit its handler");
    }
}

/// Names the argument and the expected type, if the client's data does not fit.
fn explain(error: &ExtractError) -> String {
    match error {
        ExtractError::Shape(cause) if argument_number(cause).is_some() => explain_arguments(cause),
        // Not about the arguments of an event, but for example about `Auth`.
        ExtractError::Shape(cause) => format!("{error}: {cause}"),
        ExtractError::Absent(_) => error.to_string(),
    }
}
