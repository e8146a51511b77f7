//! Serves the gRPC calls of consensus from other nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use flotilla_proto::parcels;
use flotilla_proto::parcels::parcels_server::{Parcels, ParcelsServer};
use flotilla_proto::raft as proto;
use flotilla_proto::raft::raft_server::{Raft, RaftServer};
use futures_util::stream::BoxStream;
use futures_util::{FutureExt as _, Stream, StreamExt, TryStreamExt as _};
use openraft::raft::{StreamAppendError, StreamAppendResult};
use proto::propose_reply::Result as Reply;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};
use tracing::{debug, warn};

use super::append_pipeline::append_all;
use super::heartbeats;
use super::lost_commits::{self, AppliedBefore};
use super::snapshot_chunks::{collect_chunks, next_chunk};
use crate::net::Progress;
use crate::raft::apply::state_machine::Consensus;
use crate::raft::base::types::{LogId, Snapshot, TypeConfig};
use crate::raft::membership;
use crate::raft::membership::discovery::data_check::withdraw;
use crate::raft::membership::discovery::findings::Finding;
use crate::raft::membership::raft_shared::RaftShared;
use crate::raft::network::client_pool::{
    CLUSTER_KEY, FEATURE_LEVEL_KEY, MAX_MESSAGE_BYTES, TO_KEY,
};
use crate::raft::network::commit_notices::gather_replies;
use crate::raft::network::transfers::LEADER_IS_SENDING;
use crate::raft::network::wire;
use crate::raft::network::wire::WireError;
use crate::raft::proposals::batch_timing::Proposer;
use crate::raft::proposals::leader_client::{AttemptError, propose_here};
use crate::state::{FeatureLevel, NodeId};
use crate::util::limits::WarningLimit;

/// The gRPC services of `raft.proto` and `parcels.proto`.
#[derive(Clone, Debug)]
pub(crate) struct RaftService {
    pub(crate) shared: Arc<RaftShared>,
    /// Cancelled before consensus ends, because openraft logs later calls as errors.
    pub(crate) stop: CancellationToken,
}

impl RaftService {
    pub(crate) fn routes(self) -> Routes {
        let parcels = ParcelsServer::new(self.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let raft = RaftServer::new(self)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        Routes::new(raft).add_service(parcels)
    }

    /// Refuses calls from other clusters, calls for another node that had this address before, and
    /// calls at a feature level that this version does not know. A node that stops, or takes no
    /// part in its cluster, refuses every call that is checked here.
    fn admit<T>(&self, request: &Request<T>) -> Result<(), Status> {
        if self.stop.is_cancelled() {
            return Err(Status::unavailable("this node is stopping"));
        }
        let number = |key| {
            let value = request.metadata().get(key)?.to_str().ok()?;
            value.parse::<u64>().ok()
        };
        let client_pool = &self.shared.client_pool;
        let level = number(FEATURE_LEVEL_KEY).and_then(|level| u32::try_from(level).ok());
        let level = FeatureLevel::from_number(level.unwrap_or(0));
        if !level.is_known() {
            self.shared.log_too_old(level);
            return Err(WireError::FeatureLevel(level).into());
        }
        let cluster = client_pool.cluster();
        if number(CLUSTER_KEY).is_some_and(|theirs| theirs != 0 && theirs != cluster) {
            membership::note_misdirected_call(&self.shared);
        }
        if number(TO_KEY) != Some(client_pool.me) {
            return Err(Status::failed_precondition("this address belongs to another node now"));
        }
        if cluster == 0 || number(CLUSTER_KEY) != Some(cluster) {
            return Err(Status::failed_precondition("this node is not in the caller's cluster"));
        }
        if !client_pool.takes_part() {
            return Err(Status::unavailable(TAKES_NO_PART));
        }
        Ok(())
    }

    fn consensus(&self) -> &Consensus {
        &self.shared.consensus
    }

    /// The decoded messages of a stream, up to the first that is malformed. A call does not say
    /// which node makes it, so `sender_of` finds that in the first message, for the log.
    fn valid_messages<T, U>(
        &self,
        requests: Streaming<T>,
        sender_of: fn(&T) -> Option<NodeId>,
        from_wire: fn(T) -> Result<U, WireError>,
    ) -> impl Stream<Item = U> + use<T, U> {
        let shared = Arc::downgrade(&self.shared);
        let mut node = None;
        tokio_stream::StreamExt::map_while(requests, move |request| {
            let name_of = |node: Option<NodeId>| shared.upgrade()?.name_of(node?);
            let request = request
                .inspect_err(
                    |status| debug!(node, name = name_of(node), %status, "a node's stream broke"),
                )
                .ok()?;
            node = node.or_else(|| sender_of(&request));
            let decoded = from_wire(request);
            if let Err(error) = &decoded
                && MALFORMED_WARNINGS.admit(&node.unwrap_or_default().to_string())
            {
                warn!(node, name = name_of(node), %error, "a node sent a malformed message");
            }
            decoded.ok()
        })
        .fuse()
    }
}

const TAKES_NO_PART: &str = "this node takes no part in its cluster, or not yet";

/// A node opens a new stream at once, and may repeat its malformed message.
static MALFORMED_WARNINGS: WarningLimit = WarningLimit::new();

type Replies<T> = BoxStream<'static, Result<T, Status>>;

fn leader_of(request: &proto::AppendRequest) -> Option<NodeId> {
    request.ballot.as_ref().map(|ballot| ballot.node)
}

fn proposer_of(request: &proto::ProposeRequest) -> Option<NodeId> {
    wire::decode_proposal(&request.proposal).ok().map(|proposal| proposal.node)
}

/// The reply to a result. `None` if it repeats the last reply of the stream, `last_sent`.
///
/// A request without entries only tells how far the log is committed. It does not change the log,
/// and the leader does not wait for a reply to it.
fn new_reply(
    result: &StreamAppendResult<TypeConfig>,
    last_sent: &mut Option<Option<LogId>>,
) -> Option<proto::AppendReply> {
    if let Ok(matching) = result
        && last_sent.replace(*matching) == Some(*matching)
    {
        return None;
    }
    Some(wire::append_reply_to_wire(result))
}

fn fatal(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}

#[tonic::async_trait]
impl Raft for RaftService {
    type AppendStream = Replies<proto::AppendReply>;

