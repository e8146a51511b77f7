//! Sends the events of clients to the webhook. Carries out the calls in its answer, and then acks.
//!
//! A failure gets no ack. An error as the ack would end the `retries` of the official client. Only
//! a client that has asked for error acks gets one.
//!
//! - `queues`: the order of a socket's events, and which of them are no longer sent
//! - `answer`: reads the response
//! - `closing_acks`: the ack of a response that closes its own client

mod answer;
mod closing_acks;
mod queues;

use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::StatusCode;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout};
use tracing::{debug, info, warn};

use super::call_error::CallError;
use super::calls::{Call, Recipients, Write};
use super::config::PushConfig;
use super::permissions::Permissions;
use super::{Push, WARNINGS};
use crate::adapter::{Activity, EventProblem};
use crate::metrics::presence_metrics::WEBHOOK_EVENTS;
use crate::metrics::push_metrics::ErrorCode;
use crate::protocol::socketio::{Payload, to_well_formed};
use crate::push::webhook::{Webhook, read_body, wrong_status};
use crate::server::{Ack, Args, EventFailure, EventName, Io, Socket};
use crate::state::{MAX_ROOMS, SocketId};
use crate::util::failure_log::{Failure, FailureLog};
use crate::util::lock::Lock as _;
use crate::util::random;
use answer::BackendAnswer;
use closing_acks::{ClosingAck, ClosingAcks};
use queues::{Queues, Turn, WaitingEvent};

/// Each open request may hold this much memory.
const MAX_ANSWER_BYTES: usize = 2 << 20;

/// An event that waits longer than this for its request causes a warning.
const LONG_WAIT: Duration = Duration::from_secs(5);

pub(crate) struct ClientEvents {
    push: Push,
    webhook: Arc<Webhook>,
    /// The setting `webhook.events`.
    pub(super) names: Vec<String>,
    timeout: Duration,
    requests: Semaphore,
    successful_requests: AtomicU64,
    queues: Arc<Queues>,
    closing_acks: Arc<ClosingAcks>,
    log: Mutex<FailureLog>,
}

