//! Keeps what is wrong with the cluster in sentences for operators, and logs each one once.
//!
//! A finding ends by itself unless it is noted again. Members exchange their findings with the
//! leader when they renew their leases, so that each node can report all of them.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;
use tracing::warn;

use crate::raft::base::disk_times::SLOW_SYNC;
use crate::raft::base::types::MemberInfo;
use crate::raft::membership::health::Sickness;
use crate::util::lock::Lock as _;

/// How long a finding lasts. That is a few rounds of the survey, even if calls time out.
const LIFETIME: Duration = Duration::from_secs(8);

/// Other nodes supply texts, so their number and length are limited. Further findings are dropped.
const MAX_FINDINGS: usize = 32;
const MAX_CHARS: usize = 600;

const RECOVERY_STEPS: &str = "stop all nodes, run flotilla recover on the node with the newest \
    data, and empty the data_dir of the others. If no node has data, stop all nodes, and then \
    empty every data_dir. See docs/operations/runbook.md#recover-from-a-lost-majority, or \
    docs/operations/docker-and-kubernetes.md#lost-volumes";

/// A mistake or a failure that only an operator can correct.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Finding {
    /// This node has no cluster yet, and these two nodes belong to different ones.
    MixedSeeds(MemberInfo, MemberInfo),
    /// This node has no cluster yet. One calls its address, but cannot admit it.
    Expected,
    /// This node has no data, and the cluster that it waits for has no quorum, or is gone.
    AwaitsLostCluster,
    /// This node is a member, but most voters have come back without their data.
    LostMajority,
    /// This node of another cluster calls this one, or answers it.
    OtherCluster(MemberInfo),
    /// A node of another cluster calls this one, and does not say who it is.
    UnknownCaller,
    /// This node has founded a cluster, although it was a member of the cluster of that node.
    SecondCluster(MemberInfo),
    /// `original` runs with the same identity as this node, which advertises `own_address`.
    CopyOf { original: MemberInfo, own_address: String },
    /// `copy` runs with the identity of another member, which responds at its listed address.
    CopyOfMember { original: MemberInfo, copy: MemberInfo },
    /// These two processes have one id, and this node cannot tell which is the original.
    SameId(MemberInfo, MemberInfo),
    /// The log lacks entries that this node has confirmed.
    LostEntries,
    /// The node at `address` encrypts in another way.
    Encryption { address: String, reason: String },
    /// This member takes longer than `limit` to answer.
    Distant { member: MemberInfo, limit: Duration },
    /// The clock of the member with this name differs from most others.
    WrongClock(String),
    /// The disk of this node is slow, but the node keeps its clients.
    SlowDisk,
    /// The same for a disk that hangs.
    HungDisk,
    /// This node has let its clients go.
    Sick(Sickness),
    /// The same, because it has reached no majority of the voters for this long.
    Isolated(Duration),
    /// The same, because of its links with the members that have these names.
    BrokenLink(Vec<String>),
}

impl Finding {
    /// Orders the two, so that all nodes report the same sentence.
    pub(super) fn same_id(one: MemberInfo, other: MemberInfo) -> Self {
        if one.address <= other.address {
            Self::SameId(one, other)
        } else {
            Self::SameId(other, one)
        }
    }

    /// Whether this is a result of the health check.
    pub(crate) fn is_health(&self) -> bool {
        matches!(
            self,
            Self::SlowDisk
                | Self::HungDisk
                | Self::Sick(_)
                | Self::Isolated(_)
                | Self::BrokenLink(_)
        )
    }

    /// Whether this ends as soon as the node has a lease.
    pub(crate) fn is_outage(&self) -> bool {
        matches!(self, Self::AwaitsLostCluster | Self::LostMajority)
    }

