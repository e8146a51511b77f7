//! The network client of openraft: sends entries, heartbeats, votes and snapshots to one node.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use flotilla_proto::raft as proto;
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt, stream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption,
};
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, StreamAppendResult, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::client_pool::{ClientPool, ConnectionKind, NodeClient};
use super::commit_notices::hold_until_committed;
use super::wire;
use crate::raft::base::types::{MemberInfo, Snapshot, TypeConfig, Vote};
use crate::state::NodeId;

/// A pause before a failure to open a stream is reported. openraft does not back off in this case,
/// and would spin without the pause.
const SETUP_PAUSE: Duration = Duration::from_millis(50);

/// A follower replies to entries after it has stored them. This is longer than a sync takes on any
/// usable disk. HTTP/2 pings detect dead connections earlier.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

const SNAPSHOT_CHUNK: usize = 1 << 20;

/// Creates openraft's network clients.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionFactory {
    pub(crate) client_pool: Arc<ClientPool>,
}

impl ConnectionFactory {
    fn connection(
        &self,
        target: NodeId,
        member: &MemberInfo,
        kind: ConnectionKind,
    ) -> RaftConnection {
        let address = member.address.clone();
        let client_pool = self.client_pool.clone();
        RaftConnection { client_pool, target, address, kind, heartbeats: None }
    }
}

impl RaftNetworkFactory<TypeConfig> for ConnectionFactory {
    type Network = RaftConnection;

    async fn new_client(&mut self, target: NodeId, member: &MemberInfo) -> RaftConnection {
        self.connection(target, member, ConnectionKind::Replication)
    }

    async fn new_heartbeat_client(
        &mut self,
        target: NodeId,
        member: &MemberInfo,
    ) -> RaftConnection {
        self.connection(target, member, ConnectionKind::Heartbeat)
    }

    async fn new_snapshot_client(&mut self, target: NodeId, member: &MemberInfo) -> RaftConnection {
        self.connection(target, member, ConnectionKind::Snapshot)
    }
}

/// One of openraft's network clients. It calls one node for one purpose.
#[derive(Debug)]
pub(crate) struct RaftConnection {
    client_pool: Arc<ClientPool>,
    target: NodeId,
    /// The node's address in the membership.
    address: String,
    kind: ConnectionKind,
    /// Used only for [`ConnectionKind::Heartbeat`].
    heartbeats: Option<HeartbeatStream>,
}

/// A stream that carries heartbeats, one after the other. A separate call for each heartbeat would
/// cost several times as much.
#[derive(Debug)]
struct HeartbeatStream {
    requests: mpsc::Sender<proto::AppendRequest>,
    replies: tonic::Streaming<proto::AppendReply>,
}

impl HeartbeatStream {
    async fn open(client: Result<NodeClient, RpcError>) -> Result<Self, RpcError> {
        // One heartbeat is in flight at a time. A full queue counts as a broken stream.
        let (requests, receiver) = mpsc::channel(1);
        let call = client?.heartbeat(ReceiverStream::new(receiver)).await;
        let replies = call.map_err(|status| unreachable(&status))?.into_inner();
        Ok(Self { requests, replies })
    }

    /// Sends a heartbeat and returns the reply. `None` if the stream is broken.
    async fn send(&mut self, request: proto::AppendRequest) -> Option<proto::AppendReply> {
        self.requests.try_send(request).ok()?;
        self.replies.message().await.ok()?
    }
}

type RpcError = RPCError<TypeConfig>;

impl RaftConnection {
    fn client(&self, kind: ConnectionKind) -> Result<NodeClient, RpcError> {
        self.client_pool.client(self.target, &self.address, kind).map_err(|e| unreachable(&e))
    }

