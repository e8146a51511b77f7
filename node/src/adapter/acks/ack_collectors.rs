//! Waits for the acks of this node's emits, and for the answers to its questions.

use std::ops::ControlFlow;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use foldhash::fast::FixedState;
use hashbrown::HashMap;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::moved_collector::MovedCollector;
use super::{AckCollector, Answers, SocketAnswer, SocketAnswers};
use crate::protocol::socketio::Payload;
use crate::state::NodeId;
use crate::util::lock::Lock as _;
use crate::util::random;

/// The open collectors by key. A collector is removed when it is complete, or when its
/// [`AnswersFuture`] is dropped.
#[derive(Debug)]
pub(in crate::adapter) struct AckCollectors {
    next_key: AtomicU64,
    open: Mutex<HashMap<u64, OpenCollector, FixedState>>,
    lapsed: Mutex<Vec<NodeId>>,
}

#[derive(Debug)]
struct OpenCollector {
    collector: AckCollector,
    done: oneshot::Sender<SocketAnswers>,
    /// The task that reads the answers as they come, if there is one.
    reader: Option<Waker>,
    /// See [`AnswersFuture::skip_lapsed_peers_within`].
    deadline: Option<Instant>,
}

impl Default for AckCollectors {
    /// The first key is random. A node keeps its id when it restarts, so it can still get answers
    /// with the keys of its previous process.
    fn default() -> Self {
        Self {
            next_key: AtomicU64::new(random::number()),
            open: Mutex::default(),
            lapsed: Mutex::default(),
        }
    }
}

impl AckCollectors {
    /// Creates a collector. Its key travels with the packet.
    pub(in crate::adapter) fn open(self: &Arc<Self>) -> (u64, AnswersFuture) {
        let key = self.next_key.fetch_add(1, Ordering::Relaxed);
        (key, self.insert(key, AckCollector::new()))
    }

    pub(super) fn insert(self: &Arc<Self>, key: u64, collector: AckCollector) -> AnswersFuture {
        let (done, answers) = oneshot::channel();
        self.open
            .locked()
            .insert(key, OpenCollector { collector, done, reader: None, deadline: None });
        AnswersFuture { key, ack_collectors: self.clone(), answers }
    }

    /// Updates a collector if it is still open. Completes it if no more answers can come.
    pub(in crate::adapter) fn feed(&self, key: u64, feed: impl FnOnce(&mut AckCollector)) {
        let mut open = self.open.locked();
        let Some(entry) = open.get_mut(&key) else { return };
        feed(&mut entry.collector);
        if let Some(reader) = entry.reader.take() {
            reader.wake();
        }
        if entry.collector.is_over()
            && let Some(mut entry) = open.remove(&key)
        {
            // Sent under the lock, so that `export` finds either the collector or its answers. The
            // receiver may have been dropped at this moment.
            let _ = entry.done.send(entry.collector.take());
        }
    }

    pub(in crate::adapter) fn handle_node_down(&self, node: NodeId) {
        let keys: Vec<u64> = self.open.locked().keys().copied().collect();
        for key in keys {
            self.feed(key, |collector| collector.handle_node_down(node));
        }
    }

    /// The collectors with a deadline up to `due_by` stop waiting for the `lapsed` peers.
    pub(super) fn handle_lapsed(&self, lapsed: Vec<NodeId>, due_by: Instant) {
        self.lapsed.locked().clone_from(&lapsed);
        if lapsed.is_empty() {
            return;
        }
        let is_due = |open: &OpenCollector| open.deadline.is_some_and(|it| it <= due_by);
        let due: Vec<u64> = self
            .open
            .locked()
            .iter()
            .filter(|(_, open)| is_due(open))
            .map(|(key, _)| *key)
            .collect();
        for key in due {
            self.feed(key, |collector| {
                lapsed.iter().for_each(|it| collector.handle_node_down(*it))
            });
        }
    }

    pub(super) fn lapsed(&self) -> Vec<NodeId> {
        self.lapsed.locked().clone()
    }

    #[cfg(test)]
    pub(in crate::adapter) fn len(&self) -> usize {
        self.open.locked().len()
    }
}

/// The future answers to one emit. If it is dropped, later answers are ignored.
#[derive(Debug)]
pub struct AnswersFuture {
    key: u64,
    ack_collectors: Arc<AckCollectors>,
    answers: oneshot::Receiver<SocketAnswers>,
}

impl AnswersFuture {
    pub(crate) fn key(&self) -> u64 {
        self.key
    }

    /// Whether all nodes that will answer are known.
    pub(crate) fn is_asked(&self) -> bool {
        self.ack_collectors.open.locked().get(&self.key).is_none_or(|open| open.collector.asked)
    }

