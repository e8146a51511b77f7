//! Responds to the requests of a worker: emits with acks, `fetch`, `members`, and `server_emit`.
//!
//! The worker numbers its requests, in the protocol's field `ask`. With 0, it wants no response.

pub(super) mod awaited_acks;
pub(super) mod fetch;
pub(super) mod ignored_acks;
pub(super) mod server_events;

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytestring::ByteString;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::time::Instant;

use super::calls::pending_changes::{AckRequest, ActionTarget, Confirmation};
use super::calls::used_namespace::UsedNamespace;
use super::cores::open_requests::{OpenRequests, TaskRequest, TaskResponse};
use super::cores::outgoing::answered;
use super::link::Link;
use super::requests::awaited_acks::{AwaitedAcks, MovedAcks};
use super::requests::fetch::Fetch;
use super::warnings::{Refused, code};
use crate::gateway::protocol::{Frames, Json};
use crate::gateway::router::WorkerQuestion;
use crate::server::MemberLists;
use crate::state::Target;

/// How long a `server_emit` waits for answers, as with the official adapters.
const SERVER_ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a `fetch` waits for other nodes to confirm the worker's earlier `data` frames.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// Limits the requests of one worker that tasks answer: this many, or up to twice as many. Further
/// ones end at once, as incomplete. Each task has a timeout, and none waits for a client.
const MAX_OPEN_REQUESTS: usize = 100_000;

pub(super) struct Requests {
    pub(super) open: OpenRequests,
    /// The tasks send their frames for the worker through clones of this.
    pub(super) responses: mpsc::Sender<TaskResponse>,
    /// Locked during a fetch of many sockets, so that only one of them takes memory.
    large_fetch: Arc<Mutex<()>>,
    pub(super) sends: FuturesUnordered<AwaitedAcks>,
    pub(super) emits: FuturesUnordered<AwaitedAcks>,
}

impl Requests {
    pub(super) fn new(responses: mpsc::Sender<TaskResponse>) -> Self {
        let (open, large_fetch, sends, emits) = Default::default();
        Self { open, responses, large_fetch, sends, emits }
    }

    /// Passes the acks of clients to the worker: an `answer` frame for each, and then `answered`.
    pub(super) fn await_acks(&mut self, link: &mut Link, open: AckRequest) {
        let AckRequest { request, answers, timeout, namespace, target } = open;
        self.limit_awaited_acks(link);
        let awaited = AwaitedAcks::new(request, answers, timeout, namespace);
        match target {
            ActionTarget::Socket(socket) => self.sends.push(awaited.for_socket(socket)),
            ActionTarget::Selection => self.emits.push(awaited),
        }
    }

    /// Queues the acks for broadcasts, while the worker's queue has capacity.
    pub(super) fn poll_emits(&mut self, link: &mut Link, context: &mut Context<'_>) {
        while !self.emits.is_empty()
            && link.outgoing.has_capacity()
            && let Poll::Ready(Some((frames, rest))) = self.emits.poll_next_unpin(context)
        {
            link.outgoing.queue(None, frames);
            self.emits.extend(rest);
        }
    }

    /// Queues the acks for `send` frames. The agent calls this before it queues a batch, so that a
    /// client's later events cannot overtake its ack.
    pub(super) fn poll_sends(&mut self, link: &mut Link, context: &mut Context<'_>) {
        while !self.sends.is_empty()
            && let Poll::Ready(Some((frames, rest))) = self.sends.poll_next_unpin(context)
        {
            link.outgoing.queue(None, frames);
            self.sends.extend(rest);
        }
    }

    /// Takes the waits for the acks of `send` frames, and those of `emit` frames.
    pub(super) fn export_acks(&mut self, link: &mut Link) -> [Vec<MovedAcks>; 2] {
        let mut export = |acks: AwaitedAcks| {
            let (frames, rest) = acks.export();
            link.outgoing.queue(None, frames);
            rest
        };
        let sets = [&mut self.sends, &mut self.emits].map(std::mem::take);
        sets.map(|set| set.into_iter().filter_map(&mut export).collect())
    }

    /// Fetches sockets once the other nodes have the `data` that the worker has written before.
    pub(super) fn fetch(
        &mut self,
        link: &mut Link,
        (target, namespace): (Target, Arc<UsedNamespace>),
        request: u64,
        confirmed: Vec<Confirmation>,
        deadline: Option<Instant>,
    ) {
        let task = TaskRequest::Fetch(request);
        let fetch = Fetch {
            request,
            target,
            adapter: namespace.adapter.clone(),
            parts: self.responses.clone(),
            large_fetch: self.large_fetch.clone(),
            deadline,
        };
        let cluster = link.cluster.clone();
        // Each question to a node has a timeout of its own.
        self.spawn(link, task, Duration::MAX, task.failure(), async move {
            // A node that does not confirm will not answer either. The result then says so.
            tokio::select! {
                biased;
                _ = tokio::time::timeout(CONFIRM_TIMEOUT, join_all(confirmed)) => {}
                // A lapsed peer does not confirm, and must not use up the application's time.
                () = cluster.until_peer_lapses(deadline) => {}
            }
            fetch.run().await
        });
    }

