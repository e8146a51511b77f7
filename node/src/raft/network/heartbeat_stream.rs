//! Sends the heartbeats for one follower, also if a reply takes longer than their interval.
//!
//! openraft sends the next heartbeat only when the last one has ended, so a distant follower would
//! get too few. Here each call ends within an interval, the stream stays open, and several
//! heartbeats are on their way. If only the reply to an earlier one has come, openraft gets that:
//! it shows that the follower still follows. The leader grants leases by the true times, which
//! [`ReplyTimes`](super::reply_times::ReplyTimes) has.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Mutex;
use std::time::Duration;

use flotilla_proto::raft as proto;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use openraft::raft::{StreamAppendError, StreamAppendResult};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::client_pool::{ClientPool, NodeClient};
use super::wire;
use crate::raft::base::types::TypeConfig;
use crate::state::NodeId;

/// A stream is broken if a heartbeat has no reply after this time, or if so many have none.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_UNANSWERED: usize = 1024;

/// A separate call for each heartbeat would cost several times as much.
pub(super) struct HeartbeatStream {
    requests: mpsc::Sender<proto::AppendRequest>,
    /// The mutex is never locked. It makes the stream `Sync`, which openraft requires.
    replies: Mutex<BoxStream<'static, Result<proto::AppendReply, Status>>>,
    /// When each heartbeat without a reply was sent.
    unanswered: VecDeque<Instant>,
}

impl fmt::Debug for HeartbeatStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HeartbeatStream").finish_non_exhaustive()
    }
}

impl HeartbeatStream {
    /// The call opens while the first heartbeats wait for their replies.
    pub(super) fn new(mut client: NodeClient) -> Self {
        let (requests, receiver) = mpsc::channel(MAX_UNANSWERED);
        let call = async move { client.heartbeat(ReceiverStream::new(receiver)).await };
        let replies = stream::once(call).map_ok(tonic::Response::into_inner).try_flatten();
        Self { requests, replies: Mutex::new(replies.boxed()), unanswered: VecDeque::new() }
    }

    /// Sends a heartbeat, and returns the newest reply that has come `until` then, if any. After
    /// an error, or a reply that is one, the stream is of no use.
    pub(super) async fn exchange(
        &mut self,
        request: proto::AppendRequest,
        until: Instant,
        (client_pool, target): (&ClientPool, NodeId),
    ) -> Result<Option<StreamAppendResult<TypeConfig>>, Status> {
        let is_stuck = self.unanswered.len() >= MAX_UNANSWERED
            || self.unanswered.front().is_some_and(|sent| sent.elapsed() > REPLY_TIMEOUT);
        if is_stuck || self.requests.try_send(request).is_err() {
            return Err(Status::unavailable("the stream of heartbeats is stuck or closed"));
        }
        self.unanswered.push_back(Instant::now());
        let replies = self.replies.get_mut().expect("the mutex is never locked");
        let mut newest = None;
        while let Some(&sent) = self.unanswered.front()
            && !matches!(newest, Some(Err(_)))
            && let Ok(reply) = timeout_at(until, replies.next()).await
        {
            let reply = reply.ok_or_else(|| Status::unavailable("no reply to a heartbeat"))??;
            newest = Some(wire::append_reply_from_wire(reply)?);
            self.unanswered.pop_front();
            let (mut times, now) = (client_pool.reply_times(), Instant::now());
            // A node that knows a later leader confirms nothing.
            if matches!(newest, Some(Err(StreamAppendError::HigherVote(_)))) {
                times.note_reply(target, sent, now);
                break;
            }
            times.note_confirmed(target, sent, now);
            if !self.unanswered.is_empty() {
                times.note_credited(target, now);
            }
        }
        Ok(newest)
    }
}
