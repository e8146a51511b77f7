//! Decides which changes the queue accepts, and when its task must wake. It does no I/O, and time
//! is an argument.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use crate::raft::base::failure_cause::FailureCause;
use crate::raft::base::receipt::Waiter;
use crate::state::{CallerLink, Change, Incarnation, SocketId};

/// The queue refuses larger changes. A log entry must fit into a message to a follower
/// (`MAX_MESSAGE_BYTES`), together with other entries. Otherwise replication stops at that entry.
pub(super) const MAX_CHANGE_BYTES: usize = 16 << 20;

/// How long a deferrable change stays queued, at most, if no urgent change follows it.
pub(super) const MAX_DEFERRAL: Duration = Duration::from_millis(5);

/// Limits for one log entry. A larger change, or larger joined ones, get an entry of their own.
const MAX_BATCH_CHANGES: usize = 4096;
const MAX_BATCH_BYTES: usize = 900 << 10;

/// `withdraw` searches only this many changes, the newest ones.
const MAX_WITHDRAW_SCAN: usize = 512;

/// How much may wait in the queue, and for how long.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QueueLimits {
    pub(crate) changes: usize,
    pub(crate) bytes: usize,
    pub(crate) timeout: Duration,
}

impl QueueLimits {
    /// The size of the largest change that an empty queue accepts.
    pub(super) fn max_change_bytes(&self) -> usize {
        MAX_CHANGE_BYTES.min(self.bytes)
    }
}

#[derive(Debug)]
pub(super) struct QueuedChange {
    pub(super) change: Change,
    pub(super) bytes: usize,
    pub(super) waiter: Option<Waiter>,
    pub(super) deadline: Instant,
    /// Set for a [persistent](Persistence) change.
    pub(super) persists_for: Option<Incarnation>,
    /// The worker's link that the state must check, and the number of the call, or 0.
    pub(super) call: Option<(CallerLink, u64)>,
    /// The next change must be in the same log entry.
    pub(super) is_joined: bool,
    /// The number of the group that was opened last when the change was added.
    pub(super) group: u64,
}

/// Makes changes *persistent*, for a caller that cannot pass a failure on. Such a change has no
/// timeout, and stays in the queue while the node has no lease. Once the queue has accepted it, it
/// fails only if its incarnation ends. So no later change of the caller is applied without it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Persistence {
    pub(crate) incarnation: Incarnation,
    /// Whether the queue accepts the change while the node has no lease.
    pub(crate) passes_fence: bool,
    /// The state skips the change if the worker has replaced this link.
    pub(crate) link: Option<CallerLink>,
    /// The sequence number of the worker's call on that link, or 0.
    pub(crate) call: u64,
}

/// Whether a change may wait for others.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Urgency {
    Now,
    /// It is proposed with the next change that is not deferrable, or after [`MAX_DEFERRAL`].
    Deferrable,
}

/// In which state of the queue a change is accepted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum AcceptPolicy {
    /// Only while the queue is open.
    IfOpen,
    /// Also while the node has no lease.
    EvenIfFenced,
}

/// Whether the queue accepts changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    /// The node has not had a lease yet. The queue opens when it gets one.
    Starting,
    /// The node has lost its lease. The queue opens when it gets a new one.
    Fenced,
    Open,
    /// The node drains. The queue never opens again.
    Closed,
}

#[derive(Debug)]
pub(super) struct QueueContents {
    changes: VecDeque<QueuedChange>,
    bytes: usize,
    /// The `Batcher` is woken when this many changes are queued.
    awaited_count: usize,
    /// If set, all queued changes are deferrable, and may wait until then.
    deferred_until: Option<Instant>,
    admission: Admission,
    /// The number of the group that was opened last.
    group: u64,
    /// While a group is open, the changes since its beginning stay queued.
    is_group_open: bool,
    /// Whether the `ProposeTask` waits for the end of the group.
    is_group_awaited: bool,
    /// If set, the changes of the open group are deferrable for this long.
    pub(super) group_deferral: Option<Duration>,
}

impl QueueContents {
    pub(super) fn starting() -> Self {
        Self {
            changes: VecDeque::new(),
            bytes: 0,
            awaited_count: 0,
            deferred_until: None,
            admission: Admission::Starting,
            group: 0,
            is_group_open: false,
            is_group_awaited: false,
            group_deferral: None,
        }
    }

    pub(super) fn admission(&self) -> Admission {
        self.admission
    }

    pub(super) fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// The number of changes, and their size in bytes.
    pub(super) fn size(&self) -> (usize, usize) {
        (self.changes.len(), self.bytes)
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.changes
            .iter()
            .find(|queued| queued.persists_for.is_none())
            .map(|queued| queued.deadline)
    }

    /// Until when the changes may wait, if all of them are deferrable.
    pub(super) fn deferred_until(&self, now: Instant) -> Option<Instant> {
        self.deferred_until.filter(|until| *until > now && !self.is_empty())
    }

