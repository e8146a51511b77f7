//! Lists the connections without a worker, and decides in which order they get one.

use std::collections::BTreeSet;

use crate::gateway::protocol::ConnectionNumber;

/// Each connection with the hash of its placement key. One without a key can go to any worker.
#[derive(Default)]
pub(crate) struct WaitingConnections(BTreeSet<(Option<u64>, ConnectionNumber)>);

impl WaitingConnections {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (Option<u64>, ConnectionNumber)> {
        self.0.iter().copied()
    }

    pub(crate) fn insert(&mut self, key: Option<u64>, number: ConnectionNumber) {
        self.0.insert((key, number));
    }

    pub(crate) fn remove(&mut self, key: Option<u64>, number: ConnectionNumber) {
        self.0.remove(&(key, number));
    }

    /// The oldest connection with this key.
    pub(crate) fn oldest(&self, key: Option<u64>) -> Option<ConnectionNumber> {
        let (found, number) = self.0.range((key, ConnectionNumber(0))..).next()?;
        (*found == key).then_some(*number)
    }

    pub(crate) fn has_keys(&self) -> bool {
        self.0.last().is_some_and(|(key, _)| key.is_some())
    }

    /// The keys whose workers are needed, each once.
    pub(crate) fn keys(&self) -> Vec<u64> {
        let with_keys = self.0.range((Some(0), ConnectionNumber(0))..);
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
