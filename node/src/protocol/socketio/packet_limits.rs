//! The limits on the shape of an event or ack. The defaults are those of socket.io-parser 4.2.8,
//! so official clients close their connection if they receive a packet beyond them.

use serde::Deserialize;

use super::{Elements, MAX_DEPTH, Payload, ProtocolError, json};
use crate::util::errors::ErrorKind;

/// The limits for the packets of one connection, worker or node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PacketLimits {
    /// The number of binary values. It applies only to the default parser.
    pub max_attachments: u16,
    /// The length of the payload's array, which includes the name of an event.
    pub max_elements: u16,
    /// In a packet with attachments: the number of arrays and objects around a value, including
    /// the payload's own array.
    pub max_depth: u16,
}

/// The limits of an application's own parser that differ from its library's defaults. As
/// options of a connection, they replace the node's settings for it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(crate) struct ParserLimits {
    pub(crate) max_attachments: Option<u32>,
    pub(crate) max_elements: Option<u32>,
    pub(crate) max_depth: Option<u32>,
}

/// The limit that a packet exceeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExceededLimit {
    Attachments,
    Elements,
    Depth,
}

impl Default for PacketLimits {
    fn default() -> Self {
        Self::OFFICIAL
    }
}

impl PacketLimits {
    pub(crate) const OFFICIAL: Self =
        Self { max_attachments: 10, max_elements: 100, max_depth: 100 };

    /// No setting or option raises a limit further. Node.js puts all elements on its stack for each
    /// call that passes them on, and that stack holds about 120,000 values.
    pub(crate) const HIGHEST: Self =
        Self { max_attachments: 1000, max_elements: 4096, max_depth: MAX_DEPTH as u16 };

    /// Replaces each limit that `parser` has, up to [`HIGHEST`](Self::HIGHEST).
    pub(crate) fn replaced_by(self, parser: ParserLimits) -> Self {
        let choose = |own: u16, new: Option<u32>, highest: u16| {
            new.map_or(own, |new| u16::try_from(new).map_or(highest, |new| new.min(highest)))
        };
        let highest = Self::HIGHEST;
        Self {
            max_attachments: choose(
                self.max_attachments,
                parser.max_attachments,
                highest.max_attachments,
            ),
            max_elements: choose(self.max_elements, parser.max_elements, highest.max_elements),
            max_depth: choose(self.max_depth, parser.max_depth, highest.max_depth),
        }
    }

    /// Like [`replaced_by`](Self::replaced_by), but never lowers a limit.
    pub(crate) fn raised_by(self, parser: ParserLimits) -> Self {
        let replaced = self.replaced_by(parser);
        Self {
            max_attachments: self.max_attachments.max(replaced.max_attachments),
            max_elements: self.max_elements.max(replaced.max_elements),
            max_depth: self.max_depth.max(replaced.max_depth),
        }
    }

    /// The limits for an event to which recovery appends its offset.
    pub(crate) fn before_offset(self) -> Self {
        Self { max_elements: self.max_elements.saturating_sub(1), ..self }
    }

    pub(crate) fn check(self, payload: &Payload) -> Result<(), ExceededLimit> {
        self.check_parts(&payload.json, payload.attachments.len())
    }

    /// Checks a JSON array with this number of attachments.
    pub(crate) fn check_parts(self, array: &str, attachments: usize) -> Result<(), ExceededLimit> {
        let max = usize::from(self.max_elements);
        // Counting commas is much faster than finding the end of each element.
        let at_most = array.bytes().filter(|byte| *byte == b',').count() + 1;
        let elements =
            if at_most > max { Elements::of(array).take(max + 1).count() } else { at_most };
        self.check_counted(array, elements, attachments)
    }

    /// Like [`check_parts`](Self::check_parts), for an array whose elements the parser has counted.
    pub(crate) fn check_counted(
        self,
        array: &str,
        elements: usize,
        attachments: usize,
    ) -> Result<(), ExceededLimit> {
        if attachments > usize::from(self.max_attachments) {
            return Err(ExceededLimit::Attachments);
        }
        self.check_elements(elements)?;
        self.check_depth(array, attachments)
    }

    pub(super) fn check_elements(self, elements: usize) -> Result<(), ExceededLimit> {
        if elements > usize::from(self.max_elements) {
            return Err(ExceededLimit::Elements);
        }
        Ok(())
    }

