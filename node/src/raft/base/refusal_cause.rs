//! Why a change will never be applied. The log gets the cause, and the caller a coarser error.

use std::sync::Once;

use tracing::{debug, error, warn};

use super::receipt::ProposeError;
use crate::state::{Change, FeatureLevel};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RefusalCause {
    /// This node has no lease.
    Fenced,
    /// The incarnation that proposed the change was declared dead.
    DeclaredDead,
    /// The change was still queued after `raft.propose_timeout`.
    ExpiredInQueue,
    /// No leader accepted the proposal within `raft.propose_timeout`.
    NoLeader,
    /// The caller took the change back.
    Withdrawn,
    /// A bug in the caller: nodes of older versions would stop at this change.
    LevelTooLow { needed: FeatureLevel, level: FeatureLevel },
    /// This node is stopping.
    Draining,
    /// The queue has reached `raft.max_queued_changes` or `raft.max_queued_bytes`.
    QueueFull,
    /// Even an empty queue would refuse the change.
    TooLarge { bytes: usize, max_bytes: usize },
}

/// Clients can cause changes that are too large, so a process warns only of the first one.
static TOO_LARGE_LOGGED: Once = Once::new();

impl RefusalCause {
    /// Logs the cause, and returns the error for the caller. `change` is `None` if whole proposals
    /// are refused.
    pub(crate) fn report(self, change: Option<&Change>) -> ProposeError {
        let kind = change.map(|change| Change::KINDS[change.kind()]);
        debug!(kind, cause = ?self, "refused a change");
        match self {
            Self::Fenced
            | Self::DeclaredDead
            | Self::ExpiredInQueue
            | Self::NoLeader
            | Self::Withdrawn => ProposeError::NoQuorum,
            Self::LevelTooLow { needed, level } => {
                error!(kind, %needed, %level, "refused a change that needs a higher feature level");
                ProposeError::NoQuorum
            }
            Self::Draining => ProposeError::Draining,
            Self::QueueFull => ProposeError::Overloaded,
            Self::TooLarge { bytes, max_bytes } => {
                TOO_LARGE_LOGGED.call_once(|| {
                    warn!(
                        kind,
                        bytes, max_bytes, "refused a change that is too large to replicate"
                    );
                });
                ProposeError::Overloaded
            }
        }
    }
}
