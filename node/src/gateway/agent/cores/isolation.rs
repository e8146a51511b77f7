//! Gives a worker each possible poison message alone, so that a crash shows its cause.
//!
//! `router/core/lost_workers.rs` retries the frames of a lost worker. A *retried* frame waits until the
//! worker has handled all earlier frames, and later frames wait for it. The last `done` also shows
//! that the worker was alive. So workers that are killed together never make a frame look like
//! poison.

use std::collections::VecDeque;

use crate::gateway::protocol::{Frames, RouterSlot};

/// A run of retried frames holds frames back for this many ticks, because all clients of the worker
/// wait. The remaining retried frames then pass together, and cannot count as poison in this
/// attempt.
const MAX_TICKS: u32 = 6;

/// A retried frame that was at this many lost workers is isolated however long that takes.
const MAX_LOSSES: u32 = 2;

/// A retried frame that has been alone for this many ticks counts as poison after a crash, even if
/// later frames have passed.
const TICKS_ALONE: u32 = 3;

pub(crate) struct WaitingFrames {
    /// The slot of a router, or `None` for the agent itself.
    pub(crate) origin: Option<RouterSlot>,
    pub(crate) frames: Frames,
    /// Above 0 for a retried frame.
    pub(crate) losses: u32,
}

#[derive(Default)]
pub(crate) struct Isolation {
    /// The limits of the routers bound these frames.
    waiting: VecDeque<WaitingFrames>,
    /// The router of the retried frame that the worker has got alone, and has not handled.
    isolated: Option<RouterSlot>,
    /// The ticks since the worker got that retried frame.
    isolated_ticks: u32,
    /// The ticks since frames began to wait.
    ticks: u32,
}

impl Isolation {
    /// Whether new frames must be [pushed](Self::push) instead of written.
    pub(crate) fn is_holding(&self) -> bool {
        !self.waiting.is_empty() || (self.isolated.is_some() && !self.is_overdue())
    }

    fn is_overdue(&self) -> bool {
        self.ticks >= MAX_TICKS && (self.isolated.is_none() || self.isolated_ticks >= TICKS_ALONE)
    }

    pub(crate) fn push(&mut self, frames: WaitingFrames) {
        if !self.is_holding() && self.isolated.is_none() {
            self.ticks = 0;
        }
        self.waiting.push_back(frames);
    }

    /// The worker has handled a frame of a router.
    pub(crate) fn handle_done(&mut self) {
        self.isolated = None;
    }

    pub(crate) fn handle_tick(&mut self) {
        self.ticks = self.ticks.saturating_add(1);
        self.isolated_ticks = self.isolated_ticks.saturating_add(1);
    }

    /// Takes the next frames that the worker may get. `is_idle` says that it has just sent `done`,
    /// and has no frame of a router left.
    pub(crate) fn pop(&mut self, is_idle: bool) -> Option<WaitingFrames> {
        let next = self.waiting.front()?;
        if !self.is_overdue() || next.losses >= MAX_LOSSES {
            if self.isolated.is_some() || (next.losses > 0 && !is_idle) {
                return None;
            }
            if next.losses > 0 {
                self.isolated = next.origin;
                self.isolated_ticks = 0;
            }
        }
        self.waiting.pop_front()
    }

    /// Ends the isolation, and returns all waiting frames.
    pub(crate) fn take_all(&mut self) -> VecDeque<WaitingFrames> {
        std::mem::take(self).waiting
    }

    pub(crate) fn discard_waiting(&mut self) {
        self.waiting.clear();
    }

    pub(crate) fn isolated(&self) -> Option<RouterSlot> {
        self.isolated
    }

    pub(crate) fn waiting_frames(&self) -> usize {
        self.waiting.iter().map(|waiting| waiting.frames.count).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_frames(frames: &[(RouterSlot, bool)]) -> Isolation {
        let mut isolation = Isolation::default();
        for &(slot, is_retried_frame) in frames {
            let frames = Frames::default();
            isolation.push(WaitingFrames {
                origin: Some(slot),
                frames,
                losses: is_retried_frame.into(),
            });
        }
        isolation
    }

    fn next(isolation: &mut Isolation, is_idle: bool) -> Option<RouterSlot> {
        isolation.pop(is_idle)?.origin
    }

    #[test]
    fn retried_frames_of_two_routers_are_never_at_the_worker_together() {
        let mut isolation = with_frames(&[(1, true), (2, true), (3, false)]);
        assert_eq!(next(&mut isolation, false), None);
        for slot in [1, 2] {
            assert_eq!(next(&mut isolation, true), Some(slot));
            assert_eq!(next(&mut isolation, false), None);
            assert_eq!(isolation.isolated(), Some(slot));
            isolation.handle_done();
        }
        assert_eq!(next(&mut isolation, true), Some(3));
        assert!(!isolation.is_holding() && isolation.isolated().is_none());
    }

    #[test]
    fn retried_frame_that_blocks_stays_isolated_when_later_frames_pass() {
        let mut isolation = with_frames(&[(1, true), (2, false), (3, true)]);
        next(&mut isolation, true);
        for _ in 0..MAX_TICKS {
            assert_eq!(next(&mut isolation, false), None);
            isolation.handle_tick();
        }
        assert_eq!([(); 2].map(|()| next(&mut isolation, false)), [Some(2), Some(3)]);
        assert!(!isolation.is_holding() && isolation.isolated() == Some(1));
    }

    #[test]
    fn many_retried_frames_hold_a_healthy_worker_up_for_a_bounded_time() {
        let mut isolation = with_frames(&[(1, true); 100]);
        for _ in 0..MAX_TICKS {
            assert_eq!([(); 2].map(|()| next(&mut isolation, true)), [Some(1), None]);
            isolation.handle_tick();
            isolation.handle_done();
        }
        while next(&mut isolation, false).is_some() {}
        assert!(!isolation.is_holding() && isolation.isolated().is_none());
    }

    #[test]
    fn retried_frame_of_two_lost_workers_is_isolated_however_late_it_is() {
        let mut isolation = with_frames(&[(1, true), (2, true), (3, false)]);
        isolation.waiting[1].losses = MAX_LOSSES;
        (0..MAX_TICKS).for_each(|_| isolation.handle_tick());
        assert_eq!([(); 2].map(|()| next(&mut isolation, false)), [Some(1), None]);
        assert_eq!([(); 2].map(|()| next(&mut isolation, true)), [Some(2), None]);
        assert_eq!(isolation.isolated(), Some(2));
    }

    #[test]
    fn retried_frame_is_not_isolated_for_a_worker_that_has_shown_no_life() {
        let mut isolation = with_frames(&[(1, true)]);
        (0..MAX_TICKS).for_each(|_| isolation.handle_tick());
        assert_eq!(next(&mut isolation, false), Some(1));
        assert_eq!(isolation.isolated(), None);
    }
}
