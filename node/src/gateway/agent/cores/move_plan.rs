//! Decides when an agent asks its worker to move its link to another node.

use crate::gateway::protocol::ArrivalToken;

/// How long a worker may take to answer `move`.
pub(crate) const ANSWER_TICKS: u32 = 16;

/// A surplus must last this long before a worker moves. Each attempt that fails doubles the time,
/// because a worker may know no other node.
const FIRST_PAUSE_TICKS: u32 = 2;
const LONGEST_PAUSE_TICKS: u32 = 32;

/// The pause between two attempts of a worker to return to its preferred node.
const RETURN_TICKS: u32 = 8;

/// The number of workers at this node, and at each other node that could take one.
pub(crate) struct WorkerCounts {
    pub(crate) own: usize,
    pub(crate) others: Vec<usize>,
}

impl WorkerCounts {
    /// The limit for a move that makes the nodes more even, if there is such a move.
    pub(crate) fn spreading_limit(&self) -> Option<usize> {
        let limit = self.own.checked_sub(1)?;
        self.others.iter().any(|count| *count < limit).then_some(limit)
    }

    /// The share of each other node, once this one has stopped.
    fn share(&self) -> usize {
        (self.own + self.others.iter().sum::<usize>()).div_ceil(self.others.len().max(1))
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum StopStep {
    Wait,
    /// Ask for a move to a node that has fewer workers than this.
    Move(usize),
    /// Send `stopping`.
    HandOver,
}

#[derive(Default)]
pub(crate) struct MovePlan {
    /// The ticks since the last `move`, while its answer is missing.
    asked_ticks: Option<u32>,
    surplus_ticks: u32,
    /// The moves for spreading that were asked for, since the node last had no surplus.
    spreading_attempts: u32,
    return_ticks: u32,
    stop_attempts: u32,
    has_handed_over: bool,
    /// From `moved` on.
    target: Option<ArrivalToken>,
}

impl MovePlan {
    pub(crate) fn is_asked(&self) -> bool {
        self.asked_ticks.is_some()
    }

    /// `target` is `None` if the worker has found no node to move to.
    pub(crate) fn handle_answer(&mut self, target: Option<ArrivalToken>) {
        self.asked_ticks = None;
        self.target = target;
    }

    pub(crate) fn target(&self) -> Option<ArrivalToken> {
        self.target
    }

    pub(crate) fn handle_tick(&mut self) {
        self.asked_ticks = self.asked_ticks.map(|ticks| ticks + 1);
        if self.asked_ticks.take_if(|ticks| *ticks >= ANSWER_TICKS).is_some()
            && self.stop_attempts > 0
        {
            // The node has no time for a second wait.
            self.stop_attempts = u32::MAX;
        }
    }

    /// Counts a tick of a node that keeps running. Returns whether a move is due.
    pub(crate) fn is_spreading_due(&mut self, has_surplus: bool) -> bool {
        if !has_surplus {
            self.surplus_ticks = 0;
            self.spreading_attempts = 0;
        } else if !self.is_asked() {
            self.surplus_ticks = self.surplus_ticks.saturating_add(1);
        }
        let pause = FIRST_PAUSE_TICKS << self.spreading_attempts.min(LONGEST_PAUSE_TICKS.ilog2());
        self.surplus_ticks >= pause.min(LONGEST_PAUSE_TICKS)
    }

    pub(crate) fn start_spreading(&mut self) {
        self.asked_ticks = Some(0);
        self.surplus_ticks = 0;
        self.spreading_attempts = self.spreading_attempts.saturating_add(1);
    }

    /// Counts a tick of a worker that prefers another node. If true, the caller must send `move`.
    pub(crate) fn starts_return(&mut self, reaches_all_nodes: bool) -> bool {
        if !reaches_all_nodes {
            self.return_ticks = 0;
        } else if !self.is_asked() {
            self.return_ticks += 1;
        }
        if self.return_ticks < RETURN_TICKS {
            return false;
        }
        self.return_ticks = 0;
        self.asked_ticks = Some(0);
        true
    }

    /// The next step for a node that stops. `counts` is `None` if the worker cannot move.
    pub(crate) fn next_at_stop(&mut self, counts: Option<&WorkerCounts>) -> StopStep {
        if self.has_handed_over || (self.is_asked() && counts.is_some()) {
            return StopStep::Wait;
        }
        let limit = match (counts, self.stop_attempts) {
            (Some(counts), 0) => counts.share(),
            (Some(_), 1) => usize::MAX,
            _ => {
                self.has_handed_over = true;
                return StopStep::HandOver;
            }
        };
        self.stop_attempts += 1;
        self.asked_ticks = Some(0);
        StopStep::Move(limit)
    }
}

#[cfg(test)]
mod tests {
    use super::StopStep::{HandOver, Move, Wait};
    use super::*;

    fn counts(own: usize, others: &[usize]) -> WorkerCounts {
        WorkerCounts { own, others: others.to_vec() }
    }

    #[test]
    fn worker_moves_only_if_that_makes_the_nodes_more_even() {
        assert_eq!(counts(3, &[3, 0]).spreading_limit(), Some(2));
        for even in [counts(2, &[1, 2]), counts(1, &[0]), counts(0, &[5]), counts(9, &[])] {
            assert_eq!(even.spreading_limit(), None);
        }
    }

    #[test]
    fn worker_that_finds_no_other_node_is_asked_ever_more_rarely() {
        let mut plan = MovePlan::default();
        let is_asked = |_tick: &u32| {
            let is_due = plan.is_spreading_due(true);
            if is_due {
                plan.start_spreading();
                plan.handle_answer(None);
            }
            is_due
        };
        assert_eq!((1..=100).filter(is_asked).collect::<Vec<_>>(), [2, 6, 14, 30, 62, 94]);
        assert_eq!([false, true, true].map(|it| plan.is_spreading_due(it)), [false, false, true]);
    }

    #[test]
    fn return_waits_until_all_nodes_are_reachable_and_the_last_request_is_answered() {
        let mut plan = MovePlan::default();
        let asked: Vec<_> = (1..=50).filter(|tick| plan.starts_return(*tick != 5)).collect();
        assert_eq!(asked, [5 + RETURN_TICKS]);
        plan.handle_answer(None);
        assert_eq!((1..=50).find(|_| plan.starts_return(true)), Some(RETURN_TICKS));
    }

    #[test]
    fn node_that_stops_tries_an_even_share_then_any_node_then_a_handover() {
        let mut plan = MovePlan::default();
        let counts = counts(3, &[3, 0]);
        for step in [Move(3), Move(usize::MAX), HandOver, Wait] {
            assert_eq!(plan.next_at_stop(Some(&counts)), step);
            assert_eq!(plan.next_at_stop(Some(&counts)), Wait);
            plan.handle_answer(None);
        }
        assert_eq!(MovePlan::default().next_at_stop(None), HandOver);
    }

    #[test]
    fn worker_that_does_not_answer_must_hand_over() {
        let mut plan = MovePlan::default();
        let counts = counts(1, &[0]);
        assert_eq!(plan.next_at_stop(Some(&counts)), Move(1));
        (0..ANSWER_TICKS).for_each(|_| plan.handle_tick());
        assert_eq!(plan.next_at_stop(Some(&counts)), HandOver);
    }
}
