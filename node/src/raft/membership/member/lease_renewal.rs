//! Decides what a node does after it has asked for its lease. It does no I/O.

use std::io;

use flotilla_proto::raft as proto;

/// Why a request brought no lease.
#[derive(Debug, thiserror::Error)]
pub(super) enum RenewalError {
    #[error("no leader is known")]
    NoLeader,
    #[error("the leader's address is not valid: {0}")]
    InvalidAddress(io::Error),
    #[error("the leader did not answer in time")]
    Timeout,
    #[error("the call to the leader failed: {0}")]
    Call(tonic::Status),
    #[error("the leader has changed, has no quorum, or is about to declare this node dead")]
    Refused,
    #[error("the cluster has declared this node dead")]
    DeclaredDead,
}

#[derive(Debug)]
pub(super) enum RenewalStep {
    /// Extend the lease, and accept proposals. With `is_ready`, also serve clients.
    Extend { log_end: u64, is_ready: bool },
    /// Ask again soon. The present lease still holds.
    Retry(RenewalError),
    /// Refuse proposals, and ask again soon.
    Fence(RenewalError),
}

impl RenewalStep {
    /// The step after `reply`. `holds_lease`: the present lease has not run out.
    pub(super) fn after(
        reply: Result<proto::RenewReply, RenewalError>,
        has_been_ready: bool,
        holds_lease: bool,
    ) -> Self {
        let failed = |error| if holds_lease { Self::Retry(error) } else { Self::Fence(error) };
        let reply = match reply {
            Ok(reply) => reply,
            Err(error) => return failed(error),
        };
        match reply.lease() {
            proto::Lease::Granted => Self::Extend {
                log_end: reply.log_end,
                is_ready: has_been_ready || !reply.must_wait,
            },
            proto::Lease::Dead => Self::Fence(RenewalError::DeclaredDead),
            proto::Lease::NotLeader | proto::Lease::Unspecified => failed(RenewalError::Refused),
        }
    }
}

/// After this many renewals without a new entry, the log of a node that lacks entries is stuck.
/// That is 5 s with the default lease. It is no time, because a node may have stood still.
const STUCK_RENEWALS: u32 = 10;

/// Notices that the leader grants leases, but that its entries do not arrive.
#[derive(Default)]
pub(super) struct LogProgress {
    own_end: u64,
    renewals_behind: u32,
}

impl LogProgress {
    /// Notes a renewal, and returns whether the log is stuck. A log that grows is never stuck,
    /// however far it is behind. Nor is it while the node `is_busy` with a large entry, a snapshot or
    /// its disk.
    pub(super) fn is_stuck_after(&mut self, own_end: u64, leader_end: u64, is_busy: bool) -> bool {
        let is_waiting = own_end == self.own_end && own_end < leader_end && !is_busy;
        self.renewals_behind = if is_waiting { self.renewals_behind + 1 } else { 0 };
        self.own_end = own_end;
        self.renewals_behind >= STUCK_RENEWALS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(lease: proto::Lease, must_wait: bool) -> proto::RenewReply {
        proto::RenewReply { lease: lease.into(), log_end: 7, must_wait, ..Default::default() }
    }

    #[test]
    fn only_a_node_that_was_never_ready_waits_to_become_ready() {
        let step = |must_wait, has_been_ready| {
            RenewalStep::after(Ok(reply(proto::Lease::Granted, must_wait)), has_been_ready, false)
        };
        assert!(matches!(step(true, false), RenewalStep::Extend { log_end: 7, is_ready: false }));
        assert!(matches!(step(false, false), RenewalStep::Extend { is_ready: true, .. }));
        assert!(matches!(step(true, true), RenewalStep::Extend { is_ready: true, .. }));
    }

    #[test]
    fn failed_renewal_fences_only_after_the_lease_has_run_out() {
        let failures = || [Err(RenewalError::Timeout), Ok(reply(proto::Lease::NotLeader, false))];
        for failure in failures() {
            assert!(matches!(RenewalStep::after(failure, true, true), RenewalStep::Retry(_)));
        }
        for failure in failures() {
            assert!(matches!(RenewalStep::after(failure, true, false), RenewalStep::Fence(_)));
        }
    }

    #[test]
    fn only_a_log_that_is_behind_and_does_not_grow_is_stuck() {
        let mut progress = LogProgress::default();
        assert!((1..100).all(|own_end| !progress.is_stuck_after(own_end, 9000, false)));
        assert!((1..100).all(|_| !progress.is_stuck_after(100, 100, false)));
        assert!((1..100).all(|_| !progress.is_stuck_after(100, 101, true)));
        assert!((1..STUCK_RENEWALS).all(|_| !progress.is_stuck_after(100, 101, false)));
        assert!(progress.is_stuck_after(100, 101, false));
    }

    #[test]
    fn node_that_was_declared_dead_is_fenced_at_once() {
        let step = RenewalStep::after(Ok(reply(proto::Lease::Dead, false)), true, true);
        assert!(matches!(step, RenewalStep::Fence(RenewalError::DeclaredDead)));
    }
}