    /// Lets the wait complete without [lapsed peers](super::lapsed_peers) before `timeout` ends.
    pub(crate) fn skip_lapsed_peers_within(&self, timeout: Duration) {
        if let Some(open) = self.ack_collectors.open.locked().get_mut(&self.key) {
            open.deadline = Instant::now().checked_add(timeout);
        }
    }

    /// Ends the wait as incomplete, and wakes the task that polls for answers.
    pub(crate) fn give_up(&self) {
        self.ack_collectors.feed(self.key, AckCollector::give_up);
    }

    /// Ends the wait on this node. Returns the unread answers, and the collector if more can come.
    pub(crate) fn export(mut self) -> (Answers, Option<MovedCollector>) {
        let open = self.ack_collectors.open.locked().remove(&self.key);
        match open {
            Some(mut open) => {
                let moved = MovedCollector::new(self.key, &open.collector);
                (open.collector.take().into(), Some(moved))
            }
            None => (self.answers.try_recv().unwrap_or_default().into(), None),
        }
    }

    /// Takes the answers that have come since the last call. Returns `Break` with the last answers
    /// when no more can come.
    pub(crate) fn poll_more(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<ControlFlow<Answers, Vec<Payload>>> {
        self.poll_with_sockets(context).map(|(more, end)| {
            let answers = more.into_iter().map(|(_socket, answer)| answer).collect();
            match end {
                Some(is_complete) => ControlFlow::Break(Answers { answers, is_complete }),
                None => ControlFlow::Continue(answers),
            }
        })
    }

    /// The same, with the socket of each answer. With the last answers, it also returns
    /// [`Answers::is_complete`].
    pub(crate) fn poll_with_sockets(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<(Vec<SocketAnswer>, Option<bool>)> {
        if let Some(open) = self.ack_collectors.open.locked().get_mut(&self.key) {
            if !open.collector.answers.is_empty() {
                return Poll::Ready((open.collector.take().answers, None));
            }
            open.reader = Some(context.waker().clone());
        }
        let last = Pin::new(&mut self.answers).poll(context).map(Result::unwrap_or_default);
        last.map(|last| (last.answers, Some(last.is_complete)))
    }

    /// Waits until all recipients have answered, but not longer than `timeout`. Returns the
    /// answers that have come.
    pub(crate) async fn answers(mut self, timeout: Duration) -> Answers {
        if let Ok(answers) = tokio::time::timeout(timeout, &mut self.answers).await {
            return answers.unwrap_or_default().into();
        }
        let open = self.ack_collectors.open.locked().remove(&self.key);
        match open {
            Some(mut open) => open.collector.take().into(),
            // `feed` has just removed the collector, and its next step is to send the answers.
            None => (&mut self.answers).await.unwrap_or_default().into(),
        }
    }
}

impl Drop for AnswersFuture {
    fn drop(&mut self) {
        self.ack_collectors.open.locked().remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn ack_for_an_emit_before_a_restart_answers_no_new_emit() {
        let (old_key, _) = Arc::new(AckCollectors::default()).open();
        let restarted = Arc::new(AckCollectors::default());
        let (_, future) = restarted.open();
        restarted.feed(old_key, |collector| collector.handle_answer(2, Some(Payload::default())));
        assert_eq!(future.answers(Duration::ZERO).await.answers, []);
    }

    #[tokio::test(start_paused = true)]
    async fn emit_skips_a_lapsed_peer_only_when_it_is_due_and_waits_for_the_others() {
        let collectors = Arc::new(AckCollectors::default());
        let (now, timeout) = (Instant::now(), Duration::from_secs(4));
        let [(key, future), (probe, _open)] = [collectors.open(), collectors.open()];
        future.skip_lapsed_peers_within(timeout);
        collectors.feed(key, |collector| collector.handle_asked([2, 3]));
        collectors.feed(probe, |collector| collector.handle_asked([2]));
        collectors.handle_lapsed(vec![2, 3], now + timeout / 2);
        collectors.handle_lapsed(vec![2], now + timeout);
        assert_eq!(collectors.len(), 2);
        collectors.feed(key, |collector| collector.handle_sent(3, 0));
        assert!(future.answers(Duration::ZERO).await.is_complete);
        assert_eq!(collectors.len(), 1, "a wait without a deadline goes on");
    }

    #[tokio::test(start_paused = true)]
    async fn answers_that_are_complete_at_the_timeout_are_not_lost() {
        let collectors = Arc::new(AckCollectors::default());
        let (key, future) = collectors.open();
        // The timeout comes between the two steps with which `feed` completes a collector.
        let open = collectors.open.locked().remove(&key).unwrap();
        let complete = async {
            tokio::time::sleep(Duration::from_secs(2)).await;
            open.done.send(SocketAnswers { answers: Vec::new(), is_complete: true })
        };
        let (answers, _) = tokio::join!(future.answers(Duration::from_secs(1)), complete);
        assert!(answers.is_complete);
    }
}
