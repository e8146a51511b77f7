//! The built-in application `relay`: clients can join rooms, send messages and change their

pub(crate) mod demo;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde::Serialize;
use serde_json::{Map, Number, Value};

use crate::adapter::DeliveryMode;
use crate::protocol::socketio::Raw;
use crate::server::{
    Ack, Agreed, Args, Data, EmitError, ExtractError, Io, NamespaceHandle, SessionError,
    SessionUpdate, Socket,
};
use crate::state::SessionId;

/// The page at `/`: the demo. On a node without the built-in application, it is a plain chat that
/// needs only [`serve`] in the namespace `/`.
pub const CHAT_PAGE: &str = concat!(
    include_str!("relay/head.html"),
    include_str!("relay/demo.html"),
    "<script>\n",
    include_str!("relay/demo_page.js"),
    "</script>\n</html>\n",
);

/// The arguments of an event, or the reason why they do not have the expected type.
type Parsed<T> = Result<Data<T>, ExtractError>;

/// Registers the relay in `/`, in `/relay-direct` with direct delivery, and in `/recoverable`.
/// That namespace has recovery only if the node's settings enable it.
pub fn register(io: &Io) {
    serve(&io.of("/"));
    serve(&io.of_mode("/relay-direct", DeliveryMode::Direct));
    serve(&io.of("/recoverable"));
}

/// Adds the relay's handlers to one namespace. The application can add handlers of its own.
pub fn serve(namespace: &NamespaceHandle) {
    namespace
        .on("echo", async |args: Args, ack: Ack| ack.send_args(&args))
        .on("join", async |socket: Socket, room: Parsed<String>, ack: Ack| {
            answer(ack, room.map(|Data(room)| socket.join(room))).await;
        })
        .on("leave", async |socket: Socket, room: Parsed<String>, ack: Ack| {
            answer(ack, room.map(|Data(room)| socket.leave(room))).await;
        })
        .on("bcast", async |socket: Socket, data: Parsed<Raw>, ack: Ack| {
            let all = socket.namespace().operator();
            answer(ack, data.map(|Data(data)| all.emit_payload(data.into_event("msg")))).await;
        })
        .on("room", async |socket: Socket, args: Parsed<(String, Raw)>, ack: Ack| {
            answer(ack, args.map(|Data((room, data))| send_to(&socket, room, data))).await;
        })
        .on("dm", private_message)
        .on("login", login)
        .on("session", async |socket: Socket, ack: Ack| {
            let session = socket.session();
            let (id, token) = (session.id(), session.token());
            reply(ack, &SessionView { id, token, object: &session.get() });
        })
        .on("increment", increment)
        .on("tell", async |socket: Socket, args: Parsed<(Value, Raw)>, ack: Ack| {
            let all = socket.namespace().operator();
            let sent = |Data((filter, data)): Data<(Value, Raw)>| {
                all.session(filter).emit_payload(data.into_event("msg"))
            };
            answer(ack, args.map(sent)).await;
        })
        .on("who", async |socket: Socket, room: Parsed<String>, ack: Ack| match room {
            Ok(Data(room)) => {
                let sockets = socket.namespace().to(room).fetch_sockets();
                let ids: Vec<_> =
                    sockets.iter().map(|socket| socket.client_id().to_string()).collect();
                reply(ack, &(ids,));
            }
            Err(error) => refuse(ack, &error),
        });
}

fn send_to(socket: &Socket, room: String, data: Raw) -> Agreed {
    socket.namespace().to(room).emit_payload(data.into_event("msg"))
}

/// A message to the sender's own id uses `socket.emit`, which can skip the log. With an ack, it
/// does not, because the relay's acks confirm that the cluster has committed the event.
async fn private_message(socket: Socket, args: Parsed<(String, Raw)>, ack: Ack) {
    let sent = args.map(|Data((id, data))| {
        if id == socket.id().as_str() && !ack.is_wanted() {
            socket.emit_payload(data.into_event("msg"))
        } else {
            send_to(&socket, id, data)
        }
    });
    answer(ack, sent).await;
}

