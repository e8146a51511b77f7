//! Selects and words the lines of `watch --all`: the events of all clients, with acks and errors.
//!
//! Such a watch keeps no list of sockets, so its memory does not grow with their number. It has no
//! `deliver` lines, because one broadcast would use up its budget.

use std::collections::HashMap;

use serde_json::{Value, json};
use tokio::time::Instant;

use super::recording::{Budget, Entry, WatchFilter};
use super::redaction;
use crate::adapter::{Activity, EventProblem};
use crate::state::SocketId;

/// The event name that selects ended sockets.
const DISCONNECT: &str = "disconnect";

/// A watch remembers at least this many events that await an ack, and at most twice as many.
const AWAITED_ACKS: usize = 10_000;

/// An event that the watch has shown.
struct AwaitedAck {
    event: Option<Value>,
    is_secret: bool,
    since: Instant,
}

/// An ack has no name, so only its socket and its id tell to which event it belongs.
#[derive(Default)]
pub(super) struct AwaitedAcks {
    recent: HashMap<(SocketId, u64), AwaitedAck>,
    older: HashMap<(SocketId, u64), AwaitedAck>,
}

impl AwaitedAcks {
    fn add(&mut self, key: (SocketId, u64), ack: AwaitedAck) {
        if self.recent.len() == AWAITED_ACKS {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.insert(key, ack);
    }

    fn contains(&self, key: (SocketId, u64)) -> bool {
        self.recent.contains_key(&key) || self.older.contains_key(&key)
    }

    fn take(&mut self, key: (SocketId, u64)) -> Option<AwaitedAck> {
        let older = self.older.remove(&key);
        self.recent.remove(&key).or(older)
    }

    /// Returns the budget of the activity's line, or `None` if it has no line.
    pub(super) fn select(
        &mut self,
        filter: &WatchFilter,
        socket: SocketId,
        activity: Activity<'_>,
    ) -> Option<Budget> {
        if let Activity::Event(_, Some(id)) = activity {
            // A client may use an id again, for an event whose ack has a secret.
            self.take((socket, id));
        }
        let (is_shown, budget) = match activity {
            Activity::Event(event, _) | Activity::EventDropped(event, _) => {
                (filter.shows_event(event), Budget::Packets)
            }
            // A flood of events must not hide a rare error.
            Activity::EventProblem(event, EventProblem::Failed(_)) => {
                (filter.shows_name(event), Budget::Changes)
            }
            Activity::EventProblem(event, _) => (filter.shows_name(event), Budget::Packets),
            Activity::Ack(id, ..) => (self.contains((socket, id)), Budget::Packets),
            Activity::Disconnected(..) => (filter.shows_name(DISCONNECT), Budget::Changes),
            Activity::ClientAck(..) | Activity::Replayed(_) => return None,
        };
        is_shown.then_some(budget)
    }

    /// Completes the line of a selected activity.
    pub(super) fn complete(
        &mut self,
        entry: Entry,
        filter: &WatchFilter,
        socket: SocketId,
        activity: Activity<'_>,
    ) -> Entry {
        match activity {
            Activity::Event(event, Some(id)) => {
                let ack = AwaitedAck {
                    event: event.event_name().map(|name| redaction::name(&name)),
                    is_secret: filter.payloads && redaction::is_hidden_event(event),
                    since: Instant::now(),
                };
                self.add((socket, id), ack);
                entry.with_activity(activity, filter)
            }
            Activity::Ack(id, ..) => {
                let Some(awaited) = self.take((socket, id)) else { return entry };
                let ms = awaited.since.elapsed().as_millis() as u64;
                entry
                    .with(json!({"event": awaited.event, "ms": ms}))
                    .with_activity(activity, filter)
                    .hide_arguments_if(awaited.is_secret)
            }
            _ => entry.with_activity(activity, filter),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acks_that_never_come_take_bounded_memory() {
        let socket: SocketId = "A".repeat(20).parse().unwrap();
        let mut acks = AwaitedAcks::default();
        let count = 3 * AWAITED_ACKS as u64 + 1;
        for id in 0..count {
            let ack = AwaitedAck { event: None, is_secret: false, since: Instant::now() };
            acks.add((socket, id), ack);
        }
        assert!(acks.recent.len() + acks.older.len() <= 2 * AWAITED_ACKS);
        assert!(acks.contains((socket, count - AWAITED_ACKS as u64)));
    }
}
