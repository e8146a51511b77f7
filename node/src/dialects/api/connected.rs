//! Serves a connected client: sends it the exports, and handles its calls and subscriptions.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytestring::ByteString;
use serde_json::{Value, json};
use tracing::debug;

use super::function::{Answer, ApiError};
use super::function_registry::Definitions;
use super::subscriptions::{RoomNames, Subscriptions};
use super::{Api, ApiHandle};
use crate::adapter::{Activity, EventProblem};
use crate::metrics;
use crate::protocol::engineio::ServerCause;
use crate::protocol::socketio::{Payload, to_payload};
use crate::server::{
    Ack, ConnectError, Context, Data, EmitError, ExtractError, FromContext, Occasion, Socket,
};
use crate::util::lock::Lock as _;

/// The state of a connected client, stored as an extension of its socket.
struct Connected {
    api: Api,
    /// The exports at the time when the client connected.
    definitions: Arc<Definitions>,
    subscriptions: Mutex<Subscriptions>,
}

impl Connected {
    fn subscriptions(&self) -> MutexGuard<'_, Subscriptions> {
        self.subscriptions.locked()
    }
}

impl Api {
    pub(super) fn serve(&self) {
        let [middleware_api, connect_api, disconnect_api] = std::array::from_fn(|_| self.clone());
        self.0
            .namespace
            .with(move |socket: Socket| {
                let is_stopped = middleware_api.is_stopped();
                async move { if is_stopped { Err(close_after_pause(&socket).await) } else { Ok(()) } }
            })
            .on_connect(move |socket: Socket| {
                let api = connect_api.clone();
                async move { api.handle_connect(socket).await }
            })
            .on_disconnecting(move |socket: Socket| {
                let api = disconnect_api.clone();
                async move { api.0.hooks.disconnection(&socket).await }
            })
            .on("_subscribeToEvent", subscribe)
            .on("_unsubscribeFromEvent", unsubscribe)
            .on_fallback(async |event: FallbackEvent, socket: Socket, ack: Ack| event.answer(&socket, ack).await);
    }

    /// Closes the connections of the clients of this node, and waits until they have ended.
    pub(super) async fn close_connections(&self) {
        loop {
            let sockets = self.0.namespace.sockets();
            if sockets.is_empty() {
                return;
            }
            sockets.iter().for_each(close_connection);
            tokio::time::sleep(STOP_POLL).await;
        }
    }

    /// Prepares the socket and sends `ready` with the exports. The server runs this function up to
    /// its first wait before it handles any event of the client. So `Connected` is set when the
    /// first event is handled.
    async fn handle_connect(&self, socket: Socket) {
        if self.is_stopped() {
            // The API was stopped while the client connected.
            return close_connection(&socket);
        }
        let definitions = self.0.definitions.load_full();
        let rooms = if socket.recovered() { socket.rooms() } else { Vec::new() };
        let rooms = rooms.iter().map(|room| &**room);
        let subscriptions = Subscriptions::restore(rooms, &self.0.queries);
        let ready = Payload::event("ready", definitions.json(), Vec::new());
        socket.set_extension(Connected {
            api: self.clone(),
            definitions,
            subscriptions: Mutex::new(subscriptions),
        });
        self.0.hooks.connection(&socket).await;
        // Sent directly and not through the log, because only this client needs it and it can be
        // long.
        drop(socket.itself().local().emit_payload(ready));
    }
}

/// The message for a subscription whose first argument is no string.
const NO_EVENT_NAME: &str = "the first argument should name an event, such as myApi.event";

/// The interval between two checks whether the sockets of a stopped API have ended.
const STOP_POLL: Duration = Duration::from_millis(100);

/// Closes the connection as the node does when it stops. So official clients reconnect. After a
/// DISCONNECT packet they would not.
fn close_connection(socket: &Socket) {
    socket.recipient().outbox.close_because(ServerCause::ApiStopped);
}

/// How long a CONNECT to a stopped API waits until the connection is closed. Without this pause, a
/// client that a balancer sends back to this node would reconnect again and again.
const STOPPED_PAUSE: Duration = Duration::from_secs(1);

/// Closes the connection of a connecting client after a pause, so that the client tries another
/// node. It would not try again after a CONNECT_ERROR. The returned error therefore never reaches
/// it: a closed outbox takes no packets.
async fn close_after_pause(socket: &Socket) -> ConnectError {
    tokio::time::sleep(STOPPED_PAUSE).await;
    close_connection(socket);
    ConnectError::new("the API has stopped")
}