    /// Returns whether changes were deferred.
    pub(super) fn end_deferral(&mut self) -> bool {
        self.deferred_until.take().is_some()
    }

    /// Lets [`add`](Self::add) ask for a wake-up when `count` changes are queued.
    pub(super) fn wake_at(&mut self, count: usize) {
        self.awaited_count = count;
    }

    /// Checks whether this number of changes, with this size together, may be added.
    pub(super) fn admit(
        &self,
        (count, bytes): (usize, usize),
        accept: AcceptPolicy,
        limits: &QueueLimits,
    ) -> Result<(), FailureCause> {
        match (self.admission, accept) {
            (Admission::Closed, _) => return Err(FailureCause::Draining),
            (Admission::Open, _) | (_, AcceptPolicy::EvenIfFenced) => {}
            (Admission::Starting, AcceptPolicy::IfOpen) => return Err(FailureCause::Starting),
            (Admission::Fenced, AcceptPolicy::IfOpen) => return Err(FailureCause::Fenced),
        }
        let max_bytes = limits.max_change_bytes();
        if bytes > max_bytes {
            return Err(FailureCause::TooLarge { bytes, max_bytes });
        }
        let is_full =
            self.changes.len() + count > limits.changes || self.bytes + bytes > limits.bytes;
        if is_full { Err(FailureCause::QueueFull) } else { Ok(()) }
    }

    /// Adds an admitted change. Returns whether the `ProposeTask` must be woken.
    pub(super) fn add(&mut self, change: QueuedChange, urgency: Urgency, now: Instant) -> bool {
        let urgency = if self.group_deferral.is_some() { Urgency::Deferrable } else { urgency };
        let was_empty = self.changes.is_empty();
        self.bytes += change.bytes;
        self.changes.push_back(QueuedChange { group: self.group, ..change });
        if urgency == Urgency::Deferrable && was_empty {
            self.deferred_until = Some(now + self.group_deferral.unwrap_or(MAX_DEFERRAL));
        }
        let ends_deferral = urgency == Urgency::Now && self.end_deferral();
        was_empty || ends_deferral || self.changes.len() == self.awaited_count
    }

    pub(super) fn open_group(&mut self) {
        // Deferred changes wait for company. So they join this group, and do not leave ahead of it.
        self.group += u64::from(self.deferred_until.is_none());
        self.is_group_open = true;
    }

    /// Returns whether the first change belongs to an open group, whose end must then wake the
    /// `ProposeTask`.
    pub(super) fn await_group(&mut self) -> bool {
        let is_first = self.changes.front().is_some_and(|first| first.group == self.group);
        self.is_group_awaited = self.is_group_open && is_first;
        self.is_group_awaited
    }

    /// Returns whether the `ProposeTask` must be woken.
    pub(super) fn close_group(&mut self) -> bool {
        self.is_group_open = false;
        self.group_deferral = None;
        std::mem::take(&mut self.is_group_awaited)
    }

    /// Accepts changes from now on, unless the node drains.
    pub(super) fn open(&mut self) {
        if self.admission != Admission::Closed {
            self.admission = Admission::Open;
        }
    }

    /// Refuses new changes for good, and keeps the queued ones.
    pub(super) fn close(&mut self) {
        self.admission = Admission::Closed;
    }

    /// Makes an open queue refuse changes. Returns the changes that it had, except persistent ones.
    pub(super) fn fence(&mut self) -> Vec<QueuedChange> {
        if self.admission != Admission::Open {
            return Vec::new();
        }
        self.admission = Admission::Fenced;
        self.deferred_until = None;
        self.take_unless_persistent(self.changes.len())
    }

    /// Removes the `SocketUp` of `socket`, if it is still deferred and among the newest changes.
    pub(super) fn withdraw(&mut self, socket: SocketId) -> Option<QueuedChange> {
        self.deferred_until?;
        // Without a leader, thousands of changes may be queued.
        let first = self.changes.len().saturating_sub(MAX_WITHDRAW_SCAN);
        let found = self.changes.range(first..).rposition(
            |queued| matches!(&queued.change, Change::SocketUp(up) if up.socket == socket),
        )?;
        let queued = self.changes.remove(first + found)?;
        self.bytes -= queued.bytes;
        Some(queued)
    }

    /// Removes the changes whose deadline has passed.
    pub(super) fn take_expired(&mut self, now: Instant) -> Vec<QueuedChange> {
        let count = self.changes.iter().take_while(|queued| queued.deadline <= now).count();
        self.take_unless_persistent(count)
    }

    /// Removes those of the first `count` changes that are not persistent.
    fn take_unless_persistent(&mut self, count: usize) -> Vec<QueuedChange> {
        let (kept, taken): (Vec<_>, _) =
            self.take_first(count).into_iter().partition(|queued| queued.persists_for.is_some());
        for queued in kept.into_iter().rev() {
            self.bytes += queued.bytes;
            self.changes.push_front(queued);
        }
        taken
    }

