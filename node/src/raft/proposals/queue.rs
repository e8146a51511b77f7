//! The queue of changes that wait to be proposed.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::gate::Gate;
use super::queue_contents::{
    AcceptPolicy, Admission, Persistence, QueueContents, QueueLimits, QueuedChange, Urgency,
};
use crate::raft::base::agreed_level::AgreedLevel;
use crate::raft::base::failure_cause::FailureCause;
use crate::raft::base::receipt::{Receipt, Waiter};
use crate::raft::network::wire::max_change_wire_bytes;
use crate::state::{Change, FeatureLevel, SocketId};
use crate::util::errors::ErrorKind;
use crate::util::lock::Lock as _;

/// Keeps the changes that are added meanwhile in the queue, until it is dropped.
pub(super) struct OpenGroup<'a> {
    queue: &'a ChangeQueue,
    _only_one: MutexGuard<'a, ()>,
}

impl Drop for OpenGroup<'_> {
    fn drop(&mut self) {
        let must_wake = self.queue.contents.locked().close_group();
        if must_wake {
            self.queue.filled.notify_one();
        }
    }
}

/// Changes in the order of their arrival. Callers that propose share it with the `ProposeTask`.
#[derive(Debug)]
pub(super) struct ChangeQueue {
    contents: Mutex<QueueContents>,
    /// Held while a caller adds changes that belong into one log entry. The `ProposeTask` never
    /// takes it: a large message of a worker would stop the thread of heartbeats and leases.
    group: Mutex<()>,
    pub(super) filled: Notify,
    pub(super) gate: Gate,
    /// False while a proposal is in flight, and while a closed queue still has changes. It turns
    /// true only after the effects of the applied changes are in the queues of the namespaces.
    idle: watch::Sender<bool>,
    limits: QueueLimits,
    agreed_level: AgreedLevel,
}

impl ChangeQueue {
    /// The new queue refuses all changes until `open` is called.
    pub(super) fn new(limits: QueueLimits, agreed_level: AgreedLevel) -> Self {
        let idle = watch::Sender::new(true);
        Self {
            contents: Mutex::new(QueueContents::starting()),
            group: Mutex::default(),
            filled: Notify::new(),
            gate: Gate::default(),
            idle,
            limits,
            agreed_level,
        }
    }

    /// Adds a change. If the queue refuses it, the waiter is returned with the error.
    pub(super) fn push(
        &self,
        change: Change,
        mut waiter: Option<Waiter>,
        mut accept: AcceptPolicy,
        urgency: Urgency,
        persistence: Option<Persistence>,
    ) -> Result<(), (ErrorKind, Option<Waiter>)> {
        if let Err(error) = self.check_level(&change) {
            return Err((error, waiter));
        }
        if persistence.is_some_and(|it| it.passes_fence) {
            accept = AcceptPolicy::EvenIfFenced;
        }
        let call = persistence.and_then(|it| Some((it.link?, it.call)));
        if let Some(waiter) = &mut waiter {
            waiter.is_persistent = persistence.is_some();
        }
        let persists_for = persistence.map(|persistence| persistence.incarnation);
        let bytes = max_change_wire_bytes(&change);
        let now = Instant::now();
        let deadline = now + self.limits.timeout;
        let mut queue = self.contents.locked();
        if let Err(cause) = queue.admit((1, bytes), accept, &self.limits) {
            drop(queue);
            return Err((cause.report_change(&change), waiter));
        }
        let queued = QueuedChange {
            change,
            bytes,
            waiter,
            deadline,
            persists_for,
            call,
            is_joined: false,
            group: 0,
        };
        let must_wake = queue.add(queued, urgency, now);
        drop(queue);
        if must_wake {
            self.filled.notify_one();
        }
        Ok(())
    }

    /// See [`ProposalQueue::enqueue_all`](super::ProposalQueue::enqueue_all).
    pub(super) fn push_all(&self, changes: Vec<Change>) -> Result<Vec<Receipt>, ErrorKind> {
        changes.iter().try_for_each(|change| self.check_level(change))?;
        let (now, count) = (Instant::now(), changes.len());
        let deadline = now + self.limits.timeout;
        let queue_one = |(number, change)| {
            let (bytes, (waiter, receipt)) = (max_change_wire_bytes(&change), Receipt::pending());
            let (waiter, is_joined) = (Some(waiter), number < count);
            (
                QueuedChange {
                    change,
                    bytes,
                    waiter,
                    deadline,
                    persists_for: None,
                    call: None,
                    is_joined,
                    group: 0,
                },
                receipt,
            )
        };
        let (all, receipts): (Vec<_>, Vec<_>) = (1..).zip(changes).map(queue_one).unzip();
        let Some(first) = all.first() else { return Ok(receipts) };
        let bytes = all.iter().map(|queued| queued.bytes).sum();
        let mut queue = self.contents.locked();
        if let Err(cause) = queue.admit((count, bytes), AcceptPolicy::IfOpen, &self.limits) {
            drop(queue);
            return Err(cause.report_change(&first.change));
        }
        let mut must_wake = false;
        for queued in all {
            must_wake |= queue.add(queued, Urgency::Now, now);
        }
        drop(queue);
        if must_wake {
            self.filled.notify_one();
        }
        Ok(receipts)
    }

