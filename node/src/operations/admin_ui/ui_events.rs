//! Writes what happens to sockets as events of the protocol of `@socket.io/admin-ui`.
//!
//! Events are texts here: JSON arrays with the name and the arguments. Nodes pass them on to their
//! admins without reading them.

use std::sync::Arc;
use std::time::SystemTime;

use bytestring::ByteString;
use humantime_serde::re::humantime::format_rfc3339_millis;
use serde::Serialize;
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};

use super::hidden_values::hide_credentials;
use crate::protocol::engineio::TransportKind;
use crate::protocol::socketio::{Payload, to_json};
use crate::server::{Args, HandshakeDetails, Socket};

/// What can change while a socket is connected.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct SocketState {
    pub(super) rooms: Vec<ByteString>,
    transport: TransportKind,
    data: Arc<Map<String, Value>>,
}

impl SocketState {
    pub(super) fn of(socket: &Socket) -> Self {
        let transport = socket.conn().transport();
        Self { rooms: socket.rooms(), transport, data: socket.data() }
    }
}

/// A socket as the page shows it.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct SocketJson<'a> {
    id: &'a str,
    client_id: String,
    transport: TransportKind,
    nsp: &'a str,
    data: &'a Map<String, Value>,
    handshake: HandshakeDetails,
    rooms: &'a [ByteString],
}

/// How long the arguments of an event may be. Longer ones are replaced by their length.
const MAX_ARGUMENT_BYTES: usize = 10 * 1024;

/// Returns the JSON object of a socket.
pub(super) fn write_socket(socket: &Socket, state: &SocketState) -> String {
    let mut handshake = socket.handshake_details();
    let io = socket.io();
    hide_credentials(&mut handshake, io.sessions().map(|sessions| sessions.query_parameter()));
    let id = socket.id();
    let row = SocketJson {
        id: id.as_str(),
        client_id: client_id(socket.conn().id()),
        transport: state.transport,
        nsp: socket.namespace_name(),
        data: &state.data,
        handshake,
        rooms: &state.rooms,
    };
    to_json(&row).expect("texts, numbers and JSON objects are JSON")
}

/// The page shows which sockets belong to the same client. The id of the connection is secret, so
/// the page gets a part of its hash.
fn client_id(sid: &str) -> String {
    let hash = Sha256::digest(sid.as_bytes());
    hash.iter().take(6).map(|byte| format!("{byte:02x}")).collect()
}

pub(super) fn socket_connected(socket: &Socket, state: &SocketState) -> String {
    write_event("socket_connected", &[write_socket(socket, state), now()])
}

pub(super) fn socket_disconnected(socket: &Socket, reason: &str) -> String {
    let (namespace, id) = (socket.namespace_name(), socket.id());
    let arguments = [quote(namespace), quote(id.as_str()), quote(reason), now()];
    write_event("socket_disconnected", &arguments)
}

pub(super) fn room_left(namespace: &str, room: &str, id: &str) -> String {
    write_event("room_left", &[quote(namespace), quote(room), quote(id), now()])
}

fn room_joined(namespace: &str, room: &str, id: &str) -> String {
    write_event("room_joined", &[quote(namespace), quote(room), quote(id), now()])
}

/// Returns the events for what has changed in a socket.
pub(super) fn socket_changes(
    namespace: &str,
    id: &str,
    before: &SocketState,
    after: &SocketState,
) -> Vec<String> {
    if before == after {
        return Vec::new();
    }
    let [old, new] = [before, after].map(|it| std::collections::BTreeSet::from_iter(&it.rooms));
    let joined = after.rooms.iter().filter(|room| !old.contains(room));
    let left = before.rooms.iter().filter(|room| !new.contains(room));
    let mut events: Vec<String> = joined.map(|room| room_joined(namespace, room, id)).collect();
    events.extend(left.map(|room| room_left(namespace, room, id)));
    if before.transport != after.transport || before.data != after.data {
        let (transport, data) = (after.transport.as_str(), &*after.data);
        let changed = json!({"id": id, "nsp": namespace, "transport": transport, "data": data});
        events.push(write_event("socket_updated", &[changed.to_string()]));
    }
    events
}

/// Returns `event_received` or `event_sent` (`direction`) for an event of a client.
pub(super) fn client_event(direction: &str, socket: &Socket, name: &str, args: &Args) -> String {
    let length = args.text().len();
    let args = match length {
        0 => String::new(),
        1..=MAX_ARGUMENT_BYTES => format!(",{}", args.text()),
        _ => format!(",\"({length} bytes)\""),
    };
    let event = format!("[{}{args}]", quote(name));
    let (namespace, id) = (socket.namespace_name(), socket.id());
    write_event(direction, &[quote(namespace), quote(id.as_str()), event, now()])
}

/// Writes an event. The arguments are JSON already.
pub(super) fn write_event(name: &str, arguments: &[String]) -> String {
    Payload::event(name, &arguments.join(","), Vec::new()).json.to_string()
}

fn quote(text: &str) -> String {
    Value::from(text).to_string()
}

/// The time as `Date` of JavaScript writes it in JSON.
fn now() -> String {
    quote(&format_rfc3339_millis(SystemTime::now()).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(rooms: &[&str], transport: TransportKind, data: Value) -> SocketState {
        let rooms = rooms.iter().map(|room| ByteString::from(*room)).collect();
        let data = data.as_object().unwrap().clone();
        SocketState { rooms, transport, data: Arc::new(data) }
    }

    /// Returns the events without the time at their end.
    fn changes(before: &SocketState, after: &SocketState) -> Vec<Value> {
        let texts = socket_changes("/chat", "id", before, after);
        let events = texts.iter().map(|text| serde_json::from_str::<Value>(text).unwrap());
        events
            .map(|mut event| {
                let event = event.as_array_mut().unwrap();
                if event[0] != "socket_updated" {
                    let time = event.pop().unwrap();
                    assert!(time.as_str().unwrap().ends_with('Z'), "{time}");
                }
                Value::from(event.clone())
            })
            .collect()
    }

    #[test]
    fn changes_of_a_socket_are_events() {
        let polling = state(&["id", "a\""], TransportKind::Polling, json!({}));
        assert_eq!(changes(&polling, &polling), Vec::<Value>::new());
        let moved = state(&["id", "b"], TransportKind::Polling, json!({}));
        let wanted = [
            json!(["room_joined", "/chat", "b", "id"]),
            json!(["room_left", "/chat", "a\"", "id"]),
        ];
        assert_eq!(changes(&polling, &moved), wanted);
        let upgraded = state(&["id", "b"], TransportKind::WebSocket, json!({"name": "Ann"}));
        let socket =
            json!({"id": "id", "nsp": "/chat", "transport": "websocket", "data": {"name": "Ann"}});
        assert_eq!(changes(&moved, &upgraded), [json!(["socket_updated", socket])]);
    }

    #[test]
    fn client_id_does_not_reveal_the_connection() {
        assert_eq!(client_id("a"), client_id("a"));
        assert_ne!(client_id("a"), client_id("b"));
        assert_eq!(client_id("a").len(), 12);
    }
}
