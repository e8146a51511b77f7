//! Finds the sessions that end before their expiry time: those of connections whose node has died,
//! to which no client can return, and empty ones when memory is short.

use foldhash::HashSet;

use crate::state::State;
use crate::state::change::feature_level::FeatureLevel;
use crate::state::change::id::SessionId;
use crate::state::change::{Change, NodeId};

/// How long the session of a dead node's connection stays readable. A node that was only paused
/// still runs its disconnect handlers.
const ABANDONED_SESSION_MS: u64 = 60 * 1000;

impl State {
    /// Up to `limit` changes for the leader to propose. They end the sessions of dead nodes'
    /// connections, the oldest first: after [`ABANDONED_SESSION_MS`], or earlier while all sessions
    /// take more than `wanted_bytes`. A session stays until the hook for its departed socket has
    /// run.
    pub(crate) fn sessions_to_free(
        &self,
        now_ms: u64,
        wanted_bytes: u64,
        limit: usize,
    ) -> Vec<Change> {
        let mut excess = self.sessions.bytes().saturating_sub(wanted_bytes);
        let is_old = |since_ms: u64| since_ms.saturating_add(ABANDONED_SESSION_MS) <= now_ms;
        let mut sessions = self.sessions.abandoned(now_ms).peekable();
        if !sessions.peek().is_some_and(|oldest| excess > 0 || is_old(oldest.since_ms)) {
            return Vec::new();
        }
        let due: HashSet<_> = self.departures.waiting().map(|gone| gone.session).collect();
        sessions
            .filter(|session| !due.contains(&session.id))
            .map_while(|session| {
                let ends = excess > 0 || is_old(session.since_ms);
                excess = excess.saturating_sub(session.bytes);
                ends.then_some(Change::SessionDestroy { session: session.id })
            })
            .take(limit)
            .collect()
    }

    /// Ends unused sessions without values while all sessions take more than `wanted_bytes`. A
    /// client that never presents its token leaves one behind with each connection. A session that
    /// is used before its change applies stays.
    pub(crate) fn empty_sessions_to_free(
        &self,
        now_ms: u64,
        wanted_bytes: u64,
        limit: usize,
    ) -> Vec<Change> {
        let mut excess = self.sessions.bytes().saturating_sub(wanted_bytes);
        if excess == 0 || self.feature_level < FeatureLevel::SIXTH {
            return Vec::new();
        }
        let changes = self.sessions.spare(now_ms).map_while(|(id, revision, bytes)| {
            let is_needed = excess > 0;
            excess = excess.saturating_sub(bytes);
            let session = SessionId::from_bits(*id);
            is_needed.then_some(Change::SessionExpired { session, revision })
        });
        changes.take(limit).collect()
    }

    /// About how much memory the sessions of dead nodes take. This includes those of nodes that
    /// are not declared dead yet, because their clients come back sooner than that.
    pub(crate) fn lost_sessions_bytes(
        &self,
        now_ms: u64,
        is_unreachable: impl Fn(NodeId) -> bool,
    ) -> u64 {
        let sockets = self.sockets.count(|owner| {
            self.is_ended(owner) || (self.nodes.is_alive(owner) && is_unreachable(owner.node))
        });
        let sessions = sockets + self.sessions.max_abandoned(now_ms);
        self.sessions.bytes() / self.sessions.len().max(1) as u64 * sessions as u64
    }
}
