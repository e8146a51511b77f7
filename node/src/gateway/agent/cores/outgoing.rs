//! Queues the frames for a worker, and remembers their origins until the worker has handled them.

use std::collections::VecDeque;
use std::fmt;
use std::mem::replace;
use std::time::Duration;

use super::isolation::{Isolation, WaitingFrames};
use crate::gateway::protocol::{Frames, RouterSlot, TICK};
use crate::metrics::waits::QueueAge;

/// While this many bytes wait to be written to a worker, its agent takes no frames from its own
/// router or from the tasks in `requests/mod.rs`, and drops warnings. `gateway.max_pending_bytes` limits
/// the frames from other routers.
const MAX_OUTGOING_BYTES: usize = 256 << 10;

/// In order: the slot of a router (`None` for the agent itself), and the number of consecutive
/// frames from it.
pub(crate) type Origins = VecDeque<(Option<RouterSlot>, usize)>;

#[derive(Default)]
pub(crate) struct Outgoing {
    message: Frames,
    /// For the frames that the worker has not handled.
    origins: Origins,
    isolation: Isolation,
    age: QueueAge,
    /// The number in the last `workers` frame.
    worker_count: usize,
    /// The value of `handled` at which the worker has ended the sockets of all lost routers.
    lost_until: u64,
}

impl Outgoing {
    pub(crate) fn import(origins: Origins) -> Self {
        Self { origins, ..Self::default() }
    }

    pub(crate) fn export(&self) -> Origins {
        self.origins.clone()
    }

    /// The stream takes the frames from here.
    pub(crate) fn message(&mut self) -> &mut Frames {
        &mut self.message
    }

    pub(crate) fn has_capacity(&self) -> bool {
        self.message.bytes() < MAX_OUTGOING_BYTES
    }

    pub(crate) fn queue(&mut self, origin: Option<RouterSlot>, frames: Frames) {
        if self.isolation.is_holding() && frames.count > 0 {
            return self.isolation.push(WaitingFrames { origin, frames, losses: 0 });
        }
        self.write(origin, frames);
    }

    /// Queues a frame of the agent itself for the worker.
    pub(crate) fn queue_frame(&mut self, kind: &str, elements: fmt::Arguments<'_>) {
        self.queue(None, Frames::one(kind, elements));
    }

    /// Queues a frame that the worker must get alone.
    pub(crate) fn queue_isolated(
        &mut self,
        slot: RouterSlot,
        frames: Frames,
        losses: u32,
        workers: usize,
    ) {
        if self.origins.is_empty() && !self.isolation.is_holding() {
            // The `done` for this frame shows that the worker is alive.
            self.queue_frame("workers", format_args!("{workers}"));
        }
        self.isolation.push(WaitingFrames { origin: Some(slot), frames, losses });
    }

    /// Adds frames to the next message, ahead of those that wait for a retried frame.
    pub(crate) fn write(&mut self, origin: Option<RouterSlot>, frames: Frames) {
        match self.origins.back_mut() {
            _ if frames.count == 0 => return,
            Some((last, count)) if *last == origin => *count += frames.count,
            _ => self.origins.push_back((origin, frames.count)),
        }
        self.message.append(frames);
    }

    /// Ends a request without answers, unless it is 0.
    pub(crate) fn end_request(&mut self, request: u64, is_complete: bool) {
        if request != 0 {
            self.queue(None, answered(request, is_complete));
        }
    }

    /// Writes the frames that need not wait any longer for the isolation of a retried frame.
    fn write_waiting(&mut self, follows_done: bool) {
        while self.isolation.is_holding() {
            let is_idle = follows_done && self.origins.iter().all(|(origin, _)| origin.is_none());
            let Some(waiting) = self.isolation.pop(is_idle) else { return };
            self.write(waiting.origin, waiting.frames);
        }
    }

    pub(crate) fn report_workers(&mut self, count: usize) {
        if replace(&mut self.worker_count, count) != count {
            self.queue_frame("workers", format_args!("{count}"));
        }
    }

    /// Takes the next router's share of a `done` for `left` frames. Repeat until `None`.
    pub(crate) fn pop_done(&mut self, left: &mut usize) -> Option<(RouterSlot, usize)> {
        while *left > 0
            && let Some((origin, count)) = self.origins.pop_front()
        {
            let done = count.min(*left);
            *left -= done;
            self.age.note_taken(done);
            if done < count {
                self.origins.push_front((origin, count - done));
            }
            if let Some(slot) = origin {
                self.isolation.handle_done();
                return Some((slot, done));
            }
        }
        self.write_waiting(true);
        None
    }

