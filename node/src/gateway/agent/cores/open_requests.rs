//! Tracks the requests that tasks answer, and chooses the emits to give up if too many wait for acks.
//!
//! An emit looks ignored if it is old, and if many newer emits wait for the same client. Neither
//! sign is enough alone: a user may take minutes to confirm one dialog, and a client that answers
//! at once may have just got thousands of emits.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::outgoing::{Outgoing, answered};
use crate::gateway::protocol::{Frames, RouterSlot, SocketNumber};
use crate::gateway::{FastMap, MAX_AWAITED_ACKS};

/// This many emits are given up together, because the choice visits all of them.
pub(crate) const BATCH: usize = MAX_AWAITED_ACKS / 100;

/// A request that a task answers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum TaskRequest {
    Fetch(u64),
    Other(u64),
}

/// Frames of a task for the worker, with its request if they are the last ones.
pub(crate) type TaskResponse = (Frames, Option<TaskRequest>);

impl TaskRequest {
    /// The frame that ends the request as incomplete.
    pub(crate) fn failure(self) -> Frames {
        match self {
            Self::Fetch(request) => Frames::one("sockets", format_args!("{request},[],false")),
            Self::Other(request) => answered(request, false),
        }
    }
}

#[derive(Default)]
pub(crate) struct OpenRequests {
    tasks: BTreeSet<TaskRequest>,
    /// The requests whose tasks ran on an earlier node of the worker, with the slot of that node.
    forwarded: Vec<(RouterSlot, TaskRequest)>,
    /// How many more emits with an ack fit, because the agent has just given up as many.
    freed_acks: usize,
}

impl OpenRequests {
    pub(crate) fn import(forwarded: Vec<(RouterSlot, TaskRequest)>) -> Self {
        Self { forwarded, ..Self::default() }
    }

    /// The tasks stay on this node, whose router forwards their answers.
    pub(crate) fn export(&mut self, own_slot: RouterSlot) -> Vec<(RouterSlot, TaskRequest)> {
        self.forwarded
            .drain(..)
            .chain(self.tasks.iter().map(|request| (own_slot, *request)))
            .collect()
    }

    #[cfg(feature = "planted-bugs")]
    pub(crate) fn leftovers(&self) -> usize {
        self.tasks.len()
    }

    pub(crate) fn begin(&mut self, request: TaskRequest) {
        self.tasks.insert(request);
    }

    pub(crate) fn handle_response(
        &mut self,
        (frames, ended): TaskResponse,
        outgoing: &mut Outgoing,
    ) {
        outgoing.queue(None, frames);
        if let Some(request) = ended {
            self.tasks.remove(&request);
        }
    }

    /// The worker ignores the end of a request that is answered already.
    pub(crate) fn handle_lost_router(&mut self, slot: RouterSlot, outgoing: &mut Outgoing) {
        let lost = self.forwarded.extract_if(.., |(at, _)| *at == slot);
        lost.for_each(|(_, request)| outgoing.queue(None, request.failure()));
    }

    /// Counts one more emit with an ack. Returns whether a [`BATCH`] must be given up first. Those
    /// count as `awaited` until the agent polls them.
    pub(crate) fn must_give_up(&mut self, awaited: usize) -> bool {
        let is_full = awaited >= MAX_AWAITED_ACKS && self.freed_acks <= 1;
        self.freed_acks = if is_full { BATCH } else { self.freed_acks.saturating_sub(1) };
        is_full
    }
}

/// An emit that waits. All broadcasts count as emits to one client.
#[derive(Clone, Copy)]
pub(crate) struct Candidate {
    pub(crate) socket: Option<SocketNumber>,
    pub(crate) age: Duration,
}

/// The indices of the `count` emits with the highest product of their age and the number of newer
/// emits for their client. Among equals, the older emit comes first.
pub(crate) fn most_ignored(candidates: &[Candidate], count: usize) -> Vec<usize> {
    let mut by_age: Vec<usize> = (0..candidates.len()).collect();
    // A set of futures lists the newest first, so this is nearly sorted.
    by_age.sort_by_key(|index| candidates[*index].age);
    let mut newer: FastMap<Option<SocketNumber>, u32> = FastMap::default();
    let rank = |index: usize| {
        let Candidate { socket, age } = candidates[index];
        let newer = newer.entry(socket).or_default();
        let score = age.saturating_mul(*newer);
        *newer += 1;
        (Reverse((score, age)), index)
    };
    let mut ranked: Vec<_> = by_age.into_iter().map(rank).collect();
    if count < ranked.len() {
        ranked.select_nth_unstable(count);
        ranked.truncate(count);
    }
    ranked.sort_unstable();
    ranked.into_iter().map(|(_, index)| index).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn emit(socket: u64, age_ms: u64) -> Candidate {
        Candidate { socket: Some(SocketNumber(socket)), age: Duration::from_millis(age_ms) }
    }

    #[test]
    fn open_ask_fails_once_when_the_node_of_its_task_is_lost() {
        let mut requests = OpenRequests::default();
        let mut outgoing = Outgoing::default();
        requests.begin(TaskRequest::Fetch(1));
        requests.begin(TaskRequest::Other(2));
        requests.handle_response((Frames::default(), Some(TaskRequest::Other(2))), &mut outgoing);
        let mut moved = OpenRequests::import(requests.export(4));
        moved.handle_lost_router(3, &mut outgoing);
        assert_eq!(outgoing.unhandled(), 0);
        (0..2).for_each(|_| moved.handle_lost_router(4, &mut outgoing));
        assert_eq!(outgoing.message().split(), [r#"["sockets",1,[],false]"#]);
    }

    #[test]
    fn emits_are_given_up_once_for_each_batch() {
        let mut requests = OpenRequests::default();
        assert!(!requests.must_give_up(MAX_AWAITED_ACKS - 1));
        assert!((0..2 * BATCH).filter(|_| requests.must_give_up(MAX_AWAITED_ACKS)).eq([0, BATCH]));
    }

    #[test]
    fn ignored_acks_go_before_an_older_dialog_and_before_a_new_burst() {
        let mut candidates = vec![emit(1, 900_000)];
        candidates.extend([50_000, 40_000, 30_000, 20_000].map(|age| emit(2, age)));
        candidates.extend((0..3000).map(|_| emit(3, 5)));
        assert_eq!(most_ignored(&candidates, 3), [1, 2, 3]);
    }

    #[test]
    fn oldest_goes_first_if_each_client_has_one() {
        let candidates = [emit(1, 10), emit(2, 30), emit(3, 20)];
        assert_eq!(most_ignored(&candidates, 2), [1, 2]);
        assert_eq!(most_ignored(&candidates, 9), [1, 2, 0]);
    }
}
