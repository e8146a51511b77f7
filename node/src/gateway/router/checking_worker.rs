//! Finds the worker that answers a question about an HTTP request or a namespace, and asks it.
//!
//! With a placement key, that is the key's holder: it will serve the connection, and the others may
//! lack the application's state. A worker gets only as many requests as it has room for connects.
//! The others wait here in the order of their arrival, so that events do not queue behind them.

use std::sync::Arc;
use std::time::Duration;

use bytestring::ByteString;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::core::{MAX_LOST_WORKERS, WorkerId, WorkerQuestion};
use crate::gateway::placement::SINGLE_KEY;
use crate::gateway::protocol::Abilities;
use crate::gateway::{Gateway, Placement};
use crate::server::NoWorker;
use crate::util::lock::Lock as _;

/// A question that has failed is repeated after this pause, so that it cannot spin.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Which worker must or should answer.
#[derive(Clone, Copy, Default)]
pub(super) struct Wanted {
    /// Only the holder of this placement key may answer.
    pub(super) key: Option<u64>,
    /// Without a key, the worker of this agent answers, unless it stops.
    pub(super) agent: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum CheckingWorker {
    /// The question can only go to this worker.
    Required(WorkerId),
    /// Any worker can answer, and this one is the best choice now.
    Chosen(WorkerId),
    /// Workers are connected, but the key has no holder yet, or its holder stops, is lost or is out
    /// of reach.
    KeyWithoutHolder(u64),
    Missing,
}

/// The worker that a question goes to.
#[derive(Clone, Copy)]
pub(super) struct AskedWorker {
    pub(super) id: WorkerId,
    pub(super) agent: u64,
    pub(super) abilities: Abilities,
}

impl Gateway {
    /// With [`Placement::Single`], the active worker answers all questions.
    pub(super) fn active_or_any_worker(&self) -> Wanted {
        let is_single = self.config.placement == Some(Placement::Single);
        Wanted { key: is_single.then_some(SINGLE_KEY), agent: None }
    }

    fn checking_worker(&self, wanted: Wanted) -> CheckingWorker {
        let place = |key| self.io.cluster().raft().read_state(|state| state.place_of(key));
        let agent = wanted.key.map_or(wanted.agent, |key| place(key).map(|place| place.agent));
        let router = self.router();
        if let Some(id) = agent.and_then(|agent| router.workers.staying(agent)) {
            return CheckingWorker::Required(id);
        }
        match (router.workers.available(Instant::now()), wanted.key) {
            (None, _) => CheckingWorker::Missing,
            (Some(_), Some(key)) => CheckingWorker::KeyWithoutHolder(key),
            (Some(any), None) => CheckingWorker::Chosen(any),
        }
    }

    /// Wakes the questions whose key has a holder now. Returns the keys that still need one. The task
    /// in `placing.rs` calls this, so that one task polls for all questions.
    pub(super) fn poll_keys_of_questions(&self) -> Vec<u64> {
        let mut keys = self.signals.waiting_questions.keys.locked();
        keys.retain(|&key, waiting| {
            let wanted = Wanted { key: Some(key), agent: None };
            !waiting.is_closed()
                && self.checking_worker(wanted) == CheckingWorker::KeyWithoutHolder(key)
        });
        keys.keys().copied().collect()
    }

    /// Like a CONNECT, a question waits for a key's holder beyond `gateway.no_worker_timeout`.
    /// Fails if only other nodes can reach that worker, so that the client tries one of them.
    async fn wait_for_holder(&self, key: u64) -> Result<(), NoWorker> {
        let keys = &self.signals.waiting_questions.keys;
        let mut placed = keys.locked().entry(key).or_default().subscribe();
        self.signals.placement_due.notify_one();
        tokio::select! {
            biased;
            _sender_dropped = placed.changed() => Ok(()),
            () = self.until_holder_is_unreached(key) => Err(NoWorker),
        }
    }

    /// The number of requests and namespace checks that no worker has got yet.
    pub(crate) fn waiting_question_count(&self) -> usize {
        self.signals.waiting_questions.len()
    }

    pub(super) fn has_available_worker(&self) -> bool {
        self.router().workers.iter().any(|worker| worker.queue.is_available())
    }

    pub(super) async fn wait_for_worker(&self) -> Result<(), NoWorker> {
        let waiting = async {
            loop {
                let changed = self.signals.worker_available.notified();
                if self.has_available_worker() {
                    return;
                }
                changed.await;
            }
        };
        timeout(self.config.no_worker_timeout, waiting).await.map_err(|_elapsed| {
            self.note_wait_in_vain();
            NoWorker
        })
    }

    /// Asks a worker, and asks another if that one is lost. A slow worker has as much time as for its
    /// middleware. Returns `None` if `question` has none for the chosen worker.
    pub(super) async fn ask_worker(
        &self,
        wanted: Wanted,
        question: impl Fn(AskedWorker) -> Option<WorkerQuestion>,
    ) -> Result<Option<(ByteString, AskedWorker)>, NoWorker> {
        let asking = async {
            for _ in 0..MAX_LOST_WORKERS {
                let Some((answer, worker)) = self.send_to_worker(wanted, &question).await? else {
                    return Ok(None);
                };
                if let Ok(text) = answer.await {
                    return Ok(Some((text, worker)));
                }
            }
            Err(NoWorker)
        };
        let limit = self.config.no_worker_timeout + self.io.connect_timeout();
        timeout(limit, asking).await.unwrap_or(Err(NoWorker))
    }

    async fn send_to_worker(
        &self,
        wanted: Wanted,
        question: &impl Fn(AskedWorker) -> Option<WorkerQuestion>,
    ) -> Result<Option<(oneshot::Receiver<ByteString>, AskedWorker)>, NoWorker> {
        // The queue that this request has joined, and is now the first of.
        let mut turn = None;
        let _counted = Arc::clone(&self.signals.waiting_questions.count);
        loop {
            let changed = self.signals.worker_available.notified();
            let (id, queue) = match self.checking_worker(wanted) {
                CheckingWorker::Required(id) => (id, Some(id)),
                CheckingWorker::Chosen(id) => (id, None),
                CheckingWorker::KeyWithoutHolder(key) => {
                    turn = None;
                    self.wait_for_holder(key).await?;
                    continue;
                }
                CheckingWorker::Missing => {
                    turn = None;
                    self.wait_for_worker().await?;
                    continue;
                }
            };
            let worker = self.router().workers.get(id).map(|it| (it.agent, it.abilities));
            let Some((agent, abilities)) = worker else { continue };
            let worker = AskedWorker { id, agent, abilities };
            let Some(question) = question(worker) else { return Ok(None) };
            let is_request = question.is_http_request();
            if is_request && turn.as_ref().is_none_or(|(joined, _)| *joined != queue) {
                drop(turn.take());
                let waiting = self.signals.waiting_questions.queue(queue);
                match Arc::clone(&waiting).try_lock_owned() {
                    Ok(first) => turn = Some((queue, first)),
                    Err(_others_wait) => {
                        turn = Some((queue, waiting.lock_owned().await));
                        continue;
                    }
                }
            }
            let (sender, answer) = oneshot::channel();
            if self.route(|router, _| router.send_question(id, question, Some(sender))) {
                return Ok(Some((answer, worker)));
            } else if is_request {
                changed.await;
            } else {
                sleep(RETRY_PAUSE).await;
            }
        }
    }
}
