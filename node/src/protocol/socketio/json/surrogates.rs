//! Replaces unpaired surrogates in JSON text, because Rust strings cannot contain them.

use std::borrow::Cow;

use bytestring::ByteString;

/// The length of an escape such as `\ud83c`.
const ESCAPE_LEN: usize = 6;

/// Replaces each unpaired surrogate by U+FFFD, like `toWellFormed` of JavaScript's strings.
///
/// A client sends one (`"\ud83c"`) if it has cut a string in the middle of a character. This is
/// valid JSON, but `serde_json` refuses to read it into a string.
/// [`from_event`](crate::protocol::socketio::from_event) and the other `from_*` functions handle such text.
/// Call this function before you parse JSON of a client by other means.
///
/// Returns the same text if there is nothing to replace. Text without `\u` is only searched.
pub fn to_well_formed(json: &str) -> Cow<'_, str> {
    if !json.contains("\\u") {
        return Cow::Borrowed(json);
    }
    let mut replaced = String::new();
    let mut rest = json;
    while let Some(at) = find_unpaired(rest) {
        replaced.push_str(&rest[..at]);
        replaced.push_str("\\ufffd");
        rest = &rest[at + ESCAPE_LEN..];
    }
    if replaced.is_empty() {
        return Cow::Borrowed(json);
    }
    replaced.push_str(rest);
    Cow::Owned(replaced)
}

/// Like [`to_well_formed`], for a `ByteString`.
pub(in crate::protocol::socketio) fn into_well_formed(json: ByteString) -> ByteString {
    let replaced = match to_well_formed(&json) {
        Cow::Owned(text) => Some(text),
        Cow::Borrowed(_) => None,
    };
    replaced.map_or(json, ByteString::from)
}

pub(in crate::protocol::socketio) fn has_unpaired_surrogate(json: &str) -> bool {
    json.contains("\\u") && find_unpaired(json).is_some()
}

/// Returns the position of the first escape that is an unpaired surrogate.
fn find_unpaired(json: &str) -> Option<usize> {
    let mut at = 0;
    loop {
        at += json.get(at..)?.find('\\')?;
        at += match (code_unit(json, at), code_unit(json, at + ESCAPE_LEN)) {
            (Some(0xd800..=0xdbff), Some(0xdc00..=0xdfff)) => 2 * ESCAPE_LEN,
            (Some(0xd800..=0xdfff), _) => return Some(at),
            // Another escape: skips the backslash and the next character, which may be a
            // backslash.
            _ => 2,
        };
    }
}

/// Returns the UTF-16 code unit of the escape `\uXXXX` at this position, if there is one.
fn code_unit(json: &str, at: usize) -> Option<u16> {
    let digits = json.get(at..at + ESCAPE_LEN)?.strip_prefix("\\u")?;
    u16::from_str_radix(digits, 16).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn unpaired_surrogates_become_replacement_characters() {
        for (json, well_formed) in [
            (r#""\ud83c""#, r#""\ufffd""#),
            (r#""a\uD83Cb""#, r#""a\ufffdb""#),
            (r#""\udf89\ud83c""#, r#""\ufffd\ufffd""#),
            (r#""\ud83c\ud83c\udf89""#, r#""\ufffd\ud83c\udf89""#),
            (r#""\ud83c\n""#, r#""\ufffd\n""#),
            (r#""\\\ud83c""#, r#""\\\ufffd""#),
            (r#"{"é\ud83c":["\udf89"]}"#, r#"{"é\ufffd":["\ufffd"]}"#),
        ] {
            assert_eq!(to_well_formed(json), well_formed);
            assert!(has_unpaired_surrogate(json));
            assert_eq!(into_well_formed(json.into()), well_formed);
        }
    }

    #[test]
    fn other_text_is_not_copied() {
        for json in [r#""\ud83c\udf89""#, r#""\\ud83c""#, r#""\u00e9\n""#, r#""🎉""#, "", "7"] {
            assert!(matches!(to_well_formed(json), Cow::Borrowed(_)), "{json}");
            assert!(!has_unpaired_surrogate(json));
            let shared = ByteString::from(json);
            let start = shared.as_ptr();
            assert_eq!(into_well_formed(shared).as_ptr(), start);
        }
    }

    proptest! {
        #[test]
        fn any_utf16_can_be_read_afterwards(units in prop::collection::vec(any::<u16>(), 0..8)) {
            let escapes: String = units.iter().map(|unit| format!("\\u{unit:04x}")).collect();
            let json = format!("\"{escapes}\"");
            let read: String = serde_json::from_str(&to_well_formed(&json)).unwrap();
            prop_assert_eq!(read, String::from_utf16_lossy(&units));
        }

        #[test]
        fn no_text_panics(text in r#"[\\ud8c9f"é]{0,40}"#) {
            to_well_formed(&text);
        }
    }
}
