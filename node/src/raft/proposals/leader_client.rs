//! Sends proposals to the leader: through this node's own log if it leads, otherwise over a gRPC
//! stream.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flotilla_proto::raft as proto;
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use proto::propose_reply::Result as Reply;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tracing::debug;

use super::batch_timing::Destination;
use crate::metrics;
use crate::raft::apply::state_machine::Consensus;
use crate::raft::base::types::{EncodedProposal, MemberInfo, ProposalResult};
use crate::raft::network::client_pool::{ClientPool, ConnectionKind};
use crate::state::NodeId;

/// The current leader, as far as this node knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KnownLeader {
    pub(crate) leader: Option<(NodeId, MemberInfo)>,
    pub(crate) term: u64,
    /// This node is the only voter.
    pub(crate) is_only_voter: bool,
}

impl KnownLeader {
    pub(crate) fn id(&self) -> Option<NodeId> {
        self.leader.as_ref().map(|(node, _)| *node)
    }
}

/// Why an attempt to propose has no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AttemptError {
    /// The proposal is in no log.
    NotSent,
    /// The proposal may be applied, now or later.
    Unknown,
}

/// Sends proposals to the leader, and returns its answers.
pub(crate) trait Propose: Send + 'static {
    /// Where a proposal would go now.
    fn destination(&self) -> Destination;

    /// Makes one attempt to propose `changes` changes. It fails if it has not reached the leader
    /// `until` then. After that it fails only if the leader, its term or the stream ends.
    ///
    /// A remote leader replies only to a proposal that was not applied. After a success the future
    /// stays pending, so the caller must also watch this node's log. If the future is dropped, the
    /// outcome is unknown. `is_repeat`: an earlier attempt may have reached a log.
    fn propose(
        &mut self,
        proposal: Bytes,
        changes: u32,
        is_repeat: bool,
        until: Instant,
    ) -> impl Future<Output = Result<ProposalResult, AttemptError>> + Send;
}

/// The pause before a failure is reported while no leader can be reached. Without it, a caller
/// that repeats the attempt would spin.
const NO_LEADER_PAUSE: Duration = Duration::from_millis(50);

/// The pause before a refusal or a broken stream is reported. It is shorter, because the next
/// leader is usually known soon.
const REFUSED_PAUSE: Duration = Duration::from_millis(15);

/// Proposes through this node's own log if it leads, otherwise over a stream to the leader.
pub(crate) struct LeaderClient {
    client_pool: Arc<ClientPool>,
    consensus: Consensus,
    known_leader: watch::Receiver<KnownLeader>,
    stream: Option<ProposalStream>,
    /// Whether the current attempt may have reached a log. It is a field, because it must outlive
    /// an attempt that is cancelled.
    may_be_in_log: bool,
}

/// A stream to one leader. The leader replies only to proposals that were not applied.
struct ProposalStream {
    leader: NodeId,
    term: u64,
    requests: mpsc::Sender<proto::ProposeRequest>,
    replies: Streaming<proto::ProposeReply>,
    /// The number of requests that were sent.
    sent: u64,
}

impl LeaderClient {
    pub(crate) fn new(
        client_pool: Arc<ClientPool>,
        consensus: Consensus,
        known_leader: watch::Receiver<KnownLeader>,
    ) -> Self {
        Self { client_pool, consensus, known_leader, stream: None, may_be_in_log: false }
    }

    async fn propose_to(
        &mut self,
        (leader, term): (NodeId, u64),
        member: &MemberInfo,
        request: proto::ProposeRequest,
        is_repeat: bool,
        until: Instant,
    ) -> Result<ProposalResult, AttemptError> {
        if leader == self.client_pool.me {
            self.note_sent(is_repeat);
            return propose_here(&self.consensus, request.proposal).await;
        }
        if self.stream.as_ref().is_none_or(|stream| (stream.leader, stream.term) != (leader, term))
        {
            let opened = tokio::time::timeout_at(until, self.open(leader, term, member)).await;
            self.stream = Some(opened.unwrap_or(Err(AttemptError::NotSent))?);
        }
        self.note_sent(is_repeat);
        let stream = self.stream.as_mut().expect("the stream was opened above");
        let result = stream.propose(request, &member.name).await;
        if result == Err(AttemptError::Unknown) {
            self.stream = None;
        }
        result
    }

    fn note_sent(&mut self, is_repeat: bool) {
        self.may_be_in_log = true;
        if is_repeat {
            metrics::PROPOSALS_REPEATED.add(1);
        }
    }

