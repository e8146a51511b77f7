//! Decides which acks and direct emits must not overtake the calls that wait for a lost quorum.
//!
//! An ack must follow the calls of its own event. The protocol does not say which event has caused
//! a call, so each event counts that the worker had begun when it sent the call.

use std::collections::{BTreeMap, BTreeSet};

use bytestring::ByteString;

use crate::gateway::protocol::Frames;
use crate::protocol::socketio::Elements;
use crate::state::Namespace;

/// The acks of further events wait for the quorum.
const MAX_EVENTS: usize = 1 << 16;

/// Further acks are not sent.
const MAX_ACK_BYTES: usize = 16 << 20;

#[derive(Default)]
pub(crate) struct WaitingCalls {
    /// The position of each event on the link, by its socket and its `ack`. No call can belong to these.
    independent: BTreeMap<(u64, u64), u64>,
    /// Whether the worker's present message has had a call so far.
    has_new_call: bool,
    ack_bytes: usize,
    /// The rooms of the leaves. `None` stands for a disconnect, which concerns all rooms.
    removals: BTreeSet<(Namespace, Option<ByteString>)>,
}

impl WaitingCalls {
    /// Notes the frames that the worker gets behind the position `after`.
    pub(crate) fn note_frames(&mut self, frames: &Frames, after: u64) {
        for (position, frame) in (after + 1..).zip(frames.split()) {
            if let [r#""event""#, socket, _, _, ack @ ..] =
                &Elements::of(&frame).collect::<Vec<_>>()[..]
                && let (Ok(socket), Some(Ok(ack @ 1..))) =
                    (socket.parse::<u64>(), ack.first().map(|it| it.parse::<u64>()))
                && self.independent.len() < MAX_EVENTS
            {
                self.independent.insert((socket, ack), position);
            }
        }
    }

    pub(crate) fn note_call(&mut self) {
        self.has_new_call = true;
    }

    /// Called at the end of a message, after which the worker has handled this many frames.
    pub(crate) fn finish_message(&mut self, handled: u64) {
        if std::mem::take(&mut self.has_new_call) {
            self.independent.retain(|_, position| *position > handled);
        }
    }

    /// Whether this ack may overtake the calls. Forgets its event.
    pub(crate) fn take_independent(&mut self, socket: u64, ack: u64) -> bool {
        self.independent.remove(&(socket, ack)).is_some() && !self.has_new_call
    }

    /// Counts an ack that must wait. Returns false if it exceeds the limit.
    pub(crate) fn admit_ack(&mut self, bytes: usize) -> bool {
        self.ack_bytes += bytes;
        self.ack_bytes <= MAX_ACK_BYTES
    }

    /// A disconnect has no `rooms`.
    pub(crate) fn note_removal(&mut self, namespace: &Namespace, rooms: &[ByteString]) {
        let names = rooms.iter().cloned().map(Some).chain(rooms.is_empty().then_some(None));
        self.removals.extend(names.map(|room| (namespace.clone(), room)));
    }

    /// Whether an emit to these rooms could reach a removed socket.
    pub(crate) fn has_removal_for(&self, namespace: &Namespace, rooms: &[ByteString]) -> bool {
        let mut names = rooms.iter().cloned().map(Some).chain([None]);
        !self.removals.is_empty()
            && names.any(|room| self.removals.contains(&(namespace.clone(), room)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ack_waits_only_if_its_event_had_begun_before_a_call() {
        let (mut waiting, mut frames) = (WaitingCalls::default(), Frames::default());
        (1..=4).for_each(|ack| frames.push("event", format_args!(r#"7,["a",9],0,{ack}"#)));
        waiting.note_frames(&frames, 10);
        assert!(waiting.take_independent(7, 1));
        waiting.note_call();
        assert!(!waiting.take_independent(7, 2));
        waiting.finish_message(13);
        assert_eq!([3, 4, 5].map(|ack| waiting.take_independent(7, ack)), [false, true, false]);
    }

    #[test]
    fn leave_concerns_its_rooms_and_a_disconnect_its_namespace() {
        let mut waiting = WaitingCalls::default();
        let (main, other) = (Namespace::from("/"), Namespace::from("/other"));
        let (deck, hold) = (["deck".into()], ["hold".into()]);
        waiting.note_removal(&main, &deck);
        assert!(waiting.has_removal_for(&main, &deck));
        assert!(!waiting.has_removal_for(&main, &hold) && !waiting.has_removal_for(&other, &deck));
        waiting.note_removal(&other, &[]);
        assert!(waiting.has_removal_for(&other, &[]) && waiting.has_removal_for(&other, &hold));
    }
}
