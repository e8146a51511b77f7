//! What `flotilla status` shows of one worker.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A worker, at the last tick of its agent.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct WorkerReport {
    pub(crate) name: String,
    /// The language and version of its package, such as `node 0.3.0`, if the worker tells them.
    pub(crate) package: Option<String>,
    /// Its sockets at all nodes.
    pub(crate) sockets: u64,
    /// The frames about clients, such as their events, that the worker has not handled.
    pub(crate) unhandled_frames: u64,
    /// The emits and acks that wait inside the worker, by its own report.
    pub(crate) backlog_bytes: u64,
    /// How long the frames of the worker take to reach the node.
    pub(crate) delay_ms: u64,
    /// The id of its agent.
    pub(crate) agent: u64,
    /// How long the worker has left its oldest frame unhandled.
    pub(crate) wait: Duration,
    pub(crate) is_overloaded: bool,
    pub(crate) is_stopping: bool,
}

/// How long the events of one node's clients wait for one worker.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct WaitReport {
    /// 0 for the events that have no worker.
    pub(crate) agent: u64,
    /// Until the worker takes them.
    pub(crate) queued: Duration,
    /// From then until its ack or verdict.
    pub(crate) answered: Duration,
    /// Whether the `done` for sent events is late, too.
    pub(crate) is_done_late: bool,
}
