//! Saves commit notices, by sending the commit together with entries.
//!
//! A commit notice is a request without entries. Any other request carries the commit index too, so
//! it can replace the notice.
//!
//! - A notice waits for the next batch, if that batch is waiting already. Without this, a
//!   replicated message to one client costs a sixth more CPU time on three nodes.
//! - Entries for a [spare](super::roles) follower wait for their commit, before which it cannot apply
//!   them anyway. This halves the leader's messages to it.
//! - The leader does not need the replies to such entries soon, so they leave several at a time.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt as _, stream};
use openraft::raft::AppendEntriesRequest;
use smallvec::{SmallVec, smallvec};
use tokio::time::{Instant, timeout_at};

use crate::raft::base::types::TypeConfig;

/// How long a reply waits for others, if its entries are committed already.
const REPLY_DELAY: Duration = Duration::from_millis(20);

type Request = AppendEntriesRequest<TypeConfig>;

/// The view that the network has of the batcher.
pub(crate) trait WaitingBatch: fmt::Debug + Send + Sync {
    /// The time by which the next batch is expected in the log. `None` if a notice must not wait.
    fn expected_by(&self) -> Option<Instant>;
}

/// Forwards the requests for one follower, and drops each notice that a later request replaces.
pub(super) fn merge_notices<T: Send>(
    requests: impl Stream<Item = T> + Send + Unpin,
    is_notice: fn(&T) -> bool,
    batch: Arc<dyn WaitingBatch>,
) -> impl Stream<Item = T> + Send {
    // Fused, because the requests may end while a notice waits.
    let requests = requests.enumerate().fuse();
    stream::unfold((requests, batch), move |(mut requests, batch)| async move {
        let (number, mut request) = requests.next().await?;
        // The first request finds out where the follower's log ends, and needs its own reply.
        if number > 0
            && is_notice(&request) && crate::raft::x("X_NOTICE") > 0
            && let Some(deadline) = batch.expected_by()
            && let Ok(Some((_, next))) = timeout_at(deadline, requests.next()).await
        {
            request = next;
        }
        Some((request, (requests, batch)))
    })
}

/// Forwards the requests for one follower. Entries wait for their commit as long as `hold_for` says.
/// If it does not come, `missed` is called.
pub(super) fn hold_until_committed(
    requests: impl Stream<Item = Request> + Send + Unpin,
    hold_for: impl Fn() -> Option<Duration> + Send,
    missed: impl Fn() + Send,
) -> impl Stream<Item = Request> + Send {
    let held = VecDeque::<(Instant, Request)>::new();
    let state = (requests.enumerate().fuse(), held, hold_for, missed);
    stream::unfold(state, |(mut requests, mut held, hold_for, missed)| async move {
        loop {
            let next = match held.front() {
                None => requests.next().await,
                Some((_, first)) if is_committed(first) => break,
                Some((until, _)) => match timeout_at(*until, requests.next()).await {
                    Ok(next) => next,
                    Err(_elapsed) => {
                        missed();
                        break;
                    }
                },
            };
            let Some((number, request)) = next else { break };
            // The first request finds out where the follower's log ends.
            let hold = if number == 0 || is_committed(&request) { None } else { hold_for() };
            if held.is_empty() && hold.is_none() {
                return Some((request, (requests, held, hold_for, missed)));
            }
            for (_, earlier) in &mut held {
                earlier.leader_commit = request.leader_commit;
            }
            if !request.entries.is_empty() {
                held.push_back((Instant::now() + hold.unwrap_or_default(), request));
            }
        }
        let (_, request) = held.pop_front()?;
        Some((request, (requests, held, hold_for, missed)))
    })
}

/// Forwards the replies of a follower, each with whether it may wait. Those that do leave together,
/// so that they cost one write and wake the leader once.
pub(in crate::raft) fn gather_replies<T: Send>(
    replies: impl Stream<Item = (T, bool)> + Send + Unpin,
) -> impl Stream<Item = T> + Send {
    // The first reply tells the leader where to go on.
    let gathered = stream::unfold(replies.enumerate().fuse(), |mut replies| async move {
        let (number, (first, may_wait)) = replies.next().await?;
        let mut gathered: SmallVec<[T; 1]> = smallvec![first];
        if may_wait && number > 0 && crate::raft::x("X_LAZY") > 0 {
            let until = Instant::now() + REPLY_DELAY;
            while let Ok(Some((_, (reply, may_wait)))) = timeout_at(until, replies.next()).await {
                gathered.push(reply);
                if !may_wait || Instant::now() >= until {
                    break;
                }
            }
        }
        Some((stream::iter(gathered), replies))
    });
    gathered.flatten()
}

