//! Holds the frames of a worker's new link until the changes of its lost link are settled.
//!
//! The old agent's changes stay in the queue of its node, and are committed if that node recovers
//! before it is declared dead. That agent unlists the worker through the same queue. So its changes
//! are settled once the state lists it no longer, and no sliced call of it runs.

use std::time::Duration;

use tokio::time::Instant;
use tracing::warn;

use super::link::Link;
use crate::apps::services::gateway::protocol::{ChannelId, Notice, NoticeContent};
use crate::state::{CallKey, NodeId};

/// How often a waiting agent reads the state.
pub(super) const POLL: Duration = Duration::from_millis(5);

/// This many leases cover an election, and the death of the old node after it.
const LONGEST_WAIT_LEASES: u32 = 3;

pub(super) struct PreviousLink {
    agent: u64,
    /// The end of the wait for the agent's queued changes. `None` if only its sliced call is left.
    deadline: Option<Instant>,
}

impl PreviousLink {
    /// The new link must be listed, so that the state of this node has the old one too.
    pub(super) fn follow(link: &Link, agent: u64) -> Option<Self> {
        let previous = Self { agent, deadline: Some(deadline(link)) }.check(link)?;
        if let Some(node) = previous.node_with_changes(link) {
            report_replacement(link, node, agent);
        }
        Some(previous)
    }

    /// Returns `None` once the frames may go on.
    pub(super) fn check(mut self, link: &Link) -> Option<Self> {
        let raft = link.cluster.raft();
        match self.deadline.zip(self.node_with_changes(link)) {
            None => self.deadline = None,
            // Without a quorum, nobody can declare the old node dead.
            Some(_) if raft.lease_left().is_zero() => self.deadline = Some(deadline(link)),
            Some((deadline, peer)) if Instant::now() >= deadline => {
                warn!(
                    worker = link.hello.name,
                    peer,
                    peer_name = link.gateway.peer_name(peer),
                    "a worker goes on before its previous node has committed its older calls"
                );
                self.deadline = None;
            }
            Some(_) => {}
        }
        let key = CallKey::of_agent(self.agent);
        let has_call = || raft.read_state(|state| state.running_call_with(key).is_some());
        (self.may_have_changes() || has_call()).then_some(self)
    }

    /// Whether the old node may still commit changes of the worker.
    pub(super) fn may_have_changes(&self) -> bool {
        self.deadline.is_some()
    }

    fn node_with_changes(&self, link: &Link) -> Option<NodeId> {
        let listed = link.cluster.raft().read_state(|state| state.live_agent(self.agent))?;
        // With placement, the agent stays listed for the worker's lease: see `note_replaced`.
        let is_settled = link.gateway.node.placement.is_some() && listed.is_draining;
        (!is_settled && !has_crashed(link, listed.node)).then_some(listed.node)
    }
}

fn deadline(link: &Link) -> Instant {
    Instant::now() + link.gateway.node.lease * LONGEST_WAIT_LEASES + link.gateway.stall_grace()
}

/// A process that has ended commits nothing, so the worker need not wait for its lease. A stalled
/// node resets no link. What this node sees is the weaker sign, because a firewall causes it too.
fn has_crashed(link: &Link, node: NodeId) -> bool {
    !is_heard(link, node) && link.hello.reset.unwrap_or_else(|| link.cluster.may_have_crashed(node))
}

fn is_heard(link: &Link, node: NodeId) -> bool {
    node == link.cluster.raft().node_id() || link.cluster.has_stream_from(node)
}

/// Tells the old agent through the log, because the direct notice may have been lost.
fn report_replacement(link: &Link, node: NodeId, agent: u64) {
    if node != link.cluster.raft().node_id() {
        let notice = Notice::new(ChannelId { node, agent, slot: 0 }, 0, NoticeContent::Replaced);
        let payload = notice.encode();
        link.one_entry().run(|| link.cluster.propose_notice(node, "/".into(), payload));
    }
}
