//! The leader's tasks for presence. `state/presence/` has the decisions.
//!
//! This file proposes the steps that keep the roster equal to the sockets. `notifier` sends the
//! queued events to the backend, as fast as `pacing` allows.

mod notifier;
mod pacing;

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use serde::Deserialize;
use tokio::sync::Notify;
use tokio::time::Instant;
use tracing::{debug, error, warn};

use super::webhook::Webhook;
use crate::gateway::Gateway;
use crate::metrics::presence_metrics::CANCELLED_EVENTS;
use crate::raft::{Raft, Status};
use crate::server::{Io, room_names};
use crate::state::{
    Audience, Change, NO_AUDIENCE, PresenceRooms, PresenceRules, PresenceStep, Tracker, TrackerTime,
};
use crate::util::errors::ErrorKind;
use crate::util::random;
use crate::util::ticks::every;

pub(crate) use notifier::backlog_problem;

/// The time between two comparisons, and so between two packets to a watcher.
const INTERVAL: Duration = Duration::from_millis(250);

/// How often a node looks whether it has become responsible, unless the leader changes.
const STANDBY_INTERVAL: Duration = Duration::from_secs(1);

/// The pause after a step, so that other changes do not wait behind many steps.
const STEP_PAUSE: Duration = Duration::from_millis(5);

/// How often [`reset`] proposes its step, if steps of the leader come first.
const RESET_TRIES: usize = 20;

/// The last two bits of an audience that no leader has.
const UNUSED_KIND: Audience = 3;

/// Who hears `joined` and `left`: the setting `presence.notify`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum PresenceNotify {
    /// The backend at `webhook.url`.
    Webhook,
    /// The hook of [`Io::on_presence`], or else the handler of a worker.
    Application,
}

pub(crate) struct PresenceSettings {
    pub(crate) rooms: PresenceRooms,
    pub(crate) keys: Arc<[String]>,
    pub(crate) grace: Duration,
    /// For the node of a test process, whose next test must begin without members.
    pub(crate) grace_needs_worker: bool,
    pub(crate) notify: Option<PresenceNotify>,
    /// How long the backend may take for a batch.
    pub(crate) timeout: Duration,
    pub(crate) webhook: Option<Arc<Webhook>>,
    pub(crate) gateway: Option<Arc<Gateway>>,
}

struct PresenceTasks {
    io: Io,
    settings: PresenceSettings,
    /// Wakes the notifier after a step.
    stepped: Notify,
}

/// Starts the tasks. Without rooms they only remove what an earlier leader has announced, which
/// would otherwise stay for ever.
pub(crate) fn start(io: &Io, settings: PresenceSettings) {
    let tasks = PresenceTasks { io: io.clone(), settings, stepped: Notify::new() };
    io.cluster().spawn(async move {
        tokio::join!(tasks.keep_roster(), tasks.notify_backend());
    });
}

/// Makes the leader send a reset and all members. Any node can call this: it changes the audience,
/// and the leader changes it back.
pub(super) async fn reset(raft: &Raft) -> Result<(), ErrorKind> {
    let read = || raft.read_state(|state| (state.presence().version, state.presence().resets));
    for _ in 0..RESET_TRIES {
        let (expected, resets) = read();
        let (version, audience) = (random::number(), random::number() | UNUSED_KIND);
        let step = PresenceStep { expected, version, audience, ..PresenceStep::default() };
        raft.proposals().enqueue(Change::PresenceStep(Box::new(step))).await?;
        if read().1 > resets {
            return Ok(());
        }
    }
    Err(ErrorKind::QueueFull)
}

impl PresenceTasks {
    fn raft(&self) -> &Raft {
        self.io.cluster().raft()
    }

    fn leads(&self) -> bool {
        let raft = self.raft();
        raft.leader() == Some(raft.node_id())
            && matches!(raft.current_status(), Status::Ready | Status::Draining)
    }

    /// `flotilla recover` gives the cluster a new id. Its backend may know events that it has lost.
    fn audience(&self) -> Audience {
        let kind = match self.settings.notify {
            Some(PresenceNotify::Webhook) => 1,
            Some(PresenceNotify::Application) => 2,
            None => return NO_AUDIENCE,
        };
        (self.raft().cluster_id().unwrap_or(0) << 2) | kind
    }

