//! Reads MessagePack and writes it as JSON text in one pass.

use std::borrow::Cow;
use std::io::Write as _;

use bytes::Bytes;
use bytestring::ByteString;
use rmp::Marker;
use serde::Serialize;

use super::super::{MAX_DEPTH, ProtocolError};
use super::MAX_SAFE_INTEGER;

/// The maximum number of binary values in one packet. The official parser has no limit. Without
/// one, a message with many empty values would need thirty times its size in memory.
pub(super) const MAX_ATTACHMENTS: usize = 1000;

/// The type of a value that was read.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum ValueKind {
    /// JavaScript's `undefined`, which notepack writes as an extension. The reader writes nothing
    /// for it; the caller handles it according to the container.
    #[default]
    Undefined,
    Null,
    Object,
    Array,
    String,
    True,
    Number(f64),
    Other,
}

/// The JSON text that is being written, and the attachments for its placeholders.
#[derive(Default)]
pub(super) struct JsonText {
    json: Vec<u8>,
    attachments: Vec<Bytes>,
    /// Whether an object from the client looks like one of our placeholders.
    has_lookalike: bool,
}

impl JsonText {
    pub(super) fn into_json(self) -> Result<(ByteString, Vec<Bytes>), ProtocolError> {
        // With attachments, the object would be mistaken for a placeholder.
        if self.has_lookalike && !self.attachments.is_empty() {
            return Err(ProtocolError::IllegalPlaceholder);
        }
        let json = ByteString::try_from(self.json).expect("JSON is written as text");
        Ok((json, self.attachments))
    }

    /// The data of a CONNECT or CONNECT_ERROR. Fails if it contains binary values. The official
    /// server would pass them to the application, but our JSON has no form for them.
    pub(super) fn into_json_only(self) -> Result<ByteString, ProtocolError> {
        match self.into_json()? {
            (json, attachments) if attachments.is_empty() => Ok(json),
            _ => Err(ProtocolError::InvalidPayload),
        }
    }

    fn push(&mut self, text: &str) {
        self.json.extend_from_slice(text.as_bytes());
    }

    fn literal(&mut self, text: &str, value: ValueKind) -> ValueKind {
        self.push(text);
        value
    }

    /// Writes a number or a string. Writes `null` for a value that JSON cannot represent.
    fn scalar(&mut self, value: &(impl Serialize + ?Sized)) {
        serde_json::to_writer(&mut self.json, value).expect("a scalar becomes JSON in memory");
    }

    fn attach(&mut self, bytes: Bytes) -> Result<(), ProtocolError> {
        let number = self.attachments.len();
        if number == MAX_ATTACHMENTS {
            return Err(ProtocolError::TooManyAttachments);
        }
        write!(self.json, r#"{{"_placeholder":true,"num":{number}}}"#)
            .expect("writing to memory does not fail");
        self.attachments.push(bytes);
        Ok(())
    }
}

/// Reads one message. A client can claim any length, so the reader allocates memory only for bytes
/// that have arrived.
pub(super) struct MsgpackReader<'a> {
    message: &'a Bytes,
    at: usize,
}

impl<'a> MsgpackReader<'a> {
    pub(super) fn new(message: &'a Bytes) -> Self {
        Self { message, at: 0 }
    }

    /// Fails if the message has more bytes.
    pub(super) fn end(&self) -> Result<(), ProtocolError> {
        if self.at == self.message.len() { Ok(()) } else { Err(ProtocolError::InvalidPayload) }
    }

    /// Reads the header of a map. Returns the number of its pairs.
    pub(super) fn map(&mut self) -> Result<usize, ProtocolError> {
        match self.marker()? {
            marker @ (Marker::FixMap(_) | Marker::Map16 | Marker::Map32) => self.len(marker),
            _ => Err(ProtocolError::InvalidPayload),
        }
    }

