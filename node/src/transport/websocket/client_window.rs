//! Keeps the last bytes of a client's compressed messages, as long as it may refer to them.
//!
//! The handshake forbids such references, but Safari 15 makes them. Socket.IO's packets resemble
//! each other, so a client that keeps its window soon refers to it. For any other client, the node
//! frees the bytes after some messages.

use super::deflate::{WINDOW_BYTES, inflate, last_window};
use super::frames::FrameError;

/// After so many short messages in a row without a reference, the client counts as correct.
const PROOF_MESSAGES: u8 = 16;

/// A shorter message, such as a pong, has nothing that is worth a reference.
const MIN_PROOF_BYTES: usize = 8;

/// A longer message moves the similar ones out of the window.
const MAX_PROOF_BYTES: usize = 2048;

#[derive(Debug, Default)]
pub(super) struct ClientWindow {
    /// At most [`WINDOW_BYTES`].
    bytes: Vec<u8>,
    /// A message has referred to an earlier one.
    is_needed: bool,
    /// Counts up to [`PROOF_MESSAGES`], and then stays.
    proofs: u8,
}

impl ClientWindow {
    /// Inflates the client's next message.
    pub(super) fn inflate(
        &mut self,
        content: &[u8],
        max_bytes: usize,
    ) -> Result<Vec<u8>, FrameError> {
        if self.proofs == PROOF_MESSAGES {
            return inflate(content, &[], max_bytes);
        }
        let message = self.inflate_and_watch(content, max_bytes)?;
        self.add(&message);
        if self.proofs == PROOF_MESSAGES {
            self.bytes = Vec::new();
        }
        Ok(message)
    }

    fn inflate_and_watch(
        &mut self,
        content: &[u8],
        max_bytes: usize,
    ) -> Result<Vec<u8>, FrameError> {
        if !self.is_needed {
            let alone = inflate(content, &[], max_bytes);
            if !matches!(alone, Err(FrameError::Protocol(_))) {
                return alone;
            }
            self.is_needed = true;
        }
        inflate(content, &self.bytes, max_bytes)
    }

    fn add(&mut self, message: &[u8]) {
        if self.is_needed || message.len() > MAX_PROOF_BYTES {
            self.proofs = 0;
        } else if message.len() >= MIN_PROOF_BYTES {
            self.proofs += 1;
        }
        let new = last_window(message);
        let excess = (self.bytes.len() + new.len()).saturating_sub(WINDOW_BYTES);
        self.bytes.drain(..excess);
        self.bytes.reserve_exact(new.len());
        self.bytes.extend_from_slice(new);
    }
}

#[cfg(test)]
mod tests {
    use flate2::{Compress, Compression, FlushCompress};

    use super::*;
    use crate::adapter::Deflate;

    fn compressor() -> Compress {
        Compress::new(Compression::default(), false)
    }

    /// Checks that `text` arrives as it was sent.
    fn send(window: &mut ClientWindow, client: &mut Compress, text: &str) {
        let mut content: Vec<u8> = Vec::with_capacity(text.len() + 1024);
        client.compress_vec(text.as_bytes(), &mut content, FlushCompress::Sync).unwrap();
        content.truncate(content.len() - Deflate::TAIL.len());
        assert_eq!(window.inflate(&content, text.len()), Ok(text.as_bytes().to_vec()));
    }

    fn event(number: usize) -> String {
        format!("42[\"note\",{number}]")
    }

    #[test]
    fn client_that_keeps_its_window_is_understood() {
        let (mut window, mut client) = (ClientWindow::default(), compressor());
        let long: String = (0..5000).map(event).collect();
        for _ in 0..100 {
            send(&mut window, &mut client, "3");
        }
        for number in 0..100 {
            send(&mut window, &mut client, &event(number));
            if number % 40 == 39 {
                send(&mut window, &mut client, &long);
            }
        }
        assert!(window.is_needed);
        assert_eq!(window.bytes.len(), WINDOW_BYTES);
    }

    #[test]
    fn window_of_a_correct_client_is_freed() {
        let mut window = ClientWindow::default();
        for number in 0..usize::from(PROOF_MESSAGES) {
            send(&mut window, &mut compressor(), &event(number));
        }
        send(&mut window, &mut compressor(), &event(0));
        assert_eq!(window.bytes.capacity(), 0);
    }

    #[test]
    fn message_cannot_refer_to_that_of_another_client() {
        send(&mut ClientWindow::default(), &mut compressor(), "Hello");
        let result = ClientWindow::default().inflate(b"\xf2\x00\x11\x00\x00", 100);
        assert!(matches!(result, Err(FrameError::Protocol(_))));
    }
}