    fn check_level(&self, change: &Change) -> Result<(), ErrorKind> {
        let (needed, level) = (change.since(), self.agreed_level.get());
        // Calls can come before the node is ready, and a lower level would misread a target.
        if level < FeatureLevel::FLOOR && (change.has_target() || needed > level) {
            return Err(FailureCause::Starting.report_change(change));
        }
        if needed > level {
            return Err(FailureCause::LevelTooLow { needed, level }.report_change(change));
        }
        Ok(())
    }

    pub(super) fn defer_group(&self, limit: Duration) {
        self.contents.locked().group_deferral = Some(limit);
    }

    /// Proposes the deferrable changes now.
    pub(super) fn flush(&self) {
        let was_deferred = self.contents.locked().end_deferral();
        if was_deferred {
            self.filled.notify_one();
        }
    }

    /// See [`ProposalQueue::withdraw`](super::ProposalQueue::withdraw).
    pub(super) fn withdraw(&self, socket: SocketId) -> bool {
        let Some(queued) = self.contents.locked().withdraw(socket) else { return false };
        refuse(queued, FailureCause::Withdrawn);
        true
    }

    pub(super) fn timeout(&self) -> Duration {
        self.limits.timeout
    }

    pub(super) fn open(&self) {
        self.contents.locked().open();
    }

    pub(super) fn is_fenced(&self) -> bool {
        matches!(self.contents.locked().admission(), Admission::Starting | Admission::Fenced)
    }

    /// If the queue is open, refuses queued and new changes with `NoQuorum`, unless they persist.
    pub(super) fn fence(&self) {
        let refused = self.contents.locked().fence();
        for queued in refused {
            refuse(queued, FailureCause::Fenced);
        }
    }

    /// Refuses new changes. Queued changes are still proposed.
    pub(super) fn close(&self) {
        let mut queue = self.contents.locked();
        queue.close();
        if !queue.is_empty() {
            self.idle.send_replace(false);
        }
        drop(queue);
        self.flush();
    }

    /// Refuses all queued and new changes with `Draining`.
    pub(super) fn abandon(&self) {
        self.close();
        // A group that is opened later gets no changes.
        drop(self.group());
        while let batch = self.take()
            && !batch.is_empty()
        {
            batch.into_iter().for_each(|queued| refuse(queued, FailureCause::Draining));
        }
    }

    /// Whether nothing is queued or in flight, and the queue would accept `change`.
    pub(super) fn is_idle_and_accepts(&self, change: &Change) -> bool {
        let queue = self.contents.locked();
        queue.admission() == Admission::Open
            && queue.is_empty()
            && *self.idle.borrow()
            && max_change_wire_bytes(change) <= self.limits.max_change_bytes()
    }

    pub(super) fn is_idle(&self) -> bool {
        let queue = self.contents.locked();
        queue.is_empty() && *self.idle.borrow()
    }

    /// The number of queued changes, and their size in bytes.
    pub(super) fn size(&self) -> (usize, usize) {
        self.contents.locked().size()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.contents.locked().is_empty()
    }

    /// Waits until the outcome of all changes of a closed queue is known.
    pub(super) async fn wait_until_idle(&self) {
        // `self` holds the sender, so the channel stays open.
        let _ = self.idle.subscribe().wait_for(|idle| *idle).await;
    }

    /// The caller has no proposal in flight.
    pub(super) fn mark_idle_if_empty(&self) {
        let queue = self.contents.locked();
        if queue.is_empty() {
            self.idle.send_replace(true);
        }
    }

    /// Waits until `count` changes are queued.
    pub(super) async fn wait_for_changes(&self, count: usize) {
        self.contents.locked().wake_at(count);
        while self.size().0 < count {
            self.filled.notified().await;
        }
    }

    /// Until when the queued changes may wait, if all of them are deferrable.
    pub(super) fn deferred_until(&self, now: Instant) -> Option<Instant> {
        self.contents.locked().deferred_until(now)
    }

    /// Refuses the changes whose deadline has passed. Returns the deadline of the next one.
    pub(super) fn expire(&self, now: Instant) -> Option<Instant> {
        let mut queue = self.contents.locked();
        let expired = queue.take_expired(now);
        let next = queue.next_deadline();
        drop(queue);
        for queued in expired {
            refuse(queued, FailureCause::ExpiredInQueue);
        }
        next
    }

    /// Takes the changes of the next log entry. This changes `idle` under the same lock, so that a
    /// drain finds each change either queued or in flight.
    pub(super) fn take(&self) -> Vec<QueuedChange> {
        let mut queue = self.contents.locked();
        let batch = queue.take_batch();
        self.idle.send_replace(batch.is_empty() && queue.is_empty());
        batch
    }

    /// Waits while all queued changes belong to an open group.
    pub(super) async fn wait_for_group(&self) {
        while self.contents.locked().await_group() {
            self.filled.notified().await;
        }
    }

    pub(super) fn group(&self) -> OpenGroup<'_> {
        let _only_one = self.group.locked_despite_panics();
        self.contents.locked().open_group();
        OpenGroup { queue: self, _only_one }
    }
}

pub(super) fn refuse(queued: QueuedChange, cause: FailureCause) {
    let error = cause.report_change(&queued.change);
    if let Some(waiter) = queued.waiter {
        waiter.resolve(Err(error));
    }
}