    /// Reads the key of a map. An integer is converted to text, as in JavaScript.
    pub(super) fn key(&mut self) -> Result<Cow<'a, str>, ProtocolError> {
        let marker = self.marker()?;
        if is_string(marker) {
            return self.text(marker);
        }
        let number = self.number(marker, &mut JsonText::default())?;
        match as_integer(number) {
            Some(integer) => Ok(integer.to_string().into()),
            None => Err(ProtocolError::InvalidPayload),
        }
    }

    /// Reads the name of a namespace.
    pub(super) fn string(&mut self) -> Result<Cow<'a, str>, ProtocolError> {
        match self.marker()? {
            marker if is_string(marker) => self.text(marker),
            _ => Err(ProtocolError::IllegalNamespace),
        }
    }

    /// Reads one value and appends it to `text`. `depth` is the number of open containers.
    pub(super) fn value(
        &mut self,
        text: &mut JsonText,
        depth: u32,
    ) -> Result<ValueKind, ProtocolError> {
        let marker = self.marker()?;
        match marker {
            Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32 => {
                text.scalar(&*self.text(marker)?);
                Ok(ValueKind::String)
            }
            Marker::FixArray(_) | Marker::Array16 | Marker::Array32 => {
                let len = self.len(marker)?;
                self.array(len, text, depth)
            }
            Marker::FixMap(_) | Marker::Map16 | Marker::Map32 => {
                let len = self.len(marker)?;
                self.object(len, text, depth)
            }
            Marker::Bin8 | Marker::Bin16 | Marker::Bin32 => {
                let len = self.len(marker)?;
                self.binary(len, text, depth)
            }
            Marker::Ext8 | Marker::Ext16 | Marker::Ext32 => {
                let len = self.len(marker)?;
                self.extension(len, text, depth)
            }
            Marker::FixExt1 => self.fixed_extension(1, text, depth),
            Marker::FixExt2 => self.fixed_extension(2, text, depth),
            Marker::FixExt4 => self.fixed_extension(4, text, depth),
            Marker::FixExt8 => self.fixed_extension(8, text, depth),
            Marker::FixExt16 => self.fixed_extension(16, text, depth),
            Marker::Null => Ok(text.literal("null", ValueKind::Null)),
            Marker::False => Ok(text.literal("false", ValueKind::Other)),
            Marker::True => Ok(text.literal("true", ValueKind::True)),
            _ => self.number(marker, text).map(ValueKind::Number),
        }
    }

    fn array(
        &mut self,
        len: usize,
        text: &mut JsonText,
        depth: u32,
    ) -> Result<ValueKind, ProtocolError> {
        let depth = deeper(depth)?;
        text.push("[");
        for index in 0..len {
            if index > 0 {
                text.push(",");
            }
            if self.value(text, depth)? == ValueKind::Undefined {
                text.push("null");
            }
        }
        text.push("]");
        Ok(ValueKind::Array)
    }

    fn object(
        &mut self,
        len: usize,
        text: &mut JsonText,
        depth: u32,
    ) -> Result<ValueKind, ProtocolError> {
        let depth = deeper(depth)?;
        text.push("{");
        let start = text.json.len();
        for _ in 0..len {
            let before = text.json.len();
            if before > start {
                text.push(",");
            }
            let key = self.key()?;
            text.scalar(&*key);
            text.push(":");
            match self.value(text, depth)? {
                // `JSON.stringify` leaves out such a key too.
                ValueKind::Undefined => text.json.truncate(before),
                ValueKind::True if key == "_placeholder" => text.has_lookalike = true,
                _ => {}
            }
        }
        text.push("}");
        Ok(ValueKind::Object)
    }

    fn binary(
        &mut self,
        len: usize,
        text: &mut JsonText,
        depth: u32,
    ) -> Result<ValueKind, ProtocolError> {
        // The placeholder is an object, so it counts as a level.
        deeper(depth)?;
        self.take(len)?;
        text.attach(self.message.slice(self.at - len..self.at))?;
        Ok(ValueKind::Other)
    }

    /// Reads an extension. notepack writes an ArrayBuffer, or a typed array in Node, as type 0.
    fn extension(
        &mut self,
        len: usize,
        text: &mut JsonText,
        depth: u32,
    ) -> Result<ValueKind, ProtocolError> {
        match i8::from_be_bytes(self.bytes()?) {
            0 => self.binary(len, text, depth),
            kind => self.tagged(kind, len, text, depth),
        }
    }

    /// Reads an extension of fixed length. Type 0 is `undefined` or a date.
    fn fixed_extension(
        &mut self,
        len: usize,
        text: &mut JsonText,
        depth: u32,
    ) -> Result<ValueKind, ProtocolError> {
        match (i8::from_be_bytes(self.bytes()?), len) {
            (0, 1) => self.take(1).map(|_anything| ValueKind::Undefined),
            (0, 8) => {
                text.scalar(&iso_date(i64::from_be_bytes(self.bytes()?)));
                Ok(ValueKind::Other)
            }
            (kind, _) => self.tagged(kind, len, text, depth),
        }
    }

    /// Reads any other extension as notepack does: as an array of its type and its bytes.
    fn tagged(
        &mut self,
        kind: i8,
        len: usize,
        text: &mut JsonText,
        depth: u32,
    ) -> Result<ValueKind, ProtocolError> {
        let depth = deeper(depth)?;
        text.push("[");
        text.scalar(&kind);
        text.push(",");
        self.binary(len, text, depth)?;
        text.push("]");
        Ok(ValueKind::Array)
    }

    /// Reads a number. Infinities and NaN become `null`, as with `JSON.stringify`.
    fn number(&mut self, marker: Marker, text: &mut JsonText) -> Result<f64, ProtocolError> {
        let unsigned = match marker {
            Marker::FixPos(value) => u64::from(value),
            Marker::U8 => u64::from(u8::from_be_bytes(self.bytes()?)),
            Marker::U16 => u64::from(u16::from_be_bytes(self.bytes()?)),
            Marker::U32 => u64::from(u32::from_be_bytes(self.bytes()?)),
            Marker::U64 => u64::from_be_bytes(self.bytes()?),
            _ => return self.signed_or_float(marker, text),
        };
        text.scalar(&unsigned);
        Ok(unsigned as f64)
    }

    fn signed_or_float(
        &mut self,
        marker: Marker,
        text: &mut JsonText,
    ) -> Result<f64, ProtocolError> {
        let float = match marker {
            Marker::F32 => f64::from(f32::from_be_bytes(self.bytes()?)),
            Marker::F64 => f64::from_be_bytes(self.bytes()?),
            _ => {
                let signed = match marker {
                    Marker::FixNeg(value) => i64::from(value),
                    Marker::I8 => i64::from(i8::from_be_bytes(self.bytes()?)),
                    Marker::I16 => i64::from(i16::from_be_bytes(self.bytes()?)),
                    Marker::I32 => i64::from(i32::from_be_bytes(self.bytes()?)),
                    Marker::I64 => i64::from_be_bytes(self.bytes()?),
                    _ => return Err(ProtocolError::InvalidPayload),
                };
                text.scalar(&signed);
                return Ok(signed as f64);
            }
        };
        text.scalar(&float);
        Ok(float)
    }

    /// Reads the characters of a string. Invalid UTF-8 becomes U+FFFD, as in Node.
    fn text(&mut self, marker: Marker) -> Result<Cow<'a, str>, ProtocolError> {
        let len = self.len(marker)?;
        self.take(len).map(String::from_utf8_lossy)
    }

    /// Reads a length, which is part of the marker or follows it.
    fn len(&mut self, marker: Marker) -> Result<usize, ProtocolError> {
        Ok(match marker {
            Marker::FixStr(len) | Marker::FixArray(len) | Marker::FixMap(len) => usize::from(len),
            Marker::Str8 | Marker::Bin8 | Marker::Ext8 => {
                usize::from(u8::from_be_bytes(self.bytes()?))
            }
            Marker::Str16 | Marker::Bin16 | Marker::Ext16 | Marker::Array16 | Marker::Map16 => {
                usize::from(u16::from_be_bytes(self.bytes()?))
            }
            _ => u32::from_be_bytes(self.bytes()?) as usize,
        })
    }

    fn marker(&mut self) -> Result<Marker, ProtocolError> {
        self.bytes::<1>().map(|[byte]| Marker::from_u8(byte))
    }

    fn bytes<const LEN: usize>(&mut self) -> Result<[u8; LEN], ProtocolError> {
        Ok(self.take(LEN)?.try_into().expect("as many bytes as were asked for"))
    }

    fn take(&mut self, len: usize) -> Result<&'a [u8], ProtocolError> {
        let bytes = self.message[self.at..].get(..len).ok_or(ProtocolError::InvalidPayload)?;
        self.at += len;
        Ok(bytes)
    }
}

