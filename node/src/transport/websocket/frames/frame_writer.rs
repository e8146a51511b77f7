//! Writes all pending packets at once, and remembers how many bytes the stream has taken.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::sync::Arc;

use smallvec::SmallVec;
use tokio::time::Instant;
use tokio_tungstenite::tungstenite::protocol::frame::coding::Control;

use crate::adapter::{Deflate, Encoded, OutboxSize};
use crate::metrics;
use crate::protocol::engineio::Encoding;

use super::Scratch;

/// From this length on, another slice for the system costs less than a copy of the packet.
const VECTORED_FROM_BYTES: usize = 4096;
/// The maximum number of slices in one write. Linux accepts 1024.
const MAX_SLICES: usize = 64;
/// When the queue is empty, it frees its memory if a burst has made it longer than this.
const KEPT_CAPACITY: usize = 16;

/// The packets that the client gets next. The first one may be written in part.
#[derive(Debug, Default)]
pub(crate) struct FrameWriter {
    pub(crate) pending: VecDeque<Arc<Encoded>>,
    /// How many bytes from the outbox are not written yet.
    pub(crate) unwritten_bytes: usize,
    /// Decides which form of a packet is written.
    encoding: Encoding,
    deflate: Option<Deflate>,
    /// How many bytes of the first packet are written.
    written_bytes: usize,
}

/// A part of one write.
enum WriteSlice {
    Copied(Range<usize>),
    Long(usize),
}

impl FrameWriter {
    pub(crate) fn new(encoding: Encoding, deflate: Option<Deflate>) -> Self {
        Self { encoding, deflate, ..Self::default() }
    }

    pub(crate) fn encoding(&self) -> Encoding {
        self.encoding
    }

    /// The bytes and packets that are not written yet.
    pub(crate) fn unwritten_size(&self) -> OutboxSize {
        OutboxSize { bytes: self.unwritten_bytes, packets: self.pending.len() }
    }

    /// Whether a packet is written in part.
    pub(crate) fn is_within_frame(&self) -> bool {
        self.written_bytes > 0
    }

    /// Answers a WebSocket ping. If a client pings without reading, only the last answer is kept
    /// (RFC 6455, section 5.5.3), so that answers cannot pile up.
    pub(crate) fn answer_ping(&mut self, content: &[u8]) {
        let pong = Encoded::control(Control::Pong, content);
        let is_begun = self.pending.len() == 1 && self.is_within_frame();
        match self.pending.back_mut() {
            Some(last) if !is_begun && last.frames()[0] == pong.frames()[0] => *last = pong,
            _ => self.pending.push_back(pong),
        }
    }

