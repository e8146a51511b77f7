//! Differences for clients of Socket.IO 2, which use version 4 of the Socket.IO protocol (over
//! Engine.IO 3): the socket ids, and the ERROR packet.

use bytestring::ByteString;
use serde_json::Value;

use super::connect_error::ConnectError;
use crate::protocol::engineio::Sid;

/// Returns the socket id as the client knows it. The protocol does not transmit it: the client and
/// the server both build it from the Engine.IO `sid`.
///
/// In `/`, this is also the id of the first socket of the connection. In another namespace, it is
/// too long for a `SocketId`. The socket then has a random id, and joins a room with the name of
/// the client's id, so that emits to either id reach it. This way, only these sockets need extra
/// state.
pub(in crate::server) fn client_id(namespace: &str, sid: &str) -> ByteString {
    match namespace {
        "/" => sid.into(),
        _ => format!("{namespace}#{sid}").into(),
    }
}

/// Finds the room that is named after the [`client_id`] among the rooms of a socket.
pub(in crate::server) fn find_client_id(
    namespace: &str,
    rooms: &[ByteString],
) -> Option<ByteString> {
    let names_a_sid = |room: &&ByteString| {
        let rest = room.strip_prefix(namespace).and_then(|rest| rest.strip_prefix('#'));
        rest.is_some_and(|sid| Sid::parse(sid).is_some())
    };
    rooms.iter().find(names_a_sid).cloned()
}

/// Returns the payload of an ERROR packet: the data of the error, or its message if the data is
/// falsy in JavaScript. The official server does the same.
pub(in crate::server) fn error_payload(error: &ConnectError) -> String {
    let is_truthy = |data: &&Value| match data {
        Value::Null => false,
        Value::Bool(bool) => *bool,
        Value::Number(number) => number.as_f64() != Some(0.0),
        Value::String(text) => !text.is_empty(),
        Value::Array(_) | Value::Object(_) => true,
    };
    match error.data.as_ref().filter(is_truthy) {
        Some(data) => data.to_string(),
        None => Value::from(error.message.as_str()).to_string(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const SID: &str = "AAAAAAAAAAAAAAAAAAAA";

    #[test]
    fn client_id_contains_the_namespace_and_the_sid() {
        assert_eq!(client_id("/", SID), SID);
        assert_eq!(client_id("/chat", SID), format!("/chat#{SID}"));
    }

    #[test]
    fn client_id_is_found_among_the_rooms() {
        let id = client_id("/chat", SID);
        let rooms = ["x".into(), "/chat#x".into(), client_id("/other", SID), id.clone()];
        assert_eq!(find_client_id("/chat", &rooms), Some(id));
        assert_eq!(find_client_id("/chat", &rooms[..3]), None);
    }

    #[test]
    fn error_payload_is_the_data_or_the_message() {
        let payload = |data: Value| error_payload(&ConnectError::with_data("not \"now\"", data));
        assert_eq!(error_payload(&ConnectError::new("not \"now\"")), r#""not \"now\"""#);
        assert_eq!(payload(json!({"code": 7})), r#"{"code":7}"#);
        assert_eq!(payload(json!("why")), r#""why""#);
        for falsy in [json!(null), json!(false), json!(0), json!("")] {
            assert_eq!(payload(falsy), r#""not \"now\"""#);
        }
    }
}