    async fn append(
        &self,
        request: Request<Streaming<proto::AppendRequest>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        self.admit(&request)?;
        self.shared.client_pool.transfers.entries.follow(&request);
        let requests = self.valid_messages(request.into_inner(), leader_of, wire::append_from_wire);
        let requests = requests.take_until(self.stop.clone().cancelled_owned());
        let applied = AppliedBefore::now(&self.shared);
        let shared = Arc::downgrade(&self.shared);
        let requests = requests.take_while(move |request| match applied.contradicted_by(request) {
            None => std::future::ready(true).left_future(),
            Some(entry) => {
                lost_commits::stop(shared.clone(), entry).map(|()| false).boxed().right_future()
            }
        });
        // One more than the index up to which the leader has committed.
        let committed = Arc::new(AtomicU64::new(0));
        let noted = committed.clone();
        let shared = Arc::downgrade(&self.shared);
        let mut is_first = true;
        let requests = requests.inspect(move |request| {
            // A leader that searches for the end of this log sends one request and waits for the
            // reply. If a second request follows, it can still allow a delay for the first.
            let may_be_probe = std::mem::take(&mut is_first);
            if let Some(shared) = shared.upgrade() {
                shared.contacts.note_leader_heard();
                // The leader's last entries can arrive after its request for a transfer.
                let has_resigned =
                    shared.resigned_term.load(Ordering::Relaxed) == request.vote.leader_id.term;
                let may_delay = !may_be_probe && !has_resigned;
                shared.sync_delay.allow_up_to(request.leader_commit.filter(|_| may_delay));
            }
            noted.store(request.leader_commit.map_or(0, |id| id.index + 1), Ordering::Relaxed);
        });
        let results = append_all(self.consensus().clone(), requests);
        let mut last_sent = None;
        let sync_delay = self.shared.sync_delay.clone();
        let replies = results.filter_map(move |result| {
            // The replies after a delayed sync have already waited, and are ready together.
            let may_wait = matches!(result, Ok(Ok(Some(id)))
                if id.index < committed.load(Ordering::Relaxed) && !sync_delay.has_delayed(id));
            let reply = result.map(|result| new_reply(&result, &mut last_sent));
            std::future::ready(reply.map_err(fatal).transpose().map(|reply| (reply, may_wait)))
        });
        Ok(Response::new(Box::pin(gather_replies(Box::pin(replies)))))
    }

