//! Saves messages between the leader and the followers that are [spare](super::roles).
//!
//! A follower learns of a commit from the next request. If no entries follow, that is a *commit
//! notice*: a request without entries.
//!
//! - Entries for a spare follower wait for their commit, before which it cannot apply them anyway.
//!   So it needs no notice.
//! - The leader does not need the replies to such entries soon, so they leave several at a time.
//!
//! A round among three nodes then takes four messages instead of six, and about a seventh less CPU
//! time. Each learner takes one message instead of three.

use std::collections::VecDeque;
use std::time::Duration;

use futures_util::{Stream, StreamExt as _, stream};
use openraft::raft::AppendEntriesRequest;
use smallvec::SmallVec;
use tokio::time::{Instant, timeout_at};

use crate::raft::base::types::TypeConfig;

/// How long a reply waits for others, if its entries are committed already.
const REPLY_DELAY: Duration = Duration::from_millis(20);

type Request = AppendEntriesRequest<TypeConfig>;

/// Requests with the end of their hold. Those without one leave at once.
type Held = VecDeque<(Option<Instant>, Request)>;

/// Forwards the requests for one follower, and times one entry after the other. At its commit,
/// `committed` gets the moment at which the entry passed.
pub(super) fn time_commits(
    requests: impl Stream<Item = Request> + Send + Unpin,
    committed: impl Fn(Instant) + Send,
) -> impl Stream<Item = Request> + Send + Unpin {
    let mut timed = None::<(u64, Instant)>;
    requests.inspect(move |request| {
        let commit = request.leader_commit.map(|commit| commit.index);
        if let Some((_, since)) = timed.take_if(|(index, _)| Some(*index) <= commit) {
            committed(since);
        }
        if timed.is_none() && !is_committed(request) {
            timed = request.entries.last().map(|last| (last.log_id.index, Instant::now()));
        }
    })
}

/// Forwards the requests for one follower. Entries wait for their commit as long as `hold_for` says.
/// If it does not come, `missed` is called, and all entries that wait leave.
pub(super) fn hold_until_committed(
    requests: impl Stream<Item = Request> + Send + Unpin,
    hold_for: impl Fn() -> Option<Duration> + Send,
    missed: impl Fn() + Send,
) -> impl Stream<Item = Request> + Send {
    let held = Held::new();
    let state = (requests.enumerate().fuse(), held, hold_for, missed);
    stream::unfold(state, |(mut requests, mut held, hold_for, missed)| async move {
        loop {
            let next = match held.front() {
                None => requests.next().await,
                Some((_, first)) if is_committed(first) => break,
                Some((None, _)) => break,
                Some((Some(until), _)) => match timeout_at(*until, requests.next()).await {
                    Ok(next) => next,
                    Err(_elapsed) => {
                        missed();
                        release_all(&mut held);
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
                if hold.is_none() {
                    release_all(&mut held);
                }
                held.push_back((hold.map(|hold| Instant::now() + hold), request));
            }
        }
        let (_, request) = held.pop_front()?;
        Some((request, (requests, held, hold_for, missed)))
    })
}

fn release_all(held: &mut Held) {
    held.iter_mut().for_each(|(until, _)| *until = None);
}

/// Forwards the replies of a follower, each with whether it may wait. Those that do leave together,
/// so that they cost one write and wake the leader once.
pub(in crate::raft) fn gather_replies<T: Send>(
    replies: impl Stream<Item = (T, bool)> + Send + Unpin,
) -> impl Stream<Item = T> + Send {
    // The first reply tells the leader where to go on.
    let gathered = stream::unfold(replies.enumerate().fuse(), |mut replies| async move {
        let (number, (first, may_wait)) = replies.next().await?;
        let mut gathered: SmallVec<T, 1> = SmallVec::from([first]);
        if may_wait && number > 0 {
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
    use std::sync::Mutex;

    use openraft::entry::RaftEntry as _;

    use super::*;
    use crate::raft::base::types::{Entry, LogId, Vote};

    const HOLD: Duration = Duration::from_millis(10);

    /// A request from the index of its entry, or 0, and the commit index.
    fn request((entry, commit): (u64, u64)) -> Request {
        let id = |index| LogId::new_term_index(1, index);
        Request {
            vote: Vote::new_committed(1, 1),
            prev_log_id: None,
            entries: (entry > 0).then(|| Entry::new_blank(id(entry))).into_iter().collect(),
            leader_commit: Some(id(commit)),
        }
    }

    async fn held(requests: &[(u64, u64)], is_spare: bool) -> Vec<(u64, u64)> {
        let requests = stream::iter(requests.iter().copied().map(request)).chain(stream::pending());
        let sent =
            hold_until_committed(requests, || is_spare.then_some(HOLD), || {}).map(|request| {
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
    async fn entries_leave_together_at_a_miss_or_when_their_follower_is_needed() {
        for (last_hold, expected) in [(Some(2 * HOLD), (HOLD, 1)), (None, (Duration::ZERO, 0))] {
            let start = Instant::now();
            let holds = Mutex::new(vec![last_hold, Some(HOLD)]);
            let misses = Mutex::new(0);
            let requests = stream::iter([(1, 0), (2, 0), (3, 0)].map(request));
            let sent = hold_until_committed(
                requests.chain(stream::pending()),
                || holds.lock().unwrap().pop().unwrap(),
                || *misses.lock().unwrap() += 1,
            );
            assert_eq!(sent.take(3).count().await, 3);
            assert_eq!((start.elapsed(), misses.into_inner().unwrap()), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_entries_that_still_need_their_commit_are_timed() {
        let requests = [(1, 1), (2, 1), (3, 1), (4, 2), (0, 3), (0, 3), (0, 4)].map(request);
        let times = Mutex::new(Vec::new());
        time_commits(stream::iter(requests), |since| times.lock().unwrap().push(since.elapsed()))
            .for_each(|_| tokio::time::sleep(HOLD))
            .await;
        assert_eq!(times.into_inner().unwrap(), [2 * HOLD, 3 * HOLD]);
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
}
