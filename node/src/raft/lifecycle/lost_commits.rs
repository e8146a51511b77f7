//! Stops this node if its leader contradicts an entry that this node has applied.
//!
//! That takes a disk that has lost synced entries, and a second fault. The other nodes have then
//! gone on without committed entries. openraft takes every committed entry for equal to the
//! leader's, so this node would serve with another state than theirs.

use std::io;
use std::sync::Weak;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::AppendEntriesRequest;

use super::start::start_options::RaftStartError;
use crate::raft::base::types::{LogId, TypeConfig};
use crate::raft::membership::raft_shared::RaftShared;
use crate::raft::storage::Storage;

/// What this node had when a stream of a leader began. Its later entries come from that leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct AppliedBefore {
    term: u64,
    last: Option<LogId>,
}

impl AppliedBefore {
    pub(super) fn now(shared: &RaftShared) -> Self {
        let metrics = shared.consensus.metrics();
        let metrics = metrics.borrow_watched();
        Self { term: metrics.vote.leader_id.term, last: metrics.last_applied }
    }

    /// Returns the entry that `request` contradicts.
    pub(super) fn contradicted_by(
        self,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> Option<LogId> {
        let ids = request.entries.iter().map(|entry| entry.log_id).chain(request.prev_log_id);
        self.contradiction(request.vote.leader_id.term, ids)
    }

    fn contradiction(self, term: u64, mut ids: impl Iterator<Item = LogId>) -> Option<LogId> {
        // A deposed leader may have other entries. openraft refuses them.
        let last = self.last.filter(|_| term >= self.term)?;
        // Terms never fall within one log.
        let contradicts = |id: LogId| {
            (id.index <= last.index && id.leader_id.term > last.leader_id.term)
                || (id.index >= last.index && id.leader_id.term < last.leader_id.term)
        };
        ids.any(contradicts).then_some(last)
    }
}

/// Ends consensus, and so the node.
pub(super) async fn stop(shared: Weak<RaftShared>, entry: LogId) {
    let Some(shared) = shared.upgrade() else { return };
    let cause = format!(
        "this node has applied entry {} of term {}, which the other nodes have lost",
        entry.index, entry.leader_id.term
    );
    shared.outputs.set_failure(match &shared.storage {
        Storage::Directory { path, .. } => {
            let damage = RaftStartError::storage(path.clone(), io::ErrorKind::InvalidData.into());
            format!("{damage}: {cause}")
        }
        Storage::Memory(_) => cause,
    });
    // `Raft::failed` reports the cause.
    let _ = shared.consensus.shutdown().await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_current_leader_with_another_history_contradicts_the_applied_entry() {
        let applied = AppliedBefore { term: 4, last: Some(LogId::new_term_index(2, 10)) };
        let contradicts = |leader, term, index| {
            let id = LogId::new_term_index(term, index);
            applied.contradiction(leader, [id].into_iter()).is_some()
        };
        assert!(!contradicts(4, 1, 9) && !contradicts(4, 2, 10) && !contradicts(4, 4, 11));
        assert!(contradicts(4, 3, 8) && contradicts(5, 5, 10) && contradicts(4, 1, 12));
        assert!(!contradicts(3, 3, 8));
    }
}
