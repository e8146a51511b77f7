//! Sends the queued events of presence to the backend, one batch at a time, until it confirms them.

use std::panic::AssertUnwindSafe;
use std::time::{Duration, SystemTime};

use futures_util::FutureExt as _;
use http::StatusCode;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info, warn};

use super::pacing::{FIRST_PAUSE, Pacing, asked_pause};
use super::{PresenceTasks, STANDBY_INTERVAL};
use crate::metrics::presence_metrics::{CONFIRMED_EVENTS, PRESENCE_BATCHES};
use crate::push::webhook::{Webhook, read_body, retry_after, wrong_status};
use crate::server::PresenceEvent;
use crate::state::{Change, EventQueue};
use crate::util::failure_log::{Failure, FailureLog};
use crate::util::limits::shorten;

/// With its envelope, a batch stays below 64 KiB. Common frameworks refuse bodies of more than
/// 100 kB, which would block the queue for ever.
const MAX_BATCH_BYTES: usize = 63 << 10;

/// The status names an event that has waited this long, as the alert does.
const BACKLOG_SECONDS: u64 = 60;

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
    fn of(queue: &EventQueue, max_events: usize) -> Option<Self> {
        let (mut events, mut json) = (Vec::new(), String::new());
        for (seq, event) in queue.iter().take(max_events) {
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
        if self.settings.notify.is_none() {
            return;
        }
        let webhook = self.webhook();
        let backend = webhook.map_or_else(|| "application".to_owned(), Webhook::host);
        let (mut log, mut pacing) = (FailureLog::default(), Pacing::default());
        loop {
            let Some(batch) = self.queue().and_then(|it| Batch::of(&it, pacing.max_events)) else {
                pacing = Pacing::default();
                // A new leader may find events, and have no step to make.
                let _ = timeout(STANDBY_INTERVAL, self.stepped.notified()).await;
                continue;
            };
            let (count, end) = (batch.events.len(), batch.last + 1);
            let (oldest, began) = (batch.events[0].clone(), Instant::now());
            let sent = match webhook {
                Some(webhook) => timeout(self.settings.timeout, post(webhook, batch)).await,
                None => timeout(self.settings.timeout, self.call_application(batch)).await,
            };
            if let Err(failure) = sent.unwrap_or_else(|_elapsed| Err(Failure::timeout())) {
                PRESENCE_BATCHES.failed.add(1);
                // A backend that serves clients but keeps refusing presence gets its full pause.
                let may_end_early = failure.is_outage && pacing.is_first_failure();
                let pause = pacing.handle_failure(count, &failure);
                let problem = &failure.problem;
                if log.handle_failure(&failure, Instant::now()) {
                    warn!(backend, problem, "backend does not take events of presence; they wait");
                }
                if pacing.must_name_event() {
                    let event = describe(&oldest);
                    warn!(backend, %event, problem, "one presence event keeps failing");
                }
                tokio::select! {
                    biased;
                    () = self.until_dropped(oldest.seq) => pacing = Pacing::default(),
                    () = self.pause_after(&failure, pause, may_end_early) => {}
                }
                continue;
            }
            pacing.handle_success(began.elapsed(), self.settings.timeout);
            PRESENCE_BATCHES.confirmed.add(1);
            if log.handle_success(Instant::now()) {
                info!(backend, "backend accepts presence events again");
            }
            match self.raft().proposals().enqueue(Change::PresenceTold { end }).await {
                Ok(_) => CONFIRMED_EVENTS.add(count as u64),
                Err(error) => {
                    debug!(%error, "the backend will get these presence events again");
                    sleep(FIRST_PAUSE).await;
                }
            }
        }
    }

    /// Waits for `pause`, or longer if the backend has asked for that.
    async fn pause_after(&self, failure: &Failure, pause: Duration, may_end_early: bool) {
        let asked = asked_pause(failure);
        // A success for a client's event shows that a maintenance is over.
        let outage_ends = async {
            while !may_end_early || self.webhook().is_some_and(Webhook::is_unavailable) {
                sleep(FIRST_PAUSE).await;
            }
        };
        let _ = tokio::join!(sleep(pause), timeout(asked, outage_ends));
    }

    /// Resolves when a reset has dropped the oldest event, or another leader has sent it.
    async fn until_dropped(&self, seq: u64) {
        let oldest = || self.raft().read_state(|it| Some(it.presence().queue.iter().next()?.0));
        while oldest() == Some(seq) {
            sleep(FIRST_PAUSE).await;
        }
    }

    /// `None` before the step that records a new audience or URL.
    fn queue(&self) -> Option<EventQueue> {
        if !self.leads() {
            return None;
        }
        let (audience, url) = (self.audience(), self.url_hash());
        self.raft().read_state(|state| {
            let presence = state.presence();
            let is_own = presence.audience == audience && !presence.has_other_url(url);
            is_own.then(|| presence.queue.clone())
        })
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
    if head.status.is_success() {
        return Ok(());
    }
    let mut failure = wrong_status(head.status);
    failure.retry_after = retry_after(&head.headers, SystemTime::now());
    failure.is_outage = head.status == StatusCode::SERVICE_UNAVAILABLE;
    Err(failure)
}

/// The line for `flotilla status`, if the backend is far behind.
pub(crate) fn backlog_problem(queue: &EventQueue, now_ms: u64) -> Option<String> {
    let (seq, oldest) = queue.iter().next()?;
    let (seconds, count) = (now_ms.saturating_sub(oldest.queued_ms) / 1000, queue.len());
    let event = describe(&PresenceEvent::new(seq, oldest));
    (seconds >= BACKLOG_SECONDS).then(|| {
        format!(
            "the backend is {seconds} s behind on presence events; the oldest of {count} is \
             {event}; see the leader's log"
        )
    })
}

fn describe(event: &PresenceEvent) -> String {
    let [namespace, room, user] =
        [&event.namespace, &event.room, &event.user].map(|it| shorten(it));
    json!({"seq": event.seq, "type": event.kind, "namespace": namespace, "room": room, "user": user})
        .to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{MemberChange, QueuedEvent, RoomKey};

    #[test]
    fn status_names_the_oldest_event_after_a_minute() {
        let mut queue = EventQueue::default();
        let change = Some((MemberChange::Joined, RoomKey::new("/", "doc:1").member("ann")));
        queue.append(81, QueuedEvent { change, at_ms: 0, queued_ms: 1000 });
        assert_eq!(backlog_problem(&queue, 60_999), None);
        let problem = backlog_problem(&queue, 61_000).unwrap();
        assert!(problem.contains(r#""seq":81"#) && problem.contains("doc:1"), "{problem}");
    }
}
