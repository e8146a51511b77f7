//! Streams entries to one follower, for as long as they move.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use flotilla_proto::raft as proto;
use futures_util::{Stream, StreamExt as _, stream};
use openraft::EntryPayload;
use openraft::raft::{AppendEntriesRequest, StreamAppendResult};
use proto::raft_client::RaftClient;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::{Status, Streaming};
use tower::util::MapRequest;

use super::append_body::append_body;
use super::client_pool::MemberChannel;
use super::outgoing::Outgoing;
use super::wire;
use crate::net::Progress;
use crate::raft::base::types::{Entry, TypeConfig};

/// How long a follower may take to accept a stream. That may need a new connection.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// A follower replies to entries after it has stored them. This is longer than a sync takes on any
/// usable disk. The connection itself detects a dead node earlier.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

/// Larger entries leave only when the follower has said that they fit its log.
const MAX_BLIND_BYTES: usize = 64 << 10;

type Request = AppendEntriesRequest<TypeConfig>;

/// What the requests of a stream tell its replies.
#[derive(Default)]
struct Sent {
    /// How many requests get a reply.
    answerable: AtomicU64,
    /// The first request is not one of openraft's: see [`ask_first`].
    has_asked: AtomicBool,
}

/// The replies of a follower. Dropping this ends the requests, too.
pub(super) struct AppendReplies {
    replies: Streaming<proto::AppendReply>,
    progress: Progress,
    sent: Arc<Sent>,
    received: u64,
    fits: Option<oneshot::Sender<()>>,
    /// HTTP/2 reads the requests in a task of its own. Without this, an abandoned stream would go
    /// on sending, and would take the requests of its successor.
    _is_wanted: oneshot::Sender<()>,
}

impl AppendReplies {
    /// Opens a stream for `requests`. `progress` is that of the channel's connection.
    pub(super) async fn open(
        channel: MemberChannel,
        progress: Progress,
        requests: Outgoing<Request>,
    ) -> Result<Self, Status> {
        let ((fits, has_fitted), (_is_wanted, abandoned)) =
            (oneshot::channel(), oneshot::channel());
        let sent = Arc::new(Sent::default());
        let requests = to_wire(requests, &sent, has_fitted, abandoned);
        let mut body = append_body(requests);
        let with_body = move |call: http::Request<Body>| call.map(|_| std::mem::take(&mut body));
        let mut client = RaftClient::new(MapRequest::new(channel, with_body));
        let call = timeout(OPEN_TIMEOUT, client.append(stream::empty())).await;
        let call = call.map_err(|_elapsed| Status::deadline_exceeded("no answer in time"))?;
        let replies = call?.into_inner();
        Ok(Self { replies, progress, sent, received: 0, fits: Some(fits), _is_wanted })
    }

    /// The result of openraft's next request. `None` at the end of the stream.
    pub(super) async fn next(&mut self) -> Result<Option<StreamAppendResult<TypeConfig>>, Status> {
        loop {
            let Some(reply) = self.next_reply().await? else { return Ok(None) };
            self.received += 1;
            let result = wire::append_reply_from_wire(reply)?;
            let is_own = self.received == 1 && self.sent.has_asked.load(Ordering::Acquire);
            match self.fits.take_if(|_| is_own && result.is_ok()) {
                // This fails only if the stream has ended, which the next reply shows.
                Some(fits) => _ = fits.send(()),
                None => return Ok(Some(result)),
            }
        }
    }

    /// While no reply is due, or large entries move, this waits without a limit. Otherwise it
    /// waits at most twice [`REPLY_TIMEOUT`]: a stream that is half dead would block replication
    /// for ever.
    async fn next_reply(&mut self) -> Result<Option<proto::AppendReply>, Status> {
        let mut is_due = false;
        loop {
            if let Ok(reply) = timeout(REPLY_TIMEOUT, self.replies.message()).await {
                return reply;
            }
            if is_due && !self.progress.has_moved_within(2 * REPLY_TIMEOUT) {
                return Err(Status::deadline_exceeded("no reply to entries"));
            }
            is_due = self.sent.answerable.load(Ordering::Relaxed) > self.received;
        }
    }
}

