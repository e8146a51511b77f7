//! Remembers the clusters that call a node which has none yet. It does no I/O, and time is an
//! argument.
//!
//! The first node of a cluster often has no seed but itself. After it has lost its data, the calls
//! of the other members are its only sign that the cluster exists.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::raft::membership::forming::PeerReport;

/// How long a call counts. A cluster that misses a member calls more often than this.
const LIFETIME: Duration = Duration::from_secs(5);

/// Anyone may call, so the number of clusters is limited. Further ones are not remembered.
const MAX_CLUSTERS: usize = 8;

#[derive(Debug, Default)]
pub(crate) struct Callers {
    last_call: Option<Instant>,
    /// The last caller of each cluster that can admit a node.
    members: BTreeMap<u64, (PeerReport, Instant)>,
}

impl Callers {
    /// Notes a call of a cluster, which may not say where its members are.
    pub(super) fn note_call(&mut self, now: Instant) {
        self.last_call = Some(now);
    }

    pub(super) fn note_member(&mut self, caller: PeerReport, now: Instant) {
        self.note_call(now);
        self.members.retain(|_, (_, at)| now < *at + LIFETIME);
        if caller.has_lease && self.members.len() < MAX_CLUSTERS {
            self.members.insert(caller.cluster, (caller, now));
        }
    }

    pub(in crate::raft::membership) fn is_expected(&self, now: Instant) -> bool {
        self.last_call.is_some_and(|at| now < at + LIFETIME)
    }

    /// One member of each cluster that has called, and has a quorum.
    pub(in crate::raft::membership) fn members(&self, now: Instant) -> Vec<PeerReport> {
        let recent = self.members.values().filter(|(_, at)| now < *at + LIFETIME);
        recent.map(|(caller, _)| caller.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_without_a_quorum_is_waited_for_but_not_joined() {
        let (mut callers, now) = (Callers::default(), Instant::now());
        callers.note_member(PeerReport::default(), now);
        assert!(callers.is_expected(now) && callers.members(now).is_empty());
        callers.note_member(PeerReport { has_lease: true, ..PeerReport::default() }, now);
        assert_eq!(callers.members(now).len(), 1);
        assert!(!callers.is_expected(now + LIFETIME) && callers.members(now + LIFETIME).is_empty());
    }
}
