//! Takes this node out of service while other nodes can serve its clients better.
//!
//! A healthy node makes no call. A node with a symptom asks the other members how they are, and
//! tells them what is wrong. `diagnosis` decides whether the node is sick, and `succession` whether
//! a leader with broken links hands over. `own_health` has the resulting state.

mod contacts;
mod diagnosis;
mod own_health;
mod succession;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use flotilla_proto::raft as proto;
use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::info;

use super::campaign_pause::CampaignPause;
use super::discovery::findings::Finding;
use super::discovery::peer_discovery::answer_of;
use super::member::status::Status;
use super::raft_shared::RaftShared;
use crate::raft::Raft;
use crate::raft::network::client_pool::ConnectionKind;
use crate::raft::network::transfers::RECENT;
use crate::state::{NodeId, NodeStatus};
use crate::util::ticks::every;
pub(crate) use contacts::{Contacts, LinkState, PeerLinks};
pub(crate) use diagnosis::Sickness;
use diagnosis::{Diagnosis, MAX_ROUND, PeerHealth, Symptoms};
pub(crate) use own_health::{OutOfService, OwnHealth};
use succession::{Candidate, Succession};

const INTERVAL: Duration = Duration::from_millis(500);

/// How long a leader that hands over does not campaign.
const TRANSFER_TIME: Duration = Duration::from_secs(2);

impl RaftShared {
    /// How long this node has known of an entry that it has not applied.
    pub(crate) fn lag(&self) -> Duration {
        self.health.lag().at(self.view.index(), Instant::now())
    }

    pub(crate) fn is_out_with_hung_disk(&self) -> bool {
        *self.health.out_of_service.borrow() == Some(OutOfService::Sick(Sickness::HungDisk))
            && self.disk.open_for() > 2 * INTERVAL
    }
}

impl Raft {
    /// Why this node must let its clients and workers go. The watch fires again and again while
    /// that lasts.
    pub(crate) fn out_of_service(&self) -> watch::Receiver<Option<OutOfService>> {
        self.shared.health.out_of_service.subscribe()
    }

    pub(crate) fn is_out_of_service(&self) -> bool {
        self.shared.health.out_of_service.borrow().is_some()
    }

    /// The live peers that are out of service because of their links with this node. They have no
    /// clients and cannot answer, so no call waits for them.
    pub(crate) fn peers_taken_out(&self) -> watch::Receiver<Vec<NodeId>> {
        self.shared.contacts.peers_taken_out.subscribe()
    }

    pub(crate) fn is_peer_taken_out(&self, node: NodeId) -> bool {
        self.shared.contacts.peers_taken_out.borrow().contains(&node)
    }

    /// Only the first call counts.
    pub(crate) fn watch_links(&self, links: impl PeerLinks + 'static) {
        self.shared.contacts.links.get_or_init(|| Box::new(links));
    }

    /// For how long the disk has hung, if the cluster works without this node.
    pub(crate) fn disk_hung_for(&self) -> Option<Duration> {
        self.shared.is_out_with_hung_disk().then(|| self.shared.disk.open_for())
    }
}

#[cfg(feature = "planted-bugs")]
impl Raft {
    /// Why this node is out of service, such as `HungDisk`.
    pub fn simulated_sickness(&self) -> Option<String> {
        self.out_of_service().borrow().map(|cause| match cause {
            OutOfService::Sick(sickness) => format!("{sickness:?}"),
            OutOfService::LogStuck | OutOfService::BrokenLink => format!("{cause:?}"),
        })
    }
}

/// The answer of another member to the health check.
struct Answer {
    node: NodeId,
    health: PeerHealth,
    partners: Vec<NodeId>,
}

struct HealthCheck<'a> {
    shared: &'a RaftShared,
    diagnosis: Diagnosis,
    succession: Succession,
    last_round: Instant,
    /// When this node last had a lease, or started.
    last_lease: Instant,
    /// The transfer of leadership that this node has begun, and when.
    transfer: Option<(CampaignPause<'a>, Instant)>,
}

pub(in crate::raft) async fn watch_health(shared: Arc<RaftShared>) {
    let mut check = HealthCheck {
        shared: &shared,
        diagnosis: Diagnosis::new(shared.cluster.lease),
        succession: Succession::new(shared.cluster.lease),
        last_round: Instant::now(),
        last_lease: Instant::now(),
        transfer: None,
    };
    let mut ticks = every(INTERVAL);
    loop {
        ticks.tick().await;
        check.run_round().await;
    }
}

