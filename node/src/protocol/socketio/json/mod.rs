//! Works on JSON text without parsing it into values: checks it, finds the end of a value, and
//! finds placeholders.

mod depth;
mod placeholder_search;
pub(super) mod surrogates;

use smallvec::SmallVec;

use super::ProtocolError;

pub(super) use depth::has_value_deeper_than;
pub(super) use placeholder_search::{Placeholders, placeholders, renumber};

/// The maximum depth of nested arrays and objects, including the payload's own array. It is the
/// limit of `serde_json`, so that every accepted payload can also be parsed.
pub const MAX_DEPTH: u32 = 127;

/// Checks that the text is one complete JSON value (RFC 8259). Needs one pass and no recursion.
///
/// Accepts unpaired surrogates (`"\ud83d"`). JavaScript writes one if a string was cut in the
/// middle of a character.
pub(super) fn check(text: &str) -> Result<(), ProtocolError> {
    check_and_count(text).map(drop)
}

/// Like [`check`]. If the value is an array, returns the number of its elements.
pub(super) fn check_and_count(text: &str) -> Result<usize, ProtocolError> {
    let mut elements = 0;
    let mut cursor = JsonCursor { bytes: text.as_bytes(), at: 0 };
    let mut open = ContainerStack::default();
    loop {
        match cursor.next_token()? {
            b'{' => {
                open.push(Container::Object)?;
                if !cursor.skip_if(b'}') {
                    cursor.key()?;
                    continue;
                }
                open.pop();
            }
            b'[' => {
                open.push(Container::Array)?;
                if !cursor.skip_if(b']') {
                    continue;
                }
                open.pop();
            }
            b'"' => cursor.string()?,
            b'-' => cursor.number()?,
            b'0'..=b'9' => {
                cursor.at -= 1;
                cursor.number()?;
            }
            b't' => cursor.literal(b"rue")?,
            b'f' => cursor.literal(b"alse")?,
            b'n' => cursor.literal(b"ull")?,
            _ => return Err(ProtocolError::InvalidPayload),
        }
        // A value has ended. The containers that close here end too.
        loop {
            let Some(container) = open.top() else { return cursor.end().map(|()| elements) };
            elements += usize::from(open.depth == 1);
            match (container, cursor.next_token()?) {
                (Container::Array, b',') => break,
                (Container::Object, b',') => {
                    cursor.key()?;
                    break;
                }
                (Container::Array, b']') | (Container::Object, b'}') => open.pop(),
                _ => return Err(ProtocolError::InvalidPayload),
            }
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Container {
    Array,
    Object,
}

/// The open containers, one bit for each. The lowest bit is the innermost one, and is set for an
/// object.
#[derive(Default)]
struct ContainerStack {
    kinds: u128,
    depth: u32,
}

impl ContainerStack {
    fn push(&mut self, container: Container) -> Result<(), ProtocolError> {
        if self.depth == MAX_DEPTH {
            return Err(ProtocolError::PayloadTooDeep);
        }
        self.kinds = (self.kinds << 1) | u128::from(container == Container::Object);
        self.depth += 1;
        Ok(())
    }

    fn pop(&mut self) {
        self.kinds >>= 1;
        self.depth -= 1;
    }

    fn top(&self) -> Option<Container> {
        let kind = if self.kinds & 1 == 1 { Container::Object } else { Container::Array };
        (self.depth > 0).then_some(kind)
    }
}

struct JsonCursor<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl JsonCursor<'_> {
    fn peek(&self) -> Option<u8> {
        self.bytes.get(self.at).copied()
    }

    fn next(&mut self) -> Result<u8, ProtocolError> {
        let byte = self.peek().ok_or(ProtocolError::InvalidPayload)?;
        self.at += 1;
        Ok(byte)
    }

    fn next_token(&mut self) -> Result<u8, ProtocolError> {
        self.skip_whitespace();
        self.next()
    }

    fn skip_whitespace(&mut self) {
        while self.peek().is_some_and(is_whitespace) {
            self.at += 1;
        }
    }

    fn skip_if(&mut self, token: u8) -> bool {
        self.skip_whitespace();
        let found = self.peek() == Some(token);
        self.at += usize::from(found);
        found
    }

    fn end(&mut self) -> Result<(), ProtocolError> {
        self.skip_whitespace();
        if self.at == self.bytes.len() { Ok(()) } else { Err(ProtocolError::InvalidPayload) }
    }

    fn literal(&mut self, rest: &[u8]) -> Result<(), ProtocolError> {
        if !self.bytes[self.at..].starts_with(rest) {
            return Err(ProtocolError::InvalidPayload);
        }
        self.at += rest.len();
        Ok(())
    }

    fn key(&mut self) -> Result<(), ProtocolError> {
        if self.next_token()? != b'"' {
            return Err(ProtocolError::InvalidPayload);
        }
        self.string()?;
        if self.next_token()? == b':' { Ok(()) } else { Err(ProtocolError::InvalidPayload) }
    }

    /// Skips the rest of a string after its opening quote.
    fn string(&mut self) -> Result<(), ProtocolError> {
        loop {
            let special = |byte: &u8| matches!(byte, b'"' | b'\\' | 0..0x20);
            let rest = &self.bytes[self.at..];
            let len = rest.iter().position(special).ok_or(ProtocolError::InvalidPayload)?;
            self.at += len + 1;
            match rest[len] {
                b'"' => return Ok(()),
                b'\\' => self.escape()?,
                _ => return Err(ProtocolError::InvalidPayload),
            }
        }
    }

    fn escape(&mut self) -> Result<(), ProtocolError> {
        match self.next()? {
            b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't' => Ok(()),
            b'u' => {
                for _ in 0..4 {
                    if !self.next()?.is_ascii_hexdigit() {
                        return Err(ProtocolError::InvalidPayload);
                    }
                }
                Ok(())
            }
            _ => Err(ProtocolError::InvalidPayload),
        }
    }

    /// Skips a number after its minus sign, if it has one.
    fn number(&mut self) -> Result<(), ProtocolError> {
        if self.peek() == Some(b'0') {
            self.at += 1;
        } else {
            self.digits()?;
        }
        if self.peek() == Some(b'.') {
            self.at += 1;
            self.digits()?;
        }
        if matches!(self.peek(), Some(b'e' | b'E')) {
            self.at += 1;
            if matches!(self.peek(), Some(b'+' | b'-')) {
                self.at += 1;
            }
            self.digits()?;
        }
        Ok(())
    }

    fn digits(&mut self) -> Result<(), ProtocolError> {
        let start = self.at;
        while self.peek().is_some_and(|byte| byte.is_ascii_digit()) {
            self.at += 1;
        }
        if self.at > start { Ok(()) } else { Err(ProtocolError::InvalidPayload) }
    }
}

pub(super) fn is_whitespace(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\n' | b'\r')
}

/// The end of the value that starts at `start`. The text should have passed [`check`]. For any
/// other text the result is some character boundary at or after `start`.
pub(super) fn end_of_value(text: &str, start: usize) -> usize {
    let bytes = text.as_bytes();
    let mut depth = 0_u32;
    let mut at = start;
    while let Some(byte) = bytes.get(at) {
        match byte {
            b'"' => at = end_of_string(bytes, at),
            b'[' | b'{' => {
                depth += 1;
                at += 1;
            }
            b']' | b'}' if depth == 0 => return at,
            b']' | b'}' => {
                depth -= 1;
                at += 1;
            }
            _ if depth > 0 => at += 1,
            _ => return end_of_scalar(bytes, at),
        }
        if depth == 0 {
            return at;
        }
    }
    bytes.len()
}

fn end_of_scalar(bytes: &[u8], start: usize) -> usize {
    let stops = |byte: &u8| matches!(byte, b',' | b']' | b'}' | b'"') || is_whitespace(*byte);
    bytes[start..].iter().position(stops).map_or(bytes.len(), |len| start + len)
}

/// The end of the token that starts at `start`: a string, a literal, a number or a single byte.
pub(super) fn end_of_token(text: &str, start: usize) -> usize {
    match text.as_bytes()[start] {
        b'"' => end_of_string(text.as_bytes(), start),
        b't' | b'f' | b'n' | b'-' | b'0'..=b'9' => end_of_scalar(text.as_bytes(), start),
        _ => start + 1,
    }
}

/// The end of the string whose opening quote is at `start`.
fn end_of_string(bytes: &[u8], start: usize) -> usize {
    let mut at = start + 1;
    while let Some(byte) = bytes.get(at) {
        match byte {
            b'"' => return at + 1,
            b'\\' => at += 2,
            _ => at += 1,
        }
    }
    bytes.len()
}

/// Decodes a checked string, including its quotes. Rust strings cannot contain an unpaired
/// surrogate, so it becomes U+FFFD.
pub(super) fn unquote(quoted: &str) -> String {
    let inner = quoted.strip_prefix('"').unwrap_or(quoted);
    let mut rest = inner.strip_suffix('"').unwrap_or(inner);
    let mut out = String::with_capacity(rest.len());
    while let Some(backslash) = rest.find('\\') {
        out.push_str(&rest[..backslash]);
        let mut chars = rest[backslash + 1..].chars();
        match chars.next() {
            Some('b') => out.push('\u{8}'),
            Some('f') => out.push('\u{c}'),
            Some('n') => out.push('\n'),
            Some('r') => out.push('\r'),
            Some('t') => out.push('\t'),
            Some('u') => {
                rest = push_utf16(&rest[backslash..], &mut out);
                continue;
            }
            Some(itself) => out.push(itself),
            None => {}
        }
        rest = chars.as_str();
    }
    out.push_str(rest);
    out
}

/// Decodes the sequence of `\uXXXX` escapes at the start of `text`. Returns the rest of the text.
fn push_utf16<'a>(text: &'a str, out: &mut String) -> &'a str {
    let mut units: SmallVec<u16, 8> = SmallVec::new();
    let mut rest = text;
    while let Some(digits) = rest.strip_prefix("\\u").and_then(|rest| rest.get(..4)) {
        let Ok(unit) = u16::from_str_radix(digits, 16) else { break };
        units.push(unit);
        rest = &rest[6..];
    }
    if units.is_empty() {
        return &rest[2..];
    }
    out.extend(char::decode_utf16(units).map(|char| char.unwrap_or(char::REPLACEMENT_CHARACTER)));
    rest
}

#[cfg(test)]
mod tests;
