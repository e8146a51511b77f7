//! Passes the leader's entries to openraft without waiting for the disk.
//!
//! A follower applies an entry when a majority has stored it, even if its own disk has not.
//! openraft's `stream_append` lets only 64 requests wait for a sync. The faster voters keep the
//! requests small, so a follower with a slow disk would fall behind without limit.

use std::sync::Arc;

use futures_util::{Stream, StreamExt as _};
use openraft::raft::{AppendEntriesRequest, StreamAppendResult};
use tokio::sync::Semaphore;

use crate::raft::apply::state_machine::Consensus;
use crate::raft::base::types::TypeConfig;
use crate::raft::network::append_stream::up_to_first_failure;
use crate::raft::storage::log::read_limit::entry_len;

/// How many requests and bytes may wait for the disk. Beyond that, the leader waits. The requests
/// fit into openraft's queue, so each one enters the queue when it is first polled.
const MAX_REQUESTS: usize = 16 << 10;
const MAX_BYTES: usize = 64 << 20;

type Request = AppendEntriesRequest<TypeConfig>;

/// An error says that consensus has ended on this node.
type Answer = Result<StreamAppendResult<TypeConfig>, String>;

/// The answers to `requests`, in order, up to the first refusal.
pub(super) fn append_all(
    consensus: Consensus,
    requests: impl Stream<Item = Request> + Send + 'static,
) -> impl Stream<Item = Answer> + Send {
    let room = Arc::new(Semaphore::new(MAX_BYTES));
    let admitted = requests.then(move |request| {
        let bytes = request.entries.iter().map(entry_len).sum::<usize>().min(MAX_BYTES);
        let permit = room.clone().acquire_many_owned(bytes as u32);
        async move { (request, permit.await) }
    });
    let calls = admitted.map(move |(request, permit)| {
        let consensus = consensus.clone();
        // If tokio made a call yield, a later request could overtake it.
        tokio::task::unconstrained(async move {
            let _permit = permit;
            append(&consensus, request).await
        })
    });
    up_to_first_failure(calls.buffered(MAX_REQUESTS).boxed())
}

/// Resolves once the entries of `request`, and all earlier ones, are stored.
pub(super) async fn append(consensus: &Consensus, request: Request) -> Answer {
    let result = consensus.append_entries(request).await.map_err(|error| error.to_string())?;
    // The reply on the wire has no field for the hint of a conflict.
    Ok(result.map_err(Into::into))
}