/// Handles `_subscribeToEvent(name, query)`. The join keeps its place among the client's other
/// events: if the client's next event is a call that emits, the client already gets that emit.
async fn subscribe(socket: Socket, args: Result<Data<(String, Value)>, ExtractError>) {
    let Some(connected) = socket.extension::<Connected>() else { return };
    let Ok(Data((name, query))) = args else {
        return refuse(&socket, None, NO_EVENT_NAME);
    };
    let subscribed = {
        let api = &connected.api.0;
        connected.subscriptions().subscribe(&name, &query, &api.limits, &api.queries)
    };
    let rooms = match subscribed {
        Ok(rooms) => rooms,
        Err(error) => return refuse(&socket, Some(name), &error.to_string()),
    };
    match socket.join(rooms.to_vec()).await {
        Ok(()) | Err(EmitError::Gone) => {}
        Err(error) => {
            // After a timeout the join may still be committed. Leaving the rooms undoes it.
            let undone = connected.subscriptions().undo(&rooms);
            leave(&socket, undone.leave);
            if !undone.join.is_empty() {
                drop(socket.join(undone.join.into_vec()));
            }
            refuse(&socket, Some(name), &error.to_string());
        }
    }
}

/// Handles `_unsubscribeFromEvent(name)`.
async fn unsubscribe(socket: Socket, name: Result<Data<String>, ExtractError>) {
    let Some(connected) = socket.extension::<Connected>() else { return };
    match name {
        Ok(Data(name)) => leave(&socket, connected.subscriptions().unsubscribe(&name)),
        Err(_) => refuse(&socket, None, NO_EVENT_NAME),
    }
}

fn leave(socket: &Socket, rooms: RoomNames) {
    if !rooms.is_empty() {
        // If this cannot be committed, the client still gets the events, but has no listener for
        // them.
        drop(socket.leave(rooms.into_vec()));
    }
}

/// Tells a client that its subscription was refused. The protocol of api.io has no answer to a
/// subscription. So this sends an event that api.io's own client library ignores.
fn refuse(socket: &Socket, name: Option<String>, message: &str) {
    metrics::EVENTS_REFUSED.add(1);
    let sid = &socket.handshake().sid;
    debug!(%sid, socket = %socket.id(), error = message, "subscription refused");
    let error = json!({"message": message});
    drop(socket.itself().local().emit("_subscriptionError", &(name, error)));
}

impl FromContext for ApiHandle {
    fn from_context(context: &Context<'_>) -> Result<Self, ExtractError> {
        let absent = || ExtractError::Absent("ApiHandle");
        let Occasion::Event { name, .. } = &context.occasion else { return Err(absent()) };
        let connected = context.socket.extension::<Connected>().ok_or_else(absent)?;
        let name = connected.definitions.name_of(name).ok_or_else(absent)?;
        Ok(connected.api.handle(name))
    }
}

/// An event that no other handler knows. It may be a call of an exported function.
enum FallbackEvent {
    /// Not a call: the name has no dot, or the socket has no `Connected`.
    Other,
    /// With the name of the function.
    Call(ByteString, Result<Answer, ApiError>),
}

impl FromContext for FallbackEvent {
    fn from_context(context: &Context<'_>) -> Result<Self, ExtractError> {
        let Occasion::Event { name, payload, .. } = &context.occasion else {
            return Err(ExtractError::Absent("Call"));
        };
        let connected = context.socket.extension::<Connected>().filter(|_| name.contains('.'));
        let Some(connected) = connected else { return Ok(Self::Other) };
        Ok(Self::Call(payload.slice(name), connected.call(name, context, payload)))
    }
}

impl Connected {
    fn call(
        &self,
        name: &str,
        context: &Context<'_>,
        payload: &Payload,
    ) -> Result<Answer, ApiError> {
        // A client may call only functions that were exported when it connected. They may have
        // been replaced or removed since, so the function itself comes from the current
        // definitions.
        self.definitions.function(name)?;
        self.api.0.definitions.load().function(name)?.call(context, payload)
    }
}

impl FallbackEvent {
    /// Sends the ack `[null, result]` or `[{message}]`, if the client asked for one.
    async fn answer(self, socket: &Socket, ack: Ack) {
        let Self::Call(name, called) = self else { return };
        let is_refused = called.is_err();
        let answer = async { called?.await }.await;
        let payload = answer.or_else(|error| {
            // The message of a refusal may quote the client's data.
            let refusal = "the function is unknown, or the arguments do not fit";
            let cause =
                error.hidden.as_ref().map_or(&*error.message, |it| it.report(socket, &name));
            let problem = EventProblem::Failed(if is_refused { refusal } else { cause });
            // A client's mistake is no failure of a handler.
            let report = if is_refused { Socket::tell_watchers } else { Socket::report };
            report(socket, Activity::EventProblem(&name, problem));
            metrics::EVENTS_REFUSED.add(1);
            debug!(sid = %socket.handshake().sid, socket = %socket.id(), %error, "call failed");
            to_payload(None, &json!({"message": error.message}))
        });
        ack.send_payload(&payload.expect("a message is JSON"));
    }
}
