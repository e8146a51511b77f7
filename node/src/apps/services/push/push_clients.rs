//! The built-in application `push`: serves the namespaces of `auth.namespaces` without handlers or
//! workers. Clients listen, join the rooms that their token allows, and may talk to the webhook.

use std::future::ready;
use std::sync::Arc;

use serde_json::json;
use tracing::warn;

use super::ClientEvents;
use crate::adapter::{Activity, EventProblem};
use crate::auth::{MayJoin, Tokens};
use crate::limits::{WarningLimit, shorten};
use crate::server::{Ack, Agreed, Args, ConnectError, Data, EventName, ExtractError, Io, Socket};
use crate::socketio::Payload;

/// By the names of events, which clients choose.
static WARNINGS: WarningLimit = WarningLimit::new();

pub(crate) fn serve_clients(io: &Io, tokens: &Arc<Tokens>, events: Option<&Arc<ClientEvents>>) {
    // The handlers of a Rust program may know further events.
    let knows_all_events = !io.has_application();
    if let Some(events) = events {
        events.start();
    }
    let forwarded = || {
        events.into_iter().flat_map(|events| events.names.iter().map(move |name| (name, events)))
    };
    let forward = |events: &Arc<ClientEvents>| {
        let events = events.clone();
        move |socket: Socket, name: EventName, args: Args, ack: Ack| {
            events.clone().handle(socket, name, args, ack)
        }
    };
    let join = async |socket: Socket, room: Result<Data<String>, ExtractError>, ack: Ack| {
        let join = |room| socket.join(room);
        socket.with_may_join(|may_join| change_room(&socket, may_join, room, ack, join)).await;
    };
    let leave = async |socket: Socket, room: Result<Data<String>, ExtractError>, ack: Ack| {
        let leave = |room| socket.leave(room);
        socket.with_may_join(|may_join| change_room(&socket, may_join, room, ack, leave)).await;
    };
    let named =
        tokens.namespaces().iter().map(String::as_str).filter(|name| !matches!(*name, "*" | "/"));
    for name in named.chain(["/"]) {
        let namespace = io.of(name);
        namespace.on("join", join).on("leave", leave);
        if knows_all_events {
            namespace.on_fallback(refuse_unknown);
        }
        for (event, events) in forwarded() {
            namespace.on(event, forward(events));
        }
    }
    // A server always has `/`, but here it must not be open to everybody.
    if !tokens.guards("/") {
        io.of("/").with(|_socket| ready(Err(ConnectError::new("Invalid namespace"))));
    }
    if tokens.namespaces().iter().any(|name| name == "*") {
        let tokens = tokens.clone();
        let parent = io.try_of_when(move |name, _auth| ready(Ok(tokens.guards(&name))));
        parent.on("join", join).on("leave", leave);
        if knows_all_events {
            parent.on_fallback(refuse_unknown);
        }
        for (event, events) in forwarded() {
            parent.on(event, forward(events));
        }
    }
}

/// Without an ack, a client with `retries` would hold back all its later events.
async fn refuse_unknown(socket: Socket, name: EventName, ack: Ack) {
    socket
        .report(Activity::EventProblem(&name.0, EventProblem::Dropped("webhook.events lacks it")));
    let event = shorten(&name.0);
    if WARNINGS.admit(event) {
        warn!(event, "event of a client refused, because webhook.events lacks it");
    }
    ack.send_if_unanswered(Payload::ack(r#"{"error":{"code":"UnknownEvent"}}"#, Vec::new()));
}

/// The ack has no arguments, or one with `error` and `message`, as in the relay.
fn change_room(
    socket: &Socket,
    may_join: &MayJoin,
    room: Result<Data<String>, ExtractError>,
    ack: Ack,
    change: impl FnOnce(String) -> Agreed,
) {
    let refuse = |ack: Ack, error: &str, message: String| {
        ack.send(json!({"error": error, "message": message})).expect("texts are JSON");
    };
    let room = match room {
        Ok(Data(room)) => room,
        Err(error) => return refuse(ack, "BadRequest", error.to_string()),
    };
    let raft = socket.cluster().raft();
    let is_socket =
        || room.parse().is_ok_and(|id| raft.read_state(|state| state.socket(id).is_some()));
    let is_of_watchers = socket.cluster().is_room_of_watchers(&room);
    if !may_join.allows(&room, is_of_watchers, is_socket) {
        let hint = if is_of_watchers { "; a prefix for it must begin with presence:" } else { "" };
        let message = format!("the may_join of the token does not have this room{hint}");
        return refuse(ack, "Forbidden", message);
    }
    change(room).then(move |changed| match changed {
        Ok(()) => ack.send(()).expect("nothing is JSON"),
        Err(error) => refuse(ack, error.as_str(), error.to_string()),
    });
}