    /// How long the worker has left its oldest frame unhandled.
    pub(crate) fn wait(&self) -> Duration {
        TICK * self.age.ticks()
    }

    /// How many frames the worker has handled on this link.
    pub(crate) fn handled(&self) -> u64 {
        self.age.taken()
    }

    /// The position of the last queued frame among all frames of this link.
    pub(crate) fn queued(&self) -> u64 {
        self.handled() + self.unhandled() as u64
    }

    /// Whether the next `done` for `count` frames concerns no other router than this one.
    pub(crate) fn is_done_only_for(&self, slot: RouterSlot, mut count: usize) -> bool {
        for (origin, frames) in &self.origins {
            if count == 0 {
                break;
            }
            if origin.is_some_and(|origin| origin != slot) {
                return false;
            }
            count = count.saturating_sub(*frames);
        }
        true
    }

    pub(crate) fn has_frames_of(&self, slot: RouterSlot) -> bool {
        self.origins.iter().any(|(origin, _)| *origin == Some(slot))
    }

    /// Called when the last frame for the sockets of a lost router is queued.
    pub(crate) fn note_lost_router(&mut self) {
        self.lost_until = self.queued();
    }

    pub(crate) fn has_frames_of_lost_router(&self) -> bool {
        self.handled() < self.lost_until
    }

    /// The time in which the agent does not read is not the worker's fault.
    pub(crate) fn handle_tick(&mut self, is_reading: bool) {
        if is_reading {
            let has_events = self.origins.iter().any(|(origin, _)| origin.is_some());
            self.age.handle_tick(if has_events { self.unhandled() } else { 0 });
        }
        self.isolation.handle_tick();
        self.write_waiting(false);
    }

    /// Writes all waiting frames, because no `done` comes on this link any more.
    pub(crate) fn end_isolation(&mut self) {
        self.isolation.take_all().into_iter().for_each(|it| self.write(it.origin, it.frames));
    }

    /// The link has ended, so no further retried frame can reach the worker.
    pub(crate) fn discard_waiting(&mut self) {
        self.isolation.discard_waiting();
    }

    /// The router whose isolated frame counts as poison if the worker is lost now.
    pub(crate) fn isolated(&self) -> Option<RouterSlot> {
        self.isolation.isolated()
    }

    /// Leaves out the agent's own frames, such as the confirmations of the worker's emits.
    pub(crate) fn unhandled_of_clients(&self) -> usize {
        let own = self.origins.iter().filter(|(origin, _)| origin.is_none());
        self.unhandled() - own.map(|(_, count)| count).sum::<usize>()
    }

    pub(crate) fn unhandled(&self) -> usize {
        self.origins.iter().map(|(_, count)| count).sum::<usize>() + self.isolation.waiting_frames()
    }
}

pub(crate) fn answered(request: u64, is_complete: bool) -> Frames {
    Frames::one("answered", format_args!("{request},{is_complete}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: &str) -> Frames {
        Frames::one(kind, format_args!(""))
    }

    fn done(outgoing: &mut Outgoing, mut count: usize) -> Vec<(RouterSlot, usize)> {
        std::iter::from_fn(|| outgoing.pop_done(&mut count)).collect()
    }

    #[test]
    fn done_is_split_among_the_routers_also_after_a_move() {
        let mut outgoing = Outgoing::default();
        for origin in [Some(1), Some(1), None, Some(2), Some(2)] {
            outgoing.queue(origin, frame("event"));
        }
        assert_eq!((outgoing.unhandled(), outgoing.unhandled_of_clients()), (5, 4));
        assert_eq!(done(&mut outgoing, 4), [(1, 2), (2, 1)]);
        let mut moved = Outgoing::import(outgoing.export());
        assert_eq!(done(&mut moved, 9), [(2, 1)]);
        assert_eq!(moved.unhandled(), 0);
    }

    #[test]
    fn retried_frame_follows_a_sign_of_life_and_later_frames_follow_its_done() {
        let mut outgoing = Outgoing::default();
        outgoing.queue_isolated(1, frame("retried_frame"), 1, 3);
        outgoing.queue(Some(2), frame("later"));
        for (text, isolated) in
            [(r#"["workers",3]"#, None), (r#"["retried_frame"]"#, Some(1)), (r#"["later"]"#, None)]
        {
            assert_eq!(std::mem::take(outgoing.message()).split(), [text]);
            assert_eq!(outgoing.isolated(), isolated);
            done(&mut outgoing, 1);
        }
    }
}
