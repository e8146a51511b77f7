//! The encoding of packets and payloads in Engine.IO 3, where it differs from revision 4.
//!
//! A payload has one of two forms (Engine.IO protocol, revision 3, "Encoding"):
//!
//! - Text: each packet has its length in UTF-16 units before it, as in `2:405:4a😀b`. Binary data
//!   becomes base64: `6:b4AQID`.
//! - Binary: each packet has a header. It consists of a kind (0 for text, 1 for binary), the
//!   length in bytes with one byte for each decimal digit, and 0xff.
//!
//! A client that accepts binary data gets the binary form if the payload has a binary message.
//! Clients may send either form.

use crate::protocol::engineio::packet::{BASE64, decode_base64};
use crate::protocol::engineio::{Message, Packet, ParseError};

use base64::Engine as _;

/// The type byte before the content of a binary message.
pub(crate) const MESSAGE: u8 = 4;

/// Parses a text frame, or one packet of a payload. Base64 has a type digit before it, unlike in
/// revision 4: `b4AQID`.
pub(crate) fn parse_text(text: &str) -> Result<Packet, ParseError> {
    let Some(content) = text.strip_prefix('b') else { return Packet::parse(text) };
    let mut chars = content.chars();
    match chars.next().ok_or(ParseError::Empty)? {
        '4' => Ok(Packet::Message(Message::Binary(decode_base64(chars.as_str())?.into()))),
        // Only messages can contain binary data.
        other => Err(ParseError::UnknownType(other)),
    }
}

/// Parses a binary frame, or one binary packet of a payload.
pub fn parse_bytes(bytes: &[u8]) -> Result<Packet, ParseError> {
    match bytes.split_first().ok_or(ParseError::Empty)? {
        (&MESSAGE, content) => Ok(Packet::from_binary(content)),
        (other, _) => Err(ParseError::UnknownType(char::from(*other))),
    }
}

/// Parses the packets in a body. Packets before an invalid one are still returned; nothing after
/// it is parsed.
pub fn parse_payload(body: &[u8]) -> impl Iterator<Item = Result<Packet, ParseError>> {
    // The text form begins with a digit, never with these bytes.
    match body.first() {
        Some(0 | 1) => PayloadReader::Bytes(body),
        Some(_) => {
            str::from_utf8(body).map_or(PayloadReader::Bad(ParseError::Utf8), PayloadReader::Text)
        }
        None => PayloadReader::Bad(ParseError::Empty),
    }
}

/// The part of a payload that is not parsed yet.
enum PayloadReader<'a> {
    Text(&'a str),
    Bytes(&'a [u8]),
    Bad(ParseError),
}

impl PayloadReader<'_> {
    fn next_packet(&mut self) -> Result<Option<Packet>, ParseError> {
        match self {
            Self::Text(text) => {
                while !text.is_empty() {
                    let (packet, rest) = split_text(text)?;
                    *text = rest;
                    // The official server ignores empty packets.
                    if !packet.is_empty() {
                        return parse_text(packet).map(Some);
                    }
                }
                Ok(None)
            }
            Self::Bytes([]) => Ok(None),
            Self::Bytes(bytes) => {
                let (is_text, packet, rest) = split_bytes(bytes)?;
                *bytes = rest;
                if is_text {
                    parse_text(str::from_utf8(packet).map_err(|_| ParseError::Utf8)?).map(Some)
                } else {
                    parse_bytes(packet).map(Some)
                }
            }
            Self::Bad(error) => Err(*error),
        }
    }
}

impl Iterator for PayloadReader<'_> {
    type Item = Result<Packet, ParseError>;

    fn next(&mut self) -> Option<Self::Item> {
        let next = self.next_packet();
        if next.is_err() {
            *self = Self::Text("");
        }
        next.transpose()
    }
}

/// Splits the first packet from a payload in text form. Returns the packet and the rest.
fn split_text(text: &str) -> Result<(&str, &str), ParseError> {
    let (digits, rest) = text.split_once(':').ok_or(ParseError::Length)?;
    let len = parse_len(digits.bytes().map(|digit| digit.wrapping_sub(b'0')))?;
    rest.split_at_checked(utf16_prefix(rest, len)?).ok_or(ParseError::Length)
}