    /// The cause and the fix. `me` is the name of the node that has found it.
    fn describe(&self, me: &str) -> String {
        let at = |member: &MemberInfo| format!("{} at {}", member.name, member.address);
        let stopped = match self {
            // A cloned machine has the name of its original, and may have its settings too.
            Self::CopyOf { original, own_address } if *own_address == original.address => {
                "the copy, which is not at that address but advertises it".to_owned()
            }
            Self::CopyOf { own_address, .. } => format!("the copy at {own_address}"),
            _ => me.to_owned(),
        };
        let start_empty =
            format!("Stop {stopped}, move the contents of its data_dir away, and start it again");
        match self {
            Self::MixedSeeds(one, other) => format!(
                "{me} does not join a cluster, because {} and {} belong to two clusters. Keep \
                 only nodes of one cluster in cluster.seeds",
                at(one),
                at(other)
            ),
            Self::Expected => format!(
                "{me} does not form a cluster, because another one expects a member at its \
                 address. Add a member of that cluster to cluster.seeds, and make sure that it \
                 has a quorum. If that cluster is obsolete, stop its nodes"
            ),
            Self::AwaitsLostCluster => format!(
                "{me} needs an operator: it has no data, and waits for a cluster that has no \
                 quorum. If voters are only stopped or cut off, bring them back. If you have \
                 recovered the cluster, empty only this data_dir. If most voters have lost their \
                 data, {RECOVERY_STEPS}"
            ),
            Self::LostMajority => format!(
                "{me} needs an operator: most voters have come back without their data, so the \
                 cluster has lost its quorum for good. To repair it, {RECOVERY_STEPS}"
            ),
            Self::OtherCluster(other) => format!(
                "there are two clusters: {me} and {} belong to different ones. To keep both, \
                 correct cluster.seeds and remove members that are gone. To make one, start the \
                 nodes of the other with an empty data_dir, which discards their data",
                at(other)
            ),
            Self::UnknownCaller => format!(
                "there are two clusters: another one expects a member at the address of {me}. To \
                 keep both, remove that member there. To join it, add one of its members to \
                 cluster.seeds, and start {me} with an empty data_dir, which discards its data"
            ),
            Self::SecondCluster(other) => format!(
                "{me} has founded a second cluster, although it is a member of the cluster of {}. \
                 {start_empty}. That discards the changes that it has accepted alone. To keep \
                 both clusters, remove {me} from the other one, and correct cluster.seeds there",
                at(other)
            ),
            Self::CopyOf { original, .. } => format!(
                "the data_dir of {me} is a copy of the data_dir of {}, which is running. \
                 {start_empty}",
                at(original)
            ),
            Self::CopyOfMember { original, copy } => {
                let own_address = copy.address.clone();
                Self::CopyOf { original: original.clone(), own_address }.describe(&copy.name)
            }
            Self::SameId(one, other) => format!(
                "{} and {} have the same id, because the data_dir of one is a copy of the \
                 other's. Stop the copy, move the contents of its data_dir away, and start it \
                 again. That discards the changes that it has accepted alone",
                at(one),
                at(other)
            ),
            Self::LostEntries => format!(
                "the log of {me} has lost entries that it had confirmed: its data_dir was \
                 restored from an old copy, or is damaged. {start_empty}"
            ),
            Self::Encryption { address, reason } => {
                format!("{me} cannot connect to the node at {address}: {reason}")
            }
            Self::Distant { member, limit } => format!(
                "{} takes more than {} ms to answer {me}, so the cluster may lose its leader. On \
                 all nodes, set raft.election_timeout_max to three times the round trip, \
                 raft.election_timeout_min to half of that, and cluster.lease to six times \
                 raft.election_timeout_max",
                at(member),
                limit.as_millis()
            ),
            Self::WrongClock(name) => {
                format!("the clock of {name} differs from the cluster's time. Check NTP there")
            }
            Self::SlowDisk => format!(
                "the disk of {me} is slow: each sync takes more than {} ms",
                SLOW_SYNC.as_millis()
            ),
            Self::HungDisk => {
                format!("the disk of {me} hangs: a write or a sync does not complete")
            }
            Self::BrokenLink(peers) => format!(
                "{me} has disconnected its clients, because its link with {} is broken. Check \
                 that these nodes can connect to each other in both directions",
                peers.join(", ")
            ),
            Self::Isolated(timeout) => format!(
                "{me} has disconnected its clients, because it has not reached a majority of the \
                 voting nodes for more than {} s",
                timeout.as_secs()
            ),
            Self::Sick(sickness) => {
                let cause = match sickness {
                    Sickness::HungDisk => "its disk hangs. Repair the disk, or replace the node",
                    Sickness::SlowDisk => "its disk is too slow to keep up with the other nodes",
                    Sickness::Behind => {
                        "it keeps lagging behind the other nodes. Check its CPU and its bandwidth"
                    }
                    Sickness::NoLease => {
                        "it gets no lease, although the cluster has a working leader. Check the \
                         link between this node and the leader"
                    }
                    Sickness::Isolated => "it cannot reach a majority of the voting nodes",
                };
                format!("{me} has disconnected its clients, because {cause}")
            }
        }
    }
}

#[derive(Debug)]
struct Row {
    /// Until when any node has this finding.
    until: Instant,
    /// This node's own finding, and until when it lasts.
    own: Option<(Finding, Instant)>,
}

/// The present findings of this node and of other members, by their sentences.
#[derive(Debug)]
pub(crate) struct Findings {
    me: String,
    rows: Mutex<BTreeMap<String, Row>>,
}

impl Findings {
    pub(crate) fn new(me: &str) -> Self {
        Self { me: me.to_owned(), rows: Mutex::default() }
    }

    /// Notes a finding of this node.
    pub(crate) fn note(&self, finding: Finding) {
        self.insert(&finding.describe(&self.me), Some(finding), LIFETIME);
    }