/// Ends and drops `results` at an error or a refusal. When openraft stops a replication, it reads
/// them to their end, and ignores errors.
pub(in crate::raft) fn up_to_first_failure<T, R, E>(
    results: impl Stream<Item = Result<Result<T, R>, E>> + Unpin,
) -> impl Stream<Item = Result<Result<T, R>, E>> {
    stream::unfold(Some(results), |results| async move {
        let mut results = results?;
        let result = results.next().await?;
        let rest = matches!(result, Ok(Ok(_))).then_some(results);
        Some((result, rest))
    })
}

/// The messages for `requests`, until the stream is `abandoned`.
fn to_wire(
    requests: Outgoing<Request>,
    sent: &Arc<Sent>,
    has_fitted: oneshot::Receiver<()>,
    abandoned: oneshot::Receiver<()>,
) -> Outgoing<proto::AppendRequest> {
    let requests = ask_first(requests, sent.clone(), has_fitted).take_until(abandoned);
    let (sent, mut is_first) = (sent.clone(), true);
    Outgoing::new(requests.map(move |request| {
        // The follower replies to requests with entries, and to the first request of a stream.
        if std::mem::take(&mut is_first) || !request.entries.is_empty() {
            sent.answerable.fetch_add(1, Ordering::Relaxed);
        }
        wire::append_to_wire(&request)
    }))
}

/// Precedes a large first request by a copy without entries, and waits until that `has_fitted`.
///
/// openraft searches the end of a follower's log by bisection, with up to 8 MiB of entries in each
/// attempt. The follower discards all but the last.
fn ask_first(
    requests: Outgoing<Request>,
    sent: Arc<Sent>,
    has_fitted: oneshot::Receiver<()>,
) -> impl Stream<Item = Request> + Send {
    let all = async move {
        let mut requests = requests.fuse();
        let first = requests.next().await;
        let question = first.as_ref().filter(|first| is_large(first)).map(|first| Request {
            vote: first.vote,
            prev_log_id: first.prev_log_id,
            entries: Vec::new(),
            leader_commit: first.leader_commit,
        });
        let has_asked = question.is_some();
        sent.has_asked.store(has_asked, Ordering::Release);
        let first = async move {
            if has_asked {
                has_fitted.await.ok()?;
            }
            first
        };
        stream::iter(question).chain(stream::once(first).filter_map(ready)).chain(requests)
    };
    stream::once(all).flatten()
}

fn is_large(request: &Request) -> bool {
    let bytes = |entry: &Entry| match &entry.payload {
        EntryPayload::Normal(proposal) => proposal.0.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    };
    request.entries.iter().map(bytes).sum::<usize>() > MAX_BLIND_BYTES
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;

    use super::*;
    use crate::raft::base::types::{EncodedProposal, LogId, Vote};

    /// A request of term 2.
    fn request(bytes: usize) -> Request {
        let payload = EntryPayload::Normal(EncodedProposal(vec![0; bytes].into()));
        Request {
            vote: Vote::new_committed(2, 1),
            prev_log_id: Some(LogId::new_term_index(1, 8)),
            entries: vec![Entry { log_id: LogId::new_term_index(2, 9), payload }],
            leader_commit: Some(LogId::new_term_index(1, 8)),
        }
    }

    #[test]
    fn results_end_at_an_error_or_a_refusal() {
        for failure in [Err("no reply"), Ok(Err("conflict"))] {
            let results = stream::iter([Ok(Ok(1)), failure, failure]).chain(stream::pending());
            let read = up_to_first_failure(results).collect::<Vec<_>>().now_or_never();
            assert_eq!(read, Some(vec![Ok(Ok(1)), failure]));
        }
    }

    #[test]
    fn large_first_request_leaves_only_after_an_empty_one_has_fitted() {
        for (bytes, before, after) in [(10, vec![1, 1], vec![]), (1 << 20, vec![0], vec![1, 1])] {
            let (fits, has_fitted) = oneshot::channel();
            let requests = stream::iter([request(bytes), request(1 << 20)]);
            let mut sent =
                pin!(ask_first(Outgoing::new(requests), Arc::default(), has_fitted).fuse());
            let mut entries = || {
                let ready = std::iter::from_fn(|| sent.next().now_or_never().flatten());
                ready.map(|request| request.entries.len()).collect::<Vec<_>>()
            };
            assert_eq!(entries(), before);
            let _ = fits.send(());
            assert_eq!(entries(), after);
        }
    }
}
