//! Limits the memory of all sessions together, which every node of the cluster has to store.
//!
//! Large sessions may take only half of it. So a client that writes large sessions does not keep
//! others from logging in.
//!
//! The sessions of a dead node's connections do not count, up to the size of the limit. Their
//! clients log in again before the leader can end them.

use tracing::warn;

use crate::adapter::Cluster;
use crate::metrics::CLIENT_LIMITS;
use crate::state::{SessionId, State};
use crate::util::errors::ErrorKind;
use crate::util::limits::WarningLimit;

/// A session with a longer JSON text is large.
const SMALL_BYTES: usize = 4 << 10;

static WARNINGS: WarningLimit = WarningLimit::new();

/// The setting `session.max_total_bytes`.
pub(crate) struct TotalLimit(pub(super) u64);

impl TotalLimit {
    /// The size of all sessions from which none may grow to a text of this length.
    pub(crate) fn for_text_of(&self, cluster: &Cluster, bytes: usize) -> u64 {
        let limit = self.without_dead_nodes(bytes);
        if cluster.raft().read_state(State::sessions_bytes) < limit {
            return limit;
        }
        let now_ms = cluster.raft().cluster_time_ms();
        // `reaches` takes no lock.
        let lost = |state: &State| state.lost_sessions_bytes(now_ms, |node| !cluster.reaches(node));
        limit.saturating_add(cluster.raft().read_state(lost).min(limit))
    }

    fn without_dead_nodes(&self, bytes: usize) -> u64 {
        let max_bytes = self.0;
        if bytes > SMALL_BYTES { max_bytes / 2 } else { max_bytes }
    }

    /// Whether a session may get a text of this length. One that does not grow always may.
    /// `session` is `None` for a new one.
    pub(crate) fn check(
        &self,
        cluster: &Cluster,
        session: Option<SessionId>,
        bytes: usize,
    ) -> Result<(), ErrorKind> {
        let (max_bytes, limit) = (self.0, self.without_dead_nodes(bytes));
        let grows = |state: &State| {
            session.and_then(|id| state.session_row(id)).is_none_or(|row| bytes > row.text_len())
        };
        let raft = cluster.raft();
        if raft.read_state(|state| state.sessions_bytes() < limit || !grows(state))
            || raft.read_state(State::sessions_bytes) < self.for_text_of(cluster, bytes)
        {
            return Ok(());
        }
        CLIENT_LIMITS.all_sessions.add(1);
        if WARNINGS.admit("sessions") {
            warn!(
                bytes,
                max_bytes,
                "session rejected, because all sessions have reached session.max_total_bytes"
            );
        }
        Err(ErrorKind::SessionsFull)
    }
}
