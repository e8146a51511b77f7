//! The row of one session.
//!
//! Every node has the rows of all sessions, and a parsed object takes 500 to 1,000 bytes. So a row
//! holds only the text, and readers parse what they need.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use bytestring::ByteString;
use serde::Deserialize;
use serde::de::{Deserializer as _, IgnoredAny, MapAccess, Visitor};
use serde_json::{Map, Value};

use crate::state::change::edited_session::TextSize;
use crate::state::change::session_value::SessionValue;
use crate::state::change::target::SessionFilter;

/// A longer session stays parsed. Otherwise each of its sockets would parse and keep its own copy.
const MAX_UNPARSED_BYTES: usize = 512;

/// A [`SessionRow`] with its parsed value.
#[cfg(test)]
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Session {
    pub(crate) value: Arc<SessionValue>,
    pub(crate) revision: u64,
    pub(crate) expires_ms: u64,
    pub(crate) keep_ms: u64,
}

/// A session that was written or created. Without a row, a session is an empty object of revision
/// 0.
#[derive(Debug)]
pub(crate) struct SessionRow {
    value: StoredValue,
    /// Identifies the writes that produced this value, and their order. See [`super::next_revision`].
    pub(crate) revision: u64,
    /// Milliseconds since the Unix epoch. A session does not expire while a socket uses it.
    pub(crate) expires_ms: u64,
    /// How long the session is kept after its last use, in milliseconds. 0: the session belongs to
    /// one connection and ends with its last socket.
    pub(crate) keep_ms: u64,
}

#[derive(Clone, Debug)]
enum StoredValue {
    Text(Arc<str>),
    Parsed(Arc<SessionValue>),
}

impl SessionRow {
    pub(super) fn new(value: &Arc<SessionValue>, revision: u64) -> Self {
        let value = if value.text_len() > MAX_UNPARSED_BYTES {
            StoredValue::Parsed(value.clone())
        } else {
            StoredValue::Text((**value.text()).into())
        };
        Self::of(value, revision)
    }

    /// None if the text is not a JSON object.
    pub(in crate::state) fn of_text(text: &str, revision: u64) -> Option<Self> {
        let value = if text.len() > MAX_UNPARSED_BYTES {
            StoredValue::Parsed(Arc::new(SessionValue::parse(text)?))
        } else {
            read_key(text, "").ok()?;
            StoredValue::Text(text.into())
        };
        Some(Self::of(value, revision))
    }

    fn of(value: StoredValue, revision: u64) -> Self {
        Self { value, revision, expires_ms: 0, keep_ms: 0 }
    }

    pub(crate) fn text(&self) -> &str {
        match &self.value {
            StoredValue::Text(text) => text,
            StoredValue::Parsed(value) => value.text(),
        }
    }

    pub(crate) fn text_len(&self) -> usize {
        match &self.value {
            StoredValue::Text(text) => text.len(),
            StoredValue::Parsed(value) => value.text_len(),
        }
    }

    pub(super) fn size(&self) -> TextSize {
        match &self.value {
            StoredValue::Text(text) => TextSize::of(text),
            StoredValue::Parsed(value) => value.size(),
        }
    }

    /// Whether both rows certainly have the same value. It does not compare long sessions.
    pub(super) fn shares_value_with(&self, other: &Self) -> bool {
        match (&self.value, &other.value) {
            (StoredValue::Text(own), StoredValue::Text(other)) => own == other,
            (StoredValue::Parsed(own), StoredValue::Parsed(other)) => Arc::ptr_eq(own, other),
            _ => false,
        }
    }

    /// Copies only a short text.
    pub(crate) fn shared_text(&self) -> ByteString {
        match &self.value {
            StoredValue::Text(text) => (**text).into(),
            StoredValue::Parsed(value) => value.text().clone(),
        }
    }

