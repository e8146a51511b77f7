//! Converts payloads from and to Rust types. Binary data can be at any place in a value.

pub(super) mod argument_errors;
mod arguments;
pub(super) mod binary;
pub(super) mod javascript;
pub(super) mod raw;
mod shape;
mod value_context;
mod with_bytes;

use bytestring::ByteString;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize, ser};

use super::json::surrogates::has_unpaired_surrogate;
use super::{Elements, Payload};
use arguments::{ArgumentDeserializer, ArgumentListDeserializer, Reading};
use binary::{has_valid_placeholders, take_objects};
use javascript::write_json;
use shape::Shape;
use value_context::{EncodedBinaries, decoding, encoding, without_context};
use with_bytes::BytesFor;

/// Encodes an event, or an ack if there is no name. A tuple or an array of fixed size stands for
/// several arguments, and `()` for none. Any other value, also a `Vec` or a slice, stands for one.
pub fn to_payload(
    event: Option<&str>,
    args: &(impl Serialize + ?Sized),
) -> Result<Payload, serde_json::Error> {
    // This pass only finds out the type of the value. It must not add attachments.
    let shape = without_context(|| Shape::of(args));
    let mut text = Vec::with_capacity(64);
    if let Some(name) = event {
        text.push(b'[');
        serde_json::to_writer(&mut text, name)?;
    }
    let start = text.len();
    let encode = |text: &mut Vec<u8>| write_json(text, args);
    let encoded = match shape {
        Shape::Nothing => {
            text.extend_from_slice(if event.is_some() { b"]" } else { b"[]" });
            EncodedBinaries::default()
        }
        Shape::One => {
            text.push(if event.is_some() { b',' } else { b'[' });
            let encoded = encoding(|| encode(&mut text))?;
            text.push(b']');
            encoded
        }
        Shape::Several => {
            let encoded = encoding(|| encode(&mut text))?;
            join_arrays(&mut text, start);
            encoded
        }
    };
    let mut json = ByteString::try_from(text).map_err(ser::Error::custom)?;
    let EncodedBinaries { mut attachments, has_binary_object } = encoded;
    // A client may have sent an object that looks like a placeholder. Without attachments it is an
    // object. Beside attachments, official clients would close their connection for it.
    if !attachments.is_empty() && !has_valid_placeholders(&json, attachments.len()) {
        return Err(ser::Error::custom("an object looks like a placeholder for binary data"));
    }
    if has_binary_object {
        json = take_objects(&json, &mut attachments).into();
    }
    Ok(Payload { json, attachments })
}

/// Joins `["msg"` and the array that begins at `start`, such as `[1,2]`, to one array.
fn join_arrays(text: &mut Vec<u8>, start: usize) {
    let nothing_before = start == 0;
    let nothing_behind = text.len() == start + b"[]".len();
    if nothing_before {
        return;
    }
    if nothing_behind {
        text.truncate(start);
        text.push(b']');
    } else {
        text[start] = b',';
    }
}

/// Reads the arguments of an event, without its name. A tuple takes one argument for each field,
/// `()` takes none, and any other type takes the first one. Missing arguments are read as `null`,
/// and additional ones are ignored. A tuple or an array of fixed length that does not fit the
/// arguments can also be read from an array in the first one.
pub fn from_event<'a, T: Deserialize<'a>>(payload: &'a Payload) -> Result<T, serde_json::Error> {
    from_elements(payload, payload.args())
}

/// Reads the arguments of an ack by the same rules as [`from_event`].
pub fn from_ack<'a, T: Deserialize<'a>>(payload: &'a Payload) -> Result<T, serde_json::Error> {
    from_elements(payload, payload.elements())
}

/// Reads one element of a payload.
pub fn from_element<T: DeserializeOwned>(
    payload: &Payload,
    element: &str,
) -> Result<T, serde_json::Error> {
    decode(payload, element, |reading| T::deserialize(ArgumentDeserializer::new(element, reading)))
}

fn from_elements<'a, T: Deserialize<'a>>(
    payload: &'a Payload,
    elements: Elements<'a>,
) -> Result<T, serde_json::Error> {
    let read = |reading| T::deserialize(ArgumentListDeserializer::new(elements.clone(), reading));
    decode(payload, &payload.json, read).or_else(|error| {
        // Serde reads `[f64; 2]` like a tuple, but clients send such a value as one array.
        let Some(array) = elements.clone().next().filter(|first| first.starts_with('[')) else {
            return Err(error);
        };
        let read = |reading| T::deserialize(ArgumentDeserializer::new(array, reading));
        decode(payload, array, read).or(Err(error))
    })
}

/// Calls `read`, and once more if the first reading is incomplete.
///
/// The first reading takes the values directly from `text`. It has two faults: it fails if a
/// string contains an unpaired surrogate, and it leaves placeholders instead of binary data in a
/// [`Value`](serde_json::Value). The second reading gets the attachments. It has neither fault,
/// but it costs more. A type such as `bytes::Bytes` fails in both, and needs [`decode_bytes`].
fn decode<'a, T>(
    payload: &'a Payload,
    text: &str,
    read: impl Fn(Reading<'a>) -> Result<T, serde_json::Error>,
) -> Result<T, serde_json::Error> {
    let (first, has_unread_attachments) = decoding(payload, || read(Reading::Text));
    let second = || decoding(payload, || read(Reading::Value(&payload.attachments))).0;
    let failure = match first {
        Ok(value) if !has_unread_attachments => return Ok(value),
        // The second reading may fail for a type that borrows strings from the payload.
        Ok(value) => return second().or(Ok(value)),
        Err(_) if has_unpaired_surrogate(text) => second(),
        failure => failure,
    };
    failure.or_else(|error| decode_bytes(payload, &read, error))
}

/// Calls `read` with attachments as serde's bytes, after the other readings have failed with
/// `error`.
#[cold]
fn decode_bytes<'a, T>(
    payload: &'a Payload,
    read: &impl Fn(Reading<'a>) -> Result<T, serde_json::Error>,
    error: serde_json::Error,
) -> Result<T, serde_json::Error> {
    if payload.attachments.is_empty() {
        return Err(error);
    }
    let read =
        |bytes_for| decoding(payload, || read(Reading::Bytes(&payload.attachments, bytes_for))).0;
    let typed = read(BytesFor::ByteTypes).or_else(|typed| {
        read(BytesFor::AnyTypeButText).and_then(|_trial| read(BytesFor::AnyType)).or(Err(typed))
    });
    // Only `error` has a position in the text. But it must not blame bytes that can be read.
    typed.map_err(
        |typed| if error.to_string().contains("expected byte array") { typed } else { error },
    )
}

#[cfg(test)]
mod tests;
