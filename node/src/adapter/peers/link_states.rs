//! Tells the health check which links work, and which of them clients need.

use std::fmt;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::{Arriving, Peers};
use crate::raft::{LinkState, PeerLinks};
use crate::state::{NodeId, Owner};

/// The end that has opened a connection gives it up after this time. The other end waits longer.
const SILENCE: Duration = Duration::from_millis(1500);

/// The end that has opened a connection waits this long for a pong.
const PONG_WAIT: Duration = Duration::from_secs(1);

impl Arriving {
    /// `progress` does not know the first bytes of a connection, so the stream's `age` counts too.
    pub(super) fn note_end(&self, age: Duration) {
        // A healthy peer closes its stream only after a silence. Its last ping can arrive before or
        // after that silence.
        let was_steady = self.progress.last_gap().is_some_and(|gap| gap < PONG_WAIT);
        let was_heard = age < SILENCE || (was_steady && self.progress.was_heard_within(PONG_WAIT));
        self.was_reset.store(was_heard, Ordering::Relaxed);
    }
}

impl Peers {
    /// Each live peer, and whether both directions of its link work.
    pub(crate) fn heard(&self) -> Vec<(Owner, bool)> {
        let links = self.0.links.load();
        let peers = links.iter().map(|(&node, link)| {
            let owner = Owner { node, incarnation: link.to().incarnation };
            (owner, link.is_up() && self.is_receiving(node))
        });
        peers.collect()
    }

    /// Whether the link to `node` has broken, and its machine refuses a new connection. Usually the
    /// process has died, but a firewall or a proxy can cause this too.
    pub(crate) fn is_refused_by(&self, node: NodeId) -> bool {
        self.0.links.load().get(&node).is_some_and(|link| link.is_refused())
    }

    /// Whether `node` refuses connections, or has closed its stream and opened no new one. A container
    /// that crashes does only the latter, because its address disappears. A stall does neither.
    pub(crate) fn may_have_crashed(&self, node: NodeId) -> bool {
        let arriving = self.0.arriving.load();
        self.is_refused_by(node)
            || arriving.get(&node).is_some_and(|it| it.was_reset.load(Ordering::Relaxed))
    }

    /// Resolves when a peer begins to refuse connections. Only one task may wait here.
    pub(crate) async fn next_refusal(&self) {
        self.0.me.refusal.notified().await
    }

    fn is_receiving(&self, node: NodeId) -> bool {
        self.was_heard_within(node, SILENCE)
    }

    pub(crate) fn silence_of(&self, node: NodeId) -> Option<Duration> {
        self.0.arriving.load().get(&node)?.progress.silence()
    }

    pub(crate) fn was_heard_within(&self, node: NodeId, time: Duration) -> bool {
        self.0.arriving.load().get(&node).is_some_and(|it| it.progress.was_heard_within(time))
    }
}

impl PeerLinks for Peers {
    fn states(&self) -> Vec<LinkState> {
        let links = self.0.links.load();
        let states = links.iter().map(|(node, link)| LinkState {
            node: *node,
            is_sending: link.is_up(),
            is_receiving: self.is_receiving(*node),
            is_refused: link.is_refused(),
        });
        states.collect()
    }
}

impl fmt::Debug for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Peers").field("me", &self.0.me).finish_non_exhaustive()
    }
}