    /// Writes all pending packets. Returns `WouldBlock` if the stream takes no more bytes. The
    /// next call continues there.
    ///
    /// `try_write` gets one or more slices, and returns how many bytes the stream has taken.
    pub(crate) fn write(
        &mut self,
        mut try_write: impl FnMut(&[IoSlice<'_>]) -> io::Result<usize>,
        now: Instant,
    ) -> io::Result<()> {
        while !self.pending.is_empty() {
            let written = match self.write_once(&mut try_write) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => written,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            self.release(written, now);
        }
        if self.pending.capacity() > KEPT_CAPACITY {
            self.pending = VecDeque::new();
        }
        Ok(())
    }

    fn write_once(
        &self,
        try_write: &mut impl FnMut(&[IoSlice<'_>]) -> io::Result<usize>,
    ) -> io::Result<usize> {
        if self.pending.len() == 1 {
            return try_write(&[IoSlice::new(self.unwritten(0))]);
        }
        let mut scratch = Scratch::take();
        let parts = self.copy_short_packets(&mut scratch);
        let slices: SmallVec<IoSlice<'_>, 8> = parts
            .iter()
            .map(|part| match part {
                WriteSlice::Copied(range) => IoSlice::new(&scratch[range.clone()]),
                WriteSlice::Long(index) => IoSlice::new(self.unwritten(*index)),
            })
            .collect();
        try_write(&slices)
    }

    fn copy_short_packets(&self, scratch: &mut Scratch) -> SmallVec<WriteSlice, 8> {
        let mut parts = SmallVec::new();
        let mut copied = 0;
        let mut start = 0;
        for index in 0..self.pending.len() {
            let bytes = self.unwritten(index);
            let is_long = bytes.len() >= VECTORED_FROM_BYTES;
            if is_long && start < copied {
                parts.push(WriteSlice::Copied(start..copied));
                start = copied;
            }
            if parts.len() + 1 >= MAX_SLICES {
                break;
            }
            if is_long {
                parts.push(WriteSlice::Long(index));
            } else if copied + bytes.len() <= scratch.len() {
                scratch[copied..copied + bytes.len()].copy_from_slice(bytes);
                copied += bytes.len();
            } else {
                break;
            }
        }
        if start < copied {
            parts.push(WriteSlice::Copied(start..copied));
        }
        parts
    }

    fn frames<'a>(&self, packet: &'a Encoded) -> &'a [u8] {
        match self.deflate {
            None => packet.frames_in(self.encoding),
            Some(deflate) => packet.deflated_frames(self.encoding, deflate),
        }
    }

    fn unwritten(&self, index: usize) -> &[u8] {
        let frames = self.frames(&self.pending[index]);
        if index == 0 { &frames[self.written_bytes..] } else { frames }
    }

    fn release(&mut self, written: usize, now: Instant) {
        let mut left = self.written_bytes + written;
        let mut complete = 0;
        for packet in &self.pending {
            let len = self.frames(packet).len();
            if left < len {
                break;
            }
            left -= len;
            complete += 1;
        }
        self.written_bytes = left;
        // The outbox counts packets with their length before compression.
        let released = match self.deflate {
            None => written,
            Some(_) => self.pending.range(..complete).map(|packet| packet.frames().len()).sum(),
        };
        self.unwritten_bytes = self.unwritten_bytes.saturating_sub(released);
        metrics::SENT_BYTES.add(written as u64);
        metrics::PACKETS_SENT.add(complete as u64);
        let packets = self.pending.drain(..complete);
        metrics::DELIVERY_DELAY.record_all(packets.filter_map(|packet| packet.delay(now)));
    }
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use proptest::prelude::*;
    use tokio_tungstenite::tungstenite::protocol::Role;
    use tokio_tungstenite::tungstenite::{Error, Message, WebSocket};

    use super::*;

    /// Writes `texts` to a stream that takes as many bytes in each write as `takes` says, in a
    /// cycle. A zero stands for a stream that would block. Returns the bytes and the number of
    /// writes.
    fn write(texts: &[String], takes: &[usize]) -> (Vec<u8>, usize) {
        let mut writer = FrameWriter::default();
        writer.pending.extend(texts.iter().map(|text| Encoded::engine_text(text)));
        let mut written = Vec::new();
        let mut calls = 0;
        let mut takes = takes.iter().copied().cycle();
        let now = Instant::now();
        loop {
            let result = writer.write(
                |slices| {
                    calls += 1;
                    let take = takes.next().unwrap();
                    if take == 0 {
                        return Err(io::ErrorKind::WouldBlock.into());
                    }
                    let offered: Vec<u8> = slices.iter().flat_map(|s| s.iter().copied()).collect();
                    let take = take.min(offered.len());
                    written.extend_from_slice(&offered[..take]);
                    Ok(take)
                },
                now,
            );
            match result {
                Ok(()) => return (written, calls),
                Err(error) => assert_eq!(error.kind(), io::ErrorKind::WouldBlock),
            }
        }
    }

    /// Returns what a client of tungstenite reads.
    fn read(bytes: Vec<u8>) -> Vec<String> {
        let mut client = WebSocket::from_raw_socket(Cursor::new(bytes), Role::Client, None);
        let mut texts = Vec::new();
        loop {
            match client.read() {
                Ok(Message::Text(text)) => texts.push(text.to_string()),
                Ok(other) => panic!("only text was written, not {other:?}"),
                Err(Error::ConnectionClosed | Error::Protocol(_) | Error::Io(_)) => return texts,
                Err(error) => panic!("{error}"),
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn client_reads_what_was_written_however_little_the_stream_takes(
            lens in proptest::collection::vec(prop_oneof![0..200usize, 4000..4200usize, 70_000..70_010usize], 0..12),
            mut takes in proptest::collection::vec(prop_oneof![0..10usize, 100..100_000usize], 1..5),
        ) {
            takes.push(1 << 20);
            let texts: Vec<_> = lens.iter().map(|&len| "x".repeat(len)).collect();
            let (written, _) = write(&texts, &takes);
            prop_assert_eq!(read(written), texts);
        }
    }

    #[test]
    fn pending_packets_leave_in_one_write() {
        let short = vec!["4[\"msg\"]".to_owned(); 500];
        assert_eq!(write(&short, &[usize::MAX]).1, 1);
        let mixed = ["short".to_owned(), "x".repeat(5000), "short".to_owned()];
        assert_eq!(write(&mixed, &[usize::MAX]).1, 1);
        let long = vec!["x".repeat(5000); 100];
        assert_eq!(write(&long, &[usize::MAX]).1, 2, "as many slices as one call takes");
    }

    #[test]
    fn only_the_last_ping_is_answered_when_answers_pile_up() {
        let mut writer = FrameWriter::default();
        for content in [b"a", b"b", b"c"] {
            writer.answer_ping(content);
        }
        assert_eq!(writer.pending.len(), 1);
        assert_eq!(writer.pending[0].frames(), b"\x8a\x01c");
        let _ = writer.write(|_| Ok(1), Instant::now());

        writer.answer_ping(b"d");
        let mut writes = [Ok(1), Err(io::ErrorKind::WouldBlock.into())].into_iter();
        let result = writer.write(|_| writes.next().unwrap(), Instant::now());
        assert_eq!(result.unwrap_err().kind(), io::ErrorKind::WouldBlock);
        writer.answer_ping(b"e");
        assert_eq!(writer.pending.len(), 2, "an answer that has begun cannot be replaced");
    }

    #[test]
    fn compressed_packet_leaves_the_outbox_with_its_whole_length() {
        let deflate = Deflate::new(Default::default(), 15);
        let mut writer = FrameWriter::new(Encoding::V4, Some(deflate));
        let packet = Encoded::engine_text(&"4".repeat(5000));
        writer.pending.extend([packet.clone(), packet.clone()]);
        writer.unwritten_bytes = 2 * packet.frames().len();
        let first = packet.deflated_frames(Encoding::V4, deflate).len();
        let mut writes = [Ok(first + 1), Err(io::ErrorKind::WouldBlock.into())].into_iter();
        writer.write(|_| writes.next().unwrap(), Instant::now()).unwrap_err();
        let bytes = packet.frames().len();
        assert_eq!(writer.unwritten_size(), OutboxSize { bytes, packets: 1 });
    }

    #[test]
    fn writer_gives_its_memory_back_after_a_burst() {
        let mut writer = FrameWriter::default();
        writer.pending.extend((0..1000).map(|_| Encoded::engine_text("4")));
        writer
            .write(|slices| Ok(slices.iter().map(|slice| slice.len()).sum()), Instant::now())
            .unwrap();
        assert_eq!(writer.pending.capacity(), 0);
    }
}
