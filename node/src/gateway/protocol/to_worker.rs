//! Writes frames, and joins them into messages.

use std::fmt::{self, Write as _};

use bytes::Bytes;
use bytestring::ByteString;
use serde::Serialize;

use super::{ConnectionNumber, SocketNumber};
use crate::adapter::OutboxSize;
use crate::protocol::socketio::Elements;

/// The `ack` of an event that has moved to a newer connection of its socket. The handler still gets
/// a callback, but the client does not wait for the answer.
pub(crate) const UNWANTED_ACK: u64 = 1 << 53;

/// The `claimed_at` of a socket's first connection.
pub(crate) const OLDEST_CLAIM: u64 = 1;

/// Frames that will travel in one message.
#[derive(Debug, Default)]
pub(crate) struct Frames {
    /// Each frame with a comma before it.
    pub(crate) text: String,
    pub(crate) attachments: Vec<Bytes>,
    pub(crate) count: usize,
    attached_bytes: usize,
}

impl Frames {
    pub(crate) fn one(kind: &str, elements: fmt::Arguments<'_>) -> Self {
        let mut frames = Self::default();
        frames.push(kind, elements);
        frames
    }

    /// Adds a frame. `elements` are JSON values with commas between them.
    pub(crate) fn push(&mut self, kind: &str, elements: fmt::Arguments<'_>) {
        let after_kind = if elements.as_str() == Some("") { "\"" } else { "\"," };
        self.text.extend([",[\"", kind, after_kind]);
        self.text.write_fmt(elements).expect("the elements of a frame are plain values");
        self.text.push(']');
        self.count += 1;
    }

    /// Adds a frame that is written already.
    pub(crate) fn push_text(&mut self, frame: &str) {
        self.text.extend([",", frame]);
        self.count += 1;
    }

    /// Adds the attachments of the last frame.
    pub(crate) fn attach(&mut self, attachments: &[Bytes]) {
        self.attached_bytes += attachments.iter().map(Bytes::len).sum::<usize>();
        self.attachments.extend_from_slice(attachments);
    }

    pub(crate) fn append(&mut self, other: Self) {
        if self.count == 0 {
            *self = other;
        } else {
            self.append_parts(&other.text, other.count, &other.attachments);
        }
    }

    pub(crate) fn append_parts(&mut self, text: &str, count: usize, attachments: &[Bytes]) {
        self.text.push_str(text);
        self.count += count;
        self.attach(attachments);
    }

    /// Replaces some frames, each by one with the same attachments.
    pub(crate) fn rewrite(&mut self, mut replacement: impl FnMut(&str) -> Option<String>) {
        let list = ["[0", &std::mem::take(&mut self.text), "]"].concat();
        for frame in Elements::of(&list).skip(1) {
            self.text.extend([",", replacement(frame).as_deref().unwrap_or(frame)]);
        }
    }

    /// The text of each frame.
    pub(crate) fn split(&self) -> Vec<String> {
        let list = ["[0", &self.text, "]"].concat();
        Elements::of(&list).skip(1).map(str::to_owned).collect()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.text.len() + self.attached_bytes
    }

    pub(crate) fn into_message(self) -> (String, Vec<Bytes>) {
        let count = self.attachments.len().to_string();
        (["[", &count, &self.text, "]"].concat(), self.attachments)
    }
}

/// Adds the frame `outbox`. `size` is `None` if the socket has ended or its connection closes.
pub(crate) fn push_outbox_report(
    frames: &mut Frames,
    socket: SocketNumber,
    mark: u64,
    size: Option<OutboxSize>,
) {
    let OutboxSize { bytes, packets } = size.unwrap_or_default();
    frames.push("outbox", format_args!("{socket},{mark},{packets},{bytes},{}", size.is_some()));
}

/// The frames of a router for a worker, and its updates for the agent.
#[derive(Debug, Default)]
pub(crate) struct FrameBatch {
    pub(crate) frames: Frames,
    pub(crate) updates: Vec<AgentUpdate>,
    /// Above 0, the batch has one frame, and so many workers were lost before they had handled it.
    /// See `router/core/lost_workers.rs`.
    pub(crate) losses: u32,
}

/// A change that a router reports to an agent, which does not parse the router's frames. For
/// rooms, `drained` and `released`, the router writes no frame: the agent does.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum AgentUpdate {
    Socket {
        socket: SocketNumber,
        connection: ConnectionNumber,
        id: String,
        namespace: String,
        rooms: Vec<ByteString>,
        /// A log index at which this connection had the socket. So a newer claim has a higher
        /// value.
        claimed_at: u64,
        /// The claim key of the connection, if its node copies `socket.data` to the replicated
        /// state.
        copy_claim: Option<u64>,
    },
    Connected(SocketNumber),
    Disconnected(SocketNumber),
    Closed(ConnectionNumber),
    Room {
        socket: SocketNumber,
        room: ByteString,
        is_member: bool,
    },
    Rooms {
        socket: SocketNumber,
        rooms: Vec<ByteString>,
    },
    /// The router sends no more frames, after `drain` or `hold`.
    Drained,
    Released,
}

/// Shows a value as JSON.
pub(crate) struct Json<T>(pub(crate) T);

impl<T: Serialize> fmt::Display for Json<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&serde_json::to_string(&self.0).map_err(|_| fmt::Error)?)
    }
}
