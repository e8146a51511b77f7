//! The signals between the task of a connection and other tasks, apart from packets.
//!
//! They are part of the [`Outbox`], because all these tasks share the outbox already.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;

use super::outbox::Outbox;
use crate::protocol::engineio::TransportKind;
use crate::util::lock::Lock as _;

#[derive(Debug, Default)]
pub(super) struct ConnectionControl {
    /// Only the connection's task writes this.
    is_websocket: AtomicBool,
    /// The application writes this, and the connection's task follows it.
    is_input_paused: AtomicBool,
    /// The same, for a client with too many waiting handlers. Only the connection's task writes
    /// it.
    is_input_held: AtomicBool,
    pauses: Mutex<Option<Box<Pauses>>>,
    /// The handlers of this client's events that wait, and the size of these events.
    waiting_handlers: AtomicU32,
    waiting_kib: AtomicU32,
    phase_changes: AtomicU32,
    /// How many acks the client waits for.
    acks_due: AtomicU32,
    /// A [`DrainStage`].
    drain_stage: AtomicU8,
    /// A [`MoveStage`], or 0.
    move_stage: AtomicU8,
    number: AtomicUsize,
}

/// For how long the client was not read. Most connections never have a pause.
#[derive(Debug, Default)]
struct Pauses {
    since: Option<Instant>,
    ended: Duration,
}

/// A handler that waits: see [`Outbox::count_waiting_handler`].
pub(crate) struct WaitingHandler {
    outbox: Arc<Outbox>,
    kib: u32,
}

impl Drop for WaitingHandler {
    fn drop(&mut self) {
        self.outbox.control.waiting_handlers.fetch_sub(1, Ordering::SeqCst);
        self.outbox.control.waiting_kib.fetch_sub(self.kib, Ordering::SeqCst);
        if self.outbox.is_input_held() {
            self.outbox.nudge();
        }
    }
}

/// How urgently a stopping node wants a connection to end. The stage only moves forward, from 0,
/// which means that the connection may stay.
#[derive(Clone, Copy)]
enum DrainStage {
    /// The connection ends after the next ack that leaves no event unanswered.
    AfterNextAck = 1,
    /// The connection ends as soon as its client waits for no ack.
    WhenAnswered,
    /// Like `WhenAnswered`, but the node will cut the connection off soon. Each socket may have
    /// only one unanswered event at a time, and a paused WebSocket no longer waits to be resumed.
    Overdue,
}

/// What a rebalance wants of a connection. Unlike a drain, it can withdraw its request.
#[derive(Clone, Copy)]
pub(crate) enum MoveStage {
    /// The next ack that leaves no event unanswered leads to `WhenIdle`.
    AfterNextAck = 1,
    /// The connection ends as soon as its client waits for nothing.
    WhenIdle,
    /// The connection did not become idle in time, and stays.
    WasBusy,
}

impl ConnectionControl {
    fn advance(&self, stage: DrainStage) {
        self.drain_stage.fetch_max(stage as u8, Ordering::SeqCst);
    }

    fn has_reached(&self, stage: DrainStage) -> bool {
        self.drain_stage.load(Ordering::SeqCst) >= stage as u8
    }
}

impl Outbox {
    /// The client waits for one more ack, until [`finish_ack`](Self::finish_ack) is called.
    pub(crate) fn expect_ack(&self) {
        self.control.acks_due.fetch_add(1, Ordering::SeqCst);
    }

    /// The client waits for one ack less: it has been queued, or will not come.
    pub(crate) fn finish_ack(&self) {
        let was_last = self.control.acks_due.fetch_sub(1, Ordering::SeqCst) <= 1;
        if was_last && self.control.has_reached(DrainStage::AfterNextAck) {
            self.end_when_answered();
        } else if was_last && self.control.move_stage.load(Ordering::SeqCst) != 0 {
            let (from, to) = (MoveStage::AfterNextAck as u8, MoveStage::WhenIdle as u8);
            let stage = &self.control.move_stage;
            // Any other stage stays.
            let _ = stage.compare_exchange(from, to, Ordering::SeqCst, Ordering::SeqCst);
            if self.has_move_stage(MoveStage::WhenIdle) {
                self.nudge();
            }
        }
    }

    pub(crate) fn set_move_stage(&self, stage: MoveStage) {
        self.control.move_stage.store(stage as u8, Ordering::SeqCst);
        self.nudge();
    }

    pub(crate) fn has_move_stage(&self, stage: MoveStage) -> bool {
        self.control.move_stage.load(Ordering::SeqCst) == stage as u8
    }

    /// A node numbers its connections in the order in which they open.
    pub(crate) fn number(&self) -> usize {
        self.control.number.load(Ordering::Relaxed)
    }

    pub(crate) fn set_number(&self, number: usize) {
        self.control.number.store(number, Ordering::Relaxed);
    }

    /// Asks the connection to end after the next ack that leaves no event unanswered. This is the
    /// best moment for a client that sends events at intervals, because it has probably not sent
    /// the next event yet.
    pub(crate) fn end_after_ack(&self) {
        self.control.advance(DrainStage::AfterNextAck);
    }