impl HealthCheck<'_> {
    async fn run_round(&mut self) {
        let shared = self.shared;
        self.transfer.take_if(|(_, begun)| begun.elapsed() >= TRANSFER_TIME);
        let voters = shared.client_pool.roles().voters.clone();
        let elapsed = std::mem::replace(&mut self.last_round, Instant::now()).elapsed();
        let served = self.note_served(elapsed);
        let answers = self.ask(&voters).await;

        let reached = answers.iter().map(|answer| &answer.node).chain([&shared.me]);
        let is_isolated = reached.filter(|node| voters.contains(node)).count() * 2 <= voters.len();
        let timeout = shared.cluster.isolation_timeout.filter(|_| is_isolated);
        let peers: Vec<_> = answers.iter().map(|answer| answer.health).collect();
        let leader = shared.known_leader.borrow().id();
        let has_answered = |node| node == shared.me || answers.iter().any(|it| it.node == node);
        let misses_leader = leader.is_some_and(|leader| !has_answered(leader));
        let is_down = shared.member_state.status() == Status::Down;
        let own = Symptoms { cannot_register: is_down && misses_leader, ..symptoms(shared) };
        let mut sickness = self.diagnosis.note_round(own, &peers, timeout, elapsed);

        let answers: Vec<_> = answers.iter().filter(|it| voters.contains(&it.node)).collect();
        if let Some(successor) = self.better_leader(served, &voters, &answers) {
            let name = shared.name_of(successor);
            info!(
                name,
                "this leader has broken links to several members, and hands over leadership"
            );
            self.hand_over(successor).await;
        }
        // A leader without a lease of its own grants none, so it must first stop leading.
        if sickness.is_some() && shared.leads_with_quorum() {
            sickness = None;
            if let Some(successor) = answers.iter().find(|it| self.diagnosis.keeps_up(it.health)) {
                info!(
                    name = shared.name_of(successor.node),
                    "this leader is unhealthy, and hands over leadership"
                );
                self.hand_over(successor.node).await;
            }
        }
        shared.findings.set_health(self.finding(sickness, own));
        // This comes first, so that a client that is sent away cannot come back.
        if sickness.is_some_and(Sickness::gives_up_lease) {
            shared.member_state.fence(Status::Fenced);
        }
        shared.health.set_sickness(sickness);
    }

    /// Calls the members whose answers this round needs, and those that have asked for a call.
    async fn ask(&mut self, voters: &[NodeId]) -> Vec<Answer> {
        let shared = self.shared;
        if shared.has_lease() || shared.member_state.status() == Status::Draining {
            self.last_lease = Instant::now();
        }
        // A node that starts, or gets no entries, has no symptom. But another leader may serve it.
        let has_trouble = self.diagnosis.needs_peers(symptoms(shared))
            || self.last_lease.elapsed() > shared.cluster.lease;
        let callers = shared.contacts.wants_call_back.recent();
        let is_in_doubt = self.succession.is_in_doubt();
        if !has_trouble && !is_in_doubt && callers.is_empty() {
            return Vec::new();
        }
        let is_wanted = |node: NodeId| {
            has_trouble || callers.contains(&node) || (is_in_doubt && voters.contains(&node))
        };
        ask_members(shared, is_wanted, has_trouble).await
    }

    /// Returns this node and the members that it serves as their leader.
    fn note_served(&mut self, elapsed: Duration) -> BTreeSet<NodeId> {
        let shared = self.shared;
        // Missing renewals show a fault before leases run out.
        let renewed = shared.contacts.renewed.within(shared.cluster.lease / 2);
        let mut served = &renewed & &shared.contacts.reached();
        served.insert(shared.me);
        let members = if shared.leads() { shared.members() } else { Default::default() };
        let lacking = members.keys().filter(|node| !served.contains(node)).count();
        self.succession.note_lacking(lacking, elapsed.min(MAX_ROUND));
        shared.leader_state.set_grace(Instant::now() + self.succession.grace_left());
        served
    }

    /// Returns a voter that can serve more members than this leader.
    fn better_leader(
        &mut self,
        mut served: BTreeSet<NodeId>,
        voters: &[NodeId],
        answers: &[&Answer],
    ) -> Option<NodeId> {
        let shared = self.shared;
        // A member may have given up its lease. Another leader would not change that.
        served.extend(shared.contacts.partners());
        let drains = |node| {
            let status = shared.view.read_state(|state| state.node(node).map(|row| row.status));
            status == Some(NodeStatus::Draining)
        };
        let can_lead = |answer: &&&Answer| {
            self.succession.is_in_doubt()
                && self.diagnosis.is_current(answer.health)
                && !drains(answer.node)
        };
        let candidate = |answer: &&Answer| {
            let theirs: BTreeSet<_> =
                answer.partners.iter().copied().chain([answer.node]).collect();
            (answer.node, theirs)
        };
        let candidates: Vec<Candidate> = answers.iter().filter(can_lead).map(candidate).collect();
        self.succession.choose(&served, voters, &candidates)
    }

    async fn hand_over(&mut self, successor: NodeId) {
        // The end of an earlier pause would also end the new one.
        self.transfer = None;
        self.transfer = Some((CampaignPause::begin(&self.shared.consensus), Instant::now()));
        self.shared.note_handover();
        // This fails only if consensus has ended.
        let _ = self.shared.consensus.trigger().transfer_leader(successor).await;
    }

    fn finding(&self, sickness: Option<Sickness>, own: Symptoms) -> Option<Finding> {
        let shared = self.shared;
        let peers = shared.health.taken_out_for();
        match sickness {
            // The status shows the progress instead.
            Some(Sickness::NoLease) if shared.own_catch_up().is_some() => None,
            Some(Sickness::Isolated) if let Some(timeout) = shared.cluster.isolation_timeout => {
                Some(Finding::Isolated(timeout))
            }
            Some(sickness) => Some(Finding::Sick(sickness)),
            None if !peers.is_empty() => {
                let names = peers.into_iter().filter_map(|peer| shared.name_of(peer));
                Some(Finding::BrokenLink(names.collect()))
            }
            None if self.diagnosis.is_hung(own) => Some(Finding::HungDisk),
            None => own.is_disk_slow.then_some(Finding::SlowDisk),
        }
    }
}

