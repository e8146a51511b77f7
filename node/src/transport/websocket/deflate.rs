//! Negotiates `permessage-deflate` (RFC 7692), and inflates the messages of clients.
//!
//! Neither side may refer to an earlier message ("no context takeover"). `client_window.rs` serves
//! the clients that do. `adapter/packets/deflated_frames.rs` compresses the messages to clients.

use std::cell::Cell;

use flate2::{Decompress, FlushDecompress, Status};
use http::{HeaderMap, HeaderValue, header};

use super::frames::FrameError;
use crate::adapter::Deflate;
use crate::protocol::engineio::CompressionConfig;

const ANSWER: &str = "permessage-deflate; server_no_context_takeover; client_no_context_takeover";

/// Accepts the first valid offer of a client. Returns the value of `Sec-WebSocket-Extensions` for
/// the response, too.
pub(crate) fn negotiate(
    headers: &HeaderMap,
    config: CompressionConfig,
) -> Option<(Deflate, HeaderValue)> {
    if is_swift_client(headers) {
        return None;
    }
    let lines = headers.get_all(header::SEC_WEBSOCKET_EXTENSIONS).into_iter();
    let mut offers = lines.filter_map(|line| line.to_str().ok()).flat_map(|line| line.split(','));
    let Offer { server_window_bits } = offers.find_map(Offer::parse)?;
    let answer = match server_window_bits {
        None => HeaderValue::from_static(ANSWER),
        Some(bits) => HeaderValue::try_from(format!("{ANSWER}; server_max_window_bits={bits}"))
            .expect("the text is ASCII"),
    };
    Some((Deflate::new(config, server_window_bits.unwrap_or(15)), answer))
}

/// The Swift client finds the answer only under the spelling `Sec-WebSocket-Extensions`, which
/// hyper and many proxies do not keep. It would then close at the first compressed packet.
fn is_swift_client(headers: &HeaderMap) -> bool {
    // An app can replace the origin, but not the offer.
    const OFFER: &str = "permessage-deflate; client_max_window_bits; server_max_window_bits=15";
    let Some(origin) = headers.get(header::ORIGIN).map(HeaderValue::as_bytes) else { return false };
    origin.starts_with(b"ws://")
        || origin.starts_with(b"wss://")
        || headers.get(header::SEC_WEBSOCKET_EXTENSIONS).is_some_and(|offer| offer == OFFER)
}

/// The part of an offer that changes the answer. The node can inflate any window of a client.
struct Offer {
    server_window_bits: Option<u8>,
}

impl Offer {
    /// Returns `None` for another extension, and for an offer with an unknown, invalid or repeated
    /// parameter (RFC 7692, section 7).
    fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split(';').map(str::trim);
        if parts.next()? != "permessage-deflate" {
            return None;
        }
        let mut offer = Self { server_window_bits: None };
        let mut names = Vec::new();
        for part in parts {
            let (name, bits) = match part.split_once('=') {
                Some((name, value)) => (name.trim_end(), Some(window_bits(value.trim_start())?)),
                None => (part, None),
            };
            match (name, bits) {
                _ if names.contains(&name) => return None,
                ("server_no_context_takeover" | "client_no_context_takeover", None)
                | ("client_max_window_bits", _) => {}
                ("server_max_window_bits", Some(_)) => offer.server_window_bits = bits,
                _ => return None,
            }
            names.push(name);
        }
        Some(offer)
    }
}

/// A number from 8 to 15, without a sign or a leading zero. It may stand in quotes.
fn window_bits(value: &str) -> Option<u8> {
    let unquoted = value.strip_prefix('"').and_then(|value| value.strip_suffix('"'));
    let digits = unquoted.unwrap_or(value);
    digits.parse().ok().filter(|bits| (8..=15).contains(bits) && !digits.starts_with(['0', '+']))
}

thread_local! {
    static DECOMPRESSOR: Cell<Option<Decompress>> = const { Cell::new(None) };
}

/// An empty last block. Only a message whose own blocks are complete reaches its end with this.
const LAST_BLOCK: [u8; 5] = [1, 0, 0, 0xff, 0xff];

const INVALID: FrameError = FrameError::Protocol("compressed message is invalid");

/// How far back DEFLATE can refer.
pub(super) const WINDOW_BYTES: usize = 32 << 10;

/// The end of `bytes` to which later data can refer.
pub(super) fn last_window(bytes: &[u8]) -> &[u8] {
    &bytes[bytes.len().saturating_sub(WINDOW_BYTES)..]
}

