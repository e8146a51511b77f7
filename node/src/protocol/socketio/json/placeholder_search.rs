//! Finds and renumbers the placeholders of attachments in JSON text.

use std::ops::Range;

use smallvec::SmallVec;

use super::{end_of_scalar, end_of_string, is_whitespace, unquote};
use crate::protocol::socketio::ProtocolError;

/// An object that stands for an attachment: `{"_placeholder":true,"num":0}`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::protocol::socketio) struct Placeholder {
    /// The number of the attachment.
    pub(in crate::protocol::socketio) number: usize,
    /// The position of this number in the text.
    pub(in crate::protocol::socketio) at: Range<usize>,
}

pub(in crate::protocol::socketio) type Placeholders = SmallVec<Placeholder, 4>;

/// Finds every object with `"_placeholder":true` in a checked text, ordered by the position of its
/// number. Fails if such an object has no number.
///
/// The official parser accepts such an object with any other keys, and with escaped keys. If a key
/// occurs twice, the last one counts.
pub(in crate::protocol::socketio) fn placeholders(
    text: &str,
) -> Result<Placeholders, ProtocolError> {
    let bytes = text.as_bytes();
    let mut found = Placeholders::new();
    let mut open: SmallVec<OpenContainer, 8> = SmallVec::new();
    let mut at = 0;
    while let Some(byte) = bytes.get(at) {
        let start = at;
        at += 1;
        match byte {
            b'{' | b'[' => {
                record(&mut open, FieldValue::Other);
                open.push(OpenContainer { expects_key: *byte == b'{', ..OpenContainer::default() });
            }
            b'}' | b']' => {
                let closed = open.pop().unwrap_or_default();
                if closed.is_placeholder {
                    found.push(closed.placeholder(text)?);
                }
            }
            b',' => {
                if let Some(level) = open.last_mut() {
                    level.expects_key = level.is_object();
                }
            }
            b'"' => {
                at = end_of_string(bytes, start);
                match open.last_mut() {
                    Some(level) if level.expects_key => level.set_key(&text[start..at]),
                    _ => record(&mut open, FieldValue::Other),
                }
            }
            b':' => {}
            byte if is_whitespace(*byte) => {}
            _ => {
                at = end_of_scalar(bytes, start);
                let value = match byte {
                    b't' => FieldValue::True,
                    b'-' | b'0'..=b'9' => FieldValue::Number(start..at),
                    _ => FieldValue::Other,
                };
                record(&mut open, value);
            }
        }
    }
    // An inner placeholder is found before the outer one, but the outer one's number may come
    // first in the text.
    found.sort_by_key(|placeholder| placeholder.at.start);
    Ok(found)
}

/// The state of an open array or object.
#[derive(Default)]
struct OpenContainer {
    expects_key: bool,
    key: Key,
    is_placeholder: bool,
    number: Option<Range<usize>>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Key {
    /// The container is an array, or an object without a key so far.
    #[default]
    None,
    Placeholder,
    Number,
    Other,
}

enum FieldValue {
    True,
    Number(Range<usize>),
    Other,
}

impl OpenContainer {
    fn is_object(&self) -> bool {
        self.key != Key::None
    }

    fn set_key(&mut self, quoted: &str) {
        self.expects_key = false;
        self.key = match quoted {
            r#""_placeholder""# => Key::Placeholder,
            r#""num""# => Key::Number,
            escaped if escaped.contains('\\') => match unquote(escaped).as_str() {
                "_placeholder" => Key::Placeholder,
                "num" => Key::Number,
                _ => Key::Other,
            },
            _ => Key::Other,
        };
    }

    fn placeholder(self, text: &str) -> Result<Placeholder, ProtocolError> {
        let at = self.number.ok_or(ProtocolError::IllegalPlaceholder)?;
        // A JavaScript number: `1`, `1.0` and `10e-1` are the same index.
        let number: f64 =
            text[at.clone()].parse().map_err(|_| ProtocolError::IllegalPlaceholder)?;
        if number.fract() != 0.0 || !(0.0..=f64::from(u32::MAX)).contains(&number) {
            return Err(ProtocolError::IllegalPlaceholder);
        }
        Ok(Placeholder { number: number as usize, at })
    }
}

/// Records a value for the current key of the innermost container.
fn record(open: &mut [OpenContainer], value: FieldValue) {
    let Some(level) = open.last_mut() else { return };
    match level.key {
        Key::Placeholder => level.is_placeholder = matches!(value, FieldValue::True),
        Key::Number => {
            level.number = if let FieldValue::Number(at) = value { Some(at) } else { None };
        }
        Key::None | Key::Other => {}
    }
}

/// Replaces the number of each placeholder, and returns the new text.
pub(in crate::protocol::socketio) fn renumber(
    text: &str,
    placeholders: &[Placeholder],
    number: impl Fn(usize) -> usize,
) -> String {
    let mut out = String::with_capacity(text.len() + placeholders.len());
    let mut copied = 0;
    for placeholder in placeholders {
        out.push_str(&text[copied..placeholder.at.start]);
        out.push_str(&number(placeholder.number).to_string());
        copied = placeholder.at.end;
    }
    out.push_str(&text[copied..]);
    out
}
