//! The table of idempotency keys, which makes a repeated call harmless on any node.

use imbl::{OrdMap, OrdSet};

use super::change::feature_level::FeatureLevel;
use super::change::once::Once;
use super::change::outcome::Outcome;

pub(super) const KEPT_MS: u64 = 5 * 60 * 1000;

/// Each use removes up to this many expired keys, so that none takes long.
const REMOVED_AT_ONCE: usize = 8;

pub(super) type Key = [u8; 16];

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct OnceKeys {
    /// The digest and the expiry time of each key.
    rows: OrdMap<Key, (u64, u64)>,
    by_expiry: OrdSet<(u64, Key)>,
}

impl OnceKeys {
    pub(super) fn admit(&mut self, once: &Once, stamp_ms: u64, level: FeatureLevel) -> Outcome {
        let len_before = self.rows.len();
        for _ in 0..REMOVED_AT_ONCE {
            match self.by_expiry.get_min() {
                Some(&(expires_ms, key)) if expires_ms <= stamp_ms => self.remove(&key),
                _ => break,
            }
        }
        match self.rows.get(&once.key) {
            Some(&(digest, expires_ms)) if expires_ms > stamp_ms => {
                return Outcome::KnownKey { digest };
            }
            Some(_) => self.remove(&once.key),
            // After the limit was lowered, the table can have more expired keys than it allows.
            None if level >= FeatureLevel::SIXTH && self.rows.len() < len_before => {}
            None if self.rows.len() >= once.limit() => return Outcome::TooManyKeys,
            None => {}
        }
        self.insert(once.key, once.digest, stamp_ms.saturating_add(KEPT_MS));
        Outcome::Applied
    }

    pub(super) fn insert(&mut self, key: Key, digest: u64, expires_ms: u64) {
        self.rows.insert(key, (digest, expires_ms));
        self.by_expiry.insert((expires_ms, key));
    }

    /// Only new keys remove expired ones. Counts from both ends, because one group is usually small.
    pub(super) fn live_len(&self, now_ms: u64) -> usize {
        let ends = self.by_expiry.iter().zip(self.by_expiry.iter().rev());
        for (count, ((oldest_ms, _), (newest_ms, _))) in ends.enumerate() {
            if *oldest_ms > now_ms {
                return self.rows.len() - count;
            }
            if *newest_ms <= now_ms {
                return count;
            }
        }
        0
    }

    pub(super) fn has(&self, key: &Key) -> bool {
        self.rows.contains_key(key)
    }

    fn remove(&mut self, key: &Key) {
        if let Some((_, expires_ms)) = self.rows.remove(key) {
            self.by_expiry.remove(&(expires_ms, *key));
        }
    }

    /// Each key with its digest and its expiry time.
    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = (&Key, &(u64, u64))> {
        self.rows.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_KEYS: usize = 300_000;
    const LEVEL: FeatureLevel = FeatureLevel::SIXTH;

    fn once(number: usize, digest: u64) -> Once {
        Once { key: (number as u128).to_be_bytes(), digest, count: 1, max_keys: None }
    }

    #[test]
    fn each_key_brings_its_limit() {
        let mut keys = OnceKeys::default();
        let outcomes = [(0, 1), (1, 1), (1, 2)].map(|(number, limit)| {
            keys.admit(&Once { max_keys: Some(limit), ..once(number, 1) }, 0, LEVEL)
        });
        assert_eq!(outcomes, [Outcome::Applied, Outcome::TooManyKeys, Outcome::Applied]);
    }

    #[test]
    fn full_table_refuses_new_keys_until_old_ones_expire() {
        let mut keys = OnceKeys::default();
        (0..MAX_KEYS).for_each(|number| keys.insert(once(number, 1).key, 1, KEPT_MS));
        assert_eq!(keys.admit(&once(MAX_KEYS, 2), KEPT_MS - 1, LEVEL), Outcome::TooManyKeys);
        assert_eq!(keys.admit(&once(0, 2), KEPT_MS - 1, LEVEL), Outcome::KnownKey { digest: 1 });
        assert_eq!(keys.admit(&once(MAX_KEYS, 2), KEPT_MS, LEVEL), Outcome::Applied);
        assert_eq!(keys.admit(&once(1000, 2), KEPT_MS, LEVEL), Outcome::Applied, "not yet removed");
        assert_eq!(keys.admit(&once(1000, 3), KEPT_MS, LEVEL), Outcome::KnownKey { digest: 2 });
        assert_eq!(keys.rows.len(), keys.by_expiry.len());
    }

    #[test]
    fn expired_keys_refuse_nothing_after_the_limit_was_lowered() {
        for (level, outcome) in
            [(FeatureLevel::FIFTH, Outcome::TooManyKeys), (LEVEL, Outcome::Applied)]
        {
            let mut keys = OnceKeys::default();
            (0..100).for_each(|number| keys.insert(once(number, 1).key, 1, KEPT_MS));
            let new = Once { max_keys: Some(10), ..once(100, 1) };
            assert_eq!(keys.admit(&new, KEPT_MS, level), outcome);
        }
    }

    #[test]
    fn expired_keys_are_not_counted_as_live() {
        let mut keys = OnceKeys::default();
        assert_eq!(keys.live_len(0), 0);
        (1..=500).for_each(|number| keys.insert(once(number, 1).key, 1, number as u64));
        for now_ms in 0..=500 {
            assert_eq!(keys.live_len(now_ms as u64), 500 - now_ms);
        }
    }
}
