//! Checks whether this node is sick, and takes it out of service while other nodes do better.
//!
//! A healthy node makes no call. A node with a symptom asks the other members how they are, and
//! tells them what is wrong. `diagnosis` decides.

mod diagnosis;
mod own_health;

use std::sync::Arc;
use std::time::Duration;

use flotilla_proto::raft as proto;
use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::info;

use super::discovery::findings::Finding;
use super::discovery::peer_discovery::answer_of;
use super::member::status::Status;
use super::raft_shared::RaftShared;
use crate::raft::Raft;
use crate::raft::base::runtime::every;
use crate::raft::network::client_pool::ConnectionKind;
use crate::raft::network::transfers::RECENT;
use crate::state::NodeId;
pub(crate) use diagnosis::Sickness;
use diagnosis::{Diagnosis, PeerHealth, Symptoms};
pub(crate) use own_health::OwnHealth;

const INTERVAL: Duration = Duration::from_millis(500);

impl RaftShared {
    /// How long this node has known of an entry that it has not applied.
    pub(crate) fn lag(&self) -> Duration {
        self.health.lag().at(self.view.index(), Instant::now())
    }

    pub(crate) fn is_out_with_hung_disk(&self) -> bool {
        *self.health.sickness.borrow() == Some(Sickness::HungDisk)
            && self.disk.open_for() > 2 * INTERVAL
    }
}

impl Raft {
    /// Why this node must let its clients go. The watch fires again and again while that lasts.
    pub(crate) fn sickness(&self) -> watch::Receiver<Option<Sickness>> {
        self.shared.health.sickness.subscribe()
    }

    /// Sets `cluster.isolation_timeout`. Only the first call counts.
    pub(crate) fn set_isolation_timeout(&self, timeout: Duration) {
        self.shared.health.isolation_timeout.get_or_init(|| timeout);
    }

    /// For how long the disk has hung, if the cluster works without this node.
    pub(crate) fn disk_hung_for(&self) -> Option<Duration> {
        self.shared.is_out_with_hung_disk().then(|| self.shared.disk.open_for())
    }
}

#[cfg(feature = "planted-bugs")]
impl Raft {
    /// The name of this node's sickness, such as `HungDisk`.
    pub fn simulated_sickness(&self) -> Option<String> {
        self.sickness().borrow().map(|sickness| format!("{sickness:?}"))
    }

    pub fn simulate_isolation_timeout(&self, timeout: Duration) {
        self.set_isolation_timeout(timeout);
    }
}

pub(in crate::raft) async fn watch_health(shared: Arc<RaftShared>) {
    let shared = &*shared;
    let (mut diagnosis, mut ticks) = (Diagnosis::new(shared.cluster.lease), every(INTERVAL));
    let mut last_round = Instant::now();
    loop {
        ticks.tick().await;
        let mut answers = Vec::new();
        if diagnosis.needs_peers(symptoms(shared)) {
            answers = ask_members(shared).await;
        }
        let voters = shared.client_pool.roles().voters.clone();
        let reached = answers.iter().map(|(node, _)| node).chain([&shared.me]);
        let is_isolated = reached.filter(|node| voters.contains(node)).count() * 2 <= voters.len();
        let timeout = shared.health.isolation_timeout.get().copied().filter(|_| is_isolated);
        let peers: Vec<_> = answers.iter().map(|(_, peer)| *peer).collect();
        let own = symptoms(shared);
        let mut sickness = diagnosis.note_round(own, &peers, timeout, last_round.elapsed());
        last_round = Instant::now();

        // A leader without a lease of its own grants none, so it must first stop leading.
        if sickness.is_some() && shared.leads_with_quorum() {
            sickness = None;
            answers.retain(|(node, peer)| voters.contains(node) && diagnosis.keeps_up(*peer));
            if let Some((successor, _)) = answers.first() {
                info!(name = shared.name_of(*successor), "this leader is sick, and hands over");
                // This fails only if consensus has ended.
                let _ = shared.consensus.trigger().transfer_leader(*successor).await;
            }
        }
        shared.findings.set_health(match sickness {
            // The status shows the progress instead.
            Some(Sickness::NoLease) if shared.own_catch_up().is_some() => None,
            Some(sickness) => Some(Finding::Sick(sickness)),
            None if diagnosis.is_hung(own) => Some(Finding::HungDisk),
            None => own.is_disk_slow.then_some(Finding::SlowDisk),
        });
        publish(shared, sickness);
    }
}

fn publish(shared: &RaftShared, sickness: Option<Sickness>) {
    // This comes first, so that a client that is sent away cannot come back.
    if sickness.is_some_and(Sickness::gives_up_lease) {
        shared.member_state.fence(Status::Fenced);
    }
    shared.health.sickness.send_if_modified(|known| {
        let before = std::mem::replace(known, sickness);
        if before.is_some() && sickness.is_none() {
            info!("this node no longer does worse than the others");
        }
        before.or(sickness).is_some()
    });
}

fn symptoms(shared: &RaftShared) -> Symptoms {
    let (state, transfers) = (&shared.member_state, &shared.client_pool.transfers);
    // In these states the node has no clients, or is closing them for a known cause.
    let serves = !matches!(state.status(), Status::Starting | Status::Draining)
        && !*state.is_log_stuck.borrow();
    let lag = shared.lag();
    Symptoms {
        lacks_lease: serves && !shared.has_lease(),
        lag: if serves { lag } else { Duration::ZERO },
        open_sync: shared.disk.open_for(),
        is_disk_slow: shared.disk.is_slow(),
        is_transferring: transfers.log.has_moved_within(RECENT) || shared.own_catch_up().is_some(),
    }
}

/// The health of the other members that answer.
async fn ask_members(shared: &RaftShared) -> Vec<(NodeId, PeerHealth)> {
    let (cluster, problems) =
        (shared.client_pool.cluster(), shared.findings.own(Finding::is_health));
    let request = &proto::MeetRequest { cluster, problems, ..Default::default() };
    let mut members = shared.members();
    members.remove(&shared.me);
    let calls = members.into_iter().map(|(node, member)| async move {
        let client = shared.client_pool.client(node, &member.address, ConnectionKind::Health);
        let reply = answer_of(&member.address, client.ok()?.meet(request.clone())).await?;
        (reply.cluster == cluster && reply.from.as_ref()?.node == node).then_some((node, reply))
    });
    let replies: Vec<_> = join_all(calls).await.into_iter().flatten().collect();
    // Without a lease, this node does not hear from the leader where the log ends.
    let applied = replies.iter().map(|(_, reply)| reply.applied_index).max();
    if let Some(applied) = applied.filter(|applied| *applied > 0 && !shared.has_lease()) {
        shared.health.note_log_end(applied);
    }
    let health = |reply: proto::MeetReply| PeerHealth {
        has_lease: reply.has_lease,
        delay: (reply.applied_index > 0).then(|| Duration::from_millis(reply.delay_ms)),
    };
    replies.into_iter().map(|(node, reply)| (node, health(reply))).collect()
}
