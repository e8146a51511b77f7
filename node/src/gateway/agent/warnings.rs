//! Tells a worker that one of its frames had no effect, and why.

use tracing::{debug, warn};

use super::link::Link;
use crate::gateway::protocol::{Json, SocketNumber};
use crate::metrics::worker_metrics::FRAMES_REFUSED;
use crate::server::ErrorKind;
use crate::server::auth::ADMIN_NAMESPACE;

/// The codes of the causes that only the gateway has. The others are the names of [`ErrorKind`].
pub(super) mod code {
    pub(in super::super) const INVALID_FRAME: &str = "InvalidFrame";
    pub(in super::super) const DATA_TOO_LARGE: &str = "DataTooLarge";
    pub(in super::super) const TOO_MANY_REQUESTS: &str = "TooManyAsks";
    pub(in super::super) const ACKS_GIVEN_UP: &str = "AcksGivenUp";
    pub(in super::super) const CALLS_LOST: &str = "CallsLost";
    pub(in super::super) const WORKER_BUSY: &str = "WorkerBusy";
    pub(in super::super) const FILTER_TYPE: &str = "FilterType";
    pub(in super::super) const OLD_DATA: &str = "OldData";
    pub(in super::super) const SLOW_SHUTDOWN: &str = "SlowShutdown";
}

/// What the worker must end or undo after a warning.
#[derive(Clone, Copy)]
pub(super) enum Refused {
    Frame,
    Request(u64),
    Session(SocketNumber),
}

impl Link {
    pub(super) fn warn(&mut self, refused: Refused, code: &str, problem: &str) {
        FRAMES_REFUSED.add(1);
        debug!(worker = self.hello.name, code, problem, "rejected a frame from a worker");
        let (request, socket) = match refused {
            Refused::Frame => (0, 0),
            Refused::Request(request) => (request, 0),
            Refused::Session(socket) => (0, socket.0),
        };
        if self.outgoing.has_capacity() {
            let (problem, code) = (Json(problem), Json(code));
            self.outgoing
                .queue_frame("warning", format_args!("{problem},{code},{request},{socket}"));
        }
    }

    /// Logs if the worker serves the namespace of the admin UI now, and has not done so `before`.
    pub(super) fn warn_of_hidden_namespace(&self, before: &[String]) {
        let is_hidden = |names: &[String]| names.iter().any(|name| name == ADMIN_NAMESPACE);
        if self.gateway.node.has_admin_ui && is_hidden(&self.hello.namespaces) && !is_hidden(before)
        {
            warn!(
                worker = self.hello.name,
                namespace = ADMIN_NAMESPACE,
                "the admin UI hides a worker's namespace; to serve it, start the node with --apps \
                 gateway. If instrument() created the namespace, remove that call"
            );
        }
    }

    pub(super) fn warn_of_action(&mut self, refused: Refused, error: ErrorKind) {
        let problem = format!("an emit, join, leave or disconnect has failed: {error}");
        self.warn(refused, error.as_str(), &problem);
    }

    pub(super) fn warn_of_join_limit(&mut self, request: u64, error: ErrorKind, limit: &str) {
        let problem = format!("a join has failed, and its socket is disconnected, because {limit}");
        self.warn(Refused::Request(request), error.as_str(), &problem);
    }

    pub(super) fn warn_of_lost_quorum(&mut self) {
        let problem =
            "emits, joins and other calls wait for the quorum, and so do the acks of their events";
        self.warn(Refused::Frame, ErrorKind::NoQuorum.as_str(), problem);
    }

    pub(super) fn warn_of_session(&mut self, socket: SocketNumber, error: ErrorKind) {
        let problem = format!("a session was not set: {error}");
        self.warn(Refused::Session(socket), error.as_str(), &problem);
    }
}
