//! Sends the events of clients to the webhook. Carries out the calls in its answer, and then acks.
//!
//! A failure gets no ack. An error as the ack would end the `retries` of the official client.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytestring::ByteString;
use http::StatusCode;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, timeout_at};
use tracing::{debug, info, warn};

use super::call_error::CallError;
use super::calls::{Call, Recipients, Write, ack_payload, writes};
use super::config::PushConfig;
use super::fields::Field;
use super::permissions::Permissions;
use super::{Push, WARNINGS};
use crate::apps::services::webhook::failure_log::{Failure, FailureLog};
use crate::apps::services::webhook::{Webhook, read_body, wrong_status};
use crate::limits::shorten;
use crate::metrics::presence_metrics::WEBHOOK_EVENTS;
use crate::server::{Ack, Args, EventName, Io, Socket};
use crate::socketio::{Payload, to_well_formed};
use crate::state::{Namespace, SocketId};

/// Each open request may hold this much memory.
const MAX_ANSWER_BYTES: usize = 2 << 20;

pub(crate) struct ClientEvents {
    push: Push,
    webhook: Arc<Webhook>,
    /// The setting `webhook.events`.
    pub(super) names: Vec<String>,
    timeout: Duration,
    requests: Semaphore,
    /// How long the last request took that got an answer.
    last_duration_ms: AtomicU64,
    log: Mutex<FailureLog>,
}

/// Held by the event of a socket whose request is under way. Others wait in their order.
#[derive(Default)]
struct SocketTurn(tokio::sync::Mutex<()>);

/// What the backend has answered.
#[derive(Debug)]
struct BackendAnswer {
    ack: Payload,
    calls: Vec<(Recipients, Write)>,
    is_refusal: bool,
}

impl ClientEvents {
    pub(crate) fn new(
        io: &Io,
        webhook: Arc<Webhook>,
        names: &[String],
        (timeout, max_requests): (Duration, usize),
        config: &PushConfig,
    ) -> Self {
        let mut names = names.to_vec();
        names.sort_unstable();
        names.dedup();
        Self {
            push: Push {
                io: io.clone(),
                max_keys: config.max_keys,
                has_push_app: true,
                gateway: None,
            },
            webhook,
            names,
            timeout,
            requests: Semaphore::new(max_requests),
            last_duration_ms: AtomicU64::new(0),
            log: Mutex::default(),
        }
    }

    /// The handler. Its first poll takes the event's place in the order of its socket.
    pub(super) async fn handle(
        self: Arc<Self>,
        socket: Socket,
        name: EventName,
        args: Args,
        ack: Ack,
    ) {
        let deadline = Instant::now() + self.timeout;
        if socket.extension::<SocketTurn>().is_none() {
            socket.set_extension(SocketTurn::default());
        }
        let turn = socket.extension::<SocketTurn>().unwrap_or_default();
        let (session, _) = socket.session().text();
        // Each earlier event ends by its own deadline, and then commits its calls.
        let _turn = unconstrained(turn.0.lock()).await;
        let event = args.into_event(&name.0);
        let answer = timeout_at(deadline, self.ask(&socket, session, &event, deadline)).await;
        let done = match answer.unwrap_or_else(|_elapsed| Err(Failure::timeout())) {
            Ok(BackendAnswer { ack, calls, is_refusal }) => {
                self.run(calls, socket.namespace_name()).await.map(|()| (ack, is_refusal))
            }
            Err(failure) => Err(failure),
        };
        match done {
            Ok((answer, is_refusal)) => {
                ack.send_payload(&answer);
                self.count_answer(is_refusal);
            }
            Err(failure) => self.count_failure(&name.0, socket.id(), &failure),
        }
    }

