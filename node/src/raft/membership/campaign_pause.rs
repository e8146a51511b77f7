//! Keeps a leader that hands over from starting an election.

use crate::raft::apply::state_machine::Consensus;

/// After an election timeout, openraft would give up a transfer and campaign. This node would
/// usually win, because it has the longest log.
pub(in crate::raft) struct CampaignPause<'a>(&'a Consensus);

impl<'a> CampaignPause<'a> {
    pub(in crate::raft) fn begin(consensus: &'a Consensus) -> Self {
        consensus.runtime_config().elect(false);
        Self(consensus)
    }
}

impl Drop for CampaignPause<'_> {
    fn drop(&mut self) {
        self.0.runtime_config().elect(true);
    }
}