    pub(crate) fn object(&self) -> Cow<'_, Map<String, Value>> {
        match &self.value {
            StoredValue::Text(text) => Cow::Owned(serde_json::from_str(text).unwrap_or_default()),
            StoredValue::Parsed(value) => value.object(),
        }
    }

    pub(crate) fn value(&self) -> Arc<SessionValue> {
        match &self.value {
            StoredValue::Text(text) => {
                SessionValue::parse(text).map_or_else(SessionValue::empty, Arc::new)
            }
            StoredValue::Parsed(value) => value.clone(),
        }
    }

    /// The value of one key. It is cheaper than [`object`](Self::object).
    pub(crate) fn get(&self, key: &str) -> Option<Cow<'_, Value>> {
        match &self.value {
            StoredValue::Text(text) => read_key(text, key).ok()?.map(Cow::Owned),
            StoredValue::Parsed(value) => value.get(key).map(Cow::Borrowed),
        }
    }

    pub(crate) fn matches(&self, filter: &SessionFilter) -> bool {
        filter.matches_by(|key| self.get(key))
    }

    #[cfg(test)]
    pub(in crate::state) fn whole(&self) -> Session {
        let Self { revision, expires_ms, keep_ms, .. } = *self;
        Session { value: self.value(), revision, expires_ms, keep_ms }
    }

    /// Timestamps of different proposers can be out of order, but the expiry time must not go back.
    pub(super) fn extend_until(&mut self, expires_ms: u64) {
        self.expires_ms = self.expires_ms.max(expires_ms);
    }
}

impl Clone for SessionRow {
    fn clone(&self) -> Self {
        Self { value: self.value.clone(), ..*self }
    }
}

impl PartialEq for SessionRow {
    fn eq(&self, other: &Self) -> bool {
        let numbers = |row: &Self| (row.revision, row.expires_ms, row.keep_ms);
        numbers(self) == numbers(other) && self.text() == other.text()
    }
}

/// Of equal keys, the last one counts, as in a parsed object.
fn read_key(object: &str, key: &str) -> serde_json::Result<Option<Value>> {
    let mut reader = serde_json::Deserializer::from_str(object);
    let value = reader.deserialize_map(KeyReader(key))?;
    reader.end().map(|()| value)
}

struct KeyReader<'a>(&'a str);

#[derive(Deserialize)]
struct Key<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'de> Visitor<'de> for KeyReader<'_> {
    type Value = Option<Value>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Self::Value, A::Error> {
        let mut found = None;
        while let Some(Key(key)) = object.next_key()? {
            if key == self.0 {
                found = Some(object.next_value()?);
            } else {
                object.next_value::<IgnoredAny>()?;
            }
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_keys_have_the_values_of_the_parsed_object() {
        let long = format!(r#"{{"a":1,"b":"{}"}}"#, "x".repeat(MAX_UNPARSED_BYTES));
        let texts = ["{}", r#" {"a":1,"a":2.5} "#, r#"{"\u0061":null,"c":{"b":1},"":[]}"#, &long];
        for text in texts {
            let (row, parsed) = (SessionRow::of_text(text, 1).unwrap(), SessionValue::parse(text));
            let parsed = Arc::new(parsed.unwrap());
            assert_eq!((&row, &row.value()), (&SessionRow::new(&parsed, 1), &parsed));
            for key in ["a", "b", "c", ""] {
                assert_eq!(row.get(key).as_deref(), parsed.get(key), "{key} of {text}");
            }
            assert_eq!(Arc::ptr_eq(&row.value(), &row.value()), text == long);
        }
    }

    #[test]
    fn only_an_object_is_a_session() {
        for text in ["", "[]", "7", "{", "{}{}", r#"{"a":}"#] {
            assert_eq!(SessionRow::of_text(text, 1), None, "{text}");
        }
    }

    #[test]
    fn public_form_follows_the_row() {
        let mut row = SessionRow::of_text("{}", 1).unwrap();
        assert_eq!(row.whole().expires_ms, 0);
        row.extend_until(5);
        assert_eq!(row.whole().expires_ms, 5);
    }
}
