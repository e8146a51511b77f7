//! The changes that this node has sent to the leader and has not applied yet.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard};

use tokio::time::Instant;

use crate::raft::base::receipt::{ProposeError, Waiter};
use crate::state::Incarnation;

/// The `ProposeTask` adds the changes that it sends, and the apply task takes those that it
/// applies. A leader may answer before this node has applied the changes, so changes of several
/// entries can be awaited at once.
#[derive(Debug, Default)]
pub(crate) struct InFlightWaiters(Mutex<AwaitedChanges>);

#[derive(Debug, Default)]
struct AwaitedChanges {
    incarnation: Incarnation,
    /// The sequence number of the first element of `changes`.
    front: u64,
    changes: VecDeque<Option<PendingWaiter>>,
}

/// The waiter of a change, and until when it waits.
#[derive(Debug)]
pub(crate) struct PendingWaiter {
    pub(crate) waiter: Waiter,
    pub(crate) deadline: Instant,
}

impl InFlightWaiters {
    /// Adds changes, whose sequence numbers begin with `first_seq`. In the same incarnation they
    /// continue the numbers of the changes before.
    pub(crate) fn add(
        &self,
        incarnation: Incarnation,
        first_seq: u64,
        changes: VecDeque<Option<PendingWaiter>>,
    ) {
        let mut inner = self.lock();
        let next = inner.front + inner.changes.len() as u64;
        if inner.incarnation == incarnation && next == first_seq {
            inner.changes.extend(changes);
            return;
        }
        let before = std::mem::take(&mut inner.changes);
        *inner = AwaitedChanges { incarnation, front: first_seq, changes };
        drop(inner);
        debug_assert!(before.iter().all(Option::is_none), "an old incarnation left waiters");
        answer(before, ProposeError::Timeout);
    }

    /// Takes the waiter of an applied change, if it has one.
    pub(crate) fn take(&self, incarnation: Incarnation, seq: u64) -> Option<Waiter> {
        let mut inner = self.lock();
        if inner.incarnation != incarnation {
            return None;
        }
        let at = usize::try_from(seq.checked_sub(inner.front)?).ok()?;
        let pending = inner.changes.get_mut(at)?.take();
        if at == 0 {
            inner.changes.pop_front();
            inner.front += 1;
        }
        pending.map(|pending| pending.waiter)
    }

    /// Answers the changes before `seq` whose deadline has passed with `Timeout`. Returns the next
    /// deadline.
    pub(crate) fn expire(&self, now: Instant, seq: u64) -> Option<Instant> {
        let mut expired = VecDeque::new();
        let mut next = None;
        let mut inner = self.lock();
        let count = usize::try_from(seq.saturating_sub(inner.front)).unwrap_or(usize::MAX);
        for change in inner.changes.iter_mut().take(count) {
            let Some(pending) = change else { continue };
            if pending.deadline > now {
                next = Some(pending.deadline);
                break;
            }
            expired.push_back(change.take());
        }
        drop(inner);
        answer(expired, ProposeError::Timeout);
        next
    }

    /// Answers the changes from `seq` on with `error`, and removes them. Their numbers may be used
    /// again.
    pub(crate) fn fail_from(&self, seq: u64, error: ProposeError) {
        let mut inner = self.lock();
        let at = usize::try_from(seq.saturating_sub(inner.front)).unwrap_or(usize::MAX);
        let at = at.min(inner.changes.len());
        let failed = inner.changes.split_off(at);
        drop(inner);
        answer(failed, error);
    }

    /// Answers the changes from `seq` on with `Timeout`. The `ProposeTask` still proposes them.
    pub(crate) fn give_up_from(&self, seq: u64) {
        let mut inner = self.lock();
        let at = usize::try_from(seq.saturating_sub(inner.front)).unwrap_or(usize::MAX);
        let given_up = inner.changes.iter_mut().skip(at).map(Option::take).collect();
        drop(inner);
        answer(given_up, ProposeError::Timeout);
    }

    /// Answers all changes, because their incarnation has ended.
    pub(crate) fn fail_all(&self, error: ProposeError) {
        self.fail_from(0, error);
    }

    fn lock(&self) -> MutexGuard<'_, AwaitedChanges> {
        self.0.lock().expect("nothing panics while it holds the awaited changes")
    }
}

/// Must be called without the lock: a waiter may run code of its caller at once.
fn answer(changes: VecDeque<Option<PendingWaiter>>, error: ProposeError) {
    for pending in changes.into_iter().flatten() {
        pending.waiter.answer(Err(error));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::raft::base::receipt::Receipt;
    use crate::state::Outcome;

    fn send(
        awaited: &InFlightWaiters,
        first_seq: u64,
        count: usize,
        deadline: Instant,
    ) -> Vec<Receipt> {
        let (changes, receipts) = (0..count)
            .map(|_| {
                let (waiter, receipt) = Receipt::pending();
                (Some(PendingWaiter { waiter, deadline }), receipt)
            })
            .unzip();
        awaited.add(7, first_seq, changes);
        receipts
    }

    async fn answer_of(receipt: Receipt) -> Result<Outcome, ProposeError> {
        tokio::time::timeout(Duration::from_secs(5), receipt).await.unwrap()
    }

    #[tokio::test]
    async fn entries_sent_before_their_predecessor_is_applied_are_all_awaited() {
        let awaited = InFlightWaiters::default();
        let deadline = Instant::now() + Duration::from_secs(5);
        let mut receipts = send(&awaited, 1, 2, deadline);
        receipts.extend(send(&awaited, 3, 2, deadline));
        for (seq, receipt) in (1..).zip(receipts) {
            let waiter = awaited.take(7, seq).unwrap();
            waiter.answer(Ok(Outcome::Applied));
            assert_eq!(answer_of(receipt).await, Ok(Outcome::Applied));
        }
        assert!(awaited.take(7, 5).is_none());
    }

    #[tokio::test]
    async fn only_older_changes_expire() {
        let awaited = InFlightWaiters::default();
        let now = Instant::now();
        let older = send(&awaited, 1, 1, now);
        let newer = send(&awaited, 2, 1, now + Duration::from_secs(1));
        let _in_flight = send(&awaited, 3, 1, now);
        assert_eq!(awaited.expire(now, 3), Some(now + Duration::from_secs(1)));
        for receipt in older {
            assert_eq!(answer_of(receipt).await, Err(ProposeError::Timeout));
        }
        assert!(awaited.take(7, 2).is_some() && awaited.take(7, 3).is_some());
        drop(newer);
    }

    #[tokio::test]
    async fn unsent_changes_fail_and_their_numbers_are_used_again() {
        let awaited = InFlightWaiters::default();
        let now = Instant::now();
        let _sent = send(&awaited, 1, 1, now);
        for receipt in send(&awaited, 2, 2, now) {
            awaited.fail_from(2, ProposeError::NoQuorum);
            assert_eq!(answer_of(receipt).await, Err(ProposeError::NoQuorum));
        }
        let _again = send(&awaited, 2, 1, now);
        assert!(awaited.take(7, 1).is_some() && awaited.take(7, 2).is_some());
    }

    #[test]
    fn other_incarnations_are_not_awaited() {
        let awaited = InFlightWaiters::default();
        let _receipts = send(&awaited, 1, 1, Instant::now());
        assert!(awaited.take(6, 1).is_none());
        assert!(awaited.take(7, 1).is_some());
    }
}