    /// The one argument of the answer is the list.
    pub(super) fn members(
        &mut self,
        link: &mut Link,
        namespace: &str,
        rooms: &[ByteString],
        request: u64,
    ) {
        let lists = match MemberLists::read(&link.cluster, namespace, rooms) {
            Ok(lists) => lists,
            Err(error) => {
                link.warn(Refused::Request(request), error.as_str(), &error.to_string());
                return link.outgoing.queue(None, answered(request, false));
            }
        };
        let (task, cluster) = (TaskRequest::Other(request), link.cluster.clone());
        self.spawn(link, task, Duration::MAX, task.failure(), async move {
            let lists = lists.updated(&cluster).await;
            // A room may have a million members, and this thread serves clients.
            let list = tokio::task::spawn_blocking(move || MemberLists::to_json(lists.after(None)));
            let list = list.await.ok()?;
            let mut frames = Frames::one("answer", format_args!("{request},[{list}],0"));
            frames.append(answered(request, true));
            Some(frames)
        });
    }

    /// Sends an event to all other workers, and passes their answers on.
    pub(super) fn server_emit(
        &mut self,
        link: &mut Link,
        namespace: &str,
        args: &str,
        request: u64,
    ) {
        let question = WorkerQuestion::ServerEvent(format!("{},{args}", Json(namespace)).into());
        let (mut answers, mut is_complete) = (FuturesUnordered::new(), true);
        let lapsed = link.gateway.workers_of_lapsed_peers();
        link.gateway.route(|router, _| {
            let recipients = router.workers.recipients_of_server_events();
            let others = recipients.map(|it| it.id).filter(|id| *id != link.worker);
            for worker in others.collect::<Vec<_>>() {
                let (sender, answer) = (request != 0).then(oneshot::channel).unzip();
                is_complete &= router.send_question(worker, question.clone(), sender);
                // Without the stall grace, the cluster would not have such a worker any more.
                let may_be_lost = lapsed.contains(&worker);
                answers.extend(answer.map(|it| it.map(move |answer| (answer, may_be_lost))));
            }
        });
        if !is_complete {
            let problem = "a worker has missed a server-side event, because its queue is full";
            link.warn(Refused::Frame, code::WORKER_BUSY, problem);
        }
        if request == 0 {
            return;
        }
        let agent = self.responses.clone();
        let task = TaskRequest::Other(request);
        self.spawn(link, task, SERVER_ANSWER_TIMEOUT, task.failure(), async move {
            while let Some((answer, may_be_lost)) = answers.next().await {
                let Ok(args) = answer else {
                    is_complete &= may_be_lost;
                    continue;
                };
                let frame = Frames::one("answer", format_args!("{request},{args},0"));
                agent.send((frame, None)).await.ok()?;
            }
            Some(answered(request, is_complete))
        });
    }

    /// Runs `work` in a task that ends with the agent. The worker gets the resulting frames, or
    /// `failed` if `work` times out or returns `None`.
    pub(super) fn spawn(
        &mut self,
        link: &mut Link,
        task: TaskRequest,
        timeout: Duration,
        failed: Frames,
        work: impl Future<Output = Option<Frames>> + Send + 'static,
    ) {
        // The senders of the queue count the open tasks: a task has one here, and may have one in
        // `work`.
        if self.responses.strong_count() > 2 * MAX_OPEN_REQUESTS {
            let (TaskRequest::Fetch(request) | TaskRequest::Other(request)) = task;
            let problem = format!(
                "more than {MAX_OPEN_REQUESTS} requests from this worker are waiting for \
                     responses"
            );
            link.warn(Refused::Request(request), code::TOO_MANY_REQUESTS, &problem);
            return link.outgoing.queue(None, failed);
        }
        let agent = self.responses.clone();
        self.open.begin(task);
        link.cluster.spawn(async move {
            let result = tokio::select! {
                result = tokio::time::timeout(timeout, work) => result.ok().flatten(),
                () = agent.closed() => return,
            };
            // This fails if the agent has ended.
            let _ = agent.send((result.unwrap_or(failed), Some(task))).await;
        });
    }
}
