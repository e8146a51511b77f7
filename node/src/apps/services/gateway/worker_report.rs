//! What `flotilla status` shows of one worker.

use serde::{Deserialize, Serialize};

/// A worker, at the last tick of its agent.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct WorkerReport {
    pub(crate) name: String,
    /// The language and version of its package, such as `node 0.1.5`. Older ones do not tell.
    pub(crate) package: Option<String>,
    /// Its sockets at all nodes.
    pub(crate) sockets: u64,
    /// The frames for the worker that it has not handled.
    pub(crate) unhandled_frames: u64,
    /// The emits and acks that wait inside the worker, by its own report.
    pub(crate) backlog_bytes: u64,
    /// How long the frames of the worker take to reach the node.
    pub(crate) delay_ms: u64,
    pub(crate) is_overloaded: bool,
    pub(crate) is_stopping: bool,
}
