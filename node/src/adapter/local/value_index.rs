//! Finds the sockets of a shard by the values of their sessions. A key gets its index when a filter
//! first names it.

use std::collections::BTreeSet;

use smallvec::SmallVec;

use crate::state::{SessionFilter, SessionValue, TargetHash, value_hash};

const MAX_KEYS: usize = 64;
const MAX_KEY_BYTES: usize = 256;
const MAX_KEYS_OF_FILTER: usize = 8;

/// With [`MAX_KEYS`], one in so many further keys replaces the least recently used one. An index
/// costs several visits of all sockets, so changing keys must not build one each time.
const MISSES_PER_REPLACEMENT: u32 = 32;

type Hashes = SmallVec<TargetHash, 2>;

/// Some keys of a filter, each with the hashes of the values that it accepts.
pub(super) struct WantedValues<'a>(SmallVec<(&'a str, Hashes), 2>);

impl<'a> WantedValues<'a> {
    pub(super) fn of(filter: &'a SessionFilter) -> Self {
        let keys = filter.pairs().iter().map(|(key, _)| key.as_str());
        let keys = keys.filter(|key| key.len() <= MAX_KEY_BYTES).take(MAX_KEYS_OF_FILTER);
        let hashes = |key| -> Option<Hashes> {
            filter.values_of(key)?.map(|it| value_hash(key, &it)).collect()
        };
        Self(keys.filter_map(|key| Some((key, hashes(key)?))).collect())
    }
}

#[derive(Debug, Default)]
pub(super) struct ValueIndex {
    /// The most recently used one is the first.
    keys: Vec<KeyIndex>,
    misses: u32,
}

#[derive(Debug)]
struct KeyIndex {
    name: Box<str>,
    slots: BTreeSet<(TargetHash, u32)>,
}

fn hash_in(session: Option<&SessionValue>, key: &str) -> Option<TargetHash> {
    value_hash(key, session?.get(key)?)
}

impl ValueIndex {
    pub(super) fn change(
        &mut self,
        slot: u32,
        before: Option<&SessionValue>,
        after: Option<&SessionValue>,
    ) {
        for KeyIndex { name, slots } in &mut self.keys {
            if let Some(hash) = hash_in(before, name) {
                slots.remove(&(hash, slot));
            }
            slots.extend(hash_in(after, name).map(|hash| (hash, slot)));
        }
    }

    /// The slots that may match, by the key that has the fewest. `None` if no key has an index.
    /// `sessions` lists the sessions of all slots.
    pub(super) fn candidates<'a, I: Iterator<Item = (u32, &'a SessionValue)>>(
        &mut self,
        WantedValues(wanted): &WantedValues<'_>,
        sessions: impl Fn() -> I,
    ) -> Option<SmallVec<u32, 8>> {
        wanted.iter().for_each(|(key, _)| self.use_key(key, &sessions));
        let list = |(key, hashes): &'_ (&str, Hashes)| {
            let slots = &self.keys.iter().find(|index| *index.name == **key)?.slots;
            let rows =
                hashes.clone().into_iter().flat_map(|it| slots.range((it, 0)..=(it, u32::MAX)));
            Some((rows, SmallVec::new()))
        };
        let mut lists: SmallVec<_, 2> = wanted.iter().filter_map(list).collect();
        while !lists.is_empty() {
            for (rest, found) in &mut lists {
                let Some((_, slot)) = rest.next() else { return Some(std::mem::take(found)) };
                found.push(*slot);
            }
        }
        None
    }

    fn use_key<'a, I: Iterator<Item = (u32, &'a SessionValue)>>(
        &mut self,
        key: &str,
        sessions: impl Fn() -> I,
    ) {
        if let Some(at) = self.keys.iter().position(|index| *index.name == *key) {
            return self.keys[..=at].rotate_right(1);
        }
        if self.keys.len() == MAX_KEYS {
            self.misses = (self.misses + 1) % MISSES_PER_REPLACEMENT;
            if self.misses != 0 {
                return;
            }
            self.keys.pop();
        }
        let row = |(slot, session)| Some((hash_in(Some(session), key)?, slot));
        self.keys
            .insert(0, KeyIndex { name: key.into(), slots: sessions().filter_map(row).collect() });
    }

    /// The number of keys, and of their rows.
    #[cfg(test)]
    pub(super) fn sizes(&self) -> (usize, usize) {
        (self.keys.len(), self.keys.iter().map(|index| index.slots.len()).sum())
    }
}