    fn with_fewer_notices<S>(
        &self,
        requests: S,
    ) -> impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + 'static + use<S>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        let (client_pool, target) = (self.client_pool.clone(), self.target);
        let pool = client_pool.clone();
        let hold_for = move || pool.roles().hold_for(pool.me, target, Instant::now());
        let missed = move || client_pool.roles().note_missed(target, Instant::now());
        hold_until_committed(requests, hold_for, missed)
    }

    /// Asks for a vote, or for a pre-vote. Votes use the connection of the heartbeats, because
    /// both must arrive while entries pile up.
    async fn ask_vote(
        &self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
        pre: bool,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let mut client = self.client(ConnectionKind::Heartbeat)?;
        let call = client.vote(wire::vote_request_to_wire(&request, pre));
        let reply = within(option.soft_ttl(), call).await?.into_inner();
        wire::vote_reply_from_wire(reply).map_err(|e| unreachable(&e))
    }

    /// Sends a heartbeat. If this future is dropped, the stream is dropped too, because its next
    /// reply would answer the abandoned heartbeat.
    async fn heartbeat(&mut self, request: proto::AppendRequest) -> Result<AppendResult, RpcError> {
        let mut reply = None;
        if let Some(mut heartbeats) = self.heartbeats.take() {
            reply = heartbeats.send(request.clone()).await.map(|reply| (heartbeats, reply));
        }
        let (heartbeats, reply) = match reply {
            Some(answered) => answered,
            // Open a new stream. The node may have restarted since the last heartbeat.
            None => {
                let mut heartbeats = HeartbeatStream::open(self.client(self.kind)).await?;
                let reply = heartbeats.send(request).await;
                (heartbeats, reply.ok_or_else(|| unreachable(&NoReply))?)
            }
        };
        let result = wire::append_reply_from_wire(reply).map_err(|e| unreachable(&e))?;
        // After an error, the next heartbeat opens a new stream.
        self.heartbeats = result.is_ok().then_some(heartbeats);
        Ok(result)
    }
}

/// The stream of heartbeats ended without a reply.
#[derive(Debug, thiserror::Error)]
#[error("no reply to a heartbeat")]
struct NoReply;

fn unreachable(error: &(impl std::error::Error + 'static)) -> RpcError {
    RPCError::Unreachable(Unreachable::new(error))
}

async fn within<T>(
    timeout: Duration,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, RpcError> {
    match tokio::time::timeout(timeout, call).await {
        Ok(result) => result.map_err(|status| unreachable(&status)),
        Err(elapsed) => Err(unreachable(&elapsed)),
    }
}

impl NetBackoff<TypeConfig> for RaftConnection {
    fn backoff(&self) -> Option<Backoff> {
        let growing = [20, 50, 100].into_iter().chain(std::iter::repeat(200));
        Some(Backoff::new(growing.map(Duration::from_millis)))
    }
}

impl NetVote<TypeConfig> for RaftConnection {
    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.ask_vote(request, option, false).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.ask_vote(request, option, true).await
    }
}

type AppendResult = StreamAppendResult<TypeConfig>;
type AppendResults<'s> = BoxStream<'s, Result<AppendResult, RpcError>>;

impl NetStreamAppend<TypeConfig> for RaftConnection {
    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        option: RPCOption,
    ) -> futures_util::future::BoxFuture<'s, Result<AppendResults<'s>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            if self.kind == ConnectionKind::Heartbeat {
                let Some(request) = input.next().await else { return Ok(stream::empty().boxed()) };
                let reply = self.heartbeat(wire::append_to_wire(&request));
                let result = tokio::time::timeout(option.soft_ttl(), reply).await;
                let result = result.map_err(|elapsed| unreachable(&elapsed))??;
                return Ok(stream::iter([Ok(result)]).boxed());
            }
            let input = self.with_fewer_notices(input);
            match open_append(self.client(self.kind), input, option.soft_ttl()).await {
                Ok(results) => Ok(results),
                Err(error) => {
                    tokio::time::sleep(SETUP_PAUSE).await;
                    Err(error)
                }
            }
        })
    }
}