fn is_string(marker: Marker) -> bool {
    matches!(marker, Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32)
}

/// The number as an integer, if JavaScript represents it exactly (up to 2^53 - 1).
pub(super) fn as_integer(number: f64) -> Option<i64> {
    let is_integer = number.fract() == 0.0 && number.abs() <= MAX_SAFE_INTEGER;
    is_integer.then_some(number as i64)
}

/// Adds one level to the depth. Fails at [`MAX_DEPTH`].
fn deeper(depth: u32) -> Result<u32, ProtocolError> {
    if depth == MAX_DEPTH { Err(ProtocolError::PayloadTooDeep) } else { Ok(depth + 1) }
}

/// The latest JavaScript date (ECMA-262, "Time Values and Time Range").
const MAX_DATE_MILLIS: i64 = 8_640_000_000_000_000;

/// The result of JavaScript's `toJSON` for this date: `2025-11-22T08:26:40.123Z`. None if it is
/// outside of JavaScript's range.
pub(super) fn iso_date(millis: i64) -> Option<String> {
    if !(-MAX_DATE_MILLIS..=MAX_DATE_MILLIS).contains(&millis) {
        return None;
    }
    let (days, in_day) = (millis.div_euclid(86_400_000), millis.rem_euclid(86_400_000));
    let (year, month, day) = civil_date(days);
    let year =
        if (0..10_000).contains(&year) { format!("{year:04}") } else { format!("{year:+07}") };
    let (seconds, millis) = (in_day / 1000, in_day % 1000);
    let (hour, minute, second) = (seconds / 3600, seconds / 60 % 60, seconds % 60);
    Some(format!("{year}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{millis:03}Z"))
}

/// Converts a number of days since 1970-01-01 to year, month and day. The calculation counts years
/// from March, so that a leap day is the last day of a year.
fn civil_date(days: i64) -> (i64, i64, i64) {
    let since_march_0 = days + 719_468;
    let (era, day_of_era) = (since_march_0.div_euclid(146_097), since_march_0.rem_euclid(146_097));
    let year_of_era =
        (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let month_from_march = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * month_from_march + 2) / 5 + 1;
    let month = if month_from_march < 10 { month_from_march + 3 } else { month_from_march - 9 };
    let year = era * 400 + year_of_era + i64::from(month <= 2);
    (year, month, day)
}
