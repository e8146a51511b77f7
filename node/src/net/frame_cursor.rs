//! Finds the frames in one direction of an HTTP/2 connection (RFC 9113, section 4.1). It does no
//! I/O, and copies only their headers.

const HEADER_LEN: usize = 9;

/// A client sends this many bytes before its first frame.
const PREFACE_LEN: usize = 24;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const PING: u8 = 6;
const CONTINUATION: u8 = 9;
/// Our own type. HTTP/2 requires a peer to ignore types that it does not know (section 5.5).
const RECEIPT: u8 = 0xf1;

const ACK: u8 = 1;
const END_HEADERS: u8 = 4;
/// The flag of a receipt for bytes of a large message.
const FOR_LARGE: u8 = 1;

/// A frame with this much data belongs to a large message. A frame of the default size is then full,
/// or nearly so.
const LARGE_FRAME_BYTES: usize = 16_000;

/// The frame that tells a sender that its bytes arrive.
pub(super) fn receipt(is_for_large: bool) -> &'static [u8] {
    if is_for_large {
        &[0, 0, 0, RECEIPT, FOR_LARGE, 0, 0, 0, 0]
    } else {
        &[0, 0, 0, RECEIPT, 0, 0, 0, 0, 0]
    }
}

/// What some bytes contained.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SeenFrames {
    /// Any part of a large frame.
    pub(super) large: bool,
    pub(super) ping: bool,
    pub(super) pong: bool,
    pub(super) receipt: bool,
    pub(super) receipt_for_large: bool,
}

/// The position in the frames of one direction.
#[derive(Debug, Default)]
pub(super) struct FrameCursor {
    header: [u8; HEADER_LEN],
    header_len: usize,
    /// The bytes until the next header.
    remaining: usize,
    is_large: bool,
    /// False before the first frame, which must be SETTINGS, and inside a block of header fields.
    may_insert: bool,
}

impl FrameCursor {
    pub(super) fn of_client() -> Self {
        Self { remaining: PREFACE_LEN, ..Self::default() }
    }

    pub(super) fn of_server() -> Self {
        Self::default()
    }

    /// Whether another frame may be inserted here.
    pub(super) fn is_between_frames(&self) -> bool {
        self.may_insert && self.remaining == 0 && self.header_len == 0
    }

    /// Moves over the next bytes, and adds what they contain to `seen`.
    pub(super) fn advance(&mut self, mut bytes: &[u8], seen: &mut SeenFrames) {
        while !bytes.is_empty() {
            let taken;
            if self.remaining > 0 {
                taken = self.remaining.min(bytes.len());
                self.remaining -= taken;
                seen.large |= self.is_large;
            } else {
                taken = (HEADER_LEN - self.header_len).min(bytes.len());
                self.header[self.header_len..][..taken].copy_from_slice(&bytes[..taken]);
                self.header_len += taken;
                if self.header_len == HEADER_LEN {
                    self.begin_frame(seen);
                }
            }
            bytes = &bytes[taken..];
        }
    }

    fn begin_frame(&mut self, seen: &mut SeenFrames) {
        let [high, middle, low, kind, flags, ..] = self.header;
        self.header_len = 0;
        self.remaining = u32::from_be_bytes([0, high, middle, low]) as usize;
        self.is_large = kind == DATA && self.remaining >= LARGE_FRAME_BYTES;
        self.may_insert = !matches!(kind, HEADERS | CONTINUATION) || flags & END_HEADERS != 0;
        seen.ping |= kind == PING && flags & ACK == 0;
        seen.pong |= kind == PING && flags & ACK != 0;
        seen.receipt |= kind == RECEIPT;
        seen.receipt_for_large |= kind == RECEIPT && flags & FOR_LARGE != 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, flags: u8, len: usize) -> Vec<u8> {
        let [_, high, middle, low] = (len as u32).to_be_bytes();
        // The payload looks like pings, in case the cursor loses its place.
        [vec![high, middle, low, kind, flags, 0, 0, 0, 1], vec![PING; len]].concat()
    }

    #[test]
    fn frames_are_found_however_the_bytes_are_split() {
        let frames = [frame(DATA, 0, 16_384), frame(PING, ACK, 8), receipt(true).to_vec()];
        let bytes = [vec![PING; PREFACE_LEN], frames.concat()].concat();
        for size in [1, 2, 7, 9, 10, 4096, bytes.len()] {
            let (mut cursor, mut seen) = (FrameCursor::of_client(), SeenFrames::default());
            bytes.chunks(size).for_each(|chunk| cursor.advance(chunk, &mut seen));
            let (large, pong, receipt, receipt_for_large) = (true, true, true, true);
            assert_eq!(seen, SeenFrames { large, ping: false, pong, receipt, receipt_for_large });
            assert!(cursor.is_between_frames());
        }
    }

    #[test]
    fn nothing_is_inserted_first_or_into_a_frame_or_a_block_of_fields() {
        let (mut cursor, mut seen) = (FrameCursor::of_server(), SeenFrames::default());
        let mut is_between_after = |bytes: &[u8]| {
            cursor.advance(bytes, &mut seen);
            cursor.is_between_frames()
        };
        assert!(!is_between_after(&[]));
        assert!(!is_between_after(&frame(HEADERS, 0, 5)));
        assert!(is_between_after(&frame(CONTINUATION, END_HEADERS, 5)));
        let data = frame(DATA, 0, 5);
        let parts = [&data[..4], &data[4..11], &data[11..]];
        assert_eq!(parts.map(is_between_after), [false, false, true]);
        assert_eq!(seen, SeenFrames::default());
    }
}
