//! Limits the handlers that wait for the events of one connection. It does no I/O.
//!
//! At the limit, the node stops reading the client, and nothing is lost. But a handler may wait
//! for this client: for an ack, a later event or the disconnect. So the node reads on while the
//! client owes an ack, or if no handler ends. It then refuses events at a multiple of the limit.

use std::time::Duration;

use tokio::time::Instant;

use crate::adapter::Outbox;

const MAX_HANDLERS: u32 = 2048;
const MAX_EVENT_KIB: u32 = 32 << 10;

/// This many handlers may wait whatever their size, because one may wait for a later event.
const MIN_HANDLERS: u32 = 16;

const REFUSAL_FACTOR: u32 = 8;

/// The node reads on if no handler has ended for this long.
const STALL: Duration = Duration::from_secs(10);

/// How often the node checks whether a client that it does not read has been asked for an ack.
pub(super) const HOLD_CHECK: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
pub(super) struct HandlerLoad {
    handlers: u32,
    event_kib: u32,
}

/// Exists from the moment when a connection reaches the limit, until it is below half of it.
pub(super) struct Overload {
    handlers: u32,
    /// When this began, or when a handler last ended.
    progress_at: Instant,
}

impl HandlerLoad {
    pub(super) fn of(outbox: &Outbox) -> Self {
        let (handlers, event_kib) = outbox.waiting_handlers();
        Self { handlers, event_kib }
    }

    /// Updates `overload`, and returns whether the node must not read the client.
    pub(super) fn must_hold(
        self,
        overload: &mut Option<Box<Overload>>,
        now: impl FnOnce() -> Instant,
        owes_acks: impl FnOnce() -> bool,
    ) -> bool {
        let divisor = if overload.is_some() { 2 } else { 1 };
        if !self.reaches(MAX_HANDLERS / divisor, MAX_EVENT_KIB / divisor) {
            *overload = None;
            return false;
        }
        let (now, handlers) = (now(), self.handlers);
        let known =
            overload.get_or_insert_with(|| Box::new(Overload { handlers, progress_at: now }));
        if std::mem::replace(&mut known.handlers, handlers) > handlers {
            known.progress_at = now;
        }
        now < known.progress_at + STALL && !owes_acks()
    }

    /// A client that is held loses nothing: one read may have brought very many events.
    pub(super) fn refuses_events(self, is_held: bool) -> bool {
        !is_held && self.reaches(MAX_HANDLERS * REFUSAL_FACTOR, MAX_EVENT_KIB * REFUSAL_FACTOR)
    }

    fn reaches(self, handlers: u32, event_kib: u32) -> bool {
        self.handlers >= handlers || (self.event_kib >= event_kib && self.handlers >= MIN_HANDLERS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_is_held_by_the_number_or_the_size_of_its_events_until_half_is_done() {
        let (now, mut overload) = (Instant::now(), None);
        let mut holds = |handlers, event_kib| {
            HandlerLoad { handlers, event_kib }.must_hold(&mut overload, || now, || false)
        };
        assert!(!holds(MAX_HANDLERS - 1, 0) && holds(MAX_HANDLERS, 0));
        assert!(holds(MAX_HANDLERS / 2, 0) && !holds(MAX_HANDLERS / 2 - 1, 0));
        assert!(holds(MIN_HANDLERS, MAX_EVENT_KIB) && !holds(MIN_HANDLERS - 1, u32::MAX));
    }

    #[test]
    fn client_is_read_again_if_none_of_its_handlers_ends() {
        let (start, mut overload) = (Instant::now(), None);
        let mut holds = |handlers, after| {
            HandlerLoad { handlers, event_kib: 0 }.must_hold(
                &mut overload,
                || start + after,
                || false,
            )
        };
        assert!(holds(MAX_HANDLERS, Duration::ZERO) && holds(MAX_HANDLERS - 1, STALL / 2));
        assert!(holds(MAX_HANDLERS - 1, STALL));
        assert!(!holds(MAX_HANDLERS - 1, STALL * 2) && !holds(MAX_HANDLERS * 2, STALL * 3));
    }
}
