//! The bounded queue of messages for one peer.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard};

use tokio::sync::Notify;

use super::peer_message::Message;
use super::{PeersConfig, SendError};
use crate::util::lock::Lock as _;

/// A frame takes no more messages once it has this size. So it can exceed the size by less than
/// its last message.
const MAX_FRAME_BYTES: usize = 1 << 20;

/// A bounded queue with one reader. When it is full, it refuses messages. Messages between nodes
/// are delivered at most once, and a sender must never wait for a slow peer.
#[derive(Debug)]
pub(super) struct PeerQueue {
    inner: Mutex<QueuedMessages>,
    filled: Notify,
    max_bytes: usize,
    max_messages: usize,
}

#[derive(Debug, Default)]
struct QueuedMessages {
    messages: VecDeque<Message>,
    bytes: usize,
    /// The size of all messages since the last `take_added_bytes`.
    added_bytes: usize,
    /// The number of the stream that may take messages. Older streams may still run, but get none.
    reader: Option<u64>,
    streams: u64,
}

impl PeerQueue {
    pub(super) fn new(config: &PeersConfig) -> Self {
        Self {
            inner: Mutex::default(),
            filled: Notify::new(),
            max_bytes: config.max_queue_bytes,
            max_messages: config.max_queue_messages,
        }
    }

    pub(super) fn push(&self, message: Message) -> Result<(), SendError> {
        let inner = self.inner.locked();
        if message.is_volatile() && inner.reader.is_none() {
            return Err(SendError::Down);
        }
        self.add(inner, message)
    }

    /// Refuses the message without a stream, and while a whole frame is waiting.
    pub(super) fn push_optional(&self, message: Message) -> bool {
        let inner = self.inner.locked();
        inner.reader.is_some() && inner.bytes < MAX_FRAME_BYTES && self.add(inner, message).is_ok()
    }

    fn add(
        &self,
        mut inner: MutexGuard<'_, QueuedMessages>,
        message: Message,
    ) -> Result<(), SendError> {
        let bytes = inner.bytes + message.bytes();
        if bytes > self.max_bytes || inner.messages.len() == self.max_messages {
            return Err(SendError::Full);
        }
        inner.added_bytes = inner.added_bytes.saturating_add(bytes - inner.bytes);
        inner.bytes = bytes;
        inner.messages.push_back(message);
        let was_empty = inner.messages.len() == 1;
        drop(inner);
        if was_empty {
            self.filled.notify_one();
        }
        Ok(())
    }

    /// Registers a new stream as the only reader, and returns its number.
    pub(super) fn open(&self) -> u64 {
        let mut inner = self.inner.locked();
        inner.streams += 1;
        inner.reader = Some(inner.streams);
        inner.streams
    }

    /// No stream gets messages until the next [`open`](Self::open).
    pub(super) fn close(&self) {
        self.inner.locked().reader = None;
        self.filled.notify_waiters();
    }

    /// Waits for messages, and takes all of them up to the size of a frame. Returns `None` if
    /// `stream` is no longer the reader.
    ///
    /// This can be cancelled without loss, because messages are taken and returned in the same
    /// poll.
    pub(super) async fn take(&self, stream: u64) -> Option<Vec<Message>> {
        loop {
            let filled = self.filled.notified();
            match self.try_take(stream) {
                Some(messages) if messages.is_empty() => filled.await,
                Some(messages) => return Some(messages),
                None => {
                    // Passes the wake-up on, because it may have been meant for the newer stream.
                    self.filled.notify_one();
                    return None;
                }
            }
        }
    }

    fn try_take(&self, stream: u64) -> Option<Vec<Message>> {
        let mut inner = self.inner.locked();
        if inner.reader != Some(stream) {
            return None;
        }
        let mut taken = Vec::new();
        let mut bytes = 0;
        while bytes < MAX_FRAME_BYTES
            && let Some(message) = inner.messages.pop_front()
        {
            bytes += message.bytes();
            taken.push(message);
        }
        inner.bytes -= bytes;
        if inner.messages.is_empty() && inner.messages.capacity() > MAX_IDLE_CAPACITY {
            inner.messages = VecDeque::new();
        }
        Some(taken)
    }

    pub(super) fn reader(&self) -> Option<u64> {
        self.inner.locked().reader
    }

    pub(super) fn take_added_bytes(&self) -> usize {
        std::mem::take(&mut self.inner.locked().added_bytes)
    }

    pub(super) fn bytes(&self) -> usize {
        self.inner.locked().bytes
    }
}