async fn open_append<'s, S>(
    client: Result<NodeClient, RpcError>,
    input: S,
    ttl: Duration,
) -> Result<AppendResults<'s>, RpcError>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + 'static,
{
    let mut client = client?;
    let sent = Arc::new(AtomicU64::new(0));
    let count = sent.clone();
    let mut is_first = true;
    let requests = input.map(move |request| {
        // The follower replies to requests with entries, and to the first request of a stream.
        if std::mem::take(&mut is_first) || !request.entries.is_empty() {
            count.fetch_add(1, Ordering::Relaxed);
        }
        wire::append_to_wire(&request)
    });
    let replies = within(ttl, client.append(requests)).await?.into_inner();
    let results = stream::unfold((replies, 0), move |(mut replies, received)| {
        let sent = sent.clone();
        async move {
            let result = next_result(&mut replies, &sent, received).await?;
            Some((result, (replies, received + 1)))
        }
    });
    Ok(Box::pin(results))
}

/// Waits for a reply. While no reply is due, this waits without a limit. While one is due, it
/// waits at most twice [`REPLY_TIMEOUT`]: a stream that is half dead would block replication for
/// ever.
async fn next_result(
    replies: &mut tonic::Streaming<proto::AppendReply>,
    sent: &AtomicU64,
    received: u64,
) -> Option<Result<AppendResult, RpcError>> {
    let mut due = false;
    loop {
        match tokio::time::timeout(REPLY_TIMEOUT, replies.next()).await {
            Ok(None) => return None,
            Ok(Some(Ok(reply))) => {
                return Some(wire::append_reply_from_wire(reply).map_err(|e| unreachable(&e)));
            }
            Ok(Some(Err(status))) => return Some(Err(unreachable(&status))),
            Err(elapsed) => {
                if due {
                    return Some(Err(unreachable(&elapsed)));
                }
                due = sent.load(Ordering::Relaxed) > received;
            }
        }
    }
}

impl NetSnapshot<TypeConfig> for RaftConnection {
    type SnapshotData = Bytes;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let mut client = self.client(ConnectionKind::Snapshot)?;
        let chunks = stream::iter(snapshot_chunks(&vote, &snapshot));
        let call = within(option.hard_ttl(), client.install_snapshot(chunks));
        let reply = tokio::select! {
            reply = call => reply,
            closed = cancel => return Err(closed.into()),
        };
        match reply {
            Ok(reply) => {
                let vote = wire::vote_from_wire(reply.into_inner().ballot)
                    .map_err(|error| NetworkError::new(&error))?;
                Ok(SnapshotResponse::new(vote))
            }
            Err(error) => {
                tokio::time::sleep(SETUP_PAUSE).await;
                Err(error.into())
            }
        }
    }
}

fn snapshot_chunks(vote: &Vote, snapshot: &Snapshot) -> Vec<proto::SnapshotChunk> {
    let bytes = &snapshot.snapshot;
    let head = proto::SnapshotHead {
        ballot: Some(wire::vote_to_wire(vote)),
        meta: Some(wire::meta_to_wire(&snapshot.meta)),
        len: bytes.len() as u64,
        crc: crc32fast::hash(bytes),
    };
    let first = proto::SnapshotChunk { head: Some(head), data: Bytes::new() };
    let rest = (0..bytes.len()).step_by(SNAPSHOT_CHUNK).map(|start| {
        let end = bytes.len().min(start + SNAPSHOT_CHUNK);
        proto::SnapshotChunk { head: None, data: bytes.slice(start..end) }
    });
    std::iter::once(first).chain(rest).collect()
}

impl NetTransferLeader<TypeConfig> for RaftConnection {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        let mut client = self.client(ConnectionKind::Heartbeat)?;
        let call = client.transfer_leader(wire::transfer_to_wire(&request));
        let reply = within(option.soft_ttl(), call).await?.into_inner();
        if reply.refusal.is_empty() {
            Ok(Ok(()))
        } else {
            Err(RPCError::Unreachable(Unreachable::from_string(reply.refusal)))
        }
    }
}