/// What has become of an event, unless it has failed.
enum Handled {
    Answered,
    Refused,
    Cancelled,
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
                recent_counts: Arc::default(),
                gateway: None,
            },
            webhook,
            names,
            timeout,
            requests: Semaphore::new(max_requests),
            successful_requests: AtomicU64::new(0),
            queues: Arc::new(Queues::new(timeout)),
            closing_acks: Arc::default(),
            log: Mutex::default(),
        }
    }

    /// Call this once, before the first client connects.
    pub(super) fn start(&self) {
        self.queues.answer_other_nodes(&self.push.io);
        let acks = Arc::downgrade(&self.closing_acks);
        self.push.io.cluster().set_close_listener(move |recipient| {
            if let Some(acks) = acks.upgrade() {
                acks.handle_close(recipient);
            }
        });
    }

    /// How many events wait or are under way.
    pub(crate) fn pending_count(&self) -> usize {
        self.queues.event_count()
    }

    /// How long the oldest event has waited whose request has not begun.
    pub(crate) fn longest_wait(&self) -> Duration {
        self.queues.longest_wait()
    }

    /// The same, if it is long enough for a warning.
    pub(crate) fn overdue_wait(&self) -> Option<Duration> {
        Some(self.longest_wait()).filter(|wait| *wait > LONG_WAIT)
    }

    /// The handler. Its first poll takes the event's place in the order of its socket.
    pub(super) async fn handle(
        self: Arc<Self>,
        socket: Socket,
        name: EventName,
        args: Args,
        ack: Ack,
    ) {
        let mut ack = Some(ack);
        match self.forward(&socket, &args.into_event(&name.0), &mut ack).await {
            Ok(Handled::Answered) => WEBHOOK_EVENTS.answered.add(1),
            Ok(Handled::Refused) => WEBHOOK_EVENTS.refused.add(1),
            Ok(Handled::Cancelled) => {
                WEBHOOK_EVENTS.cancelled.add(1);
                debug!(socket = %socket.id(), "event dropped after revoke");
            }
            Err(failure) => {
                let problem = EventProblem::Failed(&failure.problem);
                socket.report(Activity::EventProblem(&name.0, problem));
                self.count_failure(&name.0, socket.id(), &failure);
                // The problem may quote the backend, so the client does not get it.
                if let Some(ack) = ack.filter(|_| socket.wants_error_acks()) {
                    let message = "the backend has not confirmed the event";
                    EventFailure::temporary("BackendFailed", message).send(&socket, ack);
                }
            }
        }
    }

    /// After a failure, `ack` is still there, unless the calls were to close the connection.
    async fn forward(
        &self,
        socket: &Socket,
        event: &Payload,
        ack: &mut Option<Ack>,
    ) -> Result<Handled, Failure> {
        let arrived = Instant::now();
        let waiting = self.queues.add(socket, event);
        let mut turn = waiting.turn().await?;
        let permit = self.permit_for(&waiting, &mut turn).await?;
        if waiting.is_cancelled() {
            return Ok(Handled::Cancelled);
        }
        let waited = arrived.elapsed();
        waiting.note_sent();
        if waited > LONG_WAIT && WARNINGS.admit("long wait") {
            warn!(
                backend = self.webhook.host(),
                socket = %socket.id(),
                waited_seconds = waited.as_secs(),
                "events of clients wait long for the webhook; the backend is too slow for them"
            );
        }
        // Boxed, so that the task of a waiting event stays small.
        let request = Box::pin(self.ask(socket, data(socket, &waiting.session(), event)));
        let answer = timeout(self.timeout, request).await.map_err(|_| Failure::timeout())??;
        self.successful_requests.fetch_add(1, Ordering::Relaxed);
        drop(permit);
        let handled = if answer.is_refusal { Handled::Refused } else { Handled::Answered };
        // Clients choose the ids from which backends make keys, so users must not share keys.
        let scope = json!([socket.namespace_name(), waiting.user(), event.event_name()]);
        Box::pin(self.carry_out(answer, &scope, socket, ack))
            .await
            .map_err(|error| Failure::new("calls", format!("its calls have failed: {error}")))?;
        turn.note_progress();
        self.note_success();
        Ok(handled)
    }

    /// Waits for `webhook.max_requests`, as long as the backend responds to other events.
    async fn permit_for(
        &self,
        waiting: &WaitingEvent<'_>,
        turn: &mut Turn<'_>,
    ) -> Result<SemaphorePermit<'_>, Failure> {
        let mut acquiring = pin!(self.requests.acquire());
        loop {
            let successes = self.successful_requests.load(Ordering::Relaxed);
            if let Ok(permit) = timeout(self.timeout, &mut acquiring).await {
                return Ok(permit.expect("nothing closes the semaphore"));
            }
            if successes == self.successful_requests.load(Ordering::Relaxed) {
                let problem = "an event has waited too long for webhook.max_requests";
                return Err(Failure::new("backlog", problem));
            }
            waiting.check_if_ended().await?;
            turn.note_progress();
        }
    }

    async fn ask(&self, socket: &Socket, data: String) -> Result<BackendAnswer, Failure> {
        let id = format!("event_{}", SocketId::random());
        let (head, body) = self.webhook.send(&id, "event", &data).await?.into_parts();
        let status = head.status;
        if status.is_success() {
            let body = read_body(body, MAX_ANSWER_BYTES).await?;
            return BackendAnswer::read(&head, &body, socket.namespace_name())
                .and_then(|answer| answer.check_packets(&self.push.io).map(|()| answer))
                .map_err(|error| {
                    Failure::new("answer", format!("its response is invalid: {error}"))
                });
        }
        let is_temporary =
            matches!(status, StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS);
        if !status.is_client_error() || is_temporary {
            return Err(wrong_status(status));
        }
        // A framework may refuse each request before the application sees it.
        if WARNINGS.admit(status.as_str()) {
            let (backend, problem) = (self.webhook.host(), wrong_status(status).problem);
            warn!(backend, problem, "backend refuses an event of a client");
        }
        Ok(BackendAnswer::refusal(status, socket.wants_error_acks()))
    }

    /// Runs the calls, and sends the ack once the last batch is committed.
    async fn carry_out(
        &self,
        answer: BackendAnswer,
        key_scope: &Value,
        socket: &Socket,
        ack: &mut Option<Ack>,
    ) -> Result<(), CallError> {
        let BackendAnswer { ack: payload, calls, idempotency_key, .. } = answer;
        let closes = |(_, write): &(Recipients, Write)| {
            matches!(write, Write::Disconnect { .. } | Write::Reconnect | Write::Revoke { .. })
        };
        let must_hold_ack = ack.as_ref().is_some_and(Ack::is_wanted) && calls.iter().any(closes);
        let has_own_key = idempotency_key.is_none() && must_hold_ack;
        let key = idempotency_key.or_else(|| must_hold_ack.then(|| random::number().into()));
        let key_of = |step: usize| {
            let hash = Sha256::new_with_prefix(format!("{step}{key_scope}"));
            hash.chain_update(key.as_ref()?).finalize().first_chunk::<16>().copied()
        };
        let steps = self.steps(calls, socket.namespace_name());
        let last_batch = steps.iter().rposition(|step| matches!(step, Call::Batch(_)));
        let run = async {
            let mut first_call = 0;
            for (number, step) in steps.into_iter().enumerate() {
                let calls = if let Call::Batch(batch) = &step { batch.len() } else { 1 };
                let copy = match &step {
                    Call::Batch(batch) if has_own_key => Some(batch.clone()),
                    _ => None,
                };
                let key = key_of(number).filter(|_| !has_own_key || copy.is_some());
                match (self.run(step, first_call, key).await, copy) {
                    // This key only puts the ack before the close. The calls matter more.
                    (Err(error), Some(batch)) if error.code == ErrorCode::TooManyKeys => {
                        self.run(Call::Batch(batch), first_call, None).await?;
                    }
                    (result, _) => result?,
                }
                first_call += calls;
            }
            Ok(())
        };
        let Some(key) = last_batch.filter(|_| must_hold_ack).and_then(key_of) else {
            run.await?;
            if let Some(ack) = ack.take() {
                ack.send_payload(&payload);
            }
            return Ok(());
        };
        if let Some(ack) = ack.take() {
            self.closing_acks.hold(ClosingAck { socket: socket.clone(), key, ack, payload });
        }
        let result = run.await;
        self.closing_acks.finish(socket, result.is_ok());
        result
    }

    /// Usually one batch. An emit that skips the log cannot be part of a batch, and divides it.
    fn steps(&self, calls: Vec<(Recipients, Write)>, namespace: &str) -> Vec<Call> {
        let (mut steps, is_direct) = (Vec::new(), self.push.is_direct(namespace));
        for (to, write) in calls {
            match (&write, steps.last_mut()) {
                (Write::Emit { is_volatile, .. }, _) if *is_volatile || is_direct => {
                    steps.push(Call::Write(to, write));
                }
                (_, Some(Call::Batch(batch))) => batch.push((to, write)),
                _ => steps.push(Call::Batch(vec![(to, write)])),
            }
        }
        steps
    }

    /// `first_call` is the index of the step's first call in the backend's response.
    async fn run(
        &self,
        step: Call,
        first_call: usize,
        key: Option<[u8; 16]>,
    ) -> Result<(), CallError> {
        // The response to a retry may differ, as in a time or a socket id. So it has no digest.
        let mut once = key.map(|key| (key, 0));
        // Of a direct emit, only the key goes through the log.
        if let Some(once) = once.take_if(|_| matches!(step, Call::Write(..))) {
            let stored = self.push.write_all(Vec::new(), Some(once), false).await?;
            if stored.fields.contains_key("repeated") {
                return Ok(());
            }
        }
        let answer = self.push.run(step, &Permissions::default(), once).await?;
        if let Some(hint) = answer.fields.get("hint").and_then(Value::as_str)
            && WARNINGS.admit("hint")
        {
            warn!(backend = self.webhook.host(), hint, "a call from the backend has a problem");
        }
        if !answer.failed_joins.is_empty() && WARNINGS.admit("join") {
            let failed = answer.failed_joins.iter();
            warn!(
                backend = self.webhook.host(),
                calls = ?failed.clone().map(|it| first_call + it.call).collect::<Vec<_>>(),
                sockets = failed.map(|it| it.sockets).sum::<usize>(),
                max_rooms = MAX_ROOMS,
                "a join from the backend has left out sockets that would be in too many rooms"
            );
        }
        Ok(())
    }

    fn note_success(&self) {
        if self.log().handle_success(Instant::now()) {
            info!(backend = self.webhook.host(), "backend handles client events again");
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
        self.log.locked()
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
