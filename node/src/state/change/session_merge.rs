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

    /// `set` as JSON.
    pub(crate) fn set_text(&self) -> String {
        serde_json::to_string(&self.set).expect("a JSON object is JSON")
    }
}
