//! Reads and writes WebSocket frames (RFC 6455), with one scratch buffer for each thread.

use std::io::Cursor;

use tokio_tungstenite::tungstenite::protocol::frame::FrameHeader;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{CloseCode, Control, Data, OpCode};

use super::client_window::ClientWindow;

mod frame_writer;
mod scratch;
#[cfg(test)]
mod tests;

pub(crate) use frame_writer::FrameWriter;
pub(crate) use scratch::Scratch;

/// Finds the messages in the bytes of a client.
///
/// The bytes are read into a scratch buffer of the thread, and unmasked there. Only incomplete
/// frames and messages are stored here, so that an idle connection holds no memory.
#[derive(Debug)]
pub(crate) struct FrameReader {
    /// The beginning of an incomplete frame.
    partial: Vec<u8>,
    /// The fragments of an incomplete message.
    message: Vec<u8>,
    message_kind: Option<Data>,
    /// The buffer from which the last result of [`next`](Self::next) borrows. The next call frees
    /// it.
    lent: Option<Lent>,
    /// A `usize` would make each connection larger.
    max_message_bytes: u32,
    /// The message that has begun last is compressed.
    is_deflated: bool,
    /// Set if the client has agreed on `permessage-deflate`.
    inflation: Option<Box<Inflation>>,
}

#[derive(Debug, Default)]
struct Inflation {
    window: ClientWindow,
    /// Counts for [`FrameReader::has_inflated_much`], up to its maximum.
    bytes: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lent {
    Partial,
    Message,
}

/// A complete message, or a control frame.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Frame<'a> {
    Text(&'a str),
    Binary(&'a [u8]),
    Ping(&'a [u8]),
    Pong,
    /// The close code, if the client sent one. No frame follows.
    Close(Option<CloseCode>),
}

/// The client broke the protocol. The connection ends with the close code for this error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FrameError {
    #[error("bad frame: {0}")]
    Protocol(&'static str),
    #[error("text is not UTF-8")]
    Utf8,
    #[error("message is too long")]
    TooLong,
}

/// Where the content of a complete frame or message is stored.
enum ContentLocation<'a> {
    Input(&'a [u8]),
    /// In `partial`, after a header of this many bytes.
    Partial(usize),
    Message,
}

/// The maximum length of a control frame's content (RFC 6455, section 5.5).
const MAX_CONTROL_BYTES: usize = 125;

/// How many bytes one read takes beyond the frame that has begun, if messages may be compressed.
/// All messages of a read are handled before the input can pause, and they may inflate to a
/// thousand times their length.
const DEFLATED_READ_BYTES: usize = 2048;

impl FrameReader {
    pub(crate) fn new(max_message_bytes: usize, may_be_deflated: bool) -> Self {
        Self {
            partial: Vec::new(),
            message: Vec::new(),
            message_kind: None,
            lent: None,
            max_message_bytes: max_message_bytes.try_into().unwrap_or(u32::MAX),
            is_deflated: false,
            inflation: may_be_deflated.then(Box::default),
        }
    }

    /// How many bytes the next read may take.
    pub(crate) fn read_limit(&self) -> usize {
        if self.inflation.is_none() {
            return usize::MAX;
        }
        let begun = self.parse_header(&self.partial).ok().flatten();
        DEFLATED_READ_BYTES + begun.map_or(0, |(_, _, end)| end.saturating_sub(self.partial.len()))
    }

    /// Whether 64 KiB have been inflated since this function last returned true.
    pub(crate) fn has_inflated_much(&mut self) -> bool {
        let Some(inflation) = &mut self.inflation else { return false };
        let is_much = inflation.bytes == u16::MAX;
        if is_much {
            inflation.bytes = 0;
        }
        is_much
    }

    /// Returns the next message in `input`, and removes its bytes from there. Returns `None` when
    /// `input` is used up. Call this function until then, because each call frees the buffer of
    /// the previous result.
    pub(crate) fn next<'frame, 'input: 'frame>(
        &'frame mut self,
        input: &mut &'input mut [u8],
    ) -> Result<Option<Frame<'frame>>, FrameError> {
        match self.lent.take() {
            Some(Lent::Partial) => self.partial = Vec::new(),
            Some(Lent::Message) => self.message = Vec::new(),
            None => {}
        }
        loop {
            let Some((header, content)) = self.next_frame(input)? else { return Ok(None) };
            match header.opcode {
                OpCode::Control(kind) => return self.lend_control(kind, content).map(Some),
                OpCode::Data(kind) => {
                    if kind != Data::Continue {
                        self.is_deflated = header.rsv1;
                    }
                    if let Some((kind, content)) = self.join(kind, header.is_final, content)? {
                        return self.lend_message(kind, content).map(Some);
                    }
                }
            }
        }
    }

    /// Returns the next complete frame, checked and unmasked.
    fn next_frame<'a>(
        &mut self,
        input: &mut &'a mut [u8],
    ) -> Result<Option<(FrameHeader, ContentLocation<'a>)>, FrameError> {
        if !self.partial.is_empty() {
            return self.complete_partial(input);
        }
        let Some((header, start, end)) = self.parse_header(input)? else {
            self.partial.extend_from_slice(input);
            *input = &mut [];
            return Ok(None);
        };
        if input.len() < end {
            self.partial.extend_from_slice(input);
            *input = &mut [];
            return Ok(None);
        }
        let (frame, rest) = std::mem::take(input).split_at_mut(end);
        *input = rest;
        let content = &mut frame[start..];
        unmask(content, &header);
        Ok(Some((header, ContentLocation::Input(content))))
    }

