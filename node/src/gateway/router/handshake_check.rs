//! Lets a worker answer each handshake and preflight with the application's own HTTP server.
//!
//! A handshake names no namespace. So if this node also serves namespaces without workers, neither a
//! refusal nor a missing worker may stop it. The connection then opens with a [`PartialAccess`], and
//! cannot enter the workers' namespaces.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytestring::ByteString;
use futures_util::future::BoxFuture;
use http::{Response, StatusCode};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::checking_worker::{AskedWorker, Wanted};
use super::core::{KeptRequest, WorkerQuestion};
use crate::gateway::Gateway;
use crate::gateway::protocol::{Abilities, parse_http_verdict};
use crate::metrics::worker_metrics::CLIENTS_TURNED_AWAY;
use crate::protocol::engineio::ServerCause;
use crate::server::{ConnectError, HandshakeDetails, NoWorker, Socket};
use crate::transport::{
    Accept as _, Admission, Answer, ApplicationResponse, ApplicationServer, ConnectionOptions,
    PartialAccess, Question, RequestKind,
};
use crate::util::limits::WarningLimit;

/// What a client reads in the 503 if no worker can serve it.
pub(super) const NO_BACKEND: &str = "no backend";

/// How often a waiting request checks whether this node still takes clients.
const READINESS_CHECK: Duration = Duration::from_secs(1);

/// The object in the frame `request`. Only the worker that keeps the request gets its token.
fn request_text(question: &Question, agent: u64) -> ByteString {
    let Question { handshake, method, is_origin_allowed, link, kept_as, .. } = question;
    let HandshakeDetails { url, headers, address, secure, .. } =
        HandshakeDetails::new(handshake, Value::Null);
    let mut request = json!({
        "id": &*handshake.sid,
        "url": url,
        "method": method.as_str(),
        "headers": headers,
        "address": address,
        "port": handshake.address.port(),
        "secure": secure,
        "origin_allowed": is_origin_allowed,
    });
    if let Some(token) = kept_as.as_deref().filter(|_| *link == Some(agent)) {
        request["kept"] = token.into();
    }
    request.to_string().into()
}

fn takes(abilities: Abilities, kind: RequestKind) -> bool {
    match kind {
        RequestKind::Handshake => abilities.checks_requests,
        RequestKind::Preflight | RequestKind::Invalid => abilities.answers_requests,
    }
}

/// The node's settings decide alone.
fn unasked(access: Option<PartialAccess>) -> Answer {
    let mut admission = Box::<Admission>::default();
    if let Some(access) = access {
        admission.extensions.insert(access);
    }
    Answer::Admitted(admission)
}

fn answer_of(verdict: &str, worker: AskedWorker, sid: ByteString) -> Answer {
    match parse_http_verdict(verdict, worker.agent) {
        Ok((Answer::Admitted(mut admission), true)) => {
            admission.extensions.insert(KeptRequest { id: sid, worker: worker.id });
            Answer::Admitted(admission)
        }
        Ok((answer, _)) => answer,
        Err(error) => {
            static WARNINGS: WarningLimit = WarningLimit::new();
            if WARNINGS.admit("") {
                warn!(%error, "responded with 500, because a worker's response to a request is invalid");
            }
            let mut response = Response::new(error.to_string().into());
            *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
            Answer::Responded(Box::new(ApplicationResponse {
                response,
                options: ConnectionOptions::default(),
                is_for_all_namespaces: false,
                link: worker.agent,
            }))
        }
    }
}

impl ApplicationServer for Gateway {
    fn ask(self: Arc<Self>, question: Question) -> BoxFuture<'static, Answer> {
        Box::pin(async move { self.answer_request(question).await })
    }

    fn has_other_namespaces(&self) -> bool {
        !self.io.has_only_children_of(&self.parent)
    }
}