    /// The webhook, if it gets the events.
    fn webhook(&self) -> Option<&Webhook> {
        let PresenceSettings { webhook, notify, .. } = &self.settings;
        webhook.as_deref().filter(|_| *notify == Some(PresenceNotify::Webhook))
    }

    fn url_hash(&self) -> u64 {
        self.webhook().map_or(0, Webhook::url_hash)
    }

    fn has_work(&self) -> bool {
        !self.settings.rooms.is_empty()
            || self.raft().read_state(|state| {
                state.presence().roster.len() > 0 || state.presence().audience != NO_AUDIENCE
            })
    }

    async fn keep_roster(&self) {
        let mut leader = self.raft().leader_watch();
        loop {
            leader.mark_unchanged();
            if self.leads() && self.has_work() {
                self.lead().await;
                tokio::time::sleep(INTERVAL).await;
            } else if let Ok(Err(_)) =
                tokio::time::timeout(STANDBY_INTERVAL, leader.changed()).await
            {
                return;
            }
        }
    }

    /// Runs until the term or this node's status changes. Clients may have had no way to come back
    /// meanwhile, so all grace periods then start again, with a new tracker.
    async fn lead(&self) {
        let PresenceSettings { rooms, keys, grace, .. } = &self.settings;
        if rooms.is_empty() {
            warn!("the leader has no presence.rooms, so all members are removed");
        }
        let (rooms, keys, grace_ms) = (rooms.clone(), keys.clone(), grace.as_millis() as u64);
        let (url, name_of) = (self.url_hash(), room_names::name_for_worker);
        let rules = PresenceRules { rooms, keys, grace_ms, url, name_of };
        let mut tracker = Tracker::new(rules, random::number());
        let (raft, began) = (self.raft(), Instant::now());
        let (mut leader, mut status) = (raft.leader_watch(), raft.status());
        leader.mark_unchanged();
        status.mark_unchanged();
        let mut ticks = every(INTERVAL);
        loop {
            ticks.tick().await;
            let input = raft.read_state(|state| state.presence_input());
            let steady_ms = began.elapsed().as_millis() as u64;
            let (audience, now) =
                (self.audience(), TrackerTime { steady_ms, cluster_ms: raft.now_ms() });
            let has_changed =
                leader.changed().now_or_never().is_some() || status.has_changed().unwrap_or(true);
            if has_changed || !self.leads() || !self.has_work() {
                // It may have millions of members, and this thread serves clients.
                drop(tokio::task::spawn_blocking(move || drop(tracker)));
                return;
            }
            if self.settings.grace_needs_worker {
                tracker.suspend_grace(!raft.read_state(|state| state.has_serving_worker()));
            }
            let compared = tokio::task::spawn_blocking(move || {
                let steps = tracker.compare(&input, audience, now);
                (tracker, steps)
            });
            let steps;
            (tracker, steps) = match compared.await {
                Ok(result) => result,
                Err(error) => return error!(%error, "presence reconciliation has failed"),
            };
            self.propose(&mut tracker, steps).await;
        }
    }

    /// Stops at the first step that is not applied. The next comparison makes the rest again.
    async fn propose(&self, tracker: &mut Tracker, steps: Vec<PresenceStep>) {
        let raft = self.raft();
        let read = || {
            raft.read_state(|state| (state.presence().version, state.presence().queue.cancelled))
        };
        for (number, step) in steps.into_iter().enumerate() {
            if number > 0 {
                tokio::time::sleep(STEP_PAUSE).await;
            }
            let (wanted, (_, cancelled_before)) = (step.version, read());
            let receipt = raft.proposals().enqueue(Change::PresenceStep(Box::new(step)));
            let outcome = receipt.await;
            let (version, cancelled) = read();
            if version != wanted {
                return debug!(?outcome, "a presence update was not applied");
            }
            tracker.handle_applied(version);
            CANCELLED_EVENTS.add(cancelled.saturating_sub(cancelled_before));
            self.stepped.notify_one();
        }
    }
}