fn symptoms(shared: &RaftShared) -> Symptoms {
    let (state, transfers) = (&shared.member_state, &shared.client_pool.transfers);
    // In these states the node has no clients, or is closing them for a known cause.
    let serves = !matches!(state.status(), Status::Starting | Status::Draining)
        && !shared.health.is_log_stuck();
    let lag = shared.lag();
    Symptoms {
        lacks_lease: serves && !shared.has_lease(),
        cannot_register: false,
        lag: if serves { lag } else { Duration::ZERO },
        open_sync: shared.disk.open_for(),
        is_disk_slow: shared.disk.is_slow(),
        is_transferring: transfers.log.has_moved_within(RECENT) || shared.own_catch_up().is_some(),
    }
}

/// The answers of the other members that are wanted.
async fn ask_members(
    shared: &RaftShared,
    is_wanted: impl Fn(NodeId) -> bool,
    wants_call_back: bool,
) -> Vec<Answer> {
    let cluster = shared.client_pool.cluster();
    let request = &proto::MeetRequest {
        cluster,
        problems: shared.findings.own(Finding::is_health),
        checker: shared.me,
        wants_call_back,
        ..Default::default()
    };
    let mut members = shared.members();
    members.retain(|node, _| *node != shared.me && is_wanted(*node));
    let calls = members.into_iter().map(|(node, member)| async move {
        let client = shared.client_pool.client(node, &member.address, ConnectionKind::Health);
        let reply = answer_of(&member.address, client.ok()?.meet(request.clone())).await?;
        (reply.cluster == cluster && reply.from.as_ref()?.node == node).then(|| {
            shared.contacts.answered.note(node);
            reply.partners.iter().for_each(|partner| shared.contacts.vouched_for.note(*partner));
            (node, reply)
        })
    });
    let replies: Vec<_> = join_all(calls).await.into_iter().flatten().collect();
    // Without a lease, this node does not hear from the leader where the log ends.
    let applied = replies.iter().map(|(_, reply)| reply.applied_index).max();
    if let Some(applied) = applied.filter(|applied| *applied > 0 && !shared.has_lease()) {
        shared.health.note_log_end(applied);
    }
    let answer = |(node, reply): (NodeId, proto::MeetReply)| {
        let delay = (reply.applied_index > 0).then(|| Duration::from_millis(reply.delay_ms));
        let health = PeerHealth { has_lease: reply.has_lease, delay };
        Answer { node, health, partners: reply.partners }
    };
    replies.into_iter().map(answer).collect()
}
