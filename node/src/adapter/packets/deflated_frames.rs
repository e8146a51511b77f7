//! Compresses the frames of a packet for `permessage-deflate` (RFC 7692), when the first client
//! needs them.
//!
//! No message refers to an earlier one. So all recipients share the compressed frames, and the
//! compressor belongs to the thread instead of a connection.

use std::cell::Cell;
use std::num::NonZeroU8;
use std::sync::OnceLock;

use flate2::{Compress, Compression, FlushCompress};
use tokio_tungstenite::tungstenite::protocol::frame::FrameHeader;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{Data, OpCode};

use crate::metrics;
use crate::protocol::engineio::v3::Piece;
use crate::protocol::engineio::{CompressionConfig, Encoding};

/// From this length on, a packet gets at most [`FAST_LEVEL`]. A connection's task compresses it,
/// and the other clients of that thread wait meanwhile.
const FAST_FROM_BYTES: usize = 128 << 10;
const FAST_LEVEL: u8 = 2;
/// Longer packets are not compressed, for the same reason.
const MAX_BYTES: usize = 4 << 20;

/// How the messages to one client are compressed. It is packed, so that it fits into bytes that a
/// connection would leave unused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(Rust, packed)]
pub(crate) struct Deflate {
    threshold_bytes: u32,
    level: NonZeroU8,
    window_bits: u8,
}

impl Deflate {
    /// The end of a flushed block. Senders leave it out (RFC 7692, section 7.2.1).
    pub(crate) const TAIL: [u8; 4] = [0, 0, 0xff, 0xff];

    /// `window_bits` is the client's limit, from 8 to 15.
    pub(crate) fn new(config: CompressionConfig, window_bits: u8) -> Self {
        Self {
            threshold_bytes: config.threshold_bytes.try_into().unwrap_or(u32::MAX),
            level: NonZeroU8::new(config.level as u8).expect("the level was checked"),
            // zlib has no window of 8 bits. With 9 it looks back at most 250 bytes, which fits.
            window_bits: window_bits.max(9),
        }
    }

    /// Whether frames of this length may contain a message to compress.
    pub(super) fn applies_to(self, frames_len: usize) -> bool {
        (self.threshold_bytes as usize..=MAX_BYTES).contains(&frames_len)
    }
}

/// A list with one entry for each encoding and window that a recipient has. Browsers all need the
/// same entry.
#[derive(Debug, Default)]
pub(super) struct DeflatedForms(OnceLock<Box<Form>>);

#[derive(Debug)]
struct Form {
    key: (Encoding, Deflate),
    /// `None` if no message has become shorter.
    frames: Option<Box<[u8]>>,
    next: DeflatedForms,
}

impl DeflatedForms {
    /// The compressed frames, if they are shorter. `messages` are those of the packet in this
    /// encoding, whose frames have `frames_len` bytes.
    pub(super) fn frames<'a, M: Iterator<Item = Piece<'a>>>(
        &self,
        key: (Encoding, Deflate),
        frames_len: usize,
        messages: impl Fn() -> M,
    ) -> Option<&[u8]> {
        let form = self.0.get_or_init(|| {
            let frames = deflate_frames(messages(), frames_len, key.1);
            metrics::MADE_PACKET_BYTES.add(frames.as_ref().map_or(0, |frames| frames.len() as u64));
            Box::new(Form { key, frames, next: Self::default() })
        });
        if form.key == key {
            form.frames.as_deref()
        } else {
            form.next.frames(key, frames_len, messages)
        }
    }
}

impl Drop for Form {
    fn drop(&mut self) {
        let len = self.frames.as_ref().map_or(0, |frames| frames.len());
        metrics::FREED_PACKET_BYTES.add(len as u64);
    }
}

fn deflate_frames<'a>(
    messages: impl Iterator<Item = Piece<'a>>,
    frames_len: usize,
    deflate: Deflate,
) -> Option<Box<[u8]>> {
    let Deflate { threshold_bytes, level, window_bits } = deflate;
    let max_level = if frames_len < FAST_FROM_BYTES { u8::MAX } else { FAST_LEVEL };
    let level = level.get().min(max_level);
    let mut frames = Vec::new();
    let mut is_shorter = false;
    for message in messages {
        let (kind, content) = match message {
            Piece::Text(text) => (Data::Text, text),
            Piece::Bytes(bytes) => (Data::Binary, bytes),
        };
        let is_long = content.len() >= threshold_bytes as usize;
        let deflated = is_long.then(|| deflate_message(content, level, window_bits)).flatten();
        let rsv1 = deflated.is_some();
        is_shorter |= rsv1;
        let content = deflated.as_deref().unwrap_or(content);
        let header = FrameHeader { opcode: OpCode::Data(kind), rsv1, ..FrameHeader::default() };
        frames.reserve(header.len(content.len() as u64) + content.len());
        header.format(content.len() as u64, &mut frames).expect("writing to memory does not fail");
        frames.extend_from_slice(content);
    }
    is_shorter.then(|| frames.into_boxed_slice())
}

