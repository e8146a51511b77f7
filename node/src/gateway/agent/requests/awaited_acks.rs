//! Waits for the acks of clients for one emit of a worker, and writes them as frames.

use std::future::poll_fn;
use std::ops::ControlFlow;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt as _;
use serde::{Deserialize, Serialize};
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, Sleep, sleep_until};

use crate::adapter::{AnswersFuture, MovedCollector};
use crate::gateway::Gateway;
use crate::gateway::agent::calls::used_namespace::UsedNamespace;
use crate::gateway::agent::cores::outgoing::answered;
use crate::gateway::protocol::{Frames, SocketNumber};
use crate::protocol::socketio::Payload;

/// Resolves to the next `answer` frames, and to the rest of the wait unless they end in `answered`.
pub(crate) struct AwaitedAcks(Option<Wait>);

struct Wait {
    request: u64,
    answers: AnswersFuture,
    deadline: Option<Pin<Box<Sleep>>>,
    namespace: Arc<UsedNamespace>,
    /// `None` for a broadcast.
    socket: Option<SocketNumber>,
    /// When the wait has begun. `None` once it is given up.
    since: Option<Instant>,
}

/// An [`AwaitedAcks`] on its way to the worker's next agent.
#[derive(Serialize, Deserialize)]
pub(crate) struct MovedAcks {
    #[serde(rename = "ask")]
    request: u64,
    collector: MovedCollector,
    time_left: Option<Duration>,
    namespace: String,
    #[serde(default)]
    socket: Option<SocketNumber>,
    #[serde(default)]
    age: Duration,
}

impl AwaitedAcks {
    pub(crate) fn new(
        request: u64,
        answers: AnswersFuture,
        timeout: Duration,
        namespace: Arc<UsedNamespace>,
    ) -> Self {
        let now = Instant::now();
        let deadline = now.checked_add(timeout).map(|at| Box::pin(sleep_until(at)));
        Self(Some(Wait { request, answers, deadline, namespace, socket: None, since: Some(now) }))
    }

    pub(crate) fn for_socket(self, socket: SocketNumber) -> Self {
        Self(self.0.map(|wait| Wait { socket: Some(socket), ..wait }))
    }

    pub(crate) fn socket(&self) -> Option<SocketNumber> {
        self.0.as_ref()?.socket
    }

    /// When the wait has begun, unless it is given up.
    pub(crate) fn since(&self) -> Option<Instant> {
        self.0.as_ref()?.since
    }

    /// The next poll ends the request as incomplete.
    pub(crate) fn give_up(&mut self) {
        if let Some(wait) = &mut self.0 {
            wait.since = None;
            wait.answers.give_up();
        }
    }

    pub(crate) fn key(&self) -> Option<u64> {
        Some(self.0.as_ref()?.answers.key())
    }

    pub(crate) fn is_sent(&self) -> bool {
        self.0.as_ref().is_none_or(|wait| wait.answers.is_asked())
    }

    /// Returns the frames for the answers that have come, and the wait for the others.
    pub(crate) fn export(self) -> (Frames, Option<MovedAcks>) {
        let Some(Wait { request, answers, deadline, namespace, socket, since }) = self.0 else {
            return (Frames::default(), None);
        };
        let (answers, collector) = answers.export();
        let mut frames = answer_frames(request, answers.answers);
        let Some(collector) = collector else {
            frames.append(answered(request, answers.is_complete));
            return (frames, None);
        };
        let time_left = deadline.map(|it| it.deadline().saturating_duration_since(Instant::now()));
        let namespace = namespace.adapter.name().to_string();
        let age = since.map_or(Duration::ZERO, |since| since.elapsed());
        (frames, Some(MovedAcks { request, collector, time_left, namespace, socket, age }))
    }

    pub(crate) fn import(gateway: &Gateway, moved: &MovedAcks) -> Self {
        let answers = gateway.io.cluster().import_acks(&moved.collector);
        let timeout = moved.time_left.unwrap_or(Duration::MAX);
        answers.skip_lapsed_peers_within(timeout);
        let new =
            Self::new(moved.request, answers, timeout, gateway.use_namespace(&moved.namespace));
        let since = Instant::now().checked_sub(moved.age);
        Self(new.0.map(|wait| Wait { socket: moved.socket, since: since.or(wait.since), ..wait }))
    }
}

impl Future for AwaitedAcks {
    type Output = (Frames, Option<Self>);

    /// Ignores tokio's budget. Once that is spent, the agent's set would poll all its ready futures
    /// in vain, so a burst of acks would take quadratic time.
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        unconstrained(poll_fn(|context| self.poll_answers(context))).poll_unpin(context)
    }
}

impl AwaitedAcks {
    fn poll_answers(&mut self, context: &mut Context<'_>) -> Poll<(Frames, Option<Self>)> {
        let wait = self.0.as_mut().expect("a future is not polled after its end");
        match wait.answers.poll_more(context) {
            Poll::Ready(ControlFlow::Continue(answers)) => {
                Poll::Ready((answer_frames(wait.request, answers), Some(Self(self.0.take()))))
            }
            Poll::Ready(ControlFlow::Break(last)) => {
                let mut frames = answer_frames(wait.request, last.answers);
                frames.append(answered(wait.request, last.is_complete));
                Poll::Ready((frames, None))
            }
            Poll::Pending => {
                let Some(deadline) = &mut wait.deadline else { return Poll::Pending };
                ready!(deadline.poll_unpin(context));
                // The last answer may have come since the poll above.
                let Wait { request, answers, .. } =
                    self.0.take().expect("the wait is polled above");
                let (last, _rest) = answers.export();
                let mut frames = answer_frames(request, last.answers);
                frames.append(answered(request, last.is_complete));
                Poll::Ready((frames, None))
            }
        }
    }
}

fn answer_frames(request: u64, answers: Vec<Payload>) -> Frames {
    let mut frames = Frames::default();
    for answer in answers {
        let count = answer.attachments.len();
        frames.push("answer", format_args!("{request},{},{count}", answer.json));
        frames.attach(&answer.attachments);
    }
    frames
}
