//! Reads the backend's response to an event of a client. No I/O.

use std::collections::BTreeMap;

use http::response::Parts;
use http::{HeaderValue, StatusCode};
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tracing::warn;

use crate::protocol::socketio::Payload;
use crate::push::WARNINGS;
use crate::push::call_error::CallError;
use crate::push::calls::{
    Recipients, Write, ack_payload, check_limits, check_writes, idempotency_key, writes,
};
use crate::push::fields::Field;
use crate::server::{EventFailure, Io};
use crate::state::Namespace;
use crate::util::limits::shorten;

const MAX_WORD_BYTES: usize = 64;

#[derive(Debug)]
pub(super) struct BackendAnswer {
    pub(super) ack: Payload,
    pub(super) calls: Vec<(Recipients, Write)>,
    pub(super) idempotency_key: Option<HeaderValue>,
    pub(super) is_refusal: bool,
}

impl BackendAnswer {
    pub(super) fn read(head: &Parts, body: &[u8], namespace: &str) -> Result<Self, CallError> {
        let idempotency_key = idempotency_key(&head.headers)?.cloned();
        let content = content(body, head.status);
        Ok(Self { idempotency_key, ..read_answer(content, namespace)? })
    }

    /// Checks the ack and the events against the limits of a packet.
    pub(super) fn check_packets(&self, io: &Io) -> Result<(), CallError> {
        check_limits(io.cluster().packet_limits(), &self.ack, "ack")?;
        check_writes(io, &self.calls)
    }

    pub(super) fn refusal(status: StatusCode, wants_error_acks: bool) -> Self {
        let mut error = if wants_error_acks {
            EventFailure::permanent("Refused", "the backend has refused the event").to_json()
        } else {
            json!({"error": {"code": "Refused"}})
        };
        error["error"]["status"] = status.as_u16().into();
        let ack = Payload::ack(&error.to_string(), Vec::new());
        Self { ack, calls: Vec::new(), idempotency_key: None, is_refusal: true }
    }
}

/// Replaces a body that only confirms the status, as `Created` of Express and `[]` of PHP do.
fn content(body: &[u8], status: StatusCode) -> &[u8] {
    let body = body.strip_prefix(b"\xEF\xBB\xBF").unwrap_or(body).trim_ascii();
    let confirmations = ["", "OK", "null", "[]", status.canonical_reason().unwrap_or_default()];
    if confirmations.iter().any(|it| body.eq_ignore_ascii_case(it.as_bytes())) {
        return b"{}";
    }
    if !is_single_value(body) {
        return body;
    }
    if WARNINGS.admit("body") {
        let text = String::from_utf8_lossy(body);
        warn!(
            body = ?shorten(&text),
            "the body of the webhook's response is ignored, and the client gets a success ack; \
             report a failure with the HTTP status"
        );
    }
    b"{}"
}

/// A sentence or HTML may be an error message with the status 200.
fn is_single_value(body: &[u8]) -> bool {
    let start = body.strip_prefix(b"\"").unwrap_or(body);
    let begins_with = |word: &&str| {
        start.get(..word.len()).is_some_and(|it| it.eq_ignore_ascii_case(word.as_bytes()))
    };
    // A string that begins with a brace is an object that was encoded twice, and may have calls.
    if ["{", "false", "err", "fail"].iter().any(begins_with) {
        return false;
    }
    let is_of_word = |byte: &u8| byte.is_ascii_alphanumeric() || b"_-.!".contains(byte);
    match serde_json::from_slice(body) {
        Ok(Value::Array(items)) => items.is_empty(),
        Ok(_) => true,
        Err(_) => body.len() <= MAX_WORD_BYTES && body.iter().all(is_of_word),
    }
}

fn read_answer(body: &[u8], namespace: &str) -> Result<BackendAnswer, CallError> {
    let mut fields: BTreeMap<String, &RawValue> =
        serde_json::from_slice(body).map_err(|error| {
            let (text, error) = (String::from_utf8_lossy(body), error.to_string());
            let (start, error) = (shorten(&text), shorten(&error));
            CallError::bad(format!(
                "must be empty or a JSON object ({error}), but begins with {start:?}"
            ))
        })?;
    let [ack, attachments, calls] = ["ack", "attachments", "calls"]
        .map(|name| Field::new(name, fields.remove(name).map(RawValue::get)));
    if let Some(field) = fields.keys().next()
        && WARNINGS.admit("field")
    {
        warn!(
            field = shorten(field),
            "a field in the webhook's response is ignored; use ack or calls"
        );
    }
    let mut calls = calls.optional(writes)?.unwrap_or_default();
    for (number, (to, _)) in calls.iter_mut().enumerate() {
        if to.names_namespace && to.namespace != namespace {
            let problem = format!("must be in the namespace of the event, {namespace:?}");
            return Err(CallError::bad(problem).within(format_args!("calls[{number}]")));
        }
        to.namespace = Namespace::from(namespace);
    }
    let ack = ack_payload(ack, attachments)?;
    Ok(BackendAnswer { ack, calls, idempotency_key: None, is_refusal: false })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_answer(body: &[u8], namespace: &str) -> Result<BackendAnswer, CallError> {
        super::read_answer(content(body, StatusCode::OK), namespace)
    }

    #[test]
    fn answers_without_content_are_an_empty_ack() {
        let words = ["", " \n", "OK", "Created", "Accepted", "success"];
        let values = ["null", "true", "7", r#""it is stored""#, "[]", "{}"];
        for body in [&words[..], &values, &[r#"{"ack":null}"#, r#"{"ok":true}"#]].concat() {
            let answer = read_answer(body.as_bytes(), "/").unwrap();
            assert!(answer.ack.json == "[]" && answer.calls.is_empty(), "{body}");
        }
    }

    #[test]
    fn calls_stay_in_the_namespace_of_the_event() {
        let read = |to: Value| {
            let body = json!({"ack": [1], "calls": [{"emit": {"to": to, "event": "e"}}]});
            read_answer(body.to_string().as_bytes(), "/chat")
        };
        let answer = read(json!({"everyone": true})).unwrap();
        assert_eq!((&*answer.ack.json, &*answer.calls[0].0.namespace), ("[1]", "/chat"));
        assert!(read(json!({"everyone": true, "namespace": "/chat"})).is_ok());
        let error = read(json!({"everyone": true, "namespace": "/"})).unwrap_err().to_string();
        assert_eq!(error, r#"calls[0]: must be in the namespace of the event, "/chat""#);
    }

    #[test]
    fn invalid_answers_name_their_cause() {
        for (body, cause) in [
            ("<b>Warning</b>", r#"begins with "<b>Warning</b>""#),
            ("false", "must be empty"),
            ("ERROR", "must be empty"),
            (r#""failed to store it""#, "must be empty"),
            ("Connection failed", "must be empty"),
            (r#"{"ack":[1],}"#, "trailing comma at line 1 column 12"),
            (r#""{\"ack\":[1]}""#, "invalid type: string"),
            (r#"{"ack":"ok"}"#, "ack: must be the list of arguments"),
            (r#"{"calls":[{"token":{}}]}"#, "calls[0].token: unknown field"),
            (
                r#"{"calls":[{"disconnect":{"to":{"rooms":null,"everyone":true}}}]}"#,
                "calls[0].disconnect.to.rooms: must not be null",
            ),
        ] {
            let error = read_answer(body.as_bytes(), "/").unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}