    pub(super) fn check_depth(self, array: &str, attachments: usize) -> Result<(), ExceededLimit> {
        if attachments > 0 && json::has_value_deeper_than(array, self.max_depth.into()) {
            return Err(ExceededLimit::Depth);
        }
        Ok(())
    }
}

impl From<ExceededLimit> for ProtocolError {
    fn from(limit: ExceededLimit) -> Self {
        match limit {
            ExceededLimit::Attachments => Self::TooManyAttachments,
            ExceededLimit::Elements => Self::TooManyElements,
            ExceededLimit::Depth => Self::PayloadTooDeep,
        }
    }
}

impl From<ExceededLimit> for ErrorKind {
    fn from(limit: ExceededLimit) -> Self {
        match limit {
            ExceededLimit::Attachments => Self::TooManyAttachments,
            ExceededLimit::Elements => Self::TooManyElements,
            ExceededLimit::Depth => Self::PacketTooDeep,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: PacketLimits = PacketLimits::OFFICIAL;
    const PLACEHOLDER: &str = r#"{"_placeholder":true,"num":0}"#;

    fn repeated(element: &str, count: usize) -> String {
        format!("[{}]", vec![element; count].join(","))
    }

    fn nested(depth: usize, value: &str) -> String {
        format!("{}{value}{}", "[".repeat(depth), "]".repeat(depth))
    }

    #[test]
    fn only_the_elements_of_the_outer_array_count() {
        for element in ["1", r#""a,b""#, " [1,2] ", r#"{"a":1,"b":"]"}"#] {
            assert_eq!(LIMITS.check_parts(&repeated(element, 100), 0), Ok(()), "{element}");
            let refused = LIMITS.check_parts(&repeated(element, 101), 0);
            assert_eq!(refused, Err(ExceededLimit::Elements), "{element}");
        }
        assert_eq!(LIMITS.check_parts(&nested(1, &repeated("1", 200_000)), 0), Ok(()));
    }

    #[test]
    fn parser_counts_the_elements_of_the_outer_array() {
        for element in ["1", r#""a,b""#, " [1,2] ", "[]", "{}", r#"{"a":[1],"b":"]"}"#] {
            for count in [0, 1, 2, 101] {
                assert_eq!(
                    json::check_and_count(&repeated(element, count)),
                    Ok(count),
                    "{element}"
                );
            }
        }
    }

    #[test]
    fn offset_takes_one_element() {
        let limits = LIMITS.before_offset();
        assert_eq!(limits.check_parts(&repeated("1", 99), 0), Ok(()));
        assert_eq!(limits.check_parts(&repeated("1", 100), 0), Err(ExceededLimit::Elements));
    }

    #[test]
    fn depth_counts_only_beside_attachments() {
        for value in [PLACEHOLDER, "1", "true", r#""a""#, "[]", "{}"] {
            assert_eq!(LIMITS.check_parts(&nested(100, value), 1), Ok(()), "{value}");
            let deeper = nested(101, value);
            assert_eq!(LIMITS.check_parts(&deeper, 1), Err(ExceededLimit::Depth), "{value}");
            assert_eq!(LIMITS.check_parts(&deeper, 0), Ok(()), "{value}");
        }
        let in_object = nested(100, r#"{"a":1}"#);
        assert_eq!(LIMITS.check_parts(&in_object, 1), Err(ExceededLimit::Depth));
    }

    #[test]
    fn depth_ignores_keys_falsy_values_and_the_content_of_placeholders() {
        for value in ["null", "false", "0", "-0.0e1", r#""""#] {
            assert_eq!(LIMITS.check_parts(&nested(101, value), 1), Ok(()), "{value}");
            let in_object = nested(100, &format!(r#"{{"a" : {value}, "b":{value}}}"#));
            assert_eq!(LIMITS.check_parts(&in_object, 1), Ok(()), "{value}");
        }
        let stuffed = format!(r#"[{{"more":{},"_placeholder":true,"num":0}}]"#, nested(110, "1"));
        assert_eq!(LIMITS.check_parts(&stuffed, 1), Ok(()));
    }

    #[test]
    fn parser_changes_only_its_own_limits_and_not_beyond_the_highest() {
        let parser = r#"{"max_attachments":2,"max_elements":2147483647}"#;
        let parser: ParserLimits = serde_json::from_str(parser).unwrap();
        let replaced = PacketLimits { max_attachments: 2, max_elements: 4096, max_depth: 100 };
        assert_eq!(LIMITS.replaced_by(parser), replaced);
        assert_eq!(LIMITS.raised_by(parser), PacketLimits { max_attachments: 10, ..replaced });
    }
}
