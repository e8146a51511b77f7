//! The arguments of an event or ack, stored as JSON text and attachments.

use std::borrow::Cow;

use bytes::Bytes;
use bytestring::ByteString;

use super::packet::Body;
use super::{ProtocolError, json};

/// A JSON array of arguments. Its placeholders (`{"_placeholder":true,"num":N}`) stand for binary
/// attachments (Socket.IO v5, "Packet encoding").
///
/// The text is stored as it arrived. A payload that a node only forwards is not parsed, copied or
/// changed. The text of a client's event or ack is checked: it is a valid JSON array within the
/// depth limit, and its placeholders match the attachments. For other packets to clients, such as
/// CONNECT, the text is their data, or is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Payload {
    /// The complete array with its brackets: `["msg",{"a":1}]`.
    pub json: ByteString,
    /// The attachments. A placeholder's number is an index into this list.
    pub attachments: Vec<Bytes>,
}

impl Payload {
    /// Checks text from outside. It must be an array, and each placeholder must refer to an
    /// attachment. As in the official parser, several placeholders may refer to the same
    /// attachment, and an attachment may be unused. [`Body::parse`] limits the placeholders.
    pub fn parse(json: ByteString, attachments: Vec<Bytes>) -> Result<Self, ProtocolError> {
        Ok(Body::parse(ByteString::new(), None, json, attachments.len())?.into_payload(attachments))
    }

    /// Creates an event. `arguments` are JSON values, separated by commas, as [`Elements::text`]
    /// returns them. Their placeholders refer to `attachments`.
    pub fn event(name: &str, arguments: &str, attachments: Vec<Bytes>) -> Self {
        let mut text = Vec::with_capacity(name.len() + arguments.len() + 5);
        text.push(b'[');
        serde_json::to_writer(&mut text, name).expect("a string becomes JSON in memory");
        // Only the name is checked, because the check is slow for long text that is not ASCII.
        let mut text = String::from_utf8(text).expect("JSON is UTF-8");
        if !arguments.is_empty() {
            text.push(',');
            text.push_str(arguments);
        }
        text.push(']');
        Self { json: text.into(), attachments }
    }

    /// Creates an ack. The parameters are the same as for [`event`](Self::event).
    pub fn ack(arguments: &str, attachments: Vec<Bytes>) -> Self {
        Self { json: format!("[{arguments}]").into(), attachments }
    }

    /// The name of an event: the first element, if it is a string or a number. The official server
    /// accepts numbers as names.
    pub fn event_name(&self) -> Option<Cow<'_, str>> {
        event_name(&self.json)
    }

    /// The arguments of an event, without its name.
    pub fn args(&self) -> Elements<'_> {
        let mut elements = self.elements();
        elements.next();
        elements
    }

    /// All elements. For an ack these are its arguments.
    pub fn elements(&self) -> Elements<'_> {
        Elements::of(&self.json)
    }

    /// Returns `part` as a string that shares the payload's memory if possible. Copies it
    /// otherwise.
    pub(crate) fn slice(&self, part: &str) -> ByteString {
        let text = self.json.as_bytes().as_ptr_range();
        let part_range = part.as_bytes().as_ptr_range();
        if text.start <= part_range.start && part_range.end <= text.end {
            self.json.slice_ref(part)
        } else {
            part.into()
        }
    }
}

/// The event name in a checked array.
pub(super) fn event_name(array: &str) -> Option<Cow<'_, str>> {
    // The fast path for the usual form: no whitespace, and no escapes in the name. It reads the
    // name once instead of twice, and each incoming event comes here twice.
    if let Some(inner) = array.strip_prefix("[\"")
        && let Some(end) = inner.bytes().position(|byte| matches!(byte, b'"' | b'\\'))
        && inner.as_bytes()[end] == b'"'
    {
        return Some(Cow::Borrowed(&inner[..end]));
    }
    let first = Elements::of(array).next()?;
    match first.as_bytes()[0] {
        b'"' if first.contains('\\') => Some(Cow::Owned(json::unquote(first))),
        b'"' => Some(Cow::Borrowed(first.trim_matches('"'))),
        b'-' | b'0'..=b'9' => Some(Cow::Borrowed(first)),
        _ => None,
    }
}

/// Iterates over the elements of a payload's array. Each element is a slice of the text; nothing
/// is parsed or allocated.
#[derive(Clone, Debug)]
pub struct Elements<'a> {
    /// The text from the next element, or the comma before it, up to the closing bracket.
    rest: &'a str,
}

impl<'a> Elements<'a> {
    pub(crate) fn of(array: &'a str) -> Self {
        let array = array.trim_ascii();
        let inner = array.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        Self { rest: inner.unwrap_or_default() }
    }

    /// The text of the remaining elements, separated by commas.
    pub fn text(&self) -> &'a str {
        let rest = self.rest.trim_ascii_start();
        rest.strip_prefix(',').unwrap_or(rest).trim_ascii()
    }
}