    async fn ask(
        &self,
        socket: &Socket,
        first_session: ByteString,
        event: &Payload,
        deadline: Instant,
    ) -> Result<BackendAnswer, Failure> {
        let _request = self.requests.acquire().await.expect("the semaphore is never closed");
        // Under overload, each request would begin just before its deadline, and none would end.
        let needed = Duration::from_millis(self.last_duration_ms.load(Ordering::Relaxed));
        let began = Instant::now();
        if began + needed.min(self.timeout / 2) >= deadline {
            let problem = "an event has waited too long for earlier ones of its socket, or for \
                           webhook.max_requests";
            return Err(Failure::new("backlog", problem));
        }
        // An earlier answer may have changed the session. It ends with its socket.
        let session = if socket.is_connected() { socket.session().text().0 } else { first_session };
        let (id, data) = (format!("event_{}", SocketId::random()), data(socket, &session, event));
        let (head, body) = self.webhook.send(&id, "event", &data).await?.into_parts();
        let (status, is_success) = (head.status, head.status.is_success());
        let is_passing =
            matches!(status, StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS);
        if !is_success && (!status.is_client_error() || is_passing) {
            return Err(wrong_status(status));
        }
        let answer = if is_success {
            let body = read_body(body, MAX_ANSWER_BYTES).await?;
            read_answer(&body, socket.namespace_name()).map_err(|error| {
                Failure::new("answer", format!("its answer is invalid: {error}"))
            })?
        } else {
            self.refusal(status)
        };
        self.last_duration_ms.store(began.elapsed().as_millis() as u64, Ordering::Relaxed);
        Ok(answer)
    }

    fn refusal(&self, status: StatusCode) -> BackendAnswer {
        // These are also the answers to a wrong secret or URL.
        if matches!(status.as_u16(), 401 | 404 | 405) && WARNINGS.admit(status.as_str()) {
            let (backend, problem) = (self.webhook.host(), wrong_status(status).problem);
            warn!(backend, problem, "backend refuses an event of a client");
        }
        let error = json!({"error": {"code": "Refused", "status": status.as_u16()}});
        let ack = Payload::ack(&error.to_string(), Vec::new());
        BackendAnswer { ack, calls: Vec::new(), is_refusal: true }
    }

    /// Emits that skip the log cannot be part of a batch. Then the calls run one after the other.
    async fn run(&self, calls: Vec<(Recipients, Write)>, namespace: &str) -> Result<(), Failure> {
        let is_direct = |(_, write): &(Recipients, Write)| matches!(write, Write::Emit { is_volatile, .. } if *is_volatile || self.push.is_direct(namespace));
        let calls = if calls.iter().any(is_direct) {
            calls.into_iter().map(|(to, write)| Call::Write(to, write)).collect()
        } else {
            vec![Call::Batch(calls)]
        };
        let failed = |error| Failure::new("calls", format!("its calls have failed: {error}"));
        for call in calls {
            let answer =
                self.push.run(call, &Permissions::default(), None).await.map_err(failed)?;
            if let Some(hint) = answer.fields.get("hint").and_then(Value::as_str)
                && WARNINGS.admit("hint")
            {
                warn!(backend = self.webhook.host(), hint, "a call of the backend has a problem");
            }
        }
        Ok(())
    }

    fn count_answer(&self, is_refusal: bool) {
        let counter = if is_refusal { &WEBHOOK_EVENTS.refused } else { &WEBHOOK_EVENTS.answered };
        counter.add(1);
        if self.log().handle_success(Instant::now()) {
            info!(backend = self.webhook.host(), "backend answers events of clients again");
        }
    }

    fn count_failure(&self, event: &str, socket: SocketId, failure: &Failure) {
        WEBHOOK_EVENTS.failed.add(1);
        let problem = &failure.problem;
        if self.log().handle_failure(failure, Instant::now()) {
            let backend = self.webhook.host();
            warn!(backend, event, problem, "backend fails at events of clients; they get no ack");
        } else {
            debug!(%socket, event, problem, "event gets no ack");
        }
    }