/// Inflates a complete message, which may refer to the `earlier` bytes. Stops at the first byte
/// beyond `max_bytes`.
pub(super) fn inflate(
    content: &[u8],
    earlier: &[u8],
    max_bytes: usize,
) -> Result<Vec<u8>, FrameError> {
    if content.is_empty() {
        return Ok(Vec::new());
    }
    let mut decompressor = DECOMPRESSOR.take().unwrap_or_else(|| Decompress::new(false));
    let result = inflate_with(&mut decompressor, content, earlier, max_bytes);
    DECOMPRESSOR.set(Some(decompressor));
    result
}

/// Further blocks may follow a last block (RFC 7692, section 7.2.1), but the decompressor ends
/// there. Each new start copies the window, so the length of the content limits their number.
fn inflate_with(
    decompressor: &mut Decompress,
    content: &[u8],
    earlier: &[u8],
    max_bytes: usize,
) -> Result<Vec<u8>, FrameError> {
    let max_starts = 16 + content.len() / 256;
    let mut message: Vec<u8> = Vec::new();
    let mut rest = content;
    for _ in 0..max_starts {
        decompressor.reset(false);
        for known in [earlier, message.as_slice()] {
            if !known.is_empty() {
                decompressor.set_dictionary(last_window(known)).map_err(|_| INVALID)?;
            }
        }
        inflate_to_last_block(decompressor, rest, &mut message, max_bytes)?;
        rest = rest.get(decompressor.total_in() as usize..).unwrap_or_default();
        // A client may end with a last block of its own, and one more byte (section 7.2.3.4).
        if rest.len() <= 1 {
            return Ok(message);
        }
    }
    Err(FrameError::Protocol("compressed message has too many last blocks"))
}

