//! Tells operators where a message went: the node's side of the commands `explain` and `watch`.
//!
//! - `redaction`: hides credentials, and shortens what clients have chosen
//! - `subject`: the user, room or socket that an operator asks about
//! - `explanation`: whom a target reaches, and why not. No I/O
//! - `recording`: the lines of one watch on one node
//! - `recorder`: the hooks that fill the recordings
//!
//! A watch works like the admin UI. The command polls one node, which asks all nodes. Each node
//! records while it is asked. The command keeps the cursors, so a lost response loses no line.

mod explanation;
mod recorder;
mod recording;
mod redaction;
mod subject;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::push;
use crate::adapter::OBSERVER_NAMESPACE;
use crate::peers::Question;
use crate::raft::Status;
use crate::server::Io;
use crate::socketio::Payload;
use crate::state::{Namespace, NodeId};
use recorder::Recorder;

pub(crate) use explanation::Explanation;
pub(crate) use recording::{NodeLines, WatchFilter, WatchRequest, timestamp};
pub(crate) use subject::Subject;

/// How long a silent node delays the lines of the others.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

const VERSIONS_WITHOUT_WATCH: [&str; 4] = ["0.1.0", "0.1.1", "0.1.2", "0.1.3"];

#[derive(Serialize, Deserialize)]
pub(crate) struct ExplainRequest {
    /// The JSON text of a target of push.
    pub(crate) to: String,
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
    recorder: Arc<Recorder>,
}

impl Diagnostics {
    /// With `logs_unheard`, the node logs emits that reach nobody.
    pub(crate) fn new(io: &Io, has_admin_ui: bool, logs_unheard: bool) -> Self {
        Self { io: io.clone(), recorder: Recorder::start(io, has_admin_ui, logs_unheard) }
    }

    pub(crate) async fn explain(&self, body: &[u8]) -> Result<String, String> {
        let ExplainRequest { to, subject } = serde_json::from_slice(body).map_err(invalid)?;
        subject.iter().try_for_each(Subject::check)?;
        let (namespace, target, refusal) = push::read_target(&self.io, &to)?;
        let status = self.io.cluster().raft().current_status();
        if !matches!(status, Status::Ready | Status::Draining) {
            return Err("this node has no quorum, so its rooms may be outdated, and its emits \
                        fail; see flotilla status"
                .to_owned());
        }
        let state = self.io.cluster().view();
        // A namespace may have a million sockets, and this thread serves clients.
        let explained = tokio::task::spawn_blocking(move || match &target {
            Some(target) => Explanation::new(&state, &namespace, target, subject.as_ref()),
            None => Explanation::of_empty_rooms(),
        });
        let mut explanation = explained.await.map_err(|error| error.to_string())?;
        explanation.notes.extend(refusal.map(|error| format!("push refuses this target: {error}")));
        let mut answer = json!(explanation);
        redaction::hide_tokens(&mut answer);
        Ok(answer.to_string())
    }

    pub(crate) async fn watch(&self, body: &[u8]) -> Result<String, String> {
        let request: &WatchRequest = &serde_json::from_slice(body).map_err(invalid)?;
        request.filter.subject.iter().try_for_each(Subject::check)?;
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
        let cluster = self.io.cluster();
        if node == cluster.raft().node_id() {
            return self.recorder.clone().poll(request.clone()).await;
        }
        let version = cluster.raft().read_state(|state| Some(state.node(node)?.up.version.clone()));
        if let Some(version) = version.filter(|it| VERSIONS_WITHOUT_WATCH.contains(&&**it)) {
            return Err(format!("it runs version {version}, and watch needs 0.1.4"));
        }
        if !cluster.is_connected_to(node) {
            return Err("it is down or unreachable".to_owned());
        }
        let question = Payload::event("watch", &json!(request).to_string(), Vec::new());
        let namespace = Namespace::from_static(OBSERVER_NAMESPACE);
        let asked = cluster.ask_nodes(&namespace, vec![(node, Question::ServerEvent(question))]);
        let answer = asked.answers(ANSWER_TIMEOUT).await.answers.pop();
        let lines = answer.and_then(|answer| serde_json::from_str(answer.elements().text()).ok());
        lines.unwrap_or_else(|| Err("it does not respond".to_owned()))
    }
}

fn invalid(error: serde_json::Error) -> String {
    format!("invalid request; use the program flotilla of this node's version: {error}")
}
