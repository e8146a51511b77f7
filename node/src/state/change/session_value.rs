//! The value of a session.

use std::borrow::Cow;
use std::sync::{Arc, LazyLock};

use bytestring::ByteString;
use serde_json::{Map, Value};

use super::edited_session::{EditedSession, TextSize};
use super::session_merge::SessionEdit;

/// An edit copies a session up to this length, which is cheaper than sharing its entries.
const MAX_COPIED_BYTES: usize = 512;

/// A session's JSON object, both as text and parsed for filters.
#[derive(Clone, Debug)]
pub struct SessionValue(Form);

#[derive(Clone, Debug)]
enum Form {
    Whole { text: ByteString, object: Map<String, Value> },
    Edited(EditedSession),
}

impl SessionValue {
    /// The empty object. All sessions that nobody has written share this value.
    pub(crate) fn empty() -> Arc<Self> {
        static EMPTY: LazyLock<Arc<SessionValue>> = LazyLock::new(|| {
            let text = ByteString::from_static("{}");
            Arc::new(SessionValue(Form::Whole { text, object: Map::new() }))
        });
        EMPTY.clone()
    }

    /// None if the text is not a JSON object. The function copies the text: a slice would keep the
    /// whole log entry in memory.
    pub fn parse(text: &str) -> Option<Self> {
        let object = serde_json::from_str(text).ok()?;
        Some(Self(Form::Whole { text: ByteString::from(text.to_owned()), object }))
    }

    /// Returns the value after an edit, or `None` if the edit changes nothing.
    pub(crate) fn edited(&self, edit: &SessionEdit) -> Option<Self> {
        let removes = |key: &String| self.get(key).is_some() && !edit.set.contains_key(key);
        let sets = |(key, value): (&String, &Value)| self.get(key) != Some(value);
        if !edit.set.iter().any(sets) && !edit.remove.iter().any(removes) {
            return None;
        }
        Some(Self(match &self.0 {
            Form::Whole { text, object } if text.len() <= MAX_COPIED_BYTES => {
                let mut object = object.clone();
                edit.apply_to(&mut object);
                let text = serde_json::to_string(&object).expect("a JSON object is JSON");
                Form::Whole { text: text.into_boxed_str().into(), object }
            }
            Form::Whole { object, .. } => Form::Edited(EditedSession::of(object).with(edit)),
            Form::Edited(session) => Form::Edited(session.with(edit)),
        }))
    }

    /// The value of one key.
    pub fn get(&self, key: &str) -> Option<&Value> {
        match &self.0 {
            Form::Whole { object, .. } => object.get(key),
            Form::Edited(session) => session.get(key),
        }
    }

    /// The keys and values, in the order of the text.
    pub(crate) fn entries(&self) -> Vec<(&str, &Value)> {
        match &self.0 {
            Form::Whole { object, .. } => object.iter().map(|(key, it)| (&**key, it)).collect(),
            Form::Edited(session) => session.entries(),
        }
    }

    /// May copy the whole session, so prefer [`get`](Self::get).
    pub fn object(&self) -> Cow<'_, Map<String, Value>> {
        match &self.0 {
            Form::Whole { object, .. } => Cow::Borrowed(object),
            Form::Edited(session) => {
                let entries = session.entries().into_iter();
                Cow::Owned(entries.map(|(key, value)| (key.to_owned(), value.clone())).collect())
            }
        }
    }

    /// May serialize the whole session, so prefer [`text_len`](Self::text_len).
    pub(crate) fn text(&self) -> &ByteString {
        match &self.0 {
            Form::Whole { text, .. } => text,
            Form::Edited(session) => session.text(),
        }
    }

    pub(crate) fn text_len(&self) -> usize {
        match &self.0 {
            Form::Whole { text, .. } => text.len(),
            Form::Edited(session) => session.size().bytes,
        }
    }

    pub(in crate::state) fn size(&self) -> TextSize {
        match &self.0 {
            Form::Whole { text, .. } => TextSize::of(text),
            Form::Edited(session) => session.size(),
        }
    }
}

impl PartialEq for SessionValue {
    fn eq(&self, other: &Self) -> bool {
        self.text() == other.text()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::select;
    use serde_json::json;

    use super::*;

    fn edits() -> impl Strategy<Value = SessionEdit> {
        let key = || select(vec!["a", "b", "{,\"é", "long"]).prop_map(String::from);
        let value = select(vec![
            json!(1),
            json!(1.0),
            json!(0.1 + 0.2),
            json!(null),
            json!("[,\n"),
            json!({"x": [1, 2], "y": {}}),
            json!({"y": {}, "x": [1, 2]}),
            json!("x".repeat(MAX_COPIED_BYTES)),
        ]);
        (prop::collection::vec((key(), value), 0..3), prop::collection::vec(key(), 0..5))
            .prop_map(|(set, remove)| SessionEdit { set: set.into_iter().collect(), remove })
    }

    proptest! {
        /// Nodes of earlier releases serialize and parse the whole session for each edit.
        #[test]
        fn edit_gives_the_same_session_as_rewriting_its_whole_text(
            padding in select(vec![0, MAX_COPIED_BYTES]),
            edits in prop::collection::vec(edits(), 1..12),
        ) {
            let mut text = format!(r#"{{"b": 1e2, "a":0,{}"b":-0}}"#, " ".repeat(padding));
            let mut value = SessionValue::parse(&text).unwrap();
            for edit in &edits {
                let before: Map<String, Value> = serde_json::from_str(&text).unwrap();
                let mut object = before.clone();
                edit.apply_to(&mut object);
                let edited = value.edited(edit);
                prop_assert_eq!(edited.is_some(), object != before);
                let Some(edited) = edited else { continue };
                (value, text) = (edited, serde_json::to_string(&object).unwrap());
                prop_assert_eq!(value.size(), TextSize::of(&text));
                prop_assert_eq!(value.text_len(), text.len());
                prop_assert_eq!(&**value.text(), &*text);
                prop_assert_eq!(value.object().into_owned(), object);
            }
        }
    }

    #[test]
    fn edit_of_a_long_session_shares_the_other_values() {
        let set = |key: &str, value: Value| SessionEdit {
            set: Map::from_iter([(key.to_owned(), value)]),
            remove: Vec::new(),
        };
        let long = SessionValue::empty().edited(&set("long", json!(vec![1; 1000]))).unwrap();
        let first = long.edited(&set("a", json!(1))).unwrap();
        let second = first.edited(&set("a", json!(2))).unwrap();
        assert!(std::ptr::eq(first.get("long").unwrap(), second.get("long").unwrap()));
        assert_eq!((first.get("a"), second.get("a")), (Some(&json!(1)), Some(&json!(2))));
    }
}
