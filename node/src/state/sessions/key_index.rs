//! An index of the sessions by the values of selected keys, for session filters.
//!
//! Each node has its own index. It makes filters faster, but does not change their result.

use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, LazyLock};

use imbl::OrdSet;
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use smallvec::SmallVec;

use super::row::SessionRow;
use crate::state::change::id::SessionBits;
use crate::state::change::session_value::SessionValue;
use crate::state::change::target::SessionFilter;
use crate::state::change::ticket::TargetHash;

/// The keys that have an index, in a fixed order. A filter with one of these keys does not have to
/// visit every socket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionKeys(Arc<[Box<str>]>);

/// An indexed key, by its index in [`SessionKeys`], with one scalar value. The index maps it to
/// all sessions with this value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct IndexEntry<Text = Box<str>> {
    key: u16,
    value: Scalar<Text>,
}

/// With `&str` as its `Text`, a scalar has the same hash, and needs no allocation.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Scalar<Text = Box<str>> {
    Null,
    Bool(bool),
    /// The bits of a JavaScript number. Filters do not distinguish 1 and 1.0, so both have the
    /// same bits here.
    Number(u64),
    Text(Text),
}

impl<'a, Text: From<&'a str>> Scalar<Text> {
    /// None for objects and arrays, which no filter matches.
    fn new(value: &'a Value) -> Option<Self> {
        Some(match value {
            Value::Null => Self::Null,
            Value::Bool(value) => Self::Bool(*value),
            // Adding 0.0 turns -0.0 into 0.0, because the two are equal.
            Value::Number(number) => Self::Number((number.as_f64()? + 0.0).to_bits()),
            Value::String(text) => Self::Text(text.as_str().into()),
            Value::Array(_) | Value::Object(_) => return None,
        })
    }
}

impl Scalar {
    fn of(value: &Value) -> Option<Self> {
        Self::new(value)
    }

    /// Passes bytes to `update` that are the same for equal values of the same key. Hashes of
    /// these bytes are stored and sent, so they must not change.
    fn hash_with(&self, key: &str, mut update: impl FnMut(&[u8])) {
        // No text has the bytes that tell the kinds apart.
        let (kind, value): (u8, &[u8]) = match self {
            Self::Null => (0xfc, &[]),
            Self::Bool(value) => (0xfd, &[u8::from(*value)]),
            Self::Number(bits) => (0xfe, &bits.to_le_bytes()),
            Self::Text(text) => (0xff, text.as_bytes()),
        };
        update(key.as_bytes());
        update(&[kind]);
        update(value);
    }

    fn target_hash(&self, key: &str) -> TargetHash {
        let mut hasher = crc32fast::Hasher::new();
        self.hash_with(key, |bytes| hasher.update(bytes));
        hasher.finalize()
    }
}

/// The same for all values of a key that one filter may accept. None for objects and arrays.
pub(crate) fn value_hash(key: &str, value: &Value) -> Option<TargetHash> {
    Some(Scalar::of(value)?.target_hash(key))
}

/// A hash of a key and its value, for which no client can find a second value. None for objects
/// and arrays.
pub(in crate::state) fn digest_of(key: &str, value: &Value) -> Option<u64> {
    let mut hasher = Sha256::new();
    Scalar::of(value)?.hash_with(key, |bytes| hasher.update(bytes));
    Some(u64::from_le_bytes(*hasher.finalize().first_chunk().expect("the hash has 32 bytes")))
}

impl SessionKeys {
    /// Only the first 65,536 keys get an index.
    pub fn new(keys: impl IntoIterator<Item = impl Into<Box<str>>>) -> Self {
        Self(keys.into_iter().map(Into::into).take(usize::from(u16::MAX) + 1).collect())
    }

    #[cfg(feature = "planted-bugs")]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(in crate::state) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|name| &**name)
    }

    pub(crate) fn contains(&self, key: &str) -> bool {
        self.0.iter().any(|name| **name == *key)
    }

    pub(crate) fn name_of(&self, entry: &IndexEntry) -> &str {
        &self.0[usize::from(entry.key)]
    }

    /// The same on all nodes that index this key, whatever their other keys are.
    pub(crate) fn hash_of(&self, entry: &IndexEntry) -> TargetHash {
        entry.value.target_hash(self.name_of(entry))
    }

    /// The index entries of a session.
    pub(crate) fn entries<'a>(
        &'a self,
        session: &'a SessionValue,
    ) -> impl Iterator<Item = IndexEntry> + 'a {
        let value_of = |key: &str| session.get(key).and_then(Scalar::of);
        (0..)
            .zip(&*self.0)
            .filter_map(move |(key, name)| value_of(name).map(|value| IndexEntry { key, value }))
    }

    /// The entries that together contain all sessions that the filter may match. They have the same
    /// key. None if the filter uses no indexed key.
    pub(crate) fn entries_of(&self, filter: &SessionFilter) -> Option<SmallVec<IndexEntry, 2>> {
        (0..).zip(&*self.0).find_map(|(key, name)| {
            let values = filter.values_of(name)?;
            values.map(|it| Scalar::of(&it).map(|value| IndexEntry { key, value })).collect()
        })
    }
}

/// Keyed, so that no client can choose values with the hash of another one.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// Finds sessions by the hash of an index entry. Callers check them against their filter.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::state) struct SessionIndex {
    keys: SessionKeys,
    /// One set for all values takes a tenth of the memory of a set for each.
    sessions: OrdSet<(u64, SessionBits)>,
}

