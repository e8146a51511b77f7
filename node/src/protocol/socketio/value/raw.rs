//! [`Raw`]: one argument as text and attachments.

use bytes::Bytes;
use bytestring::ByteString;
use serde::de::Deserializer;
use serde::ser::Serializer;
use serde::{Deserialize, Serialize, de, ser};
use serde_json::Value;
use serde_json::value::RawValue;

use super::binary;
use super::binary::{take_objects, to_value};
use super::value_context::{attach, is_decoding, take_raw};
use crate::protocol::socketio::packet::check_placeholders;
use crate::protocol::socketio::{Payload, ProtocolError, json};

/// One argument in its original form, as text and attachments, to send it unchanged.
///
/// In JSON outside of a payload, its attachments have the same form as
/// [`Binary`](crate::protocol::socketio::Binary).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Raw {
    json: ByteString,
    /// The attachments for the placeholders in `json`, by number.
    attachments: Vec<Bytes>,
}

impl Raw {
    /// Checks one JSON value from outside. The rules for placeholders are those of
    /// [`Body::parse`](crate::protocol::socketio::Body::parse).
    pub fn parse(json: ByteString, attachments: Vec<Bytes>) -> Result<Self, ProtocolError> {
        json::check(&json)?;
        check_placeholders(&json, attachments.len())?;
        Ok(Self { json, attachments })
    }

    /// Takes one element of a payload. Keeps only the attachments that the element refers to, and
    /// renumbers them.
    fn extract(json: ByteString, attachments: &[Bytes]) -> Self {
        if attachments.is_empty() {
            return Self { json, attachments: Vec::new() };
        }
        let found = json::placeholders(&json).unwrap_or_default();
        let mut used: Vec<usize> = Vec::new();
        for placeholder in &found {
            if !used.contains(&placeholder.number) {
                used.push(placeholder.number);
            }
        }
        let new_number = |old| used.iter().position(|number| *number == old).unwrap_or(old);
        let json = if used.iter().copied().eq(0..used.len()) {
            json
        } else {
            json::renumber(&json, &found, new_number).into()
        };
        let attachments = used.iter().filter_map(|number| attachments.get(*number)).cloned();
        Self { json, attachments: attachments.collect() }
    }

    /// Takes a value from JSON outside of a payload.
    fn from_outside(text: &str) -> Self {
        let mut attachments = Vec::new();
        if text.contains(binary::KEY)
            && let Ok(value) = serde_json::from_str::<Value>(text)
        {
            // The value is written anew, because `take_objects` does not expect whitespace.
            let json = take_objects(&value.to_string(), &mut attachments).into();
            return Self { json, attachments };
        }
        Self { json: text.into(), attachments }
    }

    /// The JSON value.
    pub fn json(&self) -> &str {
        &self.json
    }

    pub fn attachments(&self) -> &[Bytes] {
        &self.attachments
    }

    /// Creates an event with this value as its only argument.
    pub fn into_event(self, name: &str) -> Payload {
        Payload::event(name, &self.json, self.attachments)
    }

    /// Creates an ack with this value as its only argument.
    pub fn into_ack(self) -> Payload {
        Payload::ack(&self.json, self.attachments)
    }
}

impl Payload {
    /// Returns one element of this payload, with the attachments that it refers to, to send it
    /// unchanged.
    pub fn raw(&self, element: &str) -> Raw {
        Raw::extract(self.slice(element), &self.attachments)
    }
}

impl Serialize for Raw {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // A newtype is one argument. So `Shape::of` need not read the text.
        serializer.serialize_newtype_struct("Raw", &RawContent(self))
    }
}

struct RawContent<'a>(&'a Raw);

impl Serialize for RawContent<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Raw { json, attachments } = self.0;
        let Some(first) = attach(attachments) else {
            // `to_value` fails only if the text contains a number that is too large (`1e999`). The
            // whole value then becomes `null`. `JSON.stringify` writes `null` for such a number.
            return to_value(json, attachments).unwrap_or_default().serialize(serializer);
        };
        let renumbered;
        let mut text = &**json;
        if first > 0 && !attachments.is_empty() {
            let found = json::placeholders(text).map_err(ser::Error::custom)?;
            renumbered = json::renumber(text, &found, |number| first + number);
            text = &renumbered;
        }
        let raw: &RawValue = serde_json::from_str(text).map_err(ser::Error::custom)?;
        raw.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Raw {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if !is_decoding() {
            let raw = Box::<RawValue>::deserialize(deserializer)?;
            return Ok(Self::from_outside(raw.get()));
        }
        // Borrows the text, so that the result can share the payload's memory.
        let raw = <&RawValue>::deserialize(deserializer)?;
        take_raw(raw.get()).ok_or_else(|| de::Error::custom("no payload is being decoded"))
    }
}
