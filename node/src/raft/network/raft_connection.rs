//! The network client of openraft: sends entries, heartbeats, votes and snapshots to one node.

use std::sync::Arc;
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
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory};
use tokio::time::Instant;
use tonic::Status;
use tracing::{info, warn};

use super::append_stream::{AppendReplies, up_to_first_failure};
use super::client_pool::{ClientPool, ConnectionKind, NodeClient};
use super::commit_notices::{hold_until_committed, time_commits};
use super::heartbeat_stream::HeartbeatStream;
use super::outgoing::Outgoing;
use super::wire;
use crate::raft::base::disk_times::DiskTimes;
use crate::raft::base::types::{MemberInfo, Snapshot, TypeConfig, Vote};
use crate::state::NodeId;

/// A pause before a failure to open a stream is reported. openraft does not back off in this case,
/// and would spin without the pause.
const SETUP_PAUSE: Duration = Duration::from_millis(50);

/// openraft proposes `raft.election_timeout_min` as the timeout of a vote. That is too short for a
/// distant voter, and a late reply still counts.
const MIN_CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// The leader warns of a member that has accepted no stream of entries for this long.
const WARN_AFTER: Duration = Duration::from_secs(10);

/// A full link loses heartbeats, and TCP repeats them only after 200 ms or more. So large entries
/// that have moved within this time stand in for them, at the leader and at the follower.
const ENTRIES_AS_HEARTBEAT: Duration = Duration::from_millis(500);

const SNAPSHOT_CHUNK: usize = 256 << 10;

/// Creates openraft's network clients.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionFactory {
    pub(crate) client_pool: Arc<ClientPool>,
    pub(crate) disk: DiskTimes,
}

impl ConnectionFactory {
    fn connection(
        &self,
        target: NodeId,
        member: &MemberInfo,
        kind: ConnectionKind,
    ) -> RaftConnection {
        let (member, client_pool) = (member.clone(), self.client_pool.clone());
        let disk = self.disk.clone();
        RaftConnection { client_pool, disk, target, member, kind, heartbeats: None, outage: None }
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
    disk: DiskTimes,
    target: NodeId,
    /// The node's name and address in the membership.
    member: MemberInfo,
    kind: ConnectionKind,
    /// Used only for [`ConnectionKind::Heartbeat`].
    heartbeats: Option<HeartbeatStream>,
    /// Used only for [`ConnectionKind::Replication`].
    outage: Option<Outage>,
}

/// The node accepts no stream of entries.
#[derive(Debug)]
struct Outage {
    since: Instant,
    has_warned: bool,
}

type RpcError = RPCError<TypeConfig>;

impl RaftConnection {
    fn client(&self, kind: ConnectionKind) -> Result<NodeClient, RpcError> {
        let client = self.client_pool.client(self.target, &self.member.address, kind);
        client.map_err(|e| unreachable(&e))
    }

    fn requests_to_send<S>(&self, requests: S) -> Outgoing<AppendEntriesRequest<TypeConfig>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        let (client_pool, target) = (self.client_pool.clone(), self.target);
        let pool = client_pool.clone();
        let requests = time_commits(requests, move |since| {
            pool.roles().note_commit(pool.me, target, since, Instant::now());
        });
        let pool = client_pool.clone();
        let hold_for = move || pool.roles().hold_for(pool.me, target, Instant::now());
        let missed = move || client_pool.roles().note_missed(target, Instant::now());
        Outgoing::new(hold_until_committed(requests, hold_for, missed))
    }

    /// Asks for a vote, or for a pre-vote. Votes use the connection of the heartbeats, because
    /// both must arrive while entries pile up.
    async fn ask_vote(
        &self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
        pre: bool,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        if pre && self.client_pool.transfers.entries.has_moved_within(ENTRIES_AS_HEARTBEAT) {
            return Err(RPCError::Unreachable(Unreachable::from_string("the leader still sends")));
        }
        if pre && self.disk.is_election_open() {
            return Err(RPCError::Unreachable(Unreachable::from_string("an election is open")));
        }
        let mut client = self.client(ConnectionKind::Heartbeat)?;
        let call = client.vote(wire::vote_request_to_wire(&request, pre));
        let sent = Instant::now();
        let reply = within(&option, call).await?.into_inner();
        let (now, rank) = (Instant::now(), (request.last_log_id, self.client_pool.me));
        // The reply to a real vote also waits for the voter's disk.
        if pre {
            self.client_pool.reply_times().note_reply(self.target, sent, now);
        }
        if pre && reply.granted && self.client_pool.rivals().must_step_back(rank, sent, now) {
            return Err(RPCError::Unreachable(Unreachable::from_string("a rival goes first")));
        }
        wire::vote_reply_from_wire(reply).map_err(|e| unreachable(&e))
    }

    /// Sends a heartbeat, and returns the newest reply that has come `until` then.
    async fn heartbeat(
        &mut self,
        request: proto::AppendRequest,
        until: Instant,
    ) -> Result<AppendReply, RpcError> {
        loop {
            let is_new = self.heartbeats.is_none();
            let mut heartbeats = match self.heartbeats.take() {
                Some(heartbeats) => heartbeats,
                None => HeartbeatStream::new(self.client(self.kind)?),
            };
            let follower = (&*self.client_pool, self.target);
            match heartbeats.exchange(request.clone(), until, follower).await {
                // The next heartbeat opens a new stream.
                Ok(Some(Err(refusal))) => return Ok(Err(refusal.into())),
                Ok(result) => {
                    self.heartbeats = Some(heartbeats);
                    let result = result.map(|result| result.map_err(Into::into));
                    return result.map_or_else(|| self.credit_entries(), Ok);
                }
                Err(status) if is_new => return Err(unreachable(&status)),
                // The node may have restarted since the last heartbeat.
                Err(_broken) => {}
            }
        }
    }

