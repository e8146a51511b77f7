//! Measures the depth of a packet with attachments, as the official parser does.

use smallvec::SmallVec;

use super::{end_of_token, is_whitespace, placeholders};

/// The state of an open array or object.
#[derive(Default)]
struct OpenContainer {
    is_placeholder: bool,
    has_deep_value: bool,
}

/// Whether a value of a checked text lies within more than `max_depth` arrays and objects.
///
/// The official parser counts while it replaces placeholders. So it skips the content of a
/// placeholder, and the values that are falsy in JavaScript.
pub(in crate::protocol::socketio) fn has_value_deeper_than(text: &str, max_depth: usize) -> bool {
    let bytes = text.as_bytes();
    if bytes.iter().filter(|byte| matches!(byte, b'[' | b'{')).count() <= max_depth {
        return false;
    }
    let placeholders = placeholders(text).unwrap_or_default();
    let mut numbers = placeholders.iter().map(|placeholder| placeholder.at.start).peekable();
    let mut open: SmallVec<OpenContainer, 8> = SmallVec::new();
    let mut at = 0;
    while let Some(&byte) = bytes.get(at) {
        let start = at;
        at = end_of_token(text, start);
        let is_deep = match byte {
            b']' | b'}' => {
                let closed = open.pop().unwrap_or_default();
                closed.has_deep_value && !closed.is_placeholder
            }
            b',' | b':' => false,
            _ if is_whitespace(byte) => false,
            _ => open.len() > max_depth && is_truthy_value(&bytes[start..at], &bytes[at..]),
        };
        if let Some(container) = open.last_mut() {
            container.has_deep_value |= is_deep;
            container.is_placeholder |= numbers.next_if_eq(&start).is_some();
        } else if is_deep {
            return true;
        }
        if matches!(byte, b'[' | b'{') {
            open.push(OpenContainer::default());
        }
    }
    false
}

/// `behind` is the text after the token. It shows whether a string is a key.
fn is_truthy_value(token: &[u8], behind: &[u8]) -> bool {
    match token {
        b"null" | b"false" | b"\"\"" => false,
        [b'"', ..] => !behind.trim_ascii_start().starts_with(b":"),
        _ => str::from_utf8(token).ok().and_then(|text| text.parse().ok()) != Some(0.0_f64),
    }
}
