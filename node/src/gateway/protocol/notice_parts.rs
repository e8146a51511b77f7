//! Splits a large notice of a router into parts, and joins them again.
//!
//! An event can be larger than a message between nodes, and than the queue for a peer.

use bytes::Bytes;

use super::Notice;
use crate::protocol::socketio::Payload;
use crate::state::AddressedNotice;

const PART_BYTES: usize = 1 << 20;

/// The parts of a notice that are not sent yet.
#[derive(Default)]
pub(crate) struct UnsentParts {
    rest: Bytes,
    /// The number of frames in the notice.
    frames: usize,
}

impl UnsentParts {
    /// Returns `None` if the encoded notice needs no parts.
    pub(crate) fn of(notice: &Payload, frames: usize) -> Option<Self> {
        let message = AddressedNotice::message_of(notice)?;
        (message.len() > PART_BYTES).then(|| Self { rest: message.clone(), frames })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// How many frames the worker cannot have yet.
    pub(crate) fn frames(&self) -> usize {
        self.frames
    }

    /// Returns the next part, and the number of frames that it completes.
    pub(crate) fn take(&mut self) -> (Bytes, usize) {
        if self.rest.len() > PART_BYTES {
            return (self.rest.split_to(PART_BYTES), 0);
        }
        let Self { rest, frames } = std::mem::take(self);
        (rest, frames)
    }
}

/// The parts of a notice that have arrived.
#[derive(Default)]
pub(crate) struct ReceivedParts(Vec<u8>);

impl ReceivedParts {
    pub(crate) fn push(&mut self, part: &[u8]) {
        self.0.extend_from_slice(part);
    }

    /// Call this after the last part.
    pub(crate) fn take(&mut self) -> Option<Notice> {
        Notice::decode(&AddressedNotice::payload(std::mem::take(&mut self.0).into()))
    }
}

#[cfg(test)]
mod tests {
    use super::super::{ChannelId, NoticeContent};
    use super::*;

    fn notice(bytes: usize) -> Notice {
        let channel = ChannelId { node: 1, agent: 2, slot: 3 };
        let content = NoticeContent::Frames { number: 0, count: 7, updates: Vec::new(), losses: 0 };
        Notice::new(channel, 0, content).with("text", vec![vec![9; bytes].into()])
    }

    #[test]
    fn only_a_large_notice_is_split_and_its_last_part_completes_the_frames() {
        assert!(UnsentParts::of(&notice(100).encode(), 7).is_none());
        let large = notice(2 * PART_BYTES);
        let mut unsent = UnsentParts::of(&large.encode(), 7).unwrap();
        let mut received = ReceivedParts::default();
        let mut completed = Vec::new();
        while !unsent.is_empty() {
            let (part, frames) = unsent.take();
            assert!(part.len() <= PART_BYTES);
            received.push(&part);
            completed.push((frames, unsent.frames()));
        }
        assert_eq!(completed, [(0, 7), (0, 7), (7, 0)]);
        assert!(received.take() == Some(large));
    }
}
