//! Limits the emits of a worker that wait for acks, and chooses the ones to give up.
//!
//! An emit looks ignored if it is old, and if many newer emits wait for the same client. Neither
//! sign is enough alone: a user may take minutes to confirm one dialog, and a client that answers
//! at once may have just got thousands of emits.

use std::cmp::Reverse;
use std::time::Duration;

use tokio::time::Instant;
use tracing::warn;

use super::WorkerAgent;
use super::awaited_acks::AwaitedAcks;
use super::warnings::{Refused, code};
use crate::apps::services::gateway::protocol::SocketNumber;
use crate::apps::services::gateway::{FastMap, MAX_AWAITED_ACKS};
use crate::limits::{WarningLimit, shorten};
use crate::metrics::ACKS_GIVEN_UP_WORKER;

/// This many emits are given up together, because the choice visits all of them.
const BATCH: usize = MAX_AWAITED_ACKS / 100;

static WARNINGS: WarningLimit = WarningLimit::new();

/// An emit that waits. All broadcasts count as emits to one client.
#[derive(Clone, Copy)]
struct Candidate {
    socket: Option<SocketNumber>,
    age: Duration,
}

impl WorkerAgent {
    pub(super) fn awaited_acks(&self) -> usize {
        self.sends.len() + self.emits.len()
    }

    /// Makes room for one more emit that waits for acks.
    pub(super) fn limit_awaited_acks(&mut self) {
        // An emit that is given up stays in its set until the agent polls it.
        self.freed_acks = self.freed_acks.saturating_sub(1);
        if self.awaited_acks() >= MAX_AWAITED_ACKS && self.freed_acks == 0 {
            self.give_up_acks();
            self.freed_acks = BATCH;
        }
    }

    fn give_up_acks(&mut self) {
        let all = self.sends.iter_mut().chain(self.emits.iter_mut());
        let mut waiting: Vec<&mut AwaitedAcks> = all.filter(|it| it.since().is_some()).collect();
        let now = Instant::now();
        let candidates = waiting.iter().map(|it| Candidate {
            socket: it.socket(),
            age: it.since().map_or(Duration::ZERO, |since| now - since),
        });
        let count = (waiting.len() + BATCH).saturating_sub(MAX_AWAITED_ACKS);
        let chosen = most_ignored(&candidates.collect::<Vec<_>>(), count);
        let Some(&first) = chosen.first() else { return };
        let socket = waiting[first].socket().and_then(|number| self.sockets.get(number));
        let socket = socket.map(|socket| socket.id.to_string());
        chosen.iter().for_each(|index| waiting[*index].give_up());
        ACKS_GIVEN_UP_WORKER.add(chosen.len() as u64);
        if WARNINGS.admit(&self.id.to_string()) {
            let worker = shorten(&self.hello.name);
            warn!(worker, socket, "giving up the oldest acks that clients of a worker ignore");
            let problem = format!(
                "{MAX_AWAITED_ACKS} emits wait for acks of clients, so the node gives up the oldest \
                 ignored ones; emit with a timeout, or without a callback"
            );
            self.warn(Refused::Frame, code::ACKS_GIVEN_UP, &problem);
        }
    }
}

/// The indices of the `count` emits with the highest product of their age and the number of newer
/// emits for their client. Among equals, the older emit comes first.
fn most_ignored(candidates: &[Candidate], count: usize) -> Vec<usize> {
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