    /// Replaces the last result of the health check.
    pub(crate) fn set_health(&self, health: Option<Finding>) {
        let is_old = |own: &Finding| own.is_health() && Some(own) != health.as_ref();
        self.rows().retain(|_, row| !row.own.as_ref().is_some_and(|(own, _)| is_old(own)));
        health.into_iter().for_each(|finding| self.note(finding));
    }

    /// Replaces the last finding about a lost quorum. It lasts longer than others, because each
    /// request to join waits for its timeout without a quorum.
    pub(crate) fn set_outage(&self, outage: Option<Finding>) {
        let is_old = |own: &Finding| own.is_outage() && Some(own) != outage.as_ref();
        self.rows().retain(|_, row| !row.own.as_ref().is_some_and(|(own, _)| is_old(own)));
        if let Some(finding) = outage {
            self.insert(&finding.describe(&self.me), Some(finding), LIFETIME * 3);
        }
    }

    /// Notes the findings of other nodes, which repeat them at least once in `interval`.
    pub(crate) fn note_reported(&self, sentences: &[String], interval: Duration) {
        for sentence in sentences {
            self.insert(sentence, None, interval * 3);
        }
    }

    /// The findings of this node and of the other members.
    pub(crate) fn all(&self) -> Vec<String> {
        self.rows().keys().cloned().collect()
    }

    /// The findings of this node that are `wanted`.
    pub(crate) fn own(&self, wanted: impl Fn(&Finding) -> bool) -> Vec<String> {
        let now = Instant::now();
        let rows = self.rows();
        let is_wanted = |row: &Row| {
            row.own.as_ref().is_some_and(|(finding, until)| now < *until && wanted(finding))
        };
        rows.iter()
            .filter(|(_, row)| is_wanted(row))
            .map(|(sentence, _)| sentence.clone())
            .collect()
    }

    /// Whether this node must serve no clients, because its real cluster works without it.
    pub(crate) fn is_second_cluster(&self) -> bool {
        !self.own(|finding| matches!(finding, Finding::SecondCluster(_))).is_empty()
    }

    fn insert(&self, sentence: &str, own: Option<Finding>, lifetime: Duration) {
        let printable = sentence.chars().filter(|character| !character.is_control());
        let problem: String = printable.take(MAX_CHARS).collect();
        let until = Instant::now() + lifetime;
        let mut rows = self.rows();
        if !rows.contains_key(&problem) {
            if rows.len() >= MAX_FINDINGS {
                return;
            }
            warn!(problem, "the cluster needs an operator");
        }
        let row = rows.entry(problem).or_insert(Row { until, own: None });
        row.until = row.until.max(until);
        if let Some(finding) = own {
            row.own = Some((finding, until));
        }
    }

    /// The rows that have not ended.
    fn rows(&self) -> MutexGuard<'_, BTreeMap<String, Row>> {
        let mut rows = self.rows.locked();
        rows.retain(|_, row| Instant::now() < row.until);
        rows
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn finding_ends_although_other_nodes_repeat_it() {
        let findings = Findings::new("n1");
        findings.note(Finding::SecondCluster(MemberInfo::default()));
        let echo = findings.own(|_| true);
        assert!(findings.is_second_cluster());
        findings.note_reported(&echo, LIFETIME);
        tokio::time::advance(LIFETIME).await;
        assert!(!findings.is_second_cluster() && findings.own(|_| true).is_empty());
        assert_eq!(findings.all(), echo);
        tokio::time::advance(LIFETIME * 2).await;
        assert_eq!(findings.all(), [""; 0]);
    }

    #[test]
    fn refusal_of_a_clone_tells_it_from_its_original() {
        let address = "10.0.0.3:5001".to_owned();
        let original = MemberInfo { name: "n3".to_owned(), address };
        for (own_address, advice) in [
            ("10.0.0.4:5001", "Stop the copy at 10.0.0.4:5001,"),
            ("10.0.0.3:5001", "Stop the copy, which is not at that address"),
        ] {
            let own_address = own_address.to_owned();
            let text = Finding::CopyOf { original: original.clone(), own_address }.describe("n3");
            assert!(text.contains("n3 at 10.0.0.3:5001") && text.contains(advice), "{text}");
        }
    }

    #[test]
    fn texts_of_other_nodes_are_limited() {
        let findings = Findings::new("n1");
        let texts: Vec<_> = (0..100).map(|n| format!("{n}\n{}", "é".repeat(1000))).collect();
        findings.note_reported(&texts, LIFETIME);
        let all = findings.all();
        assert_eq!(all.len(), MAX_FINDINGS);
        assert!(all.iter().all(|text| text.chars().count() == MAX_CHARS && !text.contains('\n')));
    }
}
