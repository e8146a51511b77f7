//! Measures how long the events of this node's clients wait for one worker.

use std::mem::{replace, take};
use std::time::Duration;

use crate::gateway::worker_report::WaitReport;
use crate::metrics::waits::{LateAnswers, QueueAge};

const LATE_DONE_SECONDS: u32 = 3;

#[derive(Default)]
pub(crate) struct WorkerWaits {
    pub(super) sent: QueueAge,
    /// Whether the queue has been full since the last check.
    pub(super) was_full: bool,
    /// Paused clients keep their events, so the queue does not show how old these are.
    full_seconds: u64,
    pub(super) answers: LateAnswers,
    seen_done: u64,
}

impl WorkerWaits {
    pub(super) fn handle_second(&mut self, sent_frames: usize, is_full: bool) {
        self.full_seconds =
            if take(&mut self.was_full) || is_full { self.full_seconds + 1 } else { 0 };
        self.sent.handle_tick(sent_frames);
        self.answers.handle_second();
        if self.is_done_late() {
            // The answers are late anyway, so they say nothing about the handlers.
            self.answers = LateAnswers::default();
        }
    }

    pub(crate) fn is_done_late(&self) -> bool {
        self.sent.ticks() >= LATE_DONE_SECONDS
    }

    /// Whether the worker is late, but has made progress since the last call.
    pub(super) fn take_is_behind(&mut self) -> bool {
        let has_progress = replace(&mut self.seen_done, self.sent.taken()) < self.sent.taken();
        (has_progress && self.is_done_late()) || !self.answers.wait().is_zero()
    }

    pub(crate) fn report(&self, agent: u64, oldest_event: Duration) -> WaitReport {
        let blocked = Duration::from_secs(u64::from(self.sent.ticks()).max(self.full_seconds));
        let queued = oldest_event.max(blocked);
        WaitReport {
            agent,
            queued,
            answered: self.answers.wait(),
            is_done_late: self.is_done_late(),
        }
    }
}
