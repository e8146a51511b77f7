//! The contents of the changes for push and workers, which need feature level 3.

use bytestring::ByteString;
use serde_json::{Map, Value};

use super::Namespace;
use super::target::Target;

/// Makes the state skip the next `count` changes of the proposal, if it knows `key`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Once {
    pub(crate) key: [u8; 16],
    /// A hash of the call, which tells a repeat from another call with the same key.
    pub(crate) digest: u64,
    pub(crate) count: u32,
    /// `push.max_keys`. `None` below feature level 4.
    pub(crate) max_keys: Option<u32>,
}

impl Once {
    /// The state refuses a new key if it has this many. It never forgets a key early.
    pub(crate) fn limit(&self) -> usize {
        self.max_keys.unwrap_or(300_000) as usize
    }
}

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

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum WorkerStep {
    /// The worker has connected. `name` is a hash of its name. `program` is empty below feature
    /// level 11, and for a worker that may join any program.
    Up { name: u64, application: ByteString, program: ByteString, data: Option<Box<LoadedData>> },
    /// The worker gets no further buckets.
    Draining,
    /// With `may_return`, the worker keeps its buckets for a moment, to reach another node.
    Gone { may_return: bool },
}

/// The age of the data that a worker has loaded at its start: see `state/tenure.rs`. Only with the
/// placement `single`, from feature level 11 on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LoadedData {
    /// A hash of the random id of the process.
    pub(crate) process: u64,
    /// The process has started after the end of this tenure.
    pub(crate) after_tenure: u64,
}
