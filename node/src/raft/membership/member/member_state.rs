//! Whether this node may act: changes its status, its lease and its proposal queue together.
//!
//! | Status | Lease | Proposal queue | Next status |
//! | --- | --- | --- | --- |
//! | `Starting` | none, or held while it must wait | open with the lease | `Ready`, `Down` |
//! | `Ready` | held | open | `Fenced`, `Down` |
//! | `Fenced` | none | refuses changes | `Ready`, `Down` |
//! | `Down` | none, until a new registration gets one | open with the lease | `Ready` |
//! | `Draining` | still renewed | open with the lease, until the drain closes it | none |
//!
//! `Draining` can follow every status. The health check can fence the node. The task in
//! `registration.rs` makes all other transitions.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::own_lease::OwnLease;
use super::status::{Status, StatusCell};
use crate::raft::apply::apply_outputs::ApplyOutputs;
use crate::raft::proposals::ProposalQueue;

/// The state of this node as a member of its cluster. It is not replicated.
pub(crate) struct MemberState {
    status: StatusCell,
    lease: OwnLease,
    proposals: ProposalQueue,
    /// Cancelled if an operator wants this node to leave the cluster for good when it drains.
    pub(crate) leaves_for_good: CancellationToken,
    /// Cancelled once the leader has removed such a node.
    pub(crate) is_removed: CancellationToken,
}

impl MemberState {
    pub(crate) fn new(lease: Duration, proposals: ProposalQueue) -> Self {
        Self {
            status: StatusCell::starting(),
            lease: OwnLease::new(lease),
            proposals,
            leaves_for_good: CancellationToken::new(),
            is_removed: CancellationToken::new(),
        }
    }

    pub(crate) fn status(&self) -> Status {
        self.status.get()
    }

    /// The status, but `Fenced` as soon as the lease has run out. After a pause of the process,
    /// requests can come before the task that renews the lease has noticed that.
    pub(crate) fn status_at(&self, now: Instant) -> Status {
        match self.status.get() {
            Status::Ready if !self.lease.is_held(now) => Status::Fenced,
            status => status,
        }
    }

    pub(crate) fn watch_status(&self) -> watch::Receiver<Status> {
        self.status.subscribe()
    }

    pub(crate) fn lease(&self) -> &OwnLease {
        &self.lease
    }

    /// Extends the lease, and opens the queue if the node had no lease. Before the queue opens,
    /// each namespace proposes to reclaim or register its sockets. So later changes to these
    /// sockets find that they belong to this node.
    pub(super) async fn extend_lease(
        &self,
        requested_at: Instant,
        log_end: u64,
        outputs: &ApplyOutputs,
    ) {
        self.lease.renew(requested_at, log_end);
        if self.proposals.is_fenced() {
            // After this timeout the queue opens, and a slow namespace reclaims its sockets later.
            let _ = tokio::time::timeout(self.lease.interval(), outputs.reclaim_sockets()).await;
            self.proposals.open();
        }
    }

    /// The node must hold its lease.
    pub(super) fn become_ready(&self) {
        self.status.change_to(Status::Ready);
    }

    /// Ends the lease, refuses proposals, and sets `status`, which is `Fenced` or `Down`. Returns
    /// whether the status changed.
    pub(in crate::raft::membership) fn fence(&self, status: Status) -> bool {
        self.lease.end();
        self.proposals.fence();
        self.status.change_to(status)
    }

    pub(crate) fn begin_drain(&self) {
        self.status.change_to(Status::Draining);
    }
}