    /// Takes a heartbeat for answered if the follower is receiving entries. Without answers,
    /// openraft would pause the heartbeats, and so cause an election.
    fn credit_entries(&self) -> Result<AppendReply, RpcError> {
        let (pool, kind) = (&self.client_pool, ConnectionKind::Replication);
        let replication = pool.watched_client(self.target, &self.member.address, kind);
        if !replication.is_ok_and(|(_, entries)| entries.has_moved_within(ENTRIES_AS_HEARTBEAT)) {
            return Err(unreachable(&NoReply));
        }
        pool.reply_times().note_credited(self.target, Instant::now());
        Ok(Ok(None))
    }

    async fn open_append<S>(&self, input: S) -> Result<AppendResults<'static>, Status>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        let has_sender_thread = self.client_pool.senders.are_used();
        let (channel, progress) =
            self.client_pool.member_channel(self.target, &self.member.address, self.kind)?;
        let replies = AppendReplies::open(channel, progress, self.requests_to_send(input)).await?;
        let state = (replies, self.client_pool.clone());
        let target = self.target;
        let results = stream::unfold(state, move |(mut replies, client_pool)| async move {
            // The cluster has grown or shrunk. openraft opens a new stream, on the right thread.
            if client_pool.senders.are_used() != has_sender_thread {
                return None;
            }
            let reply = replies.next().await.transpose()?;
            if let Ok(Ok(Some(stored))) = &reply {
                client_pool.roles().note_stored(target, stored.index);
            }
            let result = match reply {
                // openraft keeps all entries that an open stream still needs.
                Ok(Ok(Some(stored))) if stored.index < client_pool.transfers.oldest_kept() => {
                    Err(RPCError::Unreachable(Unreachable::from_string("too far behind")))
                }
                Ok(result) => Ok(result.map_err(Into::into)),
                Err(status) => Err(unreachable(&status)),
            };
            Some((result, (replies, client_pool)))
        });
        Ok(Box::pin(up_to_first_failure(results.boxed())))
    }

    /// Logs when the node has accepted no stream of entries for a while, and when that ends.
    fn note_opening(&mut self, failure: Option<&Status>) {
        let (node, MemberInfo { name, address }) = (self.target, &self.member);
        let Some(status) = failure else {
            if self.outage.take().is_some_and(|outage| outage.has_warned) {
                info!(node, name, "a member gets the log again");
            }
            return;
        };
        let new = || Outage { since: Instant::now(), has_warned: false };
        let outage = self.outage.get_or_insert_with(new);
        if !outage.has_warned && outage.since.elapsed() >= WARN_AFTER {
            outage.has_warned = true;
            warn!(
                node,
                name,
                address,
                reason = status.message(),
                "cannot send the log to a member"
            );
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("no reply to a heartbeat yet")]
struct NoReply;

fn unreachable(error: &(impl std::error::Error + 'static)) -> RpcError {
    RPCError::Unreachable(Unreachable::new(error))
}

async fn within<T>(
    option: &RPCOption,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, RpcError> {
    match tokio::time::timeout(option.soft_ttl().max(MIN_CALL_TIMEOUT), call).await {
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

type AppendReply = AppendResult<TypeConfig>;
type AppendResults<'s> = BoxStream<'s, Result<AppendReply, RpcError>>;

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
                let until = Instant::now() + option.soft_ttl();
                let result = self.heartbeat(wire::append_to_wire(&request), until).await?;
                return Ok(stream::iter([Ok(result)]).boxed());
            }
            let opened = self.open_append(input).await;
            self.note_opening(opened.as_ref().err());
            match opened {
                Ok(results) => Ok(results),
                Err(status) => {
                    tokio::time::sleep(SETUP_PAUSE).await;
                    Err(unreachable(&status))
                }
            }
        })
    }
}

impl NetSnapshot<TypeConfig> for RaftConnection {
    type SnapshotData = Bytes;

    /// This has no time limit. The connection fails if it falls silent, and the receiver gives up
    /// if the chunks stall.
    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let client = self.client_pool.watched_client(self.target, &self.member.address, self.kind);
        let (mut client, progress) = client.map_err(|e| unreachable(&e))?;
        let total_bytes = snapshot.snapshot.len() as u64;
        let transfer =
            self.client_pool.transfers.begin_snapshot(self.target, total_bytes, progress);
        // HTTP/2 reads the chunks in a task of its own. They must end when this call is given up.
        let wanted = Arc::downgrade(&transfer);
        let chunks = snapshot_chunks(&vote, &snapshot).into_iter().map_while(move |chunk| {
            wanted.upgrade()?.add(chunk.data.len());
            Some(chunk)
        });
        let call = client.install_snapshot(Outgoing::new(stream::iter(chunks)));
        let reply = tokio::select! {
            reply = call => reply.map_err(|status| unreachable(&status)),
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
        let reply = within(&option, call).await?.into_inner();
        if reply.refusal.is_empty() {
            Ok(Ok(()))
        } else {
            Err(RPCError::Unreachable(Unreachable::from_string(reply.refusal)))
        }
    }
}
