//! [`Binary`]: bytes at any place in a value, and the *binary objects* that stand for bytes where
//! there are no attachments.
//!
//! In a payload, bytes are attachments, and the JSON text has placeholders for them. Other JSON
//! has no attachments. There, `Binary` is an object with one reserved key and the bytes as base64:
//! `{"_flotilla_binary":"aGk="}`. If a payload with attachments is decoded to a [`Value`], the
//! value contains such objects. When the value is sent, they become attachments again.
//!
//! A client can send such an object as text. It is then treated like an attachment of this client.
//! This does not let the client harm others:
//!
//! - Official clients close their connection if a packet has more than ten attachments. So further
//!   objects stay objects.
//! - Official clients also close their connection if a packet with attachments contains a
//!   placeholder that refers to no attachment. So all objects stay objects if the text contains
//!   something that looks like such a placeholder.

use std::slice;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::de::Deserializer;
use serde::ser::{SerializeStruct as _, Serializer};
use serde::{Deserialize, Serialize, de};
use serde_json::Value;

use super::value_context::{attach, take_attachment};
use crate::protocol::socketio::json::surrogates::{has_unpaired_surrogate, to_well_formed};
use crate::protocol::socketio::{PacketLimits, json};

/// The key of a binary object.
pub(super) const KEY: &str = "_flotilla_binary";

/// The start of a binary object, as `serde_json` writes it. A string cannot contain this text,
/// because its quotes would be escaped.
pub(super) const OBJECT_START: &str = r#"{"_flotilla_binary":""#;

/// Bytes that are sent as an attachment, at any place in a value.
///
/// In JSON outside of a payload, such as a [`Value`], it is the object
/// `{"_flotilla_binary":"<base64>"}`. When the value is sent, the object becomes an attachment.
///
/// ```
/// # use flotilla::prelude::*;
/// # async fn example(socket: Socket) -> anyhow::Result<()> {
/// socket.emit("file", ("logo.png", Binary(vec![137, 80, 78, 71].into())));
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Binary(pub Bytes);

/// The two forms of bytes in JSON: a placeholder, or a binary object.
#[derive(Deserialize)]
#[serde(expecting = "binary data")]
struct JsonForm {
    #[serde(default)]
    _placeholder: bool,
    /// JavaScript has one type of numbers: `1` and `1.0` are the same.
    num: Option<f64>,
    _flotilla_binary: Option<String>,
}

impl Serialize for Binary {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if let Some(number) = attach(slice::from_ref(&self.0)) {
            let mut placeholder = serializer.serialize_struct("Binary", 2)?;
            placeholder.serialize_field("_placeholder", &true)?;
            placeholder.serialize_field("num", &number)?;
            return placeholder.end();
        }
        let mut object = serializer.serialize_struct("Binary", 1)?;
        object.serialize_field(KEY, &STANDARD.encode(&self.0))?;
        object.end()
    }
}

impl<'de> Deserialize<'de> for Binary {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = match JsonForm::deserialize(deserializer)? {
            JsonForm { _flotilla_binary: Some(base64), .. } => {
                STANDARD.decode(base64).ok().map(Bytes::from)
            }
            JsonForm { _placeholder: true, num: Some(number), .. } => {
                take_attachment(number as usize)
            }
            _ => None,
        };
        bytes.map(Self).ok_or_else(|| de::Error::custom("expected binary data"))
    }
}

impl From<Bytes> for Binary {
    fn from(bytes: Bytes) -> Self {
        Self(bytes)
    }
}

/// Whether [`to_value`] gives more than `serde_json` does: the text has placeholders, or unpaired
/// surrogates.
pub(super) fn needs_to_value(text: &str, attachments: &[Bytes]) -> bool {
    let has_placeholders = !attachments.is_empty()
        && json::placeholders(text).is_ok_and(|placeholders| !placeholders.is_empty());
    has_placeholders || has_unpaired_surrogate(text)
}

/// Parses a part of a payload. Puts binary objects in the place of the placeholders.
pub(super) fn to_value(text: &str, attachments: &[Bytes]) -> Result<Value, serde_json::Error> {
    let mut value: Value = serde_json::from_str(&to_well_formed(text))?;
    if !attachments.is_empty() {
        insert_objects(&mut value, attachments);
    }
    Ok(value)
}

fn insert_objects(value: &mut Value, attachments: &[Bytes]) {
    if let Some(bytes) = attachment_of(value, attachments) {
        *value = Value::from_iter([(KEY, STANDARD.encode(bytes))]);
        return;
    }
    match value {
        Value::Array(elements) => {
            elements.iter_mut().for_each(|element| insert_objects(element, attachments));
        }
        Value::Object(fields) => {
            fields.values_mut().for_each(|field| insert_objects(field, attachments));
        }
        _ => {}
    }
}

/// Returns the bytes for which `value` is a binary object.
pub(super) fn bytes_of(value: &Value) -> Option<Vec<u8>> {
    let object = value.as_object().filter(|object| object.len() == 1)?;
    STANDARD.decode(object.get(KEY)?.as_str()?).ok()
}

/// Returns the attachment for which `value` is a placeholder.
fn attachment_of<'a>(value: &Value, attachments: &'a [Bytes]) -> Option<&'a Bytes> {
    let object = value.as_object()?;
    if object.get("_placeholder") != Some(&Value::Bool(true)) {
        return None;
    }
    attachments.get(object.get("num")?.as_f64()? as usize)
}

/// Replaces the binary objects in a text of `serde_json` by placeholders, and appends their bytes
/// to `attachments`. The comment of this module lists the objects that are not replaced.
pub(super) fn take_objects(text: &str, attachments: &mut Vec<Bytes>) -> String {
    if !has_valid_placeholders(text, attachments.len()) {
        return text.to_owned();
    }
    let max_attachments = usize::from(PacketLimits::OFFICIAL.max_attachments);
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while attachments.len() < max_attachments
        && let Some(at) = rest.find(OBJECT_START)
    {
        let (before, object) = rest.split_at(at);
        out.push_str(before);
        match parse_object(object) {
            Some((bytes, behind)) => {
                let number = attachments.len();
                out.push_str(&format!(r#"{{"_placeholder":true,"num":{number}}}"#));
                attachments.push(bytes);
                rest = behind;
            }
            None => {
                out.push_str(OBJECT_START);
                rest = &object[OBJECT_START.len()..];
            }
        }
    }
    out.push_str(rest);
    out
}

/// Whether each object that looks like a placeholder has the number of an attachment.
pub(super) fn has_valid_placeholders(text: &str, attachments: usize) -> bool {
    json::placeholders(text).is_ok_and(|placeholders| {
        placeholders.iter().all(|placeholder| placeholder.number < attachments)
    })
}

/// Reads the binary object at the start of `text`. Returns its bytes and the text behind it.
fn parse_object(text: &str) -> Option<(Bytes, &str)> {
    let (base64, behind) = text.strip_prefix(OBJECT_START)?.split_once('"')?;
    // An object with more fields is the application's own.
    let behind = behind.strip_prefix('}')?;
    Some((STANDARD.decode(base64).ok()?.into(), behind))
}