    async fn open(
        &self,
        leader: NodeId,
        term: u64,
        member: &MemberInfo,
    ) -> Result<ProposalStream, AttemptError> {
        // Capacity for the proposal in flight, and for some whose attempt was dropped. If the
        // queue is full, the attempt fails with `Unknown`, and the next one opens a new stream.
        let (requests, receiver) = mpsc::channel(16);
        let opened = async {
            let mut client =
                self.client_pool.client(leader, &member.address, ConnectionKind::Proposals)?;
            client.propose(ReceiverStream::new(receiver)).await
        };
        match opened.await {
            Ok(replies) => Ok(ProposalStream {
                leader,
                term,
                requests,
                replies: replies.into_inner(),
                sent: 0,
            }),
            Err(status) => {
                debug!(leader, name = member.name, %status, "could not open a stream of proposals");
                tokio::time::sleep(NO_LEADER_PAUSE).await;
                Err(AttemptError::NotSent)
            }
        }
    }
}

impl ProposalStream {
    async fn propose(
        &mut self,
        request: proto::ProposeRequest,
        name: &str,
    ) -> Result<ProposalResult, AttemptError> {
        let leader = self.leader;
        if let Err(error) = self.requests.try_send(request) {
            debug!(leader, name, %error, "could not send a proposal");
            return Err(AttemptError::Unknown);
        }
        self.sent += 1;
        loop {
            let reply = match self.replies.message().await {
                Ok(Some(reply)) => reply,
                ended => {
                    debug!(leader, name, error = ?ended.err(), "the stream of proposals has ended");
                    tokio::time::sleep(REFUSED_PAUSE).await;
                    return Err(AttemptError::Unknown);
                }
            };
            if reply.number != self.sent {
                // The reply belongs to an attempt that was dropped.
                continue;
            }
            return match reply.result {
                Some(Reply::Refused(_)) => Ok(ProposalResult { refused: true }),
                Some(Reply::NotLeader(_)) => {
                    tokio::time::sleep(REFUSED_PAUSE).await;
                    Err(AttemptError::NotSent)
                }
                Some(Reply::Unknown(_)) | None => Err(AttemptError::Unknown),
            };
        }
    }
}

impl Propose for LeaderClient {
    fn destination(&self) -> Destination {
        let known = self.known_leader.borrow();
        match (known.id() == Some(self.client_pool.me), known.is_only_voter) {
            (true, true) => Destination::SingleLog,
            (true, false) => Destination::ReplicatedLog,
            (false, _) => Destination::Leader,
        }
    }

    async fn propose(
        &mut self,
        proposal: Bytes,
        changes: u32,
        is_repeat: bool,
        until: Instant,
    ) -> Result<ProposalResult, AttemptError> {
        let known = self.known_leader.borrow_and_update().clone();
        let Some((leader, member)) = known.leader else {
            let pause = NO_LEADER_PAUSE.min(until.saturating_duration_since(Instant::now()));
            if let Ok(Err(_closed)) = tokio::time::timeout(pause, self.known_leader.changed()).await
            {
                // Consensus has ended, so there will be no leader. Pause, so that a caller that
                // repeats the attempt does not spin.
                tokio::time::sleep(pause).await;
            }
            return Err(AttemptError::NotSent);
        };
        let (mut leader_changes, term) = (self.known_leader.clone(), known.term);
        let has_ended = |known: &KnownLeader| known.id() != Some(leader) || known.term != term;
        let another_leads = async {
            if leader_changes.wait_for(has_ended).await.is_err() {
                // The sender is gone, because consensus has ended. The attempt itself will report
                // that.
                std::future::pending().await
            }
        };
        self.may_be_in_log = false;
        let request = proto::ProposeRequest { proposal, changes };
        let result = tokio::select! {
            result = self.propose_to((leader, term), &member, request, is_repeat, until) => Some(result),
            () = another_leads => None,
        };
        result.unwrap_or_else(|| {
            self.stream = None;
            Err(if self.may_be_in_log { AttemptError::Unknown } else { AttemptError::NotSent })
        })
    }
}

/// Writes a proposal to this node's log. This node should be the leader.
pub(crate) async fn propose_here(
    consensus: &Consensus,
    proposal: Bytes,
) -> Result<ProposalResult, AttemptError> {
    let (responder, answer) = ProgressResponder::complete_only();
    let written = match consensus.client_write_ff(EncodedProposal(proposal), Some(responder)).await
    {
        Ok(()) => answer.await.ok(),
        // `Raft::failed` reports the error.
        Err(_fatal) => None,
    };
    match written {
        Some(Ok(written)) => Ok(written.data),
        Some(Err(ClientWriteError::LogEntryDiscarded(_))) => Err(AttemptError::Unknown),
        Some(Err(error)) => {
            debug!(%error, "this node's log rejected a proposal");
            // Usually the leader has not heard from a quorum yet. That takes a moment.
            tokio::time::sleep(REFUSED_PAUSE).await;
            Err(AttemptError::NotSent)
        }
        None => {
            // Consensus has ended on this node.
            tokio::time::sleep(NO_LEADER_PAUSE).await;
            Err(AttemptError::Unknown)
        }
    }
}
