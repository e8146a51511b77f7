//! Sends the queued events of presence to the backend, one batch at a time, until it confirms them.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info, warn};

use super::{PresenceNotify, PresenceTasks, STANDBY_INTERVAL};
use crate::apps::services::webhook::failure_log::{Failure, FailureLog};
use crate::apps::services::webhook::{Webhook, read_body, wrong_status};
use crate::metrics::presence_metrics::{CONFIRMED_EVENTS, PRESENCE_BATCHES};
use crate::server::PresenceEvent;
use crate::state::open::Change;
use crate::state::{EventQueue, MAX_BATCH_EVENTS};

/// With its envelope, a batch stays below 64 KiB. Common frameworks refuse bodies of more than
/// 100 kB, which would block the queue for ever.
const MAX_BATCH_BYTES: usize = 63 << 10;

const FIRST_PAUSE: Duration = Duration::from_millis(250);
const LONGEST_PAUSE: Duration = Duration::from_secs(30);

/// The body of an answer means nothing. A small and quick one is read, so that the connection can
/// be used again.
const MAX_IGNORED_BYTES: usize = 64 << 10;
const IGNORED_BODY_TIMEOUT: Duration = Duration::from_millis(100);

/// The oldest events of the queue.
struct Batch {
    events: Vec<PresenceEvent>,
    /// The same as a JSON array.
    json: String,
    first: u64,
    last: u64,
}

impl Batch {
    /// `None` if the queue is empty.
    fn of(queue: &EventQueue) -> Option<Self> {
        let (mut events, mut json) = (Vec::new(), String::new());
        for (seq, event) in queue.iter().take(MAX_BATCH_EVENTS) {
            let event = PresenceEvent::new(seq, event);
            let text = serde_json::to_string(&event).expect("an event has only plain values");
            if !events.is_empty() && json.len() + text.len() > MAX_BATCH_BYTES {
                break;
            }
            json.extend([if events.is_empty() { "[" } else { "," }, &text]);
            events.push(event);
        }
        let (first, last) = (events.first()?.seq, events.last()?.seq);
        Some(Self { events, json: json + "]", first, last })
    }
}

impl PresenceTasks {
    pub(super) async fn notify_backend(&self) {
        let Some(notify) = self.settings.notify else { return };
        let webhook =
            self.settings.webhook.as_deref().filter(|_| notify == PresenceNotify::Webhook);
        let backend = webhook.map_or_else(|| "application".to_owned(), Webhook::host);
        let (mut log, mut pause) = (FailureLog::default(), FIRST_PAUSE);
        loop {
            let Some(batch) = self.next_batch() else {
                pause = FIRST_PAUSE;
                // A new leader may find events, and have no step to make.
                let _ = timeout(STANDBY_INTERVAL, self.stepped.notified()).await;
                continue;
            };
            let (count, end) = (batch.events.len() as u64, batch.last + 1);
            let sent = match webhook {
                Some(webhook) => timeout(self.settings.timeout, post(webhook, batch)).await,
                None => timeout(self.settings.timeout, self.call_application(batch)).await,
            };
            if let Err(failure) = sent.unwrap_or_else(|_elapsed| Err(Failure::timeout())) {
                PRESENCE_BATCHES.failed.add(1);
                // The first worker that connects gets the events at once.
                if failure.has_reached_nobody() {
                    pause = FIRST_PAUSE;
                }
                if log.handle_failure(&failure, Instant::now()) {
                    let problem = failure.problem;
                    warn!(backend, problem, "backend does not take events of presence; they wait");
                }
                sleep(pause).await;
                pause = (pause * 2).min(LONGEST_PAUSE);
                continue;
            }
            pause = FIRST_PAUSE;
            PRESENCE_BATCHES.confirmed.add(1);
            if log.handle_success(Instant::now()) {
                info!(backend, "backend takes events of presence again");
            }
            match self.raft().proposals().enqueue(Change::PresenceTold { end }).result().await {
                Ok(_) => CONFIRMED_EVENTS.add(count),
                Err(error) => {
                    debug!(%error, "the backend will get these events of presence again");
                    sleep(FIRST_PAUSE).await;
                }
            }
        }
    }

    /// Before the reset, the queue has the events of another audience.
    fn next_batch(&self) -> Option<Batch> {
        if !self.leads() {
            return None;
        }
        let audience = self.audience();
        let queue = self.raft().read_state(|state| {
            (state.presence().audience == audience).then(|| state.presence().queue.clone())
        });
        Batch::of(&queue?)
    }

    async fn call_application(&self, batch: Batch) -> Result<(), Failure> {
        if let Some(hook) = self.io.presence_hook() {
            let call = AssertUnwindSafe(async { hook(batch.events).await });
            return match call.catch_unwind().await {
                Ok(Ok(())) => Ok(()),
                Ok(Err(error)) => Err(Failure::new("error", format!("its hook fails: {error}"))),
                Err(_panic) => Err(Failure::new("panic", "its hook has panicked")),
            };
        }
        let Some(gateway) = &self.settings.gateway else {
            let problem = "this node has neither a hook (Io::on_presence) nor the gateway";
            return Err(Failure::no_handler(problem));
        };
        gateway.send_presence(batch.json.into()).await
    }
}

async fn post(webhook: &Webhook, batch: Batch) -> Result<(), Failure> {
    let id = format!("presence_{}_{}", batch.first, batch.last);
    let (head, body) = webhook.send(&id, "presence", &batch.json).await?.into_parts();
    let _ = timeout(IGNORED_BODY_TIMEOUT, read_body(body, MAX_IGNORED_BYTES)).await;
    if head.status.is_success() { Ok(()) } else { Err(wrong_status(head.status)) }
}