async fn login(socket: Socket, name: Parsed<Value>, ack: Ack) {
    let name = match name {
        Ok(Data(name)) => name,
        Err(error) => return refuse(ack, &error),
    };
    let updated = socket.session().update(move |session| {
        session.insert("username".to_owned(), name.clone());
    });
    answer_session(updated, ack).await;
}

/// Adds 1 to a number in the session; a missing number counts as 0. Concurrent increments are all
/// counted. A value that is not a number stays unchanged, and the ack is an error.
async fn increment(socket: Socket, key: Parsed<String>, ack: Ack) {
    let key = match key {
        Ok(Data(key)) => key,
        Err(error) => return refuse(ack, &error),
    };
    let is_number = Arc::new(AtomicBool::new(true));
    let found = Arc::clone(&is_number);
    let updated = socket.session().update(move |session| {
        let next = incremented(session.get(&key));
        // This closure runs again if another write came first. Its last run decides.
        found.store(next.is_some(), Ordering::Relaxed);
        if let Some(next) = next {
            session.insert(key.clone(), next.into());
        }
    });
    if !ack.is_wanted() {
        return;
    }
    match updated.await {
        Ok(()) if !is_number.load(Ordering::Relaxed) => {
            let message = "the session has something else than a number there".to_owned();
            reply(ack, &ErrorAck { error: "NotANumber", message });
        }
        done => send_session_result(done, ack),
    }
}

/// The number plus 1, or 1 if there is no value. `None` if the value is not a number.
fn incremented(value: Option<&Value>) -> Option<Number> {
    let Some(value) = value else { return Some(1.into()) };
    let whole = value.as_i64().and_then(|number| number.checked_add(1));
    whole.map(Number::from).or_else(|| Number::from_f64(value.as_f64()? + 1.0))
}

async fn answer_session(updated: SessionUpdate, ack: Ack) {
    if ack.is_wanted() {
        send_session_result(updated.await, ack);
    }
}

fn send_session_result(done: Result<(), SessionError>, ack: Ack) {
    match done {
        Ok(()) => reply(ack, &()),
        Err(error) => reply(ack, &ErrorAck { error: error.as_str(), message: error.to_string() }),
    }
}

/// Sends the ack when the change has been committed, if the client asked for an ack.
async fn answer(ack: Ack, done: Result<Agreed, ExtractError>) {
    if !ack.is_wanted() {
        return;
    }
    match done {
        Ok(agreed) if agreed.is_pending() => agreed.then(|done| send_result(ack, done)),
        // Already complete. `await` still yields from time to time (tokio's cooperative budget),
        // so that a client with many such events does not block other tasks.
        Ok(agreed) => send_result(ack, agreed.await),
        Err(error) => refuse(ack, &error),
    }
}

fn send_result(ack: Ack, done: Result<(), EmitError>) {
    match done {
        Ok(()) => reply(ack, &()),
        Err(error) => reply(ack, &ErrorAck { error: error.as_str(), message: error.to_string() }),
    }
}

/// The session of a client, in the form that the client gets.
#[derive(Serialize)]
struct SessionView<'a> {
    id: SessionId,
    token: Option<String>,
    object: &'a Map<String, Value>,
}

#[derive(Serialize)]
struct ErrorAck {
    error: &'static str,
    message: String,
}

fn refuse(ack: Ack, error: &ExtractError) {
    reply(ack, &ErrorAck { error: "BadRequest", message: error.to_string() });
}

fn reply(ack: Ack, args: &impl Serialize) {
    ack.send(args).expect("the relay's own answers are JSON");
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn increment_counts_numbers_and_nothing_else() {
        assert_eq!(incremented(None), Some(1.into()));
        assert_eq!(incremented(Some(&json!(-1))), Some(0.into()));
        assert_eq!(incremented(Some(&json!(1.5))), Number::from_f64(2.5));
        assert_eq!(incremented(Some(&json!(i64::MAX))), Number::from_f64(i64::MAX as f64 + 1.0));
        for other in [json!("7"), json!(null), json!(true), json!([1]), json!({})] {
            assert_eq!(incremented(Some(&other)), None, "{other}");
        }
    }
}