/// The hash of a row's entry for each key, if it has one.
fn hashes(keys: &SessionKeys, row: Option<&SessionRow>) -> impl Iterator<Item = Option<u64>> {
    keys.names().zip(0..=u16::MAX).map(move |(name, key)| {
        let value = Scalar::of(&*row?.get(name)?)?;
        Some(HASHER.hash_one(IndexEntry { key, value }))
    })
}

impl SessionIndex {
    pub(in crate::state) fn new<'a>(
        keys: SessionKeys,
        rows: impl Iterator<Item = (&'a SessionBits, &'a SessionRow)>,
    ) -> Self {
        let mut entries = Vec::new();
        for (id, row) in rows {
            entries.extend(hashes(&keys, Some(row)).flatten().map(|hash| (hash, *id)));
        }
        entries.sort_unstable();
        Self { keys, sessions: entries.into_iter().collect() }
    }

    pub(in crate::state) fn keys(&self) -> &SessionKeys {
        &self.keys
    }

    /// Updates the index for a session whose value changes from `before` to `after`.
    pub(in crate::state) fn change(
        &mut self,
        id: SessionBits,
        before: Option<&SessionRow>,
        after: Option<&SessionRow>,
    ) {
        let pairs = hashes(&self.keys, before).zip(hashes(&self.keys, after));
        for (before, after) in pairs.filter(|(before, after)| before != after) {
            if let Some(hash) = before {
                self.sessions.remove(&(hash, id));
            }
            self.sessions.extend(after.map(|hash| (hash, id)));
        }
    }

    /// The sessions that a filter may match. None if the filter uses no indexed key.
    pub(in crate::state) fn candidates(
        &self,
        filter: &SessionFilter,
    ) -> Option<impl Iterator<Item = &SessionBits>> {
        let hashes = self.keys.entries_of(filter)?.into_iter().map(|it| HASHER.hash_one(it));
        let rows = hashes.flat_map(|it| self.sessions.range((it, [0; 15])..=(it, [u8::MAX; 15])));
        Some(rows.map(|(_, id)| id))
    }

    /// Whether the filter has an indexed key, and no candidate `counts`. Unlike
    /// [`candidates`](Self::candidates), this allocates nothing if a session has the filter's value.
    pub(in crate::state) fn lacks_match(
        &self,
        filter: &SessionFilter,
        counts: impl Fn(&SessionBits) -> bool,
    ) -> bool {
        let has_exact_value = self.keys.names().zip(0..=u16::MAX).any(|(name, key)| {
            let pair = filter.pairs().iter().find(|(wanted, _)| wanted == name);
            pair.and_then(|(_, value)| Scalar::<&str>::new(value)).is_some_and(|value| {
                let hash = HASHER.hash_one(IndexEntry { key, value });
                let mut rows = self.sessions.range((hash, [0; 15])..=(hash, [u8::MAX; 15]));
                rows.any(|(_, id)| counts(id))
            })
        });
        !has_exact_value && self.candidates(filter).is_some_and(|mut found| !found.any(&counts))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn index() -> SessionIndex {
        SessionIndex::new(SessionKeys::new(["name", "level"]), std::iter::empty())
    }

    fn object(value: Value) -> SessionRow {
        SessionRow::of_text(&value.to_string(), 1).unwrap()
    }

    fn found(index: &SessionIndex, filter: Value) -> Option<Vec<u8>> {
        let filter = SessionFilter::try_from(filter).unwrap();
        index.candidates(&filter).map(|ids| ids.map(|id| id[0]).collect())
    }

    #[test]
    fn sessions_are_found_by_their_current_values() {
        let mut index = index();
        let [guest, admin] = [json!({"name": "guest"}), json!({"name": "admin"})].map(object);
        index.change([1; 15], None, Some(&guest));
        index.change([2; 15], None, Some(&guest));
        assert_eq!(found(&index, json!({"name": "guest"})), Some(vec![1, 2]));
        index.change([1; 15], Some(&guest), Some(&admin));
        assert_eq!(found(&index, json!({"name": "guest"})), Some(vec![2]));
        index.change([2; 15], Some(&guest), None);
        assert_eq!(found(&index, json!({"name": "guest"})), Some(vec![]));
        assert_eq!(found(&index, json!({"name": "admin"})), Some(vec![1]));
    }

    #[test]
    fn numbers_are_found_as_filters_compare_them() {
        let mut index = index();
        index.change([1; 15], None, Some(&object(json!({"level": 1}))));
        index.change([2; 15], None, Some(&object(json!({"level": -0.0}))));
        index.change([3; 15], None, Some(&object(json!({"level": [1]}))));
        assert_eq!(found(&index, json!({"level": 1.0})), Some(vec![1]));
        assert_eq!(found(&index, json!({"level": 0})), Some(vec![2]));
        assert_eq!(found(&index, json!({"level": "1"})), Some(vec![]));
    }

    #[test]
    fn filter_without_an_indexed_key_is_not_answered() {
        assert_eq!(found(&index(), json!({"team": 1})), None);
        assert_eq!(found(&index(), json!({})), None);
        assert_eq!(found(&SessionIndex::default(), json!({"name": "guest"})), None);
    }
}