    /// Removes the changes of the next log entry. Splits a worker's message only if it fills an entry.
    pub(super) fn take_batch(&mut self) -> Vec<QueuedChange> {
        let mut bytes = 0;
        let mut count = 0;
        for (number, queued) in (1..).zip(&self.changes) {
            if self.is_group_open && queued.group == self.group {
                self.is_group_awaited = count == 0;
                break;
            }
            bytes += queued.bytes;
            if count > 0 && (number > MAX_BATCH_CHANGES || bytes > MAX_BATCH_BYTES) {
                let earlier = self.changes.partition_point(|it| it.group < queued.group);
                let may_split = earlier > 0 && !self.changes[earlier - 1].is_joined;
                if queued.persists_for.is_some() && may_split {
                    count = earlier;
                }
                break;
            }
            if !queued.is_joined {
                count = number;
            }
        }
        self.deferred_until = None;
        self.take_first(count)
    }

    fn take_first(&mut self, count: usize) -> Vec<QueuedChange> {
        let taken: Vec<QueuedChange> = self.changes.drain(..count).collect();
        self.bytes -= taken.iter().map(|queued| queued.bytes).sum::<usize>();
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::AcceptPolicy::{EvenIfFenced, IfOpen};
    use super::*;

    const LIMITS: QueueLimits = QueueLimits { changes: 2, bytes: 100, timeout: Duration::ZERO };

    fn add(queue: &mut QueueContents, urgency: Urgency) -> bool {
        let now = Instant::now();
        let change = QueuedChange {
            change: Change::NodeDraining,
            bytes: 10,
            waiter: None,
            deadline: now,
            persists_for: None,
            call: None,
            is_joined: false,
            group: 0,
        };
        queue.add(change, urgency, now)
    }

    #[test]
    fn open_group_holds_back_only_its_own_changes() {
        let mut queue = QueueContents::starting();
        add(&mut queue, Urgency::Now);
        queue.open_group();
        add(&mut queue, Urgency::Now);
        assert_eq!([(); 2].map(|()| queue.take_batch().len()), [1, 0]);
        add(&mut queue, Urgency::Now);
        assert!(queue.await_group() && queue.close_group() && !queue.await_group());
        assert_eq!(queue.take_batch().len(), 2);
    }

    #[test]
    fn message_of_a_worker_is_split_only_if_it_fills_an_entry() {
        let mut queue = QueueContents::starting();
        for size in [3000, 2000, MAX_BATCH_CHANGES + 1] {
            queue.open_group();
            for _ in 0..size {
                add(&mut queue, Urgency::Now);
            }
            queue.close_group();
        }
        queue.changes.iter_mut().for_each(|queued| queued.persists_for = Some(1));
        assert_eq!([(); 4].map(|()| queue.take_batch().len()), [3000, 2000, MAX_BATCH_CHANGES, 1]);
    }

    #[test]
    fn change_may_pass_a_fence_but_not_a_drain() {
        let mut queue = QueueContents::starting();
        assert_eq!(queue.admit((1, 1), IfOpen, &LIMITS), Err(FailureCause::Starting));
        assert_eq!(queue.admit((1, 1), EvenIfFenced, &LIMITS), Ok(()));
        queue.open();
        queue.fence();
        assert_eq!(queue.admit((1, 1), IfOpen, &LIMITS), Err(FailureCause::Fenced));
        assert_eq!(queue.admit((1, 1), EvenIfFenced, &LIMITS), Ok(()));
        queue.close();
        queue.open();
        assert_eq!(queue.admit((1, 1), EvenIfFenced, &LIMITS), Err(FailureCause::Draining));
    }

    #[test]
    fn each_limit_refuses_with_its_cause() {
        let full = Err(FailureCause::QueueFull);
        let mut queue = QueueContents { admission: Admission::Open, ..QueueContents::starting() };
        let unlimited = QueueLimits { bytes: usize::MAX, ..LIMITS };
        let (bytes, max_bytes) = (MAX_CHANGE_BYTES + 1, MAX_CHANGE_BYTES);
        assert_eq!(
            queue.admit((1, bytes), IfOpen, &unlimited),
            Err(FailureCause::TooLarge { bytes, max_bytes })
        );
        add(&mut queue, Urgency::Now);
        assert_eq!(queue.admit((1, 90), IfOpen, &LIMITS), Ok(()));
        assert_eq!(queue.admit((1, 91), IfOpen, &LIMITS), full);
        add(&mut queue, Urgency::Now);
        assert_eq!(queue.admit((1, 1), IfOpen, &LIMITS), full);
    }

    #[test]
    fn task_wakes_for_the_first_change_the_end_of_a_deferral_and_the_awaited_count() {
        use Urgency::{Deferrable, Now};
        let mut queue = QueueContents { awaited_count: 5, ..QueueContents::starting() };
        let wakes = [Deferrable, Deferrable, Now, Now, Now].map(|urgency| add(&mut queue, urgency));
        assert_eq!(wakes, [true, false, true, false, true]);
    }
}