thread_local! {
    /// The last compressor that this thread has used, with its level and window.
    static COMPRESSOR: Cell<Option<((u8, u8), Compress)>> = const { Cell::new(None) };
}

/// Returns `None` if the message does not become shorter.
fn deflate_message(content: &[u8], level: u8, window_bits: u8) -> Option<Vec<u8>> {
    let mut compressor = match COMPRESSOR.take() {
        Some((key, compressor)) if key == (level, window_bits) => compressor,
        _ => Compress::new_with_window_bits(Compression::new(level.into()), false, window_bits),
    };
    let mut deflated = Vec::with_capacity(content.len() + Deflate::TAIL.len());
    let result = compressor.compress_vec(content, &mut deflated, FlushCompress::Sync);
    compressor.reset();
    COMPRESSOR.set(Some(((level, window_bits), compressor)));
    // The compressor stops early only if the buffer is full, and that is too long anyway.
    let len = deflated.len().checked_sub(Deflate::TAIL.len())?;
    deflated.truncate(len);
    (result.is_ok() && len < content.len()).then_some(deflated)
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;
    use std::sync::Arc;

    use flate2::{Decompress, FlushDecompress};
    use proptest::prelude::*;
    use tokio_tungstenite::tungstenite::protocol::frame::coding::Control;

    use super::*;
    use crate::adapter::Encoded;
    use crate::protocol::engineio::Message;

    fn deflate(threshold_bytes: usize, window_bits: u8) -> Deflate {
        Deflate::new(CompressionConfig { threshold_bytes, level: 6 }, window_bits)
    }

    fn binary(contents: &[Vec<u8>]) -> Arc<Encoded> {
        let messages = contents.iter().map(|content| Message::Binary(content.clone().into()));
        Encoded::messages(&messages.collect::<Vec<_>>())
    }

    /// Each message as a client reads it, and whether it was compressed.
    fn read(mut frames: &[u8]) -> Vec<(Vec<u8>, bool)> {
        let mut messages = Vec::new();
        while !frames.is_empty() {
            let mut cursor = Cursor::new(frames);
            let (header, len) = FrameHeader::parse(&mut cursor).unwrap().unwrap();
            let (content, rest) = frames[cursor.position() as usize..].split_at(len as usize);
            frames = rest;
            let mut message = content.to_vec();
            if header.rsv1 {
                message = Vec::with_capacity(MAX_BYTES);
                let input = [content, &Deflate::TAIL].concat();
                let mut client = Decompress::new(false);
                client.decompress_vec(&input, &mut message, FlushDecompress::Sync).unwrap();
            }
            messages.push((message, header.rsv1));
        }
        messages
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn client_reads_what_was_sent_and_frames_never_grow(
            parts in proptest::collection::vec((any::<Vec<u8>>(), 1..60usize), 1..4),
            window_bits in 8..=15u8,
        ) {
            let contents: Vec<_> = parts.iter().map(|(bytes, times)| bytes.repeat(*times)).collect();
            let packet = binary(&contents);
            let frames = packet.deflated_frames(Encoding::V4, deflate(0, window_bits));
            prop_assert!(frames.len() <= packet.frames().len());
            let read: Vec<_> = read(frames).into_iter().map(|(message, _)| message).collect();
            prop_assert_eq!(read, contents);
        }
    }

    #[test]
    fn threshold_applies_to_each_message_of_a_packet() {
        let packet = binary(&[vec![7; 99], vec![7; 100], (0..=255).collect()]);
        let read = read(packet.deflated_frames(Encoding::V4, deflate(100, 15)));
        assert_eq!(read.iter().map(|(_, is)| *is).collect::<Vec<_>>(), [false, true, false]);
    }

    #[test]
    fn recipients_with_the_same_encoding_and_window_share_the_frames() {
        let packet = binary(&[vec![7; 2000]]);
        let keys = [(Encoding::V4, 15), (Encoding::V4, 10), (Encoding::V3Bytes, 15)];
        let frames = |(encoding, bits)| packet.deflated_frames(encoding, deflate(1024, bits));
        let first = keys.map(frames);
        for (first, second) in first.into_iter().zip(keys.map(frames)) {
            assert!(first.len() < 100 && std::ptr::eq(first, second));
        }
        assert!(!std::ptr::eq(first[0], first[1]));
        assert_eq!(read(first[2])[0].0[..2], [4, 7], "revision 3 has a type byte");
    }

    #[test]
    fn some_packets_keep_their_frames() {
        let packets = [
            binary(&[vec![7; 2000]]).into_uncompressed(),
            binary(&[vec![7; MAX_BYTES]]),
            binary(&[(0..=255).collect()]),
            Encoded::control(Control::Pong, &[7; 125]),
        ];
        for packet in packets {
            let frames = packet.deflated_frames(Encoding::V4, deflate(0, 15));
            assert!(std::ptr::eq(frames, packet.frames()));
        }
    }
}