    /// Completes the frame that has begun. Takes only the bytes of this frame from `input`.
    fn complete_partial<'a>(
        &mut self,
        input: &mut &'a mut [u8],
    ) -> Result<Option<(FrameHeader, ContentLocation<'a>)>, FrameError> {
        let (header, start, end) = loop {
            if let Some(parsed) = self.parse_header(&self.partial)? {
                break parsed;
            }
            // The first bytes of the header tell how long it is.
            let Some((byte, rest)) = std::mem::take(input).split_first_mut() else {
                return Ok(None);
            };
            self.partial.push(*byte);
            *input = rest;
        };
        let missing = (end - self.partial.len()).min(input.len());
        let (bytes, rest) = std::mem::take(input).split_at_mut(missing);
        self.partial.extend_from_slice(bytes);
        *input = rest;
        if self.partial.len() < end {
            return Ok(None);
        }
        unmask(&mut self.partial[start..], &header);
        Ok(Some((header, ContentLocation::Partial(start))))
    }

    /// Returns the header, and where the content starts and ends. An invalid frame is refused
    /// before its content has come.
    fn parse_header(
        &self,
        bytes: &[u8],
    ) -> Result<Option<(FrameHeader, usize, usize)>, FrameError> {
        let mut cursor = Cursor::new(bytes);
        let parsed =
            FrameHeader::parse(&mut cursor).map_err(|_| FrameError::Protocol("unknown opcode"))?;
        let Some((header, len)) = parsed else { return Ok(None) };
        self.check(&header, len)?;
        let start = cursor.position() as usize;
        Ok(Some((header, start, start + len as usize)))
    }

    fn check(&self, header: &FrameHeader, len: u64) -> Result<(), FrameError> {
        if (header.rsv1 && self.inflation.is_none()) || header.rsv2 || header.rsv3 {
            return Err(FrameError::Protocol("reserved bit without an extension"));
        }
        if header.rsv1 && !matches!(header.opcode, OpCode::Data(Data::Text | Data::Binary)) {
            return Err(FrameError::Protocol("compression bit on a frame that begins no message"));
        }
        if header.mask.is_none() {
            return Err(FrameError::Protocol("unmasked frame from a client"));
        }
        match header.opcode {
            OpCode::Control(_) if !header.is_final => {
                Err(FrameError::Protocol("fragmented control frame"))
            }
            OpCode::Control(_) if len > MAX_CONTROL_BYTES as u64 => {
                Err(FrameError::Protocol("control frame is too long"))
            }
            OpCode::Control(_) => Ok(()),
            OpCode::Data(Data::Continue) if self.message_kind.is_none() => {
                Err(FrameError::Protocol("continuation without a first fragment"))
            }
            OpCode::Data(Data::Text | Data::Binary) if self.message_kind.is_some() => {
                Err(FrameError::Protocol("new message before the final fragment"))
            }
            OpCode::Data(_) => {
                let room = self.max_message_bytes as usize - self.message.len();
                if len > room as u64 { Err(FrameError::TooLong) } else { Ok(()) }
            }
        }
    }

    /// Joins fragments. Returns the message once it is complete.
    fn join<'a>(
        &mut self,
        kind: Data,
        is_final: bool,
        content: ContentLocation<'a>,
    ) -> Result<Option<(Data, ContentLocation<'a>)>, FrameError> {
        if is_final && self.message_kind.is_none() {
            return Ok(Some((kind, content)));
        }
        match content {
            ContentLocation::Input(bytes) => self.message.extend_from_slice(bytes),
            ContentLocation::Partial(start) => {
                self.message.extend_from_slice(&self.partial[start..]);
                self.partial = Vec::new();
            }
            ContentLocation::Message => unreachable!("a frame lies in the input or in `partial`"),
        }
        let kind = *self.message_kind.get_or_insert(kind);
        if !is_final {
            return Ok(None);
        }
        self.message_kind = None;
        Ok(Some((kind, ContentLocation::Message)))
    }

    fn lend_message<'a>(
        &'a mut self,
        kind: Data,
        content: ContentLocation<'a>,
    ) -> Result<Frame<'a>, FrameError> {
        let bytes =
            if self.is_deflated { self.lend_inflated(content)? } else { self.lend(content) };
        match kind {
            Data::Text => str::from_utf8(bytes).map(Frame::Text).map_err(|_| FrameError::Utf8),
            _ => Ok(Frame::Binary(bytes)),
        }
    }

    fn lend_inflated(&mut self, content: ContentLocation<'_>) -> Result<&[u8], FrameError> {
        let max_bytes = self.max_message_bytes as usize;
        let mut inflation = self.inflation.take().unwrap_or_default();
        let inflated = inflation.window.inflate(self.lend(content), max_bytes);
        let inflation = self.inflation.insert(inflation);
        self.message = inflated?;
        self.partial = Vec::new();
        let len = self.message.len().try_into().unwrap_or(u16::MAX);
        inflation.bytes = inflation.bytes.saturating_add(len);
        Ok(self.lend(ContentLocation::Message))
    }

    fn lend_control<'a>(
        &'a mut self,
        kind: Control,
        content: ContentLocation<'a>,
    ) -> Result<Frame<'a>, FrameError> {
        let bytes = self.lend(content);
        match kind {
            Control::Ping => Ok(Frame::Ping(bytes)),
            Control::Close => parse_close(bytes).map(Frame::Close),
            Control::Pong | Control::Reserved(_) => Ok(Frame::Pong),
        }
    }

    fn lend<'a>(&'a mut self, content: ContentLocation<'a>) -> &'a [u8] {
        match content {
            ContentLocation::Input(bytes) => bytes,
            ContentLocation::Partial(start) => {
                self.lent = Some(Lent::Partial);
                &self.partial[start..]
            }
            ContentLocation::Message => {
                self.lent = Some(Lent::Message);
                &self.message
            }
        }
    }
}

