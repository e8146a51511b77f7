//! The state that a node uses only while it leads. It is not replicated.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;
use tracing::{debug, warn};

use super::broken_links::BrokenLinks;
use super::known_levels::KnownLevels;
use super::leader_notes::LeaderNotes;
use super::leases::Leases;
use crate::state::NodeId;
use crate::util::lock::Lock as _;

/// When the leader ends unused sessions early, to make room for new ones.
#[derive(Clone, Copy, Debug)]
pub struct SessionLimit {
    /// The setting `session.max_total_bytes`.
    pub max_total_bytes: u64,
    /// Whether empty sessions may end early too.
    pub ends_empty: bool,
}

impl SessionLimit {
    #[cfg(test)]
    pub(crate) const NONE: Self = Self { max_total_bytes: u64::MAX, ends_empty: false };
}

/// Shared by the leader's tasks and the gRPC calls of other nodes.
pub(crate) struct LeaderState {
    leases: Mutex<Leases>,
    known_levels: Mutex<KnownLevels>,
    notes: Mutex<LeaderNotes>,
    broken_links: Mutex<BrokenLinks>,
    /// The nodes whose change of the membership has failed since the last success. They retry
    /// several times a second, and only their first attempt is logged.
    failed_changes: Mutex<BTreeSet<NodeId>>,
    /// Until then, no member that is still running is declared dead. The health check sets it while
    /// this leader may be the faulty node.
    grace: Mutex<Instant>,
    pub(super) session_limit: SessionLimit,
    /// Makes the leader check at once whether the membership should change.
    pub(super) membership_review: Notify,
    /// The same for the feature level.
    pub(super) level_review: Notify,
    /// Held while the membership changes. Two changes at the same time could leave it in the joint
    /// state. Also held while the leader decides to raise the feature level, so that this decision
    /// misses no new member.
    pub(in crate::raft) membership_change: tokio::sync::Mutex<()>,
}

impl LeaderState {
    pub(crate) fn new(lease: Duration, session_limit: SessionLimit) -> Self {
        Self {
            leases: Mutex::new(Leases::new(lease)),
            known_levels: Mutex::default(),
            notes: Mutex::default(),
            broken_links: Mutex::new(BrokenLinks::new(lease)),
            failed_changes: Mutex::default(),
            grace: Mutex::new(Instant::now()),
            session_limit,
            membership_review: Notify::new(),
            level_review: Notify::new(),
            membership_change: tokio::sync::Mutex::new(()),
        }
    }

    /// See [`LeaderNotes::worst_member`].
    pub(crate) fn worst_member(&self) -> (Duration, Duration) {
        self.notes().worst_member()
    }

    pub(in crate::raft) fn set_grace(&self, until: Instant) {
        *self.grace.locked() = until;
    }

    pub(super) fn has_grace(&self, now: Instant) -> bool {
        now < *self.grace.locked()
    }

    pub(super) fn failed_changes(&self) -> MutexGuard<'_, BTreeSet<NodeId>> {
        self.failed_changes.locked()
    }

    /// Notes the result of a change of the membership that `node` has asked for.
    pub(super) fn note_change(&self, node: NodeId, name: &str, error: Option<impl Display>) {
        let Some(error) = error else { return self.failed_changes().clear() };
        if self.failed_changes().insert(node) {
            warn!(node, name, %error, "could not change the membership");
        } else {
            debug!(node, name, %error, "could not change the membership");
        }
    }

    pub(super) fn broken_links(&self) -> MutexGuard<'_, BrokenLinks> {
        self.broken_links.locked()
    }

    /// The leases that this leader has granted.
    pub(super) fn leases(&self) -> MutexGuard<'_, Leases> {
        self.leases.locked()
    }

    /// The feature levels that the nodes have reported.
    pub(super) fn known_levels(&self) -> MutexGuard<'_, KnownLevels> {
        self.known_levels.locked()
    }

    /// The stages and clocks that the nodes have reported.
    pub(super) fn notes(&self) -> MutexGuard<'_, LeaderNotes> {
        self.notes.locked()
    }
}