    /// Asks the connection to end as soon as its client waits for no ack. Unlike after
    /// [`close`](Self::close), packets are still queued until then.
    pub(crate) fn end_when_answered(&self) {
        self.control.advance(DrainStage::WhenAnswered);
        self.nudge();
    }

    /// Notes that the connection was asked to end, and will be cut off soon.
    pub(crate) fn mark_overdue(&self) {
        self.control.advance(DrainStage::Overdue);
        self.nudge();
    }

    pub(crate) fn is_asked_to_end(&self) -> bool {
        self.control.has_reached(DrainStage::WhenAnswered)
    }

    pub(crate) fn is_overdue(&self) -> bool {
        self.control.has_reached(DrainStage::Overdue)
    }

    pub(crate) fn is_all_answered(&self) -> bool {
        self.control.acks_due.load(Ordering::SeqCst) == 0
    }

    /// Tells the connection's task to stop reading from its client, or to continue.
    pub(crate) fn pause_input(&self, is_paused: bool) {
        if self.control.is_input_paused.swap(is_paused, Ordering::AcqRel) != is_paused {
            self.time_pause();
            if !is_paused {
                self.nudge();
            }
        }
    }

    /// Like [`pause_input`](Self::pause_input), but independent of what the application asks for.
    pub(crate) fn hold_input(&self, is_held: bool) {
        self.control.is_input_held.store(is_held, Ordering::SeqCst);
        self.time_pause();
    }

    fn time_pause(&self) {
        let mut pauses = self.pauses();
        let pauses = pauses.get_or_insert_default();
        if self.is_input_paused() {
            pauses.since.get_or_insert_with(Instant::now);
        } else if let Some(since) = pauses.since.take() {
            pauses.ended += since.elapsed();
        }
    }

    fn pauses(&self) -> MutexGuard<'_, Option<Box<Pauses>>> {
        self.control.pauses.locked_despite_panics()
    }

    pub(crate) fn is_input_held(&self) -> bool {
        self.control.is_input_held.load(Ordering::SeqCst)
    }

    /// The length of the pauses that have ended since the last call, if there were any.
    pub(crate) fn take_pause(&self) -> Option<Duration> {
        let ended = std::mem::take(&mut self.pauses().as_mut()?.ended);
        (!ended.is_zero()).then_some(ended)
    }

    /// Counts a handler as waiting, until the result is dropped.
    pub(crate) fn count_waiting_handler(self: &Arc<Self>, event_bytes: usize) -> WaitingHandler {
        let kib = u32::try_from(event_bytes >> 10).unwrap_or(u32::MAX);
        self.control.waiting_handlers.fetch_add(1, Ordering::SeqCst);
        self.control.waiting_kib.fetch_add(kib, Ordering::SeqCst);
        WaitingHandler { outbox: self.clone(), kib }
    }

    /// The number of waiting handlers, and the size of their events in KiB.
    pub(crate) fn waiting_handlers(&self) -> (u32, u32) {
        let ConnectionControl { waiting_handlers, waiting_kib, .. } = &self.control;
        (waiting_handlers.load(Ordering::SeqCst), waiting_kib.load(Ordering::SeqCst))
    }

    pub(crate) fn is_input_paused(&self) -> bool {
        self.control.is_input_paused.load(Ordering::Acquire) || self.is_input_held()
    }

    /// How often a socket of this connection has changed its [phase](crate::adapter::Phase). The
    /// connection may have thousands of sockets, and looks at them only after a change.
    pub(crate) fn phase_changes(&self) -> u32 {
        self.control.phase_changes.load(Ordering::Acquire)
    }

    pub(in crate::adapter) fn count_phase_change(&self) {
        self.control.phase_changes.fetch_add(1, Ordering::Release);
    }

    /// The current transport of the connection.
    pub(crate) fn transport(&self) -> TransportKind {
        match self.control.is_websocket.load(Ordering::Relaxed) {
            true => TransportKind::WebSocket,
            false => TransportKind::Polling,
        }
    }

    /// Sets the transport, at the start and after an upgrade.
    pub(crate) fn mark_transport(&self, transport: TransportKind) {
        let is_websocket = transport == TransportKind::WebSocket;
        self.control.is_websocket.store(is_websocket, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;
    use crate::adapter::OutboxLimits;

    #[test]
    fn last_ack_wakes_a_connection_that_is_asked_to_end() {
        let outbox = Outbox::new(OutboxLimits::default());
        let is_woken = || outbox.poll_nudge(&Context::from_waker(Waker::noop())).is_ready();
        outbox.expect_ack();
        outbox.finish_ack();
        assert!(!is_woken(), "nobody asked");
        outbox.expect_ack();
        outbox.expect_ack();
        outbox.end_when_answered();
        assert!(is_woken() && !outbox.is_all_answered());
        outbox.finish_ack();
        assert!(!is_woken(), "one is due");
        outbox.finish_ack();
        assert!(is_woken() && outbox.is_all_answered());
        assert_eq!(outbox.closing(), None, "packets are taken until it ends");
    }

    #[test]
    fn connection_can_be_asked_to_end_after_the_next_ack() {
        let outbox = Outbox::new(OutboxLimits::default());
        outbox.end_after_ack();
        assert!(!outbox.is_asked_to_end());
        outbox.expect_ack();
        outbox.finish_ack();
        assert!(outbox.is_asked_to_end());
    }
}