/// The number of bytes in the first `units` UTF-16 units of a text. Fails if the boundary is
/// within a character.
fn utf16_prefix(text: &str, units: usize) -> Result<usize, ParseError> {
    let mut left = units;
    for (at, char) in text.char_indices() {
        if left == 0 {
            return Ok(at);
        }
        left = left.checked_sub(char.len_utf16()).ok_or(ParseError::Length)?;
    }
    if left == 0 { Ok(text.len()) } else { Err(ParseError::Length) }
}

/// Splits the first packet from a payload in binary form. Returns whether the packet is text, the
/// packet, and the rest.
fn split_bytes(bytes: &[u8]) -> Result<(bool, &[u8], &[u8]), ParseError> {
    let (kind, rest) = bytes.split_first().ok_or(ParseError::Empty)?;
    let is_text = match kind {
        0 => true,
        1 => false,
        _ => return Err(ParseError::Length),
    };
    let end = rest.iter().position(|byte| *byte == 0xff).ok_or(ParseError::Length)?;
    let len = parse_len(rest[..end].iter().copied())?;
    let (content, rest) = rest[end + 1..].split_at_checked(len).ok_or(ParseError::Length)?;
    Ok((is_text, content, rest))
}

/// Parses a decimal number from the values of its digits. Fails on invalid digits and on overflow.
/// The caller checks the length against the body.
fn parse_len(digits: impl Iterator<Item = u8>) -> Result<usize, ParseError> {
    let mut len = None;
    for digit in digits {
        let tens = len.unwrap_or(0usize).checked_mul(10).filter(|_| digit <= 9);
        let sum = tens.and_then(|tens| tens.checked_add(digit.into()));
        len = Some(sum.ok_or(ParseError::Length)?);
    }
    len.ok_or(ParseError::Length)
}

/// A packet to write into a payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Piece<'a> {
    /// UTF-8 text with its type digit.
    Text(&'a [u8]),
    /// The content of a binary message, without its type byte.
    Bytes(&'a [u8]),
}

/// The form of a payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    Text,
    Bytes,
}

/// Appends a packet to a body.
pub fn append(piece: Piece<'_>, form: Form, body: &mut Vec<u8>) {
    match (form, piece) {
        (Form::Text, Piece::Text(text)) => {
            append_number(utf16_len(text), b'0', body);
            body.push(b':');
            body.extend_from_slice(text);
        }
        (Form::Text, Piece::Bytes(bytes)) => {
            append(Piece::Text(base64_text(bytes).as_bytes()), form, body);
        }
        (Form::Bytes, Piece::Text(text)) => {
            append_head(0, text.len(), body);
            body.extend_from_slice(text);
        }
        (Form::Bytes, Piece::Bytes(bytes)) => {
            append_head(1, bytes.len() + 1, body);
            body.push(MESSAGE);
            body.extend_from_slice(bytes);
        }
    }
}

/// Encodes a binary message as text.
pub(crate) fn base64_text(bytes: &[u8]) -> String {
    let mut text = "b4".to_owned();
    BASE64.encode_string(bytes, &mut text);
    text
}

fn append_head(kind: u8, len: usize, body: &mut Vec<u8>) {
    body.push(kind);
    append_number(len, 0, body);
    body.push(0xff);
}

/// Writes a decimal number. `zero` is the byte for the digit 0: `b'0'` for text, 0 for binary.
fn append_number(number: usize, zero: u8, body: &mut Vec<u8>) {
    body.extend(number.to_string().bytes().map(|digit| digit - b'0' + zero));
}

/// The length of a text in JavaScript, which counts UTF-16 units. A character of four bytes in
/// UTF-8 is a surrogate pair and counts twice.
fn utf16_len(utf8: &[u8]) -> usize {
    utf8.iter().map(|byte| usize::from(byte & 0xc0 != 0x80) + usize::from(*byte >= 0xf0)).sum()
}

#[cfg(test)]
mod tests;
