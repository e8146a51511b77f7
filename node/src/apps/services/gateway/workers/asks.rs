//! Answers the questions of a worker: acks of clients, `fetch`, `members`, and `server_emit`.
//!
//! An *ask* is the number that the worker has given to its question, or 0 if it wants no answer.

use std::time::Duration;

use bytestring::ByteString;
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tokio::sync::oneshot;

use super::WorkerAgent;
use super::awaited_acks::AwaitedAcks;
use super::cores::open_asks::TaskAsk;
use super::cores::outgoing::answered;
use super::fetch::Fetch;
use super::pending_changes::{ActionTarget, Confirmation, OpenAsk};
use super::warnings::{Refused, code};
use crate::apps::services::gateway::clients::WorkerQuestion;
use crate::apps::services::gateway::protocol::{Frames, Json, Selection};
use crate::server::MemberLists;

/// How long a `server_emit` waits for answers, as with the official adapters.
const SERVER_ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a `fetch` waits for other nodes to confirm the worker's earlier `data` frames.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// Limits the questions of one worker that tasks answer: this many, or up to twice as many. Further
/// ones end at once, as incomplete. Each task has a timeout, and none waits for a client.
const MAX_OPEN_ASKS: usize = 100_000;

impl WorkerAgent {
    /// Passes the acks of clients to the worker: an `answer` frame for each, and then `answered`.
    pub(super) fn stream_answers(&mut self, open: OpenAsk) {
        let OpenAsk { ask, answers, timeout, namespace, target } = open;
        let Some(answers) = answers else { return self.outgoing.answer(ask, false) };
        self.limit_awaited_acks();
        let awaited = AwaitedAcks::new(ask, answers, timeout, namespace);
        match target {
            ActionTarget::Socket(socket) => self.sends.push(awaited.for_socket(socket)),
            ActionTarget::Selection => self.emits.push(awaited),
        }
    }

    fn refuse_ask(&mut self, ask: u64, failed: Frames) {
        let problem =
            format!("more than {MAX_OPEN_ASKS} questions of this worker wait for answers");
        self.warn(Refused::Ask(ask), code::TOO_MANY_ASKS, &problem);
        self.outgoing.queue(None, failed);
    }

    /// Fetches sockets once the other nodes have the `data` that the worker has written before.
    pub(super) fn fetch(&mut self, selection: Selection, ask: u64, confirmed: Vec<Confirmation>) {
        let (operator, namespace) = self.select(selection);
        let task = TaskAsk::Fetch(ask);
        let fetch = Fetch {
            ask,
            operator,
            adapter: namespace.adapter.clone(),
            parts: self.hello.sockets_parts.then(|| self.answers.clone()),
            large_fetch: self.large_fetch.clone(),
        };
        // The operator has a timeout of its own.
        self.spawn_ask(task, Duration::MAX, task.failure(), async move {
            // A node that does not confirm will not answer either. The result then says so.
            let _ = tokio::time::timeout(CONFIRM_TIMEOUT, join_all(confirmed)).await;
            fetch.run().await
        });
    }

    /// The one argument of the answer is the list.
    pub(super) fn members(&mut self, namespace: &str, rooms: &[ByteString], ask: u64) {
        let lists = match MemberLists::read(self.gateway.io.cluster(), namespace, rooms) {
            Ok(lists) => lists,
            Err(error) => {
                self.warn(Refused::Ask(ask), error.as_str(), &error.to_string());
                return self.outgoing.queue(None, answered(ask, false));
            }
        };
        self.spawn_ask(TaskAsk::Other(ask), Duration::MAX, answered(ask, false), async move {
            // A room may have a million members, and this thread serves clients.
            let list = tokio::task::spawn_blocking(move || MemberLists::to_json(lists.after(None)));
            let list = list.await.ok()?;
            let mut frames = Frames::one("answer", format_args!("{ask},[{list}],0"));
            frames.append(answered(ask, true));
            Some(frames)
        });
    }

    /// Sends an event to all other workers, and passes their answers on.
    pub(super) fn server_emit(&mut self, namespace: &str, args: &str, ask: u64) {
        let question = WorkerQuestion::ServerEvent(format!("{},{args}", Json(namespace)).into());
        let (mut answers, mut is_complete) = (FuturesUnordered::new(), true);
        let mut router = self.gateway.router();
        let others: Vec<_> =
            router.active_workers().filter(|other| *other != self.worker).collect();
        for worker in others {
            let (sender, answer) = (ask != 0).then(oneshot::channel).unzip();
            is_complete &= router.ask(worker, question.clone(), sender);
            answers.extend(answer);
        }
        drop(router);
        if !is_complete {
            let problem = "a worker has missed a server-side event, because too much waits for it";
            self.warn(Refused::Frame, code::WORKER_BUSY, problem);
        }
        if ask == 0 {
            return;
        }
        let agent = self.answers.clone();
        self.spawn_ask(
            TaskAsk::Other(ask),
            SERVER_ANSWER_TIMEOUT,
            answered(ask, false),
            async move {
                while let Some(answer) = answers.next().await {
                    let Ok(args) = answer else {
                        is_complete = false;
                        continue;
                    };
                    let frame = Frames::one("answer", format_args!("{ask},{args},0"));
                    agent.send((frame, None)).await.ok()?;
                }
                Some(answered(ask, is_complete))
            },
        );
    }

    /// Runs `work` in a task that ends with the agent. The worker gets the resulting frames, or
    /// `failed` if `work` times out or returns `None`.
    pub(super) fn spawn_ask(
        &mut self,
        task: TaskAsk,
        timeout: Duration,
        failed: Frames,
        work: impl Future<Output = Option<Frames>> + Send + 'static,
    ) {
        // The senders of the queue count the open tasks: a task has one here, and may have one in
        // `work`.
        if self.answers.strong_count() > 2 * MAX_OPEN_ASKS {
            let (TaskAsk::Fetch(ask) | TaskAsk::Other(ask)) = task;
            return self.refuse_ask(ask, failed);
        }
        let agent = self.answers.clone();
        self.asks.begin(task);
        self.gateway.io.cluster().spawn(async move {
            let result = tokio::select! {
                result = tokio::time::timeout(timeout, work) => result.ok().flatten(),
                () = agent.closed() => return,
            };
            // This fails if the agent has ended.
            let _ = agent.send((result.unwrap_or(failed), Some(task))).await;
        });
    }
}
