//! Remembers the events of a socket whose ack is missing.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use super::payload_bytes;
use crate::protocol::socketio::Payload;

const MAX_EVENTS: usize = 1024;

/// A later crash does not count against an event. The application may never send its ack.
const CRASH_WINDOW: Duration = Duration::from_secs(300);

/// The events of a socket whose ack is missing.
///
/// A node that stops waits for these acks, and `gateway.redeliver` repeats these events. At the
/// limits, the oldest entries are dropped. Their acks still reach the client.
#[derive(Default)]
pub(super) struct PendingAcks {
    events: VecDeque<PendingAck>,
    bytes: usize,
    /// Whether an event was removed although its client has no ack.
    is_incomplete: bool,
}

struct PendingAck {
    ack: u64,
    read_at: Instant,
    /// Only with `gateway.redeliver`, once a worker has handled the event.
    kept: Option<Payload>,
    /// How many workers in a row have crashed soon after they got the event.
    crashes: u8,
    /// When the present worker got the event.
    given_at: Instant,
}

impl PendingAcks {
    /// Returns whether this is the only missing ack.
    pub(super) fn add(&mut self, ack: u64, read_at: Instant) -> bool {
        if self.events.len() == MAX_EVENTS {
            self.is_incomplete = true;
            self.remove_at(0);
        }
        let event = PendingAck { ack, read_at, kept: None, crashes: 0, given_at: read_at };
        self.events.push_back(event);
        self.events.len() == 1
    }

    pub(super) fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    /// Returns when the event was read, if it is still remembered.
    pub(super) fn remove(&mut self, ack: u64) -> Option<Instant> {
        self.remove_at(self.events.iter().position(|event| event.ack == ack)?)
    }

    /// Whether the client already has this ack.
    pub(super) fn is_answered(&self, ack: u64) -> bool {
        !self.is_incomplete && self.events.iter().all(|event| event.ack != ack)
    }

    /// Notes that an event gets no ack from its present worker. The next worker may still send one.
    pub(super) fn note_withheld(&mut self) {
        self.is_incomplete = true;
    }

    /// Keeps a handled event, unless it is answered already.
    pub(super) fn keep(&mut self, ack: u64, payload: Payload, max_bytes: usize) {
        let mut events = self.events.iter_mut();
        let Some(event) = events.find(|event| event.ack == ack && event.kept.is_none()) else {
            return;
        };
        self.bytes += payload_bytes(&payload);
        event.kept = Some(payload);
        while self.bytes > max_bytes {
            self.is_incomplete = true;
            self.remove_at(0);
        }
    }

    /// The worker was lost at this time.
    pub(super) fn count_loss(&mut self, at: Instant, has_crashed: bool) {
        for event in self.events.iter_mut().filter(|event| event.kept.is_some()) {
            let is_recent = at - std::mem::replace(&mut event.given_at, at) < CRASH_WINDOW;
            event.crashes = if is_recent { event.crashes + u8::from(has_crashed) } else { 0 };
        }
    }

    pub(super) fn most_crashes(&self) -> u8 {
        let kept = self.events.iter().filter(|event| event.kept.is_some());
        kept.map(|event| event.crashes).max().unwrap_or(0)
    }

    /// A worker has outlived these events, so the row of crashes has ended.
    pub(super) fn forget_crashes(&mut self) {
        self.events.iter_mut().for_each(|event| event.crashes = 0);
    }

    /// Takes the kept events, with their acks and their numbers of crashes.
    pub(super) fn take_kept(&mut self) -> Vec<(u64, Payload, u8)> {
        self.bytes = 0;
        self.events
            .iter_mut()
            .filter_map(|event| Some((event.ack, event.kept.take()?, event.crashes)))
            .collect()
    }

    fn remove_at(&mut self, position: usize) -> Option<Instant> {
        let event = self.events.remove(position)?;
        self.bytes -= event.kept.as_ref().map_or(0, payload_bytes);
        Some(event.read_at)
    }
}
