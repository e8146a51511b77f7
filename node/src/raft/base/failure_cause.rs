//! Why a proposed change has failed. The log gets the cause, and the caller a coarser error.

use std::sync::Once;

use tracing::{debug, error, warn};

use crate::metrics;
use crate::state::{Change, FeatureLevel};
use crate::util::errors::ErrorKind;

/// The exact cause behind an [`ErrorKind`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FailureCause {
    /// This node has not had a lease yet.
    Starting,
    /// This node has lost its lease.
    Fenced,
    /// The incarnation that proposed the change was declared dead.
    DeclaredDead,
    /// The change was still queued after `raft.propose_timeout`.
    ExpiredInQueue,
    /// No leader accepted the proposal within `raft.propose_timeout`.
    NoLeader,
    /// The caller took a `SocketUp` back, because its socket has ended.
    Withdrawn,
    /// Nodes of the last release would stop at this change.
    LevelTooLow { needed: FeatureLevel, level: FeatureLevel },
    /// This node is stopping.
    Draining,
    /// The queue has reached `raft.max_queued_changes` or `raft.max_queued_bytes`.
    QueueFull,
    /// Even an empty queue would refuse the change.
    TooLarge { bytes: usize, max_bytes: usize },
    /// The proposal was sent, and this node has not applied it within `raft.propose_timeout`.
    NotAppliedInTime,
    /// The proposal was in flight when this node had to register again.
    RegistersAgain,
    /// The proposal was in flight when a snapshot made this node skip entries.
    SkippedBySnapshot,
    /// The proposal was in flight when consensus stopped on this node.
    ConsensusStopped,
}

/// Clients can cause changes that are too large, so a process warns only of the first one.
static TOO_LARGE_LOGGED: Once = Once::new();

impl FailureCause {
    /// Logs and counts a change that was never sent. Returns the error for its caller.
    pub(crate) fn report_change(self, change: &Change) -> ErrorKind {
        let kind = change.kind_name();
        debug!(kind, cause = ?self, "rejected a change");
        match self {
            Self::LevelTooLow { needed, level } => {
                error!(kind, %needed, %level, "rejected a change that needs a higher feature level");
            }
            Self::TooLarge { bytes, max_bytes } => TOO_LARGE_LOGGED.call_once(|| {
                warn!(kind, bytes, max_bytes, "rejected a change that is too large to replicate");
            }),
            _ => {}
        }
        self.count(1)
    }

    /// Logs and counts the changes of a failed proposal. Returns the error for their callers.
    pub(crate) fn report_proposal(self, changes: usize) -> ErrorKind {
        warn!(changes, error = self.error().as_str(), cause = ?self, "a proposal has failed");
        self.count(changes)
    }

    fn count(self, changes: usize) -> ErrorKind {
        if self.counts_as_refused() {
            metrics::PROPOSALS_REFUSED.add(changes as u64);
        }
        self.error()
    }

    fn error(self) -> ErrorKind {
        match self {
            Self::Starting
            | Self::Fenced
            | Self::DeclaredDead
            | Self::ExpiredInQueue
            | Self::NoLeader => ErrorKind::NoQuorum,
            Self::LevelTooLow { .. } => ErrorKind::Upgrading,
            Self::Withdrawn => ErrorKind::Gone,
            Self::Draining => ErrorKind::Draining,
            Self::QueueFull => ErrorKind::QueueFull,
            Self::TooLarge { .. } => ErrorKind::ChangeTooLarge,
            Self::NotAppliedInTime
            | Self::RegistersAgain
            | Self::SkippedBySnapshot
            | Self::ConsensusStopped => ErrorKind::Timeout,
        }
    }

    /// An alert pages the operator when the count rises. So the count leaves out the causes that
    /// occur in a healthy cluster.
    fn counts_as_refused(self) -> bool {
        matches!(
            self,
            Self::Fenced
                | Self::DeclaredDead
                | Self::ExpiredInQueue
                | Self::NoLeader
                | Self::QueueFull
        )
    }
}

#[cfg(test)]
mod tests {
    use super::FailureCause::*;

    #[test]
    fn lost_quorum_and_overload_count_as_refused_but_routine_and_unknown_outcomes_do_not() {
        for cause in [Fenced, DeclaredDead, ExpiredInQueue, NoLeader, QueueFull] {
            assert!(cause.counts_as_refused(), "{cause:?}");
        }
        let too_large = TooLarge { bytes: 2, max_bytes: 1 };
        for cause in [Starting, Draining, Withdrawn, too_large, NotAppliedInTime, ConsensusStopped]
        {
            assert!(!cause.counts_as_refused(), "{cause:?}");
        }
    }
}