/// An empty queue with more capacity than this frees its memory.
const MAX_IDLE_CAPACITY: usize = 1024;

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::adapter::peers::Broadcast;
    use crate::protocol::socketio::Payload;
    use crate::state::Target;

    fn queue(max_bytes: usize, max_messages: usize) -> PeerQueue {
        let config = PeersConfig { max_queue_bytes: max_bytes, max_queue_messages: max_messages };
        PeerQueue::new(&config)
    }

    fn message(request: u64) -> Message {
        Message::AckCount { request, sockets: 0 }
    }

    fn broadcast(len: usize, volatile: bool) -> Message {
        Message::Broadcast(Broadcast {
            namespace: "/".into(),
            applied: 0,
            target: Target::default(),
            payload: Payload { json: "x".repeat(len).into(), attachments: Vec::new() },
            volatile,
            ack: None,
            uncompressed: false,
        })
    }

    #[test]
    fn all_waiting_messages_are_taken_together_and_in_order() {
        let queue = queue(1 << 20, 100);
        let stream = queue.open();
        let messages: Vec<_> = (0..10).map(message).collect();
        for message in &messages {
            queue.push(message.clone()).unwrap();
        }
        assert_eq!(queue.take(stream).now_or_never(), Some(Some(messages)));
        assert_eq!(queue.take(stream).now_or_never(), None);
        assert_eq!(queue.bytes(), 0);
    }

    #[test]
    fn frames_have_a_maximum_size_except_for_one_large_message() {
        let queue = queue(16 << 20, 100);
        let stream = queue.open();
        for len in [MAX_FRAME_BYTES / 2, MAX_FRAME_BYTES / 2, 1, MAX_FRAME_BYTES * 2, 1] {
            queue.push(broadcast(len, false)).unwrap();
        }
        let frames: Vec<usize> = std::iter::from_fn(|| queue.take(stream).now_or_never())
            .map(|frame| frame.unwrap().len())
            .collect();
        assert_eq!(frames, [2, 2, 1]);
    }

    #[test]
    fn full_queue_refuses_messages_by_number_and_by_bytes() {
        let by_messages = queue(1 << 20, 2);
        by_messages.push(message(0)).unwrap();
        by_messages.push(message(1)).unwrap();
        assert_eq!(by_messages.push(message(2)), Err(SendError::Full));

        let by_bytes = queue(1000, 100);
        by_bytes.push(broadcast(500, false)).unwrap();
        assert_eq!(by_bytes.push(broadcast(500, false)), Err(SendError::Full));
        by_bytes.push(message(0)).unwrap();
        let stream = by_bytes.open();
        assert_eq!(by_bytes.take(stream).now_or_never().flatten().map(|all| all.len()), Some(2));
        by_bytes.push(broadcast(500, false)).unwrap();
    }

    #[test]
    fn volatile_message_is_refused_without_a_stream() {
        let queue = queue(1 << 20, 100);
        assert_eq!(queue.push(broadcast(1, true)), Err(SendError::Down));
        queue.open();
        assert_eq!(queue.push(broadcast(1, true)), Ok(()));
    }

    #[test]
    fn optional_message_needs_a_stream_without_a_backlog() {
        let queue = queue(16 << 20, 100);
        assert!(!queue.push_optional(broadcast(1, false)));
        queue.open();
        assert!(queue.push_optional(broadcast(MAX_FRAME_BYTES, false)));
        assert!(!queue.push_optional(broadcast(1, false)));
        assert_eq!(queue.push(broadcast(1, false)), Ok(()));
    }

    #[test]
    fn default_queue_takes_a_long_loop_of_short_messages() {
        let queue = PeerQueue::new(&PeersConfig::default());
        let short = broadcast(20, false);
        assert!((0..300_000).all(|_| queue.push(short.clone()).is_ok()));
    }

    #[test]
    fn only_the_newest_stream_takes_messages() {
        let queue = queue(1 << 20, 100);
        let old = queue.open();
        let mut waiting = Box::pin(queue.take(old));
        assert_eq!(waiting.as_mut().now_or_never(), None);
        queue.close();
        let new = queue.open();
        queue.push(message(0)).unwrap();
        assert_eq!(waiting.as_mut().now_or_never(), Some(None));
        assert_eq!(queue.take(new).now_or_never(), Some(Some(vec![message(0)])));
    }

    #[test]
    fn remaining_messages_wait_for_the_next_stream() {
        let queue = queue(1 << 20, 100);
        queue.push(message(0)).unwrap();
        queue.open();
        queue.close();
        let stream = queue.open();
        assert_eq!(queue.take(stream).now_or_never(), Some(Some(vec![message(0)])));
    }
}
