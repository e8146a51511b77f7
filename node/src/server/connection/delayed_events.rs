//! Holds the events of a connection that wait for `limits.event_rate`. It does no I/O.
//!
//! The node keeps reading the client meanwhile. So its heartbeats, its acks and the events of its
//! other sockets do not wait.

use std::collections::BTreeMap;

use bytes::Bytes;
use tokio::time::Instant;

use crate::protocol::socketio::Payload;

/// Beyond either limit, further events are refused. The first event may have any size.
const MAX_EVENTS: usize = 4096;
const MAX_BYTES: usize = 4 << 20;

/// Events in the order of the times at which they are due. `Sender` says where each came from.
pub(super) struct DelayedEvents<Sender> {
    /// The number keeps the order of events that are due at the same time.
    events: BTreeMap<(Instant, u64), (Sender, Payload)>,
    last_number: u64,
    bytes: usize,
}

impl<Sender> Default for DelayedEvents<Sender> {
    fn default() -> Self {
        Self { events: BTreeMap::new(), last_number: 0, bytes: 0 }
    }
}

impl<Sender> DelayedEvents<Sender> {
    pub(super) fn has_room_for(&self, event: &Payload) -> bool {
        self.events.len() < MAX_EVENTS && self.bytes + size(event) <= MAX_BYTES
    }

    pub(super) fn push(&mut self, due: Instant, sender: Sender, event: &Payload) {
        // A clone would keep the whole message or POST alive in which the event has arrived.
        let copy = Payload {
            json: String::from(&*event.json).into(),
            attachments: event.attachments.iter().map(|it| Bytes::copy_from_slice(it)).collect(),
        };
        self.bytes += size(event);
        self.last_number += 1;
        self.events.insert((due, self.last_number), (sender, copy));
    }

    pub(super) fn pop_due(&mut self, now: Instant) -> Option<(Sender, Payload)> {
        let (sender, event) = self.events.first_entry().filter(|it| it.key().0 <= now)?.remove();
        self.bytes -= size(&event);
        Some((sender, event))
    }

    /// `None` if no event waits.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.events.first_key_value().map(|((due, _), _)| *due)
    }

    pub(super) fn into_events(self) -> impl Iterator<Item = (Sender, Payload)> {
        self.events.into_values()
    }
}

fn size(event: &Payload) -> usize {
    event.json.len() + event.attachments.iter().map(Bytes::len).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn event(attachment_bytes: usize) -> Payload {
        Payload::event("e", "", vec![vec![0; attachment_bytes].into()])
    }

    #[test]
    fn events_leave_when_they_are_due_and_equal_times_keep_their_order() {
        let now = Instant::now();
        let later = now + Duration::from_secs(1);
        let mut delayed = DelayedEvents::default();
        for (due, sender) in [(later, 'c'), (now, 'b'), (now, 'a')] {
            delayed.push(due, sender, &event(0));
        }
        let due: String = std::iter::from_fn(|| delayed.pop_due(now)).map(|it| it.0).collect();
        assert_eq!(due, "ba");
        assert_eq!(delayed.next_due(), Some(later));
    }

    #[test]
    fn number_and_size_of_events_are_limited() {
        let now = Instant::now();
        for (event, expected) in [(event(0), MAX_EVENTS), (event(MAX_BYTES / 4), 3)] {
            let mut delayed = DelayedEvents::default();
            while delayed.has_room_for(&event) {
                delayed.push(now, (), &event);
            }
            assert_eq!(delayed.events.len(), expected);
            assert!(delayed.pop_due(now).is_some() && delayed.has_room_for(&event));
        }
    }
}
