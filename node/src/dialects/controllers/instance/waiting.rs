//! A bounded queue for the events that a client sends while the connect handlers of its socket
//! run.

use std::collections::VecDeque;

use crate::dialects::controllers::server_state::WaitingLimits;

/// The events in the order in which they arrived, followed by the disconnect if the socket has
/// left.
#[derive(Debug)]
pub(super) struct WaitingEvents<T> {
    limits: WaitingLimits,
    events: VecDeque<T>,
    /// The size of all events queued so far. Taking an event out does not reduce it. Otherwise a
    /// client that keeps sending could keep the queue filled for ever.
    bytes: usize,
    end: Option<&'static str>,
}

/// The next item of the queue.
#[derive(Debug, PartialEq)]
pub(super) enum Next<T> {
    Event(T),
    End(&'static str),
    Nothing,
}

impl<T> WaitingEvents<T> {
    pub(super) fn new(limits: WaitingLimits) -> Self {
        Self { limits, events: VecDeque::new(), bytes: 0, end: None }
    }

    /// Returns the event as the error if a limit is reached.
    pub(super) fn push(&mut self, event: T, bytes: usize) -> Result<(), T> {
        let is_full = self.events.len() >= self.limits.events
            || self.bytes.saturating_add(bytes) > self.limits.bytes;
        if is_full {
            return Err(event);
        }
        self.bytes += bytes;
        self.events.push_back(event);
        Ok(())
    }

    /// Notes that the socket has left. No event follows.
    pub(super) fn end(&mut self, reason: &'static str) {
        self.end = Some(reason);
    }

    pub(super) fn next(&mut self) -> Next<T> {
        match (self.events.pop_front(), self.end) {
            (Some(event), _) => Next::Event(event),
            (None, Some(reason)) => Next::End(reason),
            (None, None) => Next::Nothing,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_come_out_in_order_then_the_disconnect() {
        let mut waiting = WaitingEvents::new(WaitingLimits::default());
        assert_eq!(waiting.next(), Next::<u8>::Nothing);
        waiting.push(1, 10).unwrap();
        waiting.push(2, 10).unwrap();
        waiting.end("transport close");
        assert_eq!(waiting.next(), Next::Event(1));
        assert_eq!(waiting.next(), Next::Event(2));
        assert_eq!(waiting.next(), Next::End("transport close"));
    }

    #[test]
    fn full_queue_gives_events_back() {
        let mut waiting = WaitingEvents::new(WaitingLimits { events: 2, bytes: 100 });
        waiting.push(1, 60).unwrap();
        assert_eq!(waiting.push(2, 41), Err(2));
        waiting.push(3, 40).unwrap();
        assert_eq!(waiting.push(4, 0), Err(4));
        assert_eq!(waiting.push(5, usize::MAX), Err(5));
    }
}
