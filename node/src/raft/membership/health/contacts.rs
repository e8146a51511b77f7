//! Knows which members this node can call, and which can call it.
//!
//! A firewall can block one direction only. The links of `peers` show both directions for live
//! nodes. For the others, the calls of the health check do.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::{Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::state::NodeId;
use crate::util::lock::Lock as _;

/// A call counts for this long. That is two rounds of the health check, even if calls time out.
const RECENT: Duration = Duration::from_secs(3);

/// The word of another member counts for a shorter time, because it is old when it arrives.
const HEARSAY: Duration = Duration::from_millis(1750);

/// The two streams between this node and a live peer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LinkState {
    pub(crate) node: NodeId,
    pub(crate) is_sending: bool,
    pub(crate) is_receiving: bool,
    pub(crate) is_refused: bool,
}

/// The links for direct messages.
pub(crate) trait PeerLinks: Debug + Send + Sync {
    fn states(&self) -> Vec<LinkState>;
}

/// When each member last did something.
#[derive(Debug, Default)]
pub(in crate::raft) struct LastSeen(Mutex<BTreeMap<NodeId, Instant>>);

impl LastSeen {
    pub(in crate::raft) fn note(&self, node: NodeId) {
        self.times().insert(node, Instant::now());
    }

    pub(super) fn recent(&self) -> BTreeSet<NodeId> {
        self.within(RECENT)
    }

    /// Forgets the others.
    pub(super) fn within(&self, age: Duration) -> BTreeSet<NodeId> {
        let mut times = self.times();
        times.retain(|_, time| time.elapsed() < age);
        times.keys().copied().collect()
    }

    fn times(&self) -> MutexGuard<'_, BTreeMap<NodeId, Instant>> {
        self.0.locked()
    }
}

#[derive(Debug, Default)]
pub(crate) struct Contacts {
    pub(super) links: OnceLock<Box<dyn PeerLinks>>,
    pub(super) answered: LastSeen,
    /// Named as a partner by a member that has answered.
    pub(super) vouched_for: LastSeen,
    pub(in crate::raft) called: LastSeen,
    pub(in crate::raft) renewed: LastSeen,
    pub(in crate::raft) wants_call_back: LastSeen,
    /// When the last heartbeat or entry of any leader arrived.
    heard_leader: Mutex<Option<Instant>>,
    /// The peers that the leader has taken out of service because of their links with this node.
    pub(in crate::raft) peers_taken_out: watch::Sender<Vec<NodeId>>,
}

impl Contacts {
    /// The members that this node can call.
    pub(super) fn reached(&self) -> BTreeSet<NodeId> {
        self.answered.recent().into_iter().chain(self.peers(|link| link.is_sending)).collect()
    }

    /// The members that this node or another one can call.
    pub(in crate::raft) fn running(&self) -> BTreeSet<NodeId> {
        &self.reached() | &self.vouched_for.within(HEARSAY)
    }

    /// The members that this node can call, and that can call it. A leader can serve only these.
    pub(in crate::raft) fn partners(&self) -> BTreeSet<NodeId> {
        let callers = self.called.recent().into_iter().chain(self.peers(|link| link.is_receiving));
        &self.reached() & &callers.collect()
    }

    /// The live peers to which this node has no connection.
    pub(in crate::raft) fn broken(&self) -> Vec<NodeId> {
        self.peers(|link| !link.is_sending)
    }

    /// The live peers whose machines refuse connections.
    pub(in crate::raft) fn refusing(&self) -> Vec<NodeId> {
        self.peers(|link| link.is_refused)
    }

    pub(in crate::raft) fn note_leader_heard(&self) {
        *self.heard_leader.locked() = Some(Instant::now());
    }

    pub(in crate::raft) fn last_heard_leader(&self) -> Option<Instant> {
        *self.heard_leader.locked()
    }

    fn peers(&self, wanted: impl Fn(&LinkState) -> bool) -> Vec<NodeId> {
        let links = self.links.get().into_iter().flat_map(|links| links.states());
        links.filter(wanted).map(|link| link.node).collect()
    }
}
