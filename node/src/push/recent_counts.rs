//! Remembers `total` and `users` of long lists of sockets, so that later pages need not count.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use indexmap::IndexMap;
use tokio::time::Instant;

use crate::state::Target;
use crate::util::lock::Lock as _;

/// Up to this many sockets, each page has current counts.
const SHORT_LIST: usize = 1000;
const MAX_AGE: Duration = Duration::from_secs(60);
/// One more list replaces the oldest.
const MAX_LISTS: usize = 256;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Counts {
    pub(super) total: usize,
    pub(super) users: usize,
}

#[derive(Default)]
pub(super) struct RecentCounts {
    hasher: RandomState,
    lists: Mutex<IndexMap<u64, (Instant, Counts)>>,
}

impl RecentCounts {
    /// A hash, because a target may have megabytes.
    pub(super) fn key(&self, namespace: &str, target: &Target) -> u64 {
        let filter = target.filter.as_ref().map(|filter| filter.pairs());
        self.hasher.hash_one((namespace, &target.rooms, &target.except, filter))
    }

    pub(super) fn get(&self, key: u64, now: Instant) -> Option<Counts> {
        self.lists().get(&key).filter(|(at, _)| now < *at + MAX_AGE).map(|(_, counts)| *counts)
    }

    pub(super) fn put(&self, key: u64, counts: Counts, now: Instant) {
        let mut lists = self.lists();
        lists.shift_remove(&key);
        if counts.total > SHORT_LIST {
            lists.insert(key, (now, counts));
        }
        if lists.len() > MAX_LISTS {
            lists.shift_remove_index(0);
        }
    }

    fn lists(&self) -> MutexGuard<'_, IndexMap<u64, (Instant, Counts)>> {
        self.lists.locked()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recent_counts_of_the_same_long_list_are_reused() {
        let (recent, now) = (RecentCounts::default(), Instant::now());
        let long = Counts { total: SHORT_LIST + 1, users: 7 };
        let [key, other] = ["/", "/other"].map(|name| recent.key(name, &Target::default()));
        recent.put(key, long, now);
        assert_eq!(recent.get(key, now), Some(long));
        assert_eq!((recent.get(other, now), recent.get(key, now + MAX_AGE)), (None, None));
        recent.put(key, Counts::default(), now);
        assert_eq!(recent.get(key, now), None);
        (0..=MAX_LISTS as u64).for_each(|key| recent.put(key, long, now));
        assert_eq!((recent.get(0, now), recent.get(1, now)), (None, Some(long)));
    }
}