    type HeartbeatStream = Replies<proto::AppendReply>;

    async fn heartbeat(
        &self,
        request: Request<Streaming<proto::AppendRequest>>,
    ) -> Result<Response<Self::HeartbeatStream>, Status> {
        self.admit(&request)?;
        let requests = self.valid_messages(request.into_inner(), leader_of, wire::append_from_wire);
        let requests = requests.take_until(self.stop.clone().cancelled_owned());
        let consensus = self.consensus().clone();
        let shared = Arc::downgrade(&self.shared);
        let replies = requests.then(move |request| {
            let (consensus, shared) = (consensus.clone(), shared.clone());
            async move {
                shared.upgrade().inspect(|shared| shared.contacts.note_leader_heard());
                let result = heartbeats::answer(&consensus, request).await.map_err(fatal)?;
                // A heartbeat names the last entry that this node has confirmed to the leader.
                if let (Err(StreamAppendError::Conflict(_)), Some(shared)) =
                    (&result, shared.upgrade())
                {
                    withdraw(&shared, Finding::LostEntries);
                    return Err(Status::unavailable(TAKES_NO_PART));
                }
                // The leader then gives the vote of this node to a learner, as for a dead node.
                if shared.upgrade().is_some_and(|shared| shared.is_out_with_hung_disk()) {
                    return Err(Status::unavailable("the disk of this node hangs"));
                }
                Ok(wire::append_reply_to_wire(&result))
            }
        });
        Ok(Response::new(Box::pin(replies)))
    }

    async fn vote(
        &self,
        request: Request<proto::VoteRequest>,
    ) -> Result<Response<proto::VoteReply>, Status> {
        self.admit(&request)?;
        let request = request.into_inner();
        let pre = request.pre;
        if pre && self.shared.client_pool.transfers.entries.has_moved_within(LEADER_IS_SENDING) {
            return Err(Status::unavailable("large entries of the leader are arriving"));
        }
        if pre && self.shared.disk.is_election_open() {
            return Err(Status::unavailable("the last election is still open"));
        }
        let own_vote = self.consensus().with_raft_state(|state| *state.vote_ref()).await;
        let request = wire::vote_request_from_wire(request, own_vote.map_err(fatal)?)?;
        let rank = (request.last_log_id, request.vote.leader_id.voted_for);
        let reply = if pre {
            self.consensus().pre_vote(request).await
        } else {
            self.consensus().vote(request).await
        };
        let reply = reply.map_err(fatal)?;
        if pre && reply.vote_granted {
            self.shared.client_pool.rivals().note_granted(rank, Instant::now());
        }
        Ok(Response::new(wire::vote_reply_to_wire(&reply)))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<proto::SnapshotChunk>>,
    ) -> Result<Response<proto::SnapshotReply>, Status> {
        self.admit(&request)?;
        let progress = request.extensions().get::<Progress>().cloned().unwrap_or_default();
        let mut chunks = request.into_inner();
        let first = next_chunk(&mut chunks).await?.and_then(|chunk| chunk.head);
        let head = first.ok_or(WireError::Missing("snapshot head"))?;
        let transfers = &self.shared.client_pool.transfers;
        let transfer = transfers.begin_snapshot(self.shared.me, head.len, progress);
        let mut chunks = chunks.inspect_ok(|chunk| transfer.add(chunk.data.len()));
        let snapshot = collect_chunks(&mut chunks, head.len, head.crc).await?;
        let vote = wire::vote_from_wire(head.ballot)?;
        let meta = wire::meta_from_wire(head.meta.ok_or(WireError::Missing("snapshot meta"))?)?;
        let snapshot = Snapshot { meta, snapshot };
        let reply = self.consensus().install_full_snapshot(vote, snapshot).await.map_err(fatal)?;
        let ballot = Some(wire::vote_to_wire(&reply.vote));
        Ok(Response::new(proto::SnapshotReply { ballot }))
    }

