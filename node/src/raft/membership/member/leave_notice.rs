//! Tells the leader that this node leaves, so that the cluster does not wait for its vote or its
//! lease.

use std::time::Duration;

use flotilla_proto::raft as proto;
use futures_util::future::join_all;
use tokio::time::Instant;

use super::registration::request_lease;
use crate::raft::membership::discovery::peer_discovery::query_member;
use crate::raft::membership::forming::PeerReport;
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
    // A leader that was just elected grants no lease yet, and has not noted the request.
    reply.ok().is_none_or(|reply| reply.must_wait || reply.lease() == proto::Lease::NotLeader)
}

/// Whether the leader has taken this node out of the members. A node gets no entry about that, and
/// none about later leaders. So it asks the other members if its leader does not answer.
pub(crate) async fn is_removed(shared: &RaftShared) -> bool {
    let lacks_me = |report: &PeerReport| !report.members.contains_key(&shared.me);
    let leader = shared.known_leader.borrow().leader.clone();
    if let Some((leader, member)) = leader
        && let Some(report) = query_member(shared, leader, &member.address).await
    {
        return lacks_me(&report);
    }
    let members = shared.members();
    let others = members.iter().filter(|(node, _)| **node != shared.me);
    let reports = join_all(others.map(|(node, it)| query_member(shared, *node, &it.address))).await;
    reports.iter().flatten().any(|report| report.has_lease && lacks_me(report))
}

/// Makes the leader look at the voters now. It does that at each renewal of a node that drains.
pub(crate) async fn ask_for_successor(shared: &RaftShared) {
    if let Some(incarnation) = shared.outputs.registration.get().live {
        // The caller asks again as long as this node votes.
        let _ = request_lease(shared, incarnation, Instant::now(), proto::Stage::Serves).await;
    }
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