impl Gateway {
    /// A refused handshake is the best answer while there is no worker: the official client reports
    /// a `connect_error`, and also tries again. But a handshake has no token, so with tokens it passes
    /// until a client with a valid one has waited in vain.
    async fn answer_request(&self, question: Question) -> Answer {
        let Question { kind, ref handshake, link, .. } = question;
        let is_handshake = kind == RequestKind::Handshake;
        if is_handshake && self.leaves_to_other_node(handshake) {
            return Answer::Unavailable("this node has no worker; try another node");
        }
        let is_returning = is_handshake && self.returning_clients.take(handshake);
        let may_skip_workers = !is_returning && self.has_other_namespaces();
        let unanswered = || unasked(Some(PartialAccess::NotAdmittedYet));
        if self.has_available_worker() {
            self.has_waited_in_vain.store(false, Ordering::Relaxed);
            if !self.any_worker(|abilities| takes(abilities, kind)) {
                return unasked(None);
            }
        } else if may_skip_workers
            || kind == RequestKind::Invalid
            || (self.io.tokens().is_some() && !self.has_waited_in_vain.load(Ordering::Relaxed))
        {
            return unanswered();
        }

        let mut wanted = Wanted { agent: link, ..self.active_or_any_worker() };
        if let Some(placement) = self.config.placement.as_ref().filter(|_| is_handshake) {
            wanted.key = placement.key_of_handshake(handshake);
        }
        let asking = self.ask_worker(wanted, |worker| {
            let with_text =
                if is_handshake { WorkerQuestion::Handshake } else { WorkerQuestion::OtherRequest };
            takes(worker.abilities, kind).then(|| with_text(request_text(&question, worker.agent)))
        });
        let patience = if may_skip_workers { self.config.no_worker_timeout } else { Duration::MAX };
        let result = tokio::select! {
            biased;
            result = timeout(patience, asking) => result.unwrap_or(Err(NoWorker)),
            () = self.stopping.cancelled() => Err(NoWorker),
            () = self.until_not_ready() => return Answer::Unavailable("the node is not ready"),
        };
        match result {
            Ok(Some((verdict, worker))) => {
                let mut answer = answer_of(&verdict, worker, handshake.sid.clone());
                if let Answer::Responded(response) = &mut answer {
                    response.is_for_all_namespaces |= is_returning;
                }
                answer
            }
            Ok(None) => unasked(None),
            Err(NoWorker) if may_skip_workers => unanswered(),
            Err(NoWorker) => {
                CLIENTS_TURNED_AWAY.add(1);
                Answer::Unavailable(NO_BACKEND)
            }
        }
    }

    async fn until_not_ready(&self) {
        loop {
            sleep(READINESS_CHECK).await;
            if self.io.ready().is_err() {
                return;
            }
        }
    }

    fn any_worker(&self, has: impl Fn(Abilities) -> bool) -> bool {
        self.router().workers.active().any(|worker| has(worker.abilities))
    }

    /// Keeps a socket out of the workers' namespaces if the application has not admitted its
    /// connection. If it may still do so, this waits for a worker and then closes the connection,
    /// because only a new handshake can get the application's cookies and options.
    pub(super) async fn require_admission(&self, socket: &Socket) -> Result<(), ConnectError> {
        match socket.handshake().extensions.get::<PartialAccess>() {
            None => return Ok(()),
            Some(PartialAccess::RefusedByApplication) => {
                return Err(ConnectError::new("Bad request"));
            }
            Some(PartialAccess::NotAdmittedYet) => {}
        }
        while self.wait_for_worker().await.is_err() {
            if !socket.recipient().is_connecting() {
                return Ok(());
            }
            if !self.must_stay(socket) && !socket.recipient().is_held() {
                return Err(self.turn_away(socket));
            }
        }
        if !self.any_worker(|abilities| abilities.checks_requests) {
            return Ok(());
        }
        self.returning_clients.insert(socket.handshake());
        socket.conn().close_because(ServerCause::WorkerClosed);
        Err(ConnectError::new(NO_BACKEND))
    }
}