    async fn transfer_leader(
        &self,
        request: Request<proto::TransferRequest>,
    ) -> Result<Response<proto::TransferReply>, Status> {
        self.admit(&request)?;
        let request = wire::transfer_from_wire(request.into_inner())?;
        self.shared.resigned_term.store(request.from_leader().leader_id.term, Ordering::Relaxed);
        // The successor starts its election only after it has stored the leader's entries.
        self.shared.sync_delay.allow_up_to(None);
        if let Some(log) = &self.shared.sync_waiter {
            log.end_delay();
        }
        let handled = self.consensus().handle_transfer_leader(request).await.map_err(fatal)?;
        let refusal = handled.err().map_or_else(String::new, |error| error.to_string());
        Ok(Response::new(proto::TransferReply { refusal }))
    }

    type ProposeStream = Replies<proto::ProposeReply>;

    async fn propose(
        &self,
        request: Request<Streaming<proto::ProposeRequest>>,
    ) -> Result<Response<Self::ProposeStream>, Status> {
        self.admit(&request)?;
        let shared = self.shared.clone();
        let proposer = shared.batcher.new_proposer();
        let proposals = self.valid_messages(request.into_inner(), proposer_of, Ok);
        let replies = proposals.enumerate().filter_map(move |(before, request)| {
            let shared = shared.clone();
            async move {
                let result = propose(&shared, proposer, request).await?;
                Some(Ok(proto::ProposeReply { number: before as u64 + 1, result: Some(result) }))
            }
        });
        Ok(Response::new(Box::pin(replies)))
    }

    async fn renew(
        &self,
        request: Request<proto::RenewRequest>,
    ) -> Result<Response<proto::RenewReply>, Status> {
        self.admit(&request)?;
        Ok(Response::new(membership::renew(&self.shared, &request.into_inner())))
    }

    async fn join(
        &self,
        request: Request<proto::JoinRequest>,
    ) -> Result<Response<proto::JoinReply>, Status> {
        self.admit(&request)?;
        Ok(Response::new(membership::join(&self.shared, request.into_inner()).await?))
    }

    async fn remove_member(
        &self,
        request: Request<proto::RemoveMemberRequest>,
    ) -> Result<Response<proto::RemoveMemberReply>, Status> {
        self.admit(&request)?;
        Ok(Response::new(membership::remove_member(&self.shared, request.into_inner().node)))
    }

    async fn meet(
        &self,
        request: Request<proto::MeetRequest>,
    ) -> Result<Response<proto::MeetReply>, Status> {
        // The caller would take the address of this node for that of the member with its id.
        // After the stop, a new process may have the data, and would look like a clone.
        if self.shared.has_withdrawn.is_cancelled() || self.stop.is_cancelled() {
            return Err(Status::unavailable(TAKES_NO_PART));
        }
        Ok(Response::new(membership::meet(&self.shared, request.into_inner()).await))
    }

    async fn pledge(
        &self,
        request: Request<proto::PledgeRequest>,
    ) -> Result<Response<proto::PledgeReply>, Status> {
        let reply = membership::pledge(&self.shared, request.into_inner()).await;
        reply.map(Response::new).map_err(|error| Status::internal(error.to_string()))
    }
}

#[tonic::async_trait]
impl Parcels for RaftService {
    async fn keep(
        &self,
        request: Request<parcels::Parcel>,
    ) -> Result<Response<parcels::Kept>, Status> {
        self.admit(&request)?;
        if !self.shared.parcels.keep(request.into_inner()) {
            return Err(Status::resource_exhausted("this node has too many parcels"));
        }
        Ok(Response::new(parcels::Kept {}))
    }

    async fn fetch(
        &self,
        request: Request<parcels::FetchRequest>,
    ) -> Result<Response<parcels::FetchReply>, Status> {
        self.admit(&request)?;
        self.shared.parcels.served.follow(&request);
        Ok(Response::new(self.shared.parcels.look_up(request.get_ref())))
    }
}

/// Proposes another node's changes. Returns a reply only if they were not applied: otherwise that
/// node's own log shows the result.
async fn propose(
    shared: &RaftShared,
    proposer: Proposer,
    request: proto::ProposeRequest,
) -> Option<Reply> {
    shared.batcher.wait_for_remote_batch(proposer, request.changes).await;
    match propose_here(&shared.consensus, request.proposal).await {
        Ok(result) => result.refused.then_some(Reply::Refused(true)),
        Err(AttemptError::NotSent) => {
            Some(Reply::NotLeader(shared.known_leader.borrow().id().unwrap_or(0)))
        }
        Err(AttemptError::Unknown) => Some(Reply::Unknown(true)),
    }
}