/// Returns the code of a close frame (RFC 6455, sections 5.5.1 and 7.4).
fn parse_close(content: &[u8]) -> Result<Option<CloseCode>, FrameError> {
    let [high, low, reason @ ..] = content else {
        return match content {
            [] => Ok(None),
            _ => Err(FrameError::Protocol("incomplete close code")),
        };
    };
    let code = CloseCode::from(u16::from_be_bytes([*high, *low]));
    if !code.is_allowed() {
        return Err(FrameError::Protocol("close code is not allowed"));
    }
    str::from_utf8(reason).map_err(|_| FrameError::Utf8)?;
    Ok(Some(code))
}

/// The content of a close frame with this code.
pub(crate) fn close_content(code: Option<CloseCode>) -> Vec<u8> {
    code.map(|code| u16::from(code).to_be_bytes().to_vec()).unwrap_or_default()
}

fn unmask(content: &mut [u8], header: &FrameHeader) {
    let mask = header.mask.expect("unmasked frames were refused");
    let mask_twice = u64::from_ne_bytes(std::array::from_fn(|i| mask[i % 4]));
    let (chunks, rest) = content.as_chunks_mut::<8>();
    for chunk in chunks {
        *chunk = (u64::from_ne_bytes(*chunk) ^ mask_twice).to_ne_bytes();
    }
    for (byte, mask) in rest.iter_mut().zip(mask.into_iter().cycle()) {
        *byte ^= mask;
    }
}