impl<'a> Iterator for Elements<'a> {
    type Item = &'a str;

    fn next(&mut self) -> Option<&'a str> {
        let text = self.text();
        let (element, rest) = text.split_at(json::end_of_value(text, 0));
        self.rest = rest;
        (!element.is_empty()).then_some(element)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn payload(json: &str) -> Payload {
        Payload::parse(json.into(), Vec::new()).unwrap()
    }

    fn with_attachments(json: &str, count: usize) -> Result<Payload, ProtocolError> {
        Payload::parse(json.into(), vec![Bytes::from_static(b"x"); count])
    }

    #[test]
    fn only_arrays_are_payloads() {
        for text in ["{}", "\"a\"", "1", "", "[1", "[1]]"] {
            let parsed = Payload::parse(text.into(), Vec::new());
            assert_eq!(parsed, Err(ProtocolError::InvalidPayload), "{text}");
        }
    }

    #[test]
    fn elements_are_slices_of_the_text() {
        let payload = payload(r#" [ "a,]\"" , {"b":[1,"]"]} ,[ ], -1.5e3 ,null ] "#);
        let elements: Vec<_> = payload.elements().collect();
        assert_eq!(elements, [r#""a,]\"""#, r#"{"b":[1,"]"]}"#, "[ ]", "-1.5e3", "null"]);
        assert_eq!(payload.args().count(), 4);
        assert_eq!(payload.args().text(), r#"{"b":[1,"]"]} ,[ ], -1.5e3 ,null"#);
    }

    #[test]
    fn event_without_arguments_has_none() {
        assert_eq!(payload(r#"["a"]"#).args().text(), "");
        assert_eq!(payload(r#"["a"]"#).args().next(), None);
        assert_eq!(payload("[]").args().next(), None);
    }

    #[test]
    fn event_name_is_the_first_string_or_number() {
        assert_eq!(payload(r#"["msg",1]"#).event_name().as_deref(), Some("msg"));
        assert_eq!(payload(r#"["\u00e9\n\ud83d\ude00"]"#).event_name().as_deref(), Some("é\n😀"));
        assert_eq!(payload(r#"["\ud83d"]"#).event_name().as_deref(), Some("\u{fffd}"));
        assert_eq!(payload(r#"[12]"#).event_name().as_deref(), Some("12"));
        assert_eq!(payload(r#"[""]"#).event_name().as_deref(), Some(""));
        assert_eq!(payload(r#"[null]"#).event_name(), None);
        assert_eq!(payload(r#"[]"#).event_name(), None);
    }

    #[test]
    fn arguments_pass_from_one_packet_to_another_unchanged() {
        let echo = payload(r#"["echo",1.50, {"a" : "\u00e9"}]"#);
        assert_eq!(
            Payload::ack(echo.args().text(), Vec::new()).json,
            r#"[1.50, {"a" : "\u00e9"}]"#
        );
        let event = Payload::event("m\"sg", echo.args().text(), Vec::new());
        assert_eq!(event.json, r#"["m\"sg",1.50, {"a" : "\u00e9"}]"#);
        assert_eq!(Payload::event("msg", "", Vec::new()).json, r#"["msg"]"#);
    }

    #[test]
    fn placeholders_must_name_an_attachment() {
        assert!(with_attachments(r#"["a",{"_placeholder":true,"num":0}]"#, 1).is_ok());
        assert!(with_attachments(r#"["a",[{"b":{"num":1,"_placeholder":true}}]]"#, 2).is_ok());
        for number in ["1", "-1", "0.5", "\"0\"", "null", "1e99"] {
            let text = format!(r#"["a",{{"_placeholder":true,"num":{number}}}]"#);
            assert_eq!(
                with_attachments(&text, 1),
                Err(ProtocolError::IllegalPlaceholder),
                "{text}"
            );
        }
        let unnumbered = with_attachments(r#"["a",{"_placeholder":true}]"#, 1);
        assert_eq!(unnumbered, Err(ProtocolError::IllegalPlaceholder));
    }

    #[test]
    fn without_attachments_a_placeholder_is_an_object() {
        assert!(with_attachments(r#"["a",{"_placeholder":true,"num":7}]"#, 0).is_ok());
    }

    #[test]
    fn attachments_may_be_named_twice_or_not_at_all() {
        let twice = r#"[{"_placeholder":true,"num":0},{"_placeholder":true,"num":0}]"#;
        assert!(with_attachments(twice, 1).is_ok());
        assert!(with_attachments("[1]", 1).is_ok());
    }

    #[test]
    fn unchecked_text_is_walked_without_panic() {
        for text in ["[", "[}", "[,]", "[\"\\é", "é[\"a", "[\"a]", "[]]", "[a é b]", "[[[,"] {
            let payload = Payload { json: text.into(), attachments: Vec::new() };
            assert!(payload.elements().count() <= text.len());
            let _ = payload.event_name();
        }
    }
}
