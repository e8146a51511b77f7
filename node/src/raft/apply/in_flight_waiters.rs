//! The waiters of the proposal that this node has in flight.

use std::mem;
use std::sync::Mutex;

use crate::raft::base::failure_cause::FailureCause;
use crate::raft::base::receipt::Waiter;
use crate::state::Incarnation;
use crate::util::lock::Lock as _;

/// The `ProposeTask` stores the waiters before it sends a proposal. The apply task takes each one
/// when it applies its change.
#[derive(Debug, Default)]
pub(crate) struct InFlightWaiters(Mutex<ProposalWaiters>);

#[derive(Debug, Default)]
struct ProposalWaiters {
    incarnation: Incarnation,
    first_seq: u64,
    /// One element for each change. `None` if the change has no receipt, or its waiter is taken.
    waiters: Vec<Option<Waiter>>,
    /// How many changes are not applied yet.
    unapplied: usize,
}

impl InFlightWaiters {
    /// Stores the waiters of the next proposal. The previous proposal has none left, unless the
    /// state has applied it under other numbers, as with a planted bug. They then get `Timeout`.
    pub(crate) fn set(
        &self,
        incarnation: Incarnation,
        first_seq: u64,
        waiters: Vec<Option<Waiter>>,
    ) {
        self.fail_all(FailureCause::NotAppliedInTime);
        *self.0.locked() =
            ProposalWaiters { incarnation, first_seq, unapplied: waiters.len(), waiters };
    }

    /// Takes the waiter of an applied change, if it has one. Changes are applied in order.
    pub(crate) fn take(&self, incarnation: Incarnation, seq: u64) -> Option<Waiter> {
        let mut proposal = self.0.locked();
        if proposal.incarnation != incarnation {
            return None;
        }
        let index = usize::try_from(seq.checked_sub(proposal.first_seq)?).ok()?;
        let waiter = proposal.waiters.get_mut(index)?.take();
        proposal.unapplied = proposal.waiters.len() - (index + 1);
        waiter
    }

    /// Answers the waiters with `Timeout`, except those of persistent changes.
    pub(crate) fn time_out(&self) {
        let mut proposal = self.0.locked();
        if !proposal.waiters.iter().flatten().any(|waiter| waiter.is_persistent) {
            drop(proposal);
            return self.fail_all(FailureCause::NotAppliedInTime);
        }
        let waiters = proposal.waiters.iter_mut();
        let late: Vec<_> =
            waiters.filter_map(|slot| slot.take_if(|waiter| !waiter.is_persistent)).collect();
        drop(proposal);
        if !late.is_empty() {
            let error = FailureCause::NotAppliedInTime.report_proposal(late.len());
            late.into_iter().for_each(|waiter| waiter.resolve(Err(error)));
        }
    }

    /// Answers all remaining waiters with the error for `cause`.
    pub(crate) fn fail_all(&self, cause: FailureCause) {
        // A waiter may run code of its caller at once, so the lock is released first.
        let ProposalWaiters { waiters, unapplied, .. } = mem::take(&mut *self.0.locked());
        if unapplied == 0 {
            return;
        }
        let error = cause.report_proposal(unapplied);
        for waiter in waiters.into_iter().flatten() {
            waiter.resolve(Err(error));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::base::receipt::Receipt;
    use crate::state::Outcome;
    use crate::util::errors::ErrorKind;

    /// Stores two waiters of incarnation 7.
    fn send_two(in_flight: &InFlightWaiters, first_seq: u64) -> [Receipt; 2] {
        let [(first, first_receipt), (second, second_receipt)] =
            [(); 2].map(|()| Receipt::pending());
        in_flight.set(7, first_seq, vec![Some(first), Some(second)]);
        [first_receipt, second_receipt]
    }

    #[test]
    fn waiter_is_taken_once_and_only_by_its_own_change() {
        let in_flight = InFlightWaiters::default();
        let _receipts = send_two(&in_flight, 3);
        for (incarnation, seq) in [(6, 3), (7, 2), (7, 5)] {
            assert!(in_flight.take(incarnation, seq).is_none());
        }
        assert!(in_flight.take(7, 3).is_some());
        assert!(in_flight.take(7, 3).is_none());
    }

    #[tokio::test]
    async fn waiters_that_the_previous_proposal_left_get_a_timeout() {
        let in_flight = InFlightWaiters::default();
        let [left, _] = send_two(&in_flight, 1);
        let _next = send_two(&in_flight, 3);
        assert_eq!(left.await, Err(ErrorKind::Timeout));
    }

    #[tokio::test]
    async fn failure_answers_the_remaining_waiters_and_frees_their_numbers() {
        let in_flight = InFlightWaiters::default();
        let [applied, failed] = send_two(&in_flight, 1);
        let taken = in_flight.take(7, 1).unwrap();
        in_flight.fail_all(FailureCause::NoLeader);
        taken.resolve(Ok(Outcome::Applied));
        assert_eq!(applied.await, Ok(Outcome::Applied));
        assert_eq!(failed.await, Err(ErrorKind::NoQuorum));
        let _again = send_two(&in_flight, 2);
        assert!(in_flight.take(7, 2).is_some());
    }
}
