//! Keeps a worker with old data from becoming the active worker of the placement `single`.
//!
//! A *tenure* is the time in which one link has the single key. A worker may begin the next tenure
//! if its own process had the last one, or if its process started after the last one had ended.
//! The worker's node decides the second question by its own steady clock, so the clocks of the
//! machines do not matter.

use super::change::worker_step::LoadedData;

/// The bucket of the only key of the placement `single`.
pub(super) const SINGLE_BUCKET: u16 = 0;

/// The present tenure, or the last one. It is recorded from feature level 11 on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tenure {
    /// Counts the tenures. It is 0 until a worker has served.
    pub(crate) number: u64,
    pub(crate) agent: u64,
    /// 0 if the worker has no [`LoadedData`].
    pub(crate) process: u64,
    pub(crate) has_ended: bool,
}

impl Tenure {
    /// Whether a worker with this data may serve next.
    pub(super) fn admits(self, data: Option<LoadedData>) -> bool {
        data.is_none_or(|data| data.process == self.process || data.after_tenure >= self.number)
    }

    /// The link of `agent` is the first one of the key's holder.
    pub(super) fn offer(&mut self, agent: u64, data: Option<LoadedData>) {
        let process = data.map_or(0, |data| data.process);
        if agent == self.agent && !self.has_ended {
            self.process = process;
        } else if self.admits(data) {
            *self = Self { number: self.number + 1, agent, process, has_ended: false };
        } else {
            self.end();
        }
    }

    /// If the active worker has linked again, the end of its previous link has ended nothing. So a
    /// process that has started since then must not count as current.
    pub(super) fn note_return(&mut self, data: Option<LoadedData>) {
        if self.number > 0 && !self.has_ended && data.is_some_and(|it| it.process == self.process) {
            self.number += 1;
        }
    }

    /// Lets a process serve next, because the earlier tenures belonged to another program.
    pub(super) fn hand_to(&mut self, data: Option<LoadedData>) {
        self.end();
        if let Some(data) = data.filter(|_| self.has_ended) {
            self.process = data.process;
        }
    }

    pub(super) fn end(&mut self) {
        self.has_ended = self.number > 0;
    }
}
