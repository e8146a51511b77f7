//! Tells the leader that this node leaves, so that the cluster does not wait for its vote or its
//! lease.

use std::time::Duration;

use flotilla_proto::raft as proto;
use tokio::time::Instant;

use super::registration::request_lease;
use crate::raft::membership::raft_shared::RaftShared;

/// Pause before the leader is told again.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Tells the leader that this node will not come back with its id, and returns whether it still
/// votes. Returns false if this node is the only member, or not registered.
pub(crate) async fn still_votes(shared: &RaftShared) -> bool {
    let incarnation = shared.outputs.registration.get().live;
    let Some(incarnation) = incarnation else { return false };
    if shared.members().keys().eq([&shared.me]) {
        return false;
    }
    let reply = request_lease(shared, incarnation, Instant::now(), proto::Stage::Leaves).await;
    reply.ok().is_none_or(|reply| reply.must_wait)
}

/// Tells the leader that this process ends. Without this, the cluster would notice only when the
/// lease has run out.
pub(crate) async fn report_exit(shared: &RaftShared) {
    // From here on, no task renews the lease or registers this node again.
    shared.has_left.cancel();
    let Some(incarnation) = shared.outputs.registration.get().live else { return };
    // A new leader may not be able to answer yet, so ask until one has.
    while !shared.leads() {
        let reply = request_lease(shared, incarnation, Instant::now(), proto::Stage::Left).await;
        let lease = reply.map(|reply| reply.lease());
        if matches!(lease, Ok(proto::Lease::Granted | proto::Lease::Dead)) {
            return;
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
