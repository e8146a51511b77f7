//! Runs the commands of admins: emit to sockets, move them between rooms, and disconnect them.
//!
//! Each command names a namespace, and the room or the id of the socket that it is for. Without a
//! room, it is for the whole namespace.

use tracing::info;

use crate::protocol::socketio::Payload;
use crate::server::{Args, Data, EmitError, Io, NamespaceHandle, Operator, Socket};

/// Why a command fails. The node logs it. The page does not wait for an answer.
#[derive(Debug, thiserror::Error)]
enum CommandError {
    #[error("this node has no such namespace")]
    UnknownNamespace,
    #[error(transparent)]
    Emit(#[from] EmitError),
}

pub(super) fn register(admins: &NamespaceHandle) {
    admins.on("emit", emit).on("join", join).on("leave", leave).on("_disconnect", disconnect);
}

async fn emit(
    admin: Socket,
    args: Args,
    Data((namespace, room, event)): Data<(String, Option<String>, String)>,
) -> Result<(), CommandError> {
    let sockets = select(&admin, "emit", &namespace, room)?;
    let command = args.into_event("emit");
    let mut arguments = command.args();
    // The namespace, the room and the name of the event.
    arguments.nth(2);
    let payload = Payload::event(&event, arguments.text(), command.attachments.clone());
    Ok(sockets.emit_payload(payload).await?)
}

async fn join(
    admin: Socket,
    Data((namespace, joined, room)): Data<(String, String, Option<String>)>,
) -> Result<(), CommandError> {
    Ok(select(&admin, "join", &namespace, room)?.sockets_join(joined).await?)
}

async fn leave(
    admin: Socket,
    Data((namespace, left, room)): Data<(String, String, Option<String>)>,
) -> Result<(), CommandError> {
    Ok(select(&admin, "leave", &namespace, room)?.sockets_leave(left).await?)
}

async fn disconnect(
    admin: Socket,
    Data((namespace, close, room)): Data<(String, Option<bool>, Option<String>)>,
) -> Result<(), CommandError> {
    let sockets = select(&admin, "disconnect", &namespace, room)?;
    Ok(sockets.disconnect_sockets(close.unwrap_or_default()).await?)
}

/// Selects the sockets for a command, and logs the command.
fn select(
    admin: &Socket,
    command: &'static str,
    namespace: &str,
    room: Option<String>,
) -> Result<Operator, CommandError> {
    let io = admin.io();
    if !exists(&io, namespace) {
        return Err(CommandError::UnknownNamespace);
    }
    info!(socket = %admin.id(), command, namespace, room, "an admin changes sockets");
    let sockets = io.of(namespace).operator();
    Ok(match room {
        Some(room) => sockets.to(room),
        None => sockets,
    })
}

/// Whether the namespace exists here, or has sockets at other nodes.
fn exists(io: &Io, namespace: &str) -> bool {
    io.has_namespace(namespace) || io.cluster().view().namespaces().any(|name| name == namespace)
}
