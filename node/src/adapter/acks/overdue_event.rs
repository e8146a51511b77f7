//! Limits the events of an *overdue* connection: a stopping node has asked it to end, it is still
//! open, and the node will cut it off soon.

use std::sync::atomic::{AtomicU32, Ordering};

use crate::adapter::Recipient;

/// Identifies the one event that a socket may have in progress shortly before a shutdown. 0 means
/// none.
#[derive(Debug, Default)]
pub(in crate::adapter) struct OverdueEvent(AtomicU32);

/// A number for an ack id that is never 0. Clients count up, so the low bits are enough.
fn mark_of(ack_id: u64) -> u32 {
    ack_id as u32 | 1 << 31
}

impl Recipient {
    /// Whether an event with ack may be handled. Each socket of an overdue connection can begin
    /// only one at a time. If events always overlapped, the connection would find no moment to
    /// end, and their acks would be lost at the cut-off.
    ///
    /// Events that began before the connection was overdue do not count, and neither do the events
    /// of other sockets. This protects a client with the option `retries`. It sends one event of a
    /// socket at a time, and would mistake a refusal for a confirmation.
    pub(crate) fn admit_event(&self, ack_id: u64) -> bool {
        let (OverdueEvent(event), order) = (&self.overdue_event, Ordering::SeqCst);
        !self.outbox.is_overdue()
            || event.compare_exchange(0, mark_of(ack_id), order, order).is_ok()
    }

    /// Call this before the ack is queued, because the client's next event may follow it at once.
    pub(crate) fn note_ack(&self, ack_id: u64) {
        let OverdueEvent(event) = &self.overdue_event;
        let (mark, order) = (mark_of(ack_id), Ordering::SeqCst);
        // The load saves an atomic write for each ack while the node is not stopping.
        if event.load(order) == mark {
            // If this fails, another ack has cleared the mark, and a newer mark must stay.
            let _ = event.compare_exchange(mark, 0, order, order);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::adapter::{Outbox, OutboxLimits};
    use crate::state::SocketId;

    #[test]
    fn each_socket_of_an_overdue_connection_begins_one_event_at_a_time() {
        let outbox = std::sync::Arc::new(Outbox::new(OutboxLimits::default()));
        let [a, b] = [(); 2].map(|()| Recipient::new(SocketId::random(), outbox.clone()));
        assert!(a.admit_event(0) && a.admit_event(1));
        outbox.mark_overdue();
        assert!(a.admit_event(2) && b.admit_event(0));
        a.note_ack(0);
        assert!(!a.admit_event(3) && !b.admit_event(1));
        a.note_ack(2);
        assert!(a.admit_event(4));
    }
}
