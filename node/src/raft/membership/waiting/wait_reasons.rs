//! Keeps why this node has no cluster yet, in sentences for operators.

use std::sync::{Mutex, MutexGuard};

use crate::util::lock::Lock as _;

#[derive(Debug, Default)]
pub(crate) struct WaitReasons(Mutex<WaitState>);

#[derive(Debug, Default)]
struct WaitState {
    sentences: Vec<String>,
    /// The error of the last attempt to form or join a cluster.
    failure: Option<String>,
}

impl WaitReasons {
    pub(in crate::raft::membership) fn sentences(&self) -> Vec<String> {
        self.state().sentences.clone()
    }

    pub(super) fn set_sentences(&self, sentences: Vec<String>) {
        self.state().sentences = sentences;
    }

    pub(super) fn failure(&self) -> Option<String> {
        self.state().failure.clone()
    }

    pub(in crate::raft::membership) fn set_failure(&self, failure: Option<String>) {
        self.state().failure = failure;
    }

    fn state(&self) -> MutexGuard<'_, WaitState> {
        self.0.locked()
    }
}