    fn log(&self) -> MutexGuard<'_, FailureLog> {
        self.log.lock().expect("nothing panics while it holds the log of failures")
    }
}

/// PHP refuses a whole text that has a lone surrogate, so these are replaced.
fn data(socket: &Socket, session: &str, event: &Payload) -> String {
    let (namespace, id, name) = (json!(socket.namespace_name()), socket.id(), event.event_name());
    let (name, args) = (json!(name), to_well_formed(event.args().text()));
    let attachments: Value = event.attachments.iter().map(|it| STANDARD.encode(it)).collect();
    format!(
        r#"{{"namespace":{namespace},"socket":"{id}","session":{session},"event":{name},"args":[{args}],"attachments":{attachments}}}"#
    )
}

fn read_answer(body: &[u8], namespace: &str) -> Result<BackendAnswer, CallError> {
    let body = body.strip_prefix(b"\xEF\xBB\xBF").unwrap_or(body).trim_ascii();
    // Express answers `sendStatus(200)` with OK, and PHP writes an empty object as a list.
    let is_empty =
        ["", "OK", "null", "[]"].iter().any(|it| body.eq_ignore_ascii_case(it.as_bytes()));
    let body = if is_empty { &b"{}"[..] } else { body };
    let mut fields: BTreeMap<String, &RawValue> = serde_json::from_slice(body).map_err(|_| {
        let start = String::from_utf8_lossy(body);
        CallError::bad(format!("must be empty or a JSON object, and begins {:?}", shorten(&start)))
    })?;
    let [ack, attachments, calls] = ["ack", "attachments", "calls"]
        .map(|name| Field::new(name, fields.remove(name).map(RawValue::get)));
    if let Some(field) = fields.keys().next()
        && WARNINGS.admit("field")
    {
        warn!(
            field = shorten(field),
            "a field of the webhook's answer is ignored; use ack or calls"
        );
    }
    let mut calls = calls.optional(writes)?.unwrap_or_default();
    for (number, (to, _)) in calls.iter_mut().enumerate() {
        if to.names_namespace && to.namespace != namespace {
            let problem = format!("must be in the namespace of the event, {namespace:?}");
            return Err(CallError::bad(problem).within(format_args!("calls[{number}]")));
        }
        to.namespace = Namespace::from(namespace);
    }
    Ok(BackendAnswer { ack: ack_payload(ack, attachments)?, calls, is_refusal: false })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_without_content_are_an_empty_ack() {
        for body in ["", " \n", "OK", "null", "[]", "{}", r#"{"ack":null}"#, r#"{"ok":true}"#] {
            let answer = read_answer(body.as_bytes(), "/").unwrap();
            assert!(answer.ack.json == "[]" && answer.calls.is_empty(), "{body}");
        }
    }

    #[test]
    fn calls_stay_in_the_namespace_of_the_event() {
        let read = |to: Value| {
            let body = json!({"ack": [1], "calls": [{"emit": {"to": to, "event": "e"}}]});
            read_answer(body.to_string().as_bytes(), "/chat")
        };
        let answer = read(json!({"everyone": true})).unwrap();
        assert_eq!((&*answer.ack.json, &*answer.calls[0].0.namespace), ("[1]", "/chat"));
        assert!(read(json!({"everyone": true, "namespace": "/chat"})).is_ok());
        let error = read(json!({"everyone": true, "namespace": "/"})).unwrap_err().to_string();
        assert_eq!(error, r#"calls[0]: must be in the namespace of the event, "/chat""#);
    }

    #[test]
    fn invalid_answers_name_their_cause() {
        for (body, cause) in [
            ("<b>Warning</b>", r#"begins "<b>Warning</b>""#),
            (r#"{"ack":"ok"}"#, "ack: must be the list of arguments"),
            (r#"{"calls":[{"token":{}}]}"#, "calls[0].token: unknown field"),
        ] {
            let error = read_answer(body.as_bytes(), "/").unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}