fn is_committed(request: &Request) -> bool {
    let commit = request.leader_commit.map(|commit| commit.index);
    request.entries.last().map(|last| last.log_id.index) <= commit
}

#[cfg(test)]
mod tests {
    use openraft::entry::RaftEntry as _;

    use super::*;
    use crate::raft::base::types::{Entry, LogId, Vote};

    const HOLD: Duration = Duration::from_millis(10);

    /// Each request is the index of its entry, or 0, and the commit index.
    async fn held(requests: &[(u64, u64)], is_spare: bool) -> Vec<(u64, u64)> {
        let id = |index| LogId::new_term_index(1, index);
        let requests = requests.iter().map(|&(entry, commit)| Request {
            vote: Vote::new_committed(1, 1),
            prev_log_id: None,
            entries: (entry > 0).then(|| Entry::new_blank(id(entry))).into_iter().collect(),
            leader_commit: Some(id(commit)),
        });
        let requests = stream::iter(requests).chain(stream::pending());
        let sent = hold_until_committed(requests, || is_spare.then_some(HOLD), || {}).map(|request| {
            let entry = request.entries.first().map_or(0, |entry| entry.log_id.index);
            (entry, request.leader_commit.unwrap().index)
        });
        sent.take_until(tokio::time::sleep(10 * HOLD)).collect().await
    }

    #[tokio::test(start_paused = true)]
    async fn spare_follower_gets_each_entry_with_its_commit() {
        let requests = [(1, 0), (0, 1), (2, 1), (0, 2), (3, 2), (4, 2), (5, 3), (0, 5)];
        assert_eq!(held(&requests, false).await, requests);
        assert_eq!(held(&requests, true).await, [(1, 0), (0, 1), (2, 2), (3, 3), (4, 5), (5, 5)]);
    }

    #[tokio::test(start_paused = true)]
    async fn entry_leaves_without_its_commit_if_that_does_not_come() {
        assert_eq!(held(&[(1, 0), (2, 0), (0, 1)], true).await, [(1, 0), (2, 1)]);
    }

    #[tokio::test(start_paused = true)]
    async fn replies_wait_only_until_one_is_urgent_or_the_delay_ends() {
        let start = Instant::now();
        let replies = stream::iter([('a', true), ('b', true), ('c', false), ('d', true)]);
        let sent = gather_replies(replies.chain(stream::pending()));
        let sent: Vec<_> = sent.map(|reply| (reply, start.elapsed())).take(4).collect().await;
        let at_once = Duration::ZERO;
        assert_eq!(sent, [('a', at_once), ('b', at_once), ('c', at_once), ('d', REPLY_DELAY)]);
    }

    impl WaitingBatch for bool {
        fn expected_by(&self) -> Option<Instant> {
            self.then(|| Instant::now() + Duration::from_millis(2))
        }
    }

    /// A dot is a notice, and a letter is a request with entries.
    fn sent(
        requests: impl Stream<Item = char> + Send + Unpin,
        is_batch_waiting: bool,
    ) -> impl Stream<Item = char> {
        merge_notices(requests, |request| *request == '.', Arc::new(is_batch_waiting))
    }

    #[tokio::test(start_paused = true)]
    async fn only_later_notices_are_replaced_and_only_while_a_batch_waits() {
        let requests = || stream::iter(".ab.c.".chars());
        assert_eq!(sent(requests(), true).collect::<String>().await, ".abc.");
        assert_eq!(sent(requests(), false).collect::<String>().await, ".ab.c.");
    }

    #[tokio::test(start_paused = true)]
    async fn notice_is_sent_if_the_batch_does_not_come() {
        let requests = stream::iter("a.".chars()).chain(stream::pending());
        assert_eq!(sent(requests, true).take(2).collect::<String>().await, "a.");
    }
}
