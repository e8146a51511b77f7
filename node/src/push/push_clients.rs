//! The built-in application `push`: serves the namespaces of `auth.namespaces` without handlers or
//! workers. Clients listen, join the rooms that their token allows, and may talk to the webhook.

use std::future::ready;
use std::sync::Arc;

use serde_json::json;
use tracing::warn;

use super::ClientEvents;
use super::room_requests::RoomRequests;
use crate::adapter::{Activity, EventProblem};
use crate::server::auth::Tokens;
use crate::server::{
    Ack, Args, ConnectError, Data, EventFailure, EventName, ExtractError, Io, Socket,
};
use crate::state::RoomAction;
use crate::util::limits::{WarningLimit, shorten};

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
    let requests = Arc::new(RoomRequests::default());
    let change_room = |action: RoomAction| {
        let requests = requests.clone();
        move |socket: Socket, room: Result<Data<String>, ExtractError>, ack: Ack| {
            requests.clone().handle(socket, action, room, ack)
        }
    };
    let named =
        tokens.namespaces().iter().map(String::as_str).filter(|name| !matches!(*name, "*" | "/"));
    for name in named.chain(["/"]) {
        let namespace = io.of(name);
        namespace
            .on("join", change_room(RoomAction::Join))
            .on("leave", change_room(RoomAction::Leave));
        if knows_all_events {
            namespace.on_fallback(refuse_unknown);
        }
        for (event, events) in forwarded() {
            namespace.on_unchecked(event, forward(events));
        }
    }
    // A server always has `/`, but here it must not be open to everybody.
    if !tokens.guards("/") {
        io.of("/").with(|_socket| ready(Err(ConnectError::new("Invalid namespace"))));
    }
    if tokens.namespaces().iter().any(|name| name == "*") {
        let tokens = tokens.clone();
        let parent = io.add_built_in_parent(move |name, _auth| ready(Ok(tokens.guards(&name))));
        parent
            .on("join", change_room(RoomAction::Join))
            .on("leave", change_room(RoomAction::Leave));
        if knows_all_events {
            parent.on_fallback(refuse_unknown);
        }
        for (event, events) in forwarded() {
            parent.on_unchecked(event, forward(events));
        }
    }
}

/// Without an ack, a client with `retries` would hold back all its later events.
async fn refuse_unknown(socket: Socket, name: EventName, ack: Ack) {
    socket.report(Activity::EventProblem(
        &name.0,
        EventProblem::Dropped("it is not in webhook.events"),
    ));
    let event = shorten(&name.0);
    if WARNINGS.admit(event) {
        warn!(event, "client event rejected, because it is not in webhook.events");
    }
    let failure =
        EventFailure::permanent("UnknownEvent", "webhook.events does not have this event");
    if let Some(payload) = failure.ack_for(&socket, || json!({"error": {"code": failure.code}})) {
        ack.send_if_unanswered(payload);
    }
}