fn inflate_to_last_block(
    decompressor: &mut Decompress,
    content: &[u8],
    message: &mut Vec<u8>,
    max_bytes: usize,
) -> Result<(), FrameError> {
    for mut input in [content, &Deflate::TAIL, &LAST_BLOCK] {
        while !input.is_empty() || message.len() == message.capacity() {
            if message.len() == message.capacity() {
                let wanted = message.len().max(content.len().saturating_mul(4)).max(1024);
                message.reserve_exact(wanted.min(max_bytes + 1 - message.len()));
            }
            let before = decompressor.total_in();
            let status = decompressor.decompress_vec(input, message, FlushDecompress::None);
            input = &input[(decompressor.total_in() - before) as usize..];
            if message.len() > max_bytes {
                return Err(FrameError::TooLong);
            }
            if status.map_err(|_| INVALID)? == Status::StreamEnd {
                return Ok(());
            }
        }
    }
    Err(INVALID)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use flate2::Compression;
    use flate2::write::DeflateEncoder;
    use proptest::prelude::*;

    use super::*;

    /// Inflates a message that has no earlier one.
    fn inflate(content: &[u8], max_bytes: usize) -> Result<Vec<u8>, FrameError> {
        super::inflate(content, &[], max_bytes)
    }

    /// What follows [`ANSWER`], if the node accepts one of the offers.
    fn answer(lines: &[&str]) -> Option<String> {
        let line = |line: &&str| (header::SEC_WEBSOCKET_EXTENSIONS, line.parse().unwrap());
        let (_, answer) = negotiate(&lines.iter().map(line).collect(), Default::default())?;
        Some(answer.to_str().unwrap().strip_prefix(ANSWER).unwrap().to_owned())
    }

    #[test]
    fn first_valid_offer_is_accepted() {
        for (lines, rest) in [
            (&["permessage-deflate"][..], ""),
            (&["permessage-deflate; client_max_window_bits"], ""),
            (&["permessage-deflate;client_max_window_bits=9 ;server_no_context_takeover"], ""),
            (&["permessage-deflate; server_max_window_bits=\"8\""], "; server_max_window_bits=8"),
            (&["other; a=1", "permessage-deflate; new, permessage-deflate"], ""),
            (
                &["permessage-deflate; server_max_window_bits=10, permessage-deflate"],
                "; server_max_window_bits=10",
            ),
        ] {
            assert_eq!(answer(lines).as_deref(), Some(rest), "{lines:?}");
        }
    }

    #[test]
    fn invalid_offers_are_declined() {
        assert_eq!(answer(&[]), None);
        assert_eq!(answer(&["x-webkit-deflate-frame"]), None);
        for parameters in [
            "unknown",
            "server_max_window_bits",
            "server_max_window_bits=7",
            "server_max_window_bits=16",
            "server_max_window_bits=09",
            "client_max_window_bits=",
            "server_no_context_takeover=10",
            "client_max_window_bits; client_max_window_bits",
        ] {
            assert_eq!(answer(&[&format!("permessage-deflate; {parameters}")]), None);
        }
    }

    fn deflated(message: &[u8]) -> Vec<u8> {
        let mut encoder = DeflateEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(message).unwrap();
        encoder.flush().unwrap();
        encoder.get_ref().strip_suffix(&Deflate::TAIL).unwrap().to_vec()
    }

    /// The forms of "Hello" in RFC 7692, section 7.2.3.
    #[test]
    fn all_kinds_of_blocks_are_inflated() {
        for content in [
            &b"\xf2\x48\xcd\xc9\xc9\x07\x00"[..],
            b"\x00\x05\x00\xfa\xffHello\x00",
            b"\xf3\x48\xcd\xc9\xc9\x07\x00\x00",
            b"\xf2\x48\x05\x00\x00\x00\xff\xff\xca\xc9\xc9\x07\x00",
        ] {
            assert_eq!(inflate(content, 5).as_deref(), Ok(&b"Hello"[..]), "{content:?}");
        }
        assert_eq!(inflate(b"\x00", 5), Ok(Vec::new()));
    }

    #[test]
    fn message_cannot_refer_to_an_earlier_one_or_end_within_a_block() {
        assert!(inflate(b"\xf2\x48\xcd\xc9\xc9\x07\x00", 100).is_ok());
        assert_eq!(inflate(b"\xf2\x00\x11\x00\x00", 100), Err(INVALID));
        assert_eq!(inflate(b"\x00\x50\x00\xaf\xffHel", 100), Err(INVALID));
        assert_eq!(inflate(b"\xf3\x48\xcd\xc9\xc9\x07\x00more", 100), Err(INVALID));
    }

    /// "Hello" in a last block.
    const FINISHED_HELLO: &[u8] = b"\xf3\x48\xcd\xc9\xc9\x07\x00";

    #[test]
    fn block_after_a_last_one_can_refer_to_it() {
        let content = [FINISHED_HELLO, b"\xf2\x00\x11\x00\x00".as_slice()].concat();
        assert_eq!(inflate(&content, 10), Ok(b"HelloHello".to_vec()));
        assert_eq!(inflate(&content, 9), Err(FrameError::TooLong));
    }

    #[test]
    fn short_message_has_at_most_16_last_blocks() {
        assert_eq!(inflate(&FINISHED_HELLO.repeat(16), 100), Ok(b"Hello".repeat(16)));
        assert!(matches!(inflate(&FINISHED_HELLO.repeat(17), 100), Err(FrameError::Protocol(_))));
    }

    #[test]
    fn inflating_stops_at_the_limit() {
        let content = deflated(&vec![0; 1 << 20]);
        assert_eq!(inflate(&content, 1 << 20).unwrap().len(), 1 << 20);
        assert_eq!(inflate(&content, (1 << 20) - 1), Err(FrameError::TooLong));
        let mut decompressor = Decompress::new(false);
        assert_eq!(inflate_with(&mut decompressor, &content, &[], 5000), Err(FrameError::TooLong));
        assert_eq!(decompressor.total_out(), 5001);
    }

    proptest! {
        #[test]
        fn inflating_returns_what_was_deflated(bytes in any::<Vec<u8>>(), times in 0..200usize) {
            let message = bytes.repeat(times);
            prop_assert_eq!(inflate(&deflated(&message), message.len()), Ok(message));
        }

        #[test]
        fn blocks_after_last_ones_are_inflated(parts in any::<[Vec<u8>; 3]>(), times in 1..50usize) {
            let parts = parts.map(|part| part.repeat(times));
            let mut content: Vec<u8> = Vec::new();
            for part in &parts[..2] {
                let mut encoder = DeflateEncoder::new(Vec::new(), Compression::default());
                encoder.write_all(part).unwrap();
                content.extend(encoder.finish().unwrap());
            }
            content.extend(deflated(&parts[2]));
            let message = parts.concat();
            prop_assert_eq!(inflate(&content, message.len()), Ok(message));
        }

        #[test]
        fn any_bytes_are_refused_or_stay_within_the_limit(content in any::<Vec<u8>>()) {
            prop_assert!(inflate(&content, 50).map_or(true, |message| message.len() <= 50));
        }
    }
}
