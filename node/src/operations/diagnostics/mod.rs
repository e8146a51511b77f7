//! Tells operators where a message went: the node's side of the commands `explain` and `watch`.
//!
//! - `secret_names`, `redaction`: hide credentials, and shorten what clients have chosen
//! - `subject`: the user, room or socket that an operator asks about
//! - `history_query`: searches one node's ended sockets, and its emits to empty rooms
//! - `history`: merges those of all nodes
//! - `explanation`: whom a target reaches, and why not. No I/O
//! - `verdict`: whom an emit has reached
//! - `recording`: the lines of one watch on one node
//! - `all_sockets`: the lines of a watch of all sockets
//! - `recorder`: the hooks that fill the recordings
//! - `event_warnings`: the sentences about failing and slow events
//! - `silent_nodes`: the nodes that count as alive, but answer no request
//! - `service_status`: the workers and queues of all nodes, for the command `status`
//!
//! A watch works like the admin UI. The command polls one node, which asks all nodes. Each node
//! records while it is asked. The command keeps the cursors, so a lost response loses no line.

mod all_sockets;
mod event_warnings;
mod explanation;
mod history;
mod history_query;
mod recorder;
mod recording;
mod redaction;
mod secret_names;
mod service_status;
mod silent_nodes;
mod subject;
mod verdict;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::adapter::NodeCall;
use crate::push;
use crate::raft::Status;
use crate::server::Io;
use crate::state::NodeId;
use history_query::{HistoryQuery, HistorySearch};
use recorder::Recorder;

pub(crate) use explanation::Explanation;
pub(crate) use history::{Coverage, History};
pub(crate) use history_query::{NODE_LOST, PastEmit, PastSocket, Recovery};
pub(crate) use recording::{NodeLines, WatchFilter, WatchRequest, timestamp};
pub(crate) use service_status::{ServiceMonitor, ServiceStatus, WorkerStatus};
pub(crate) use subject::Subject;

/// How long a silent node delays the lines of the others.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

const WATCH: NodeCall<WatchRequest, Result<NodeLines, String>> = NodeCall::new(",watch", "watch");

#[derive(Serialize, Deserialize)]
pub(crate) struct ExplainRequest {
    /// The JSON text of a target of push.
    pub(crate) to: String,
    /// The other fields of the body, if the operator has given a whole one.
    #[serde(default)]
    pub(crate) fields: Option<Map<String, Value>>,
    pub(crate) subject: Option<Subject>,
}

/// The part of one node in the response to a [`WatchRequest`].
#[derive(Serialize, Deserialize)]
pub(crate) struct NodeReport {
    pub(crate) id: NodeId,
    pub(crate) name: String,
    /// The error says why the watch does not cover this node.
    pub(crate) lines: Result<NodeLines, String>,
}

/// Answers the requests of the admin port. An error is a sentence for the operator.
pub(crate) struct Diagnostics {
    io: Io,
    /// The cluster has only weak references.
    _recorder: Arc<Recorder>,
    _history: Arc<HistorySearch>,
}

impl Diagnostics {
    /// With `logs_unheard`, the node logs emits that reach nobody.
    pub(crate) fn new(io: &Io, has_admin_ui: bool, logs_unheard: bool) -> Self {
        let recorder = Recorder::start(io, has_admin_ui, logs_unheard);
        io.cluster().register(&WATCH, &recorder, Recorder::poll);
        Self { io: io.clone(), _recorder: recorder, _history: HistorySearch::start(io) }
    }

    pub(crate) async fn explain(&self, body: &[u8]) -> Result<String, String> {
        let ExplainRequest { to, fields, subject } =
            serde_json::from_slice(body).map_err(invalid)?;
        subject.iter().try_for_each(Subject::check)?;
        let push::PlannedEmit { namespace, target, is_volatile, is_replayed, refusals } =
            push::read_emit(&self.io, &to, fields)?;
        let status = self.io.cluster().raft().current_status();
        if !matches!(status, Status::Ready | Status::Draining) {
            return Err("this node has no quorum, so its rooms may be outdated, and its emits \
                        fail; see flotilla status"
                .to_owned());
        }
        let query = HistoryQuery::new(&namespace, target.as_ref(), subject.clone());
        let state = self.io.cluster().view();
        // A namespace may have a million sockets, and this thread serves clients.
        let explained = tokio::task::spawn_blocking(move || match &target {
            Some(target) => {
                Explanation::new(&state, &namespace, target, subject.as_ref(), is_replayed)
            }
            None => Explanation::of_empty_rooms(),
        });
        let mut explanation = explained.await.map_err(|error| error.to_string())?;
        let ids = Vec::from_iter(explanation.sockets.iter().map(|socket| socket.id.clone()));
        explanation.history = History::collect(self.io.cluster(), &query, &ids).await;
        explanation.notes.extend(refusals);
        if is_volatile {
            explanation.notes.push("a volatile emit skips clients that are not ready".to_owned());
        }
        let mut answer = json!(explanation);
        redaction::hide_in_strings(&mut answer);
        Ok(answer.to_string())
    }

    pub(crate) async fn watch(&self, body: &[u8]) -> Result<String, String> {
        let request: &WatchRequest = &serde_json::from_slice(body).map_err(invalid)?;
        request.filter.subject.iter().try_for_each(Subject::check)?;
        if request.filter.all && request.filter.subject.is_some() {
            return Err("a watch covers either all sockets or one user, room or socket, not both"
                .to_owned());
        }
        let members = self.io.cluster().raft().members();
        if members.is_empty() {
            return Err("this node is not in a cluster yet; see flotilla status".to_owned());
        }
        let reports = members.into_iter().map(|member| async move {
            let lines = self.lines_of(member.node, request).await;
            NodeReport { id: member.node, name: member.name, lines }
        });
        Ok(json!(join_all(reports).await).to_string())
    }

    async fn lines_of(&self, node: NodeId, request: &WatchRequest) -> Result<NodeLines, String> {
        let response = self.io.cluster().call(&WATCH, node, request, ANSWER_TIMEOUT).await;
        response.map_err(|failure| format!("it {failure}"))?
    }
}

fn invalid(error: serde_json::Error) -> String {
    format!("invalid request; use a flotilla binary of the same version as this node: {error}")
}
