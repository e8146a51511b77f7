//! A long session as a persistent map, so that an edit costs only its own size.
//!
//! Effects and the recovery history keep the value of each write. These versions share their
//! entries, and get a text only when something reads it. If each write made a copy, 2,000 writes of
//! one key each would take 314 MiB on a node.

use std::sync::{Arc, OnceLock};

use bytestring::ByteString;
use imbl::OrdMap;
use serde::Serializer as _;
use serde_json::{Map, Value};

use super::session_merge::SessionEdit;

/// What the limits of sessions need to know about a JSON text.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::state) struct TextSize {
    pub(in crate::state) bytes: usize,
    /// An estimate of the number of values: the commas and opening brackets, also inside strings.
    pub(in crate::state) values: usize,
}

impl TextSize {
    pub(in crate::state) fn of(text: &str) -> Self {
        let values = text.bytes().filter(|byte| matches!(byte, b',' | b'[' | b'{')).count();
        Self { bytes: text.len(), values }
    }

    /// The size of `,"key":value`. The first entry has the opening brace in place of the comma.
    fn of_entry(key: &str, value: &Value) -> Self {
        let pair = Self::of(&serde_json::to_string(&(key, value)).expect("a JSON value is JSON"));
        Self { bytes: pair.bytes - 1, values: pair.values - 1 }
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct EditedSession {
    /// Each value with its position in the text. Positions have gaps.
    entries: OrdMap<Arc<str>, (u64, Arc<Value>)>,
    next_position: u64,
    /// The sum of [`TextSize::of_entry`] for all entries.
    entries_size: TextSize,
    text: OnceLock<ByteString>,
}

impl EditedSession {
    pub(super) fn of(object: &Map<String, Value>) -> Self {
        let mut session = Self::default();
        object.iter().for_each(|(key, value)| session.set(key, value));
        session
    }

    /// Has the same result as [`SessionEdit::apply_to`].
    pub(super) fn with(&self, edit: &SessionEdit) -> Self {
        let mut session = Self { entries: self.entries.clone(), text: OnceLock::new(), ..*self };
        for key in &edit.remove {
            session.remove(key);
        }
        edit.set.iter().for_each(|(key, value)| session.set(key, value));
        session
    }

    /// An existing key keeps its position.
    fn set(&mut self, key: &str, value: &Value) {
        let position = self.remove(key).unwrap_or(self.next_position);
        self.next_position += 1;
        let size = TextSize::of_entry(key, value);
        self.entries_size.bytes += size.bytes;
        self.entries_size.values += size.values;
        self.entries.insert(key.into(), (position, Arc::new(value.clone())));
    }

    /// Returns the position that the key had.
    fn remove(&mut self, key: &str) -> Option<u64> {
        let (position, value) = self.entries.remove(key)?;
        let size = TextSize::of_entry(key, &value);
        self.entries_size.bytes -= size.bytes;
        self.entries_size.values -= size.values;
        Some(position)
    }

    pub(super) fn get(&self, key: &str) -> Option<&Value> {
        self.entries.get(key).map(|(_, value)| &**value)
    }

    /// The keys and values, in the order of the text.
    pub(super) fn entries(&self) -> Vec<(&str, &Value)> {
        let mut entries: Vec<_> = self.entries.iter().collect();
        entries.sort_unstable_by_key(|(_, (position, _))| *position);
        entries.into_iter().map(|(key, (_, value))| (&**key, &**value)).collect()
    }

    pub(super) fn size(&self) -> TextSize {
        if self.entries.is_empty() {
            return TextSize::of("{}");
        }
        // The closing brace belongs to no entry.
        TextSize { bytes: self.entries_size.bytes + 1, ..self.entries_size }
    }

    pub(super) fn text(&self) -> &ByteString {
        self.text.get_or_init(|| {
            let mut json = serde_json::Serializer::new(Vec::with_capacity(self.size().bytes));
            json.collect_map(self.entries()).expect("a JSON object is JSON");
            ByteString::try_from(json.into_inner()).expect("JSON is UTF-8")
        })
    }
}
