//! Publishes each change of the leader, without the types of openraft.

use std::sync::Arc;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use tokio::sync::watch;
use tracing::{info, warn};

use crate::metrics;
use crate::raft::apply::state_machine::Consensus;
use crate::raft::base::types::TypeConfig;
use crate::raft::network::client_pool::ClientPool;
use crate::raft::proposals::leader_client::KnownLeader;
use crate::raft::proposals::single_node::SingleNode;

/// Resolves when the leader changes.
#[derive(Debug)]
pub(crate) struct LeaderWatch(pub(in crate::raft) watch::Receiver<KnownLeader>);

impl LeaderWatch {
    pub(crate) fn mark_unchanged(&mut self) {
        self.0.mark_unchanged();
    }

    /// Resolves once there is another leader, or none, as far as this node knows. It also resolves
    /// if only the term, the leader's name or address, or `KnownLeader::is_only_voter` changes.
    pub(crate) async fn changed(&mut self) -> Result<(), watch::error::RecvError> {
        self.0.changed().await
    }
}

/// Publishes the leader whenever it changes. `has_resigned` tells whether a leader has announced its end.
pub(in crate::raft) async fn watch_leader(
    consensus: Consensus,
    known_leader: watch::Sender<KnownLeader>,
    single_node: Arc<SingleNode>,
    client_pool: Arc<ClientPool>,
    has_resigned: impl Fn(&KnownLeader) -> bool,
) {
    let mut metrics = consensus.server_metrics();
    'watching: loop {
        // Clone at once: openraft's core task blocks while a metric is borrowed.
        let now = metrics.borrow_watched().clone();
        let leader = now.current_leader.and_then(|node| {
            let member = now.membership_config.get_node(&node)?.clone();
            Some((node, member))
        });
        client_pool.roles().leader = now.current_leader;
        client_pool.roles().voters = now.membership_config.voter_ids().collect();
        client_pool.note_members(now.membership_config.nodes().count());
        let is_only_voter = now.membership_config.voter_ids().eq([now.id]);
        let next = KnownLeader { leader, term: now.vote.leader_id.term, is_only_voter };
        let members = now.membership_config.nodes().map(|(node, _)| *node);
        single_node.set_only_member(next.id() == Some(now.id) && members.eq([now.id]));
        let previous = known_leader.borrow().clone();
        let is_planned = next.id().is_none() && has_resigned(&previous);
        known_leader.send_if_modified(|known| {
            let changed = *known != next;
            if next.id().is_some() && next.id() != known.id() {
                metrics::LEADER_CHANGES.add(1);
                let name = next.leader.as_ref().map(|(_, member)| &member.name);
                info!(leader = next.id(), name, term = next.term, "leader changed");
            } else if is_planned && known.id().is_some() {
                info!(term = next.term, "no leader");
            } else if next.id().is_none() && known.id().is_some() {
                warn!(term = next.term, "no leader");
            }
            *known = next.clone();
            changed
        });
        // The metrics also change with each request of the leader.
        let is_new = |next: &RaftServerMetrics<TypeConfig>| {
            (next.current_leader, next.vote) != (now.current_leader, now.vote)
                || !Arc::ptr_eq(&next.membership_config, &now.membership_config)
        };
        while !is_new(&metrics.borrow_watched()) {
            if metrics.changed().await.is_err() {
                break 'watching;
            }
        }
    }
    // Consensus has ended on this node, so it knows no leader any more. Keep the sender: tasks
    // that wait for a leader would return from a closed channel at once, again and again.
    single_node.set_only_member(false);
    known_leader.send_replace(KnownLeader::default());
    std::future::pending().await
}
