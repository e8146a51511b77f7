//! The change that edits the sessions of many sockets, which needs feature level 3.

use serde_json::{Map, Value};

use super::Namespace;
use super::target::Target;

/// Changes some keys in the sessions of all matching sockets. Unlike `Change::SessionPut` it has
/// no conflicts, so it takes effect at its position in the log.
///
/// A session that would exceed a limit stays as it is.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct SessionMerge {
    pub(crate) namespace: Namespace,
    pub(crate) target: Target,
    pub(crate) edit: SessionEdit,
    /// As in `Change::SessionPut`.
    pub(crate) salt: u64,
    pub(crate) max_bytes: u64,
    /// No session grows once all of them together have this size.
    pub(crate) max_total_bytes: u64,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct SessionEdit {
    pub(crate) set: Map<String, Value>,
    pub(crate) remove: Vec<String>,
}

impl SessionEdit {
    pub(crate) fn apply_to(&self, session: &mut Map<String, Value>) {
        for key in &self.remove {
            session.shift_remove(key);
        }
        session.extend(self.set.clone());
    }

    /// Makes this edit also have the effect of a later one.
    pub(crate) fn append(&mut self, later: Self) {
        for key in &later.remove {
            self.set.shift_remove(key);
        }
        self.remove.extend(later.remove);
        self.set.extend(later.set);
    }

    /// `set` as JSON.
    pub(crate) fn set_text(&self) -> String {
        serde_json::to_string(&self.set).expect("a JSON object is JSON")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn appended_edit_gives_the_same_session_as_both_edits() {
        let edit = |set: Value, remove: &[&str]| SessionEdit {
            set: serde_json::from_value(set).unwrap(),
            remove: remove.iter().map(ToString::to_string).collect(),
        };
        let edits = [
            edit(json!({"a": 1, "c": 1}), &[]),
            edit(json!({"b": 2}), &["a"]),
            edit(json!({"a": 3}), &["a", "c"]),
        ];
        for (first, second) in edits.iter().flat_map(|it| edits.iter().map(move |to| (it, to))) {
            let mut separate = edit(json!({"a": 0, "b": 0}), &[]).set;
            let (mut merged, mut both) = (separate.clone(), first.clone());
            [first, second].iter().for_each(|edit| edit.apply_to(&mut separate));
            both.append(second.clone());
            both.apply_to(&mut merged);
            assert!(merged.iter().eq(&separate), "{first:?}, {second:?}");
        }
    }
}
