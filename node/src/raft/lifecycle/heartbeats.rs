//! Answers the leader's heartbeats, even while the disk is busy.
//!
//! openraft answers a request after this node has stored all that it accepted before, which takes
//! as long as a sync. A heartbeat only asks whether this node still follows its leader. A leader
//! that gets no answers for `raft.election_timeout_max` accepts no proposals.

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, StreamAppendResult};

use super::append_pipeline::append;
use crate::raft::apply::state_machine::Consensus;
use crate::raft::base::types::{TypeConfig, Vote};

/// How long a heartbeat waits for openraft's own answer. openraft answers sooner if the disk is
/// not busy, or if it refuses the request.
const MAX_WAIT: Duration = Duration::from_millis(10);

/// The answer to the leader. An error says that consensus has ended on this node.
pub(crate) async fn answer(
    consensus: &Consensus,
    request: AppendEntriesRequest<TypeConfig>,
) -> Result<StreamAppendResult<TypeConfig>, String> {
    let (vote, matching) = (request.vote, request.prev_log_id);
    let is_heartbeat = request.entries.is_empty();
    tokio::select! {
        biased;
        // This is polled first, so that openraft has the request before `follows` asks for its leader.
        answer = append(consensus, request) => answer,
        true = follows(consensus, vote), if is_heartbeat => Ok(Ok(matching)),
    }
}

/// Whether this node follows the leader that was elected by the vote `leader`, and has stored that
/// vote.
async fn follows(consensus: &Consensus, leader: Vote) -> bool {
    tokio::time::sleep(MAX_WAIT).await;
    let is_current = consensus.with_raft_state(move |state| *state.vote_ref() == leader).await;
    // openraft's metrics show a vote only after it is stored.
    is_current.unwrap_or(false) && consensus.server_metrics().borrow_watched().vote == leader
}
