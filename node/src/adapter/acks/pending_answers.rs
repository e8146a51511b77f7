//! Counts the acks that a client waits for, so that a connection can end when none is missing.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use crate::adapter::Recipient;
use crate::adapter::packets::outbox::Outbox;

/// The state of one connection.
#[derive(Debug, Default)]
pub(in crate::adapter) struct PendingAnswers {
    due: AtomicU32,
    ends_after_answer: AtomicBool,
    is_asked_to_end: AtomicBool,
    is_overdue: AtomicBool,
}

impl Outbox {
    /// The client waits for one more ack, until [`settle_answer`](Self::settle_answer) is called.
    pub fn expect_answer(&self) {
        self.pending_answers.due.fetch_add(1, Ordering::SeqCst);
    }

    /// The client waits for one ack less: it has been queued, or will not come.
    pub fn settle_answer(&self) {
        let answers = &self.pending_answers;
        if answers.due.fetch_sub(1, Ordering::SeqCst) > 1 {
            return;
        }
        if answers.ends_after_answer.load(Ordering::SeqCst) {
            self.end_when_answered();
        } else if self.is_asked_to_end() {
            self.nudge();
        }
    }

    /// Asks the connection to end after the next ack. This is the best moment for a client that
    /// sends events at intervals, because it has probably not sent the next event yet.
    pub fn end_after_answer(&self) {
        self.pending_answers.ends_after_answer.store(true, Ordering::SeqCst);
    }

    /// Asks the connection to end as soon as its client waits for no ack. Unlike after
    /// [`close`](Self::close), packets are still queued until then.
    pub fn end_when_answered(&self) {
        self.pending_answers.is_asked_to_end.store(true, Ordering::SeqCst);
        self.nudge();
    }

    /// Notes that the connection was asked to end, and will be cut off soon.
    pub(crate) fn mark_overdue(&self) {
        self.pending_answers.is_overdue.store(true, Ordering::SeqCst);
    }

    pub fn is_asked_to_end(&self) -> bool {
        self.pending_answers.is_asked_to_end.load(Ordering::SeqCst)
    }

    pub fn is_all_answered(&self) -> bool {
        self.pending_answers.due.load(Ordering::SeqCst) == 0
    }
}

/// The unanswered event that a socket has begun after its connection was overdue. 0: none.
#[derive(Debug, Default)]
pub(in crate::adapter) struct OverdueEvent(AtomicU32);

/// A number for an ack id that is never 0. Clients count up, so the low bits are enough.
fn mark_of(ack_id: u64) -> u32 {
    ack_id as u32 | 1 << 31
}

impl Recipient {
    /// Whether an event with ack may be handled. Each socket of an overdue connection can begin
    /// only one at a time. If events always overlapped, the connection would find no moment to end,
    /// and their acks would be lost at the cut-off.
    ///
    /// Older events and those of other sockets do not count. A client with the option `retries`
    /// sends one event of a socket at a time, and would take a refusal for a confirmation.
    pub(crate) fn admit_event(&self, ack_id: u64) -> bool {
        let (OverdueEvent(event), order) = (&self.overdue_event, Ordering::SeqCst);
        !self.outbox.pending_answers.is_overdue.load(order)
            || event.compare_exchange(0, mark_of(ack_id), order, order).is_ok()
    }

    /// Call this before the ack is queued, because the client's next event may follow it at once.
    pub(crate) fn note_answer(&self, ack_id: u64) {
        let OverdueEvent(event) = &self.overdue_event;
        if event.load(Ordering::SeqCst) == mark_of(ack_id) {
            event.store(0, Ordering::SeqCst);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;
    use crate::adapter::OutboxLimits;
    use crate::state::SocketId;

    #[test]
    fn last_ack_wakes_a_connection_that_is_asked_to_end() {
        let outbox = Outbox::new(OutboxLimits::default());
        let is_woken = || outbox.poll_nudge(&Context::from_waker(Waker::noop())).is_ready();
        outbox.expect_answer();
        outbox.settle_answer();
        assert!(!is_woken(), "nobody asked");
        outbox.expect_answer();
        outbox.expect_answer();
        outbox.end_when_answered();
        assert!(is_woken() && !outbox.is_all_answered());
        outbox.settle_answer();
        assert!(!is_woken(), "one is due");
        outbox.settle_answer();
        assert!(is_woken() && outbox.is_all_answered());
        assert_eq!(outbox.closing(), None, "packets are taken until it ends");
    }

    #[test]
    fn each_socket_of_an_overdue_connection_begins_one_event_at_a_time() {
        let outbox = std::sync::Arc::new(Outbox::new(OutboxLimits::default()));
        let [a, b] = [(); 2].map(|()| Recipient::new(SocketId::random(), outbox.clone()));
        assert!(a.admit_event(0) && a.admit_event(1));
        outbox.mark_overdue();
        assert!(a.admit_event(2) && b.admit_event(0));
        a.note_answer(0);
        assert!(!a.admit_event(3) && !b.admit_event(1));
        a.note_answer(2);
        assert!(a.admit_event(4));
    }

    #[test]
    fn connection_can_be_asked_to_end_after_the_next_ack() {
        let outbox = Outbox::new(OutboxLimits::default());
        outbox.end_after_answer();
        assert!(!outbox.is_asked_to_end());
        outbox.expect_answer();
        outbox.settle_answer();
        assert!(outbox.is_asked_to_end());
    }
}
