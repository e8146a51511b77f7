//! Decides what becomes of a worker's actions and acks while its node is out of touch.
//!
//! A worker cannot await its actions. So they are persistent: they wait for the cluster, and all
//! later replies wait for them.
//!
//! - If the node gets its lease back, the agent goes on. Nothing has failed.
//! - If the node is declared dead, the agent ends the worker's stream. The routers give the events
//!   without `done` to the next worker.
//! - If the node has no lease for longer than that would take, no quorum is left. Actions still
//!   wait for it, but only the acks of their own events wait behind them: see `waiting_calls.rs`.

use std::time::Duration;

use tokio::time::Instant;

use crate::gateway::protocol::TICK;
use crate::state::Incarnation;

/// After a lease, routers need two ticks to give a worker up.
const EXTRA_TICKS: u128 = 2;

#[derive(Default)]
pub(crate) struct Outage {
    /// The incarnation of the node when the worker connected.
    incarnation: Incarnation,
    fenced_ticks: u128,
    max_fenced_ticks: u128,
    lease: Duration,
    /// If no tick comes until then, the process was paused for longer than a lease.
    tick_due_by: Option<Instant>,
    /// The incarnation has ended.
    has_node_ended: bool,
    /// Set once an action is lost with the incarnation or the link: whether it was certainly not
    /// committed.
    lost_action: Option<bool>,
    /// An action of the worker's present message has failed.
    has_message_failed: bool,
}

impl Outage {
    pub(crate) fn new(incarnation: Incarnation, lease: Duration) -> Self {
        let max_fenced_ticks = lease.as_millis() / TICK.as_millis() + EXTRA_TICKS;
        Self { incarnation, max_fenced_ticks, lease, ..Self::default() }
    }

    /// Only the wait for the quorum grows. A leader without the setting may still declare this node
    /// dead after one lease, so [`is_resuming`](Self::is_resuming) keeps that limit.
    pub(crate) fn with_stall_grace(mut self, grace: Duration) -> Self {
        self.max_fenced_ticks += grace.as_millis().div_ceil(TICK.as_millis());
        self
    }

    pub(crate) fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// Whether all replies still wait for the earlier actions.
    pub(crate) fn waits_for_quorum(&self) -> bool {
        self.fenced_ticks <= self.max_fenced_ticks
    }

    /// The worker's further frames then have no effect, because others may have got their events.
    pub(crate) fn has_node_ended(&self) -> bool {
        self.has_node_ended
    }

    pub(crate) fn handle_incarnation(&mut self, present: Option<Incarnation>) {
        self.has_node_ended |= present != Some(self.incarnation);
    }

    pub(crate) fn handle_tick(&mut self, is_fenced: bool) {
        self.fenced_ticks = if is_fenced { self.fenced_ticks + 1 } else { 0 };
    }

    /// Whether the node was paused for longer than a lease, and still waits for a new one.
    pub(crate) fn is_resuming(&self, now: Instant) -> bool {
        self.tick_due_by.is_some_and(|due| now > due)
    }

    /// Called with each tick.
    pub(crate) fn note_awake(&mut self, now: Instant, has_lease: bool) {
        if has_lease || !self.is_resuming(now) || !self.waits_for_quorum() {
            self.tick_due_by = Some(now + self.lease + TICK);
        }
    }

    /// A change is lost with the incarnation. `lost_action` is `None` if it only carried replies.
    pub(crate) fn handle_loss(&mut self, lost_action: Option<bool>) {
        self.has_node_ended = true;
        self.lost_action = self.lost_action.max(lost_action);
    }

    /// The state has skipped an action, because the worker has another link.
    pub(crate) fn handle_skip(&mut self) {
        self.lost_action = Some(true);
    }

    pub(crate) fn lost_action(&self) -> Option<bool> {
        self.lost_action
    }

    pub(crate) fn has_message_failed(&self) -> bool {
        self.has_message_failed
    }

    pub(crate) fn set_message_failed(&mut self, has_failed: bool) {
        self.has_message_failed = has_failed;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn actions_wait_a_little_longer_than_a_lease_in_each_outage() {
        let mut outage = Outage::new(7, TICK);
        let waits = [true, true, true, true, false, true].map(|is_fenced| {
            outage.handle_tick(is_fenced);
            outage.waits_for_quorum()
        });
        assert_eq!(waits, [true, true, true, false, true, true]);
    }

    #[test]
    fn stall_grace_extends_the_wait_for_the_quorum_but_not_the_limit_of_a_pause() {
        let mut outage = Outage::new(7, TICK).with_stall_grace(4 * TICK);
        let start = Instant::now();
        outage.note_awake(start, true);
        assert!(outage.is_resuming(start + 3 * TICK));
        let gives_up = |_: &u32| {
            outage.handle_tick(true);
            !outage.waits_for_quorum()
        };
        assert_eq!((1..100).find(gives_up), Some(8));
    }

    #[test]
    fn node_resumes_from_a_pause_until_it_has_a_lease_or_gives_the_quorum_up() {
        for gets_lease in [true, false] {
            let mut outage = Outage::new(7, TICK);
            let start = Instant::now();
            outage.note_awake(start, false);
            assert!(!outage.is_resuming(start + TICK));
            let later = start + 9 * TICK;
            outage.note_awake(later, false);
            assert!(outage.is_resuming(later));
            (0..4).for_each(|_| outage.handle_tick(!gets_lease));
            outage.note_awake(later, gets_lease);
            assert!(!outage.is_resuming(later));
        }
    }

    #[test]
    fn end_of_the_node_and_a_certain_loss_are_final() {
        let mut outage = Outage::new(7, TICK);
        for (present, has_ended) in [(Some(7), false), (None, true), (Some(7), true)] {
            outage.handle_incarnation(present);
            assert_eq!(outage.has_node_ended(), has_ended);
        }
        [Some(true), Some(false), None].into_iter().for_each(|lost| outage.handle_loss(lost));
        assert_eq!(outage.lost_action(), Some(true));
    }
}
