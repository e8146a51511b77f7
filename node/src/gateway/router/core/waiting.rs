//! Lists the connections without a worker, and decides in which order they get one.

use std::collections::{BTreeMap, BTreeSet};

use super::worker_queue::WorkerId;
use crate::gateway::protocol::ConnectionNumber;

#[derive(Default)]
pub(crate) struct WaitingConnections {
    /// Each connection with the hash of its placement key. One without a key can go to any worker.
    by_key: BTreeSet<(Option<u64>, ConnectionNumber)>,
    /// The connections that wait for room at the worker that keeps their requests. They are apart, so
    /// that one busy worker does not delay the clients of the others. No set is empty.
    by_keeper: BTreeMap<WorkerId, BTreeSet<ConnectionNumber>>,
}

impl WaitingConnections {
    pub(crate) fn len(&self) -> usize {
        self.by_key.len() + self.by_keeper.values().map(BTreeSet::len).sum::<usize>()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (Option<u64>, ConnectionNumber)> {
        let kept = self.by_keeper.values().flatten().map(|number| (None, *number));
        self.by_key.iter().copied().chain(kept)
    }

    pub(crate) fn insert(&mut self, key: Option<u64>, number: ConnectionNumber) {
        self.by_key.insert((key, number));
    }

    pub(crate) fn remove(&mut self, key: Option<u64>, number: ConnectionNumber) {
        if !self.by_key.remove(&(key, number)) {
            self.by_keeper.retain(|_, numbers| !(numbers.remove(&number) && numbers.is_empty()));
        }
    }

    /// Lets a connection without a key wait for the worker that keeps its request.
    pub(super) fn move_to_keeper(&mut self, keeper: WorkerId, number: ConnectionNumber) {
        self.by_key.remove(&(None, number));
        self.by_keeper.entry(keeper).or_default().insert(number);
    }

    pub(super) fn keepers(&self) -> Vec<WorkerId> {
        self.by_keeper.keys().copied().collect()
    }

    /// Removes the oldest connection that waits for this worker.
    pub(super) fn pop_for_keeper(&mut self, keeper: WorkerId) -> Option<ConnectionNumber> {
        let number = *self.by_keeper.get(&keeper)?.first()?;
        self.remove(None, number);
        Some(number)
    }

    /// The oldest connection with this key.
    pub(crate) fn oldest(&self, key: Option<u64>) -> Option<ConnectionNumber> {
        let (found, number) = self.by_key.range((key, ConnectionNumber(0))..).next()?;
        (*found == key).then_some(*number)
    }

    pub(crate) fn has_keys(&self) -> bool {
        self.by_key.last().is_some_and(|(key, _)| key.is_some())
    }

    /// The keys whose workers are needed, each once.
    pub(crate) fn keys(&self) -> Vec<u64> {
        let with_keys = self.by_key.range((Some(0), ConnectionNumber(0))..);
        let mut keys: Vec<_> = with_keys.filter_map(|(key, _)| *key).collect();
        keys.dedup();
        keys
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_key_has_a_queue_of_its_own() {
        let mut waiting = WaitingConnections::default();
        for (key, number) in [(Some(7), 4), (None, 5), (Some(7), 2), (Some(0), 3), (None, 6)] {
            waiting.insert(key, ConnectionNumber(number));
        }
        assert_eq!(waiting.keys(), [0, 7]);
        let oldest = [None, Some(1), Some(7)].map(|key| waiting.oldest(key).map(|it| it.0));
        assert_eq!(oldest, [Some(5), None, Some(2)]);
        for (key, number) in [(7, 2), (7, 4), (0, 3)] {
            assert!(waiting.has_keys());
            waiting.remove(Some(key), ConnectionNumber(number));
        }
        assert!(!waiting.has_keys() && waiting.len() == 2);
    }
}
