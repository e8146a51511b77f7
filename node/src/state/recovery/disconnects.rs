//! Keeps the disconnects of recoverable sockets for clients that may not have heard of them.
//!
//! The socket itself ends as usual. A client that comes back gets the packets up to the
//! disconnect, and then the disconnect. Without this, it would get a new socket, and a logout
//! would miss it.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use super::socket_history::SocketHistory;
use crate::state::change::id::SocketBits;
use crate::state::change::log_position::LogPosition;
use crate::state::change::session_value::SessionValue;

/// A window keeps this many disconnects. A further one replaces the oldest.
const MAX_KEPT: usize = 100_000;

/// A socket as it was when the application disconnected it.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::state) struct KeptDisconnect {
    pub(in crate::state) pid: [u8; 15],
    pub(in crate::state) position: LogPosition,
    pub(in crate::state) stamp_ms: u64,
    /// The socket has left all its rooms at `position`, also that of its own id.
    pub(in crate::state) history: Arc<SocketHistory>,
    pub(in crate::state) session: Option<Arc<SessionValue>>,
    /// No node has reported the end of the socket: it was detached, or its node has failed.
    pub(in crate::state) is_unsent: bool,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::state) struct KeptDisconnects {
    rows: OrdMap<SocketBits, Arc<KeptDisconnect>>,
    by_age: OrdSet<(u64, SocketBits)>,
}

impl KeptDisconnects {
    pub(in crate::state) fn get(&self, socket: &SocketBits) -> Option<&Arc<KeptDisconnect>> {
        self.rows.get(socket)
    }

    pub(in crate::state) fn iter(
        &self,
    ) -> impl Iterator<Item = (&SocketBits, &Arc<KeptDisconnect>)> {
        self.rows.iter()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    pub(in crate::state) fn insert(&mut self, socket: SocketBits, disconnect: KeptDisconnect) {
        self.remove(&socket);
        if self.rows.len() >= MAX_KEPT {
            self.remove_oldest();
        }
        self.by_age.insert((disconnect.stamp_ms, socket));
        self.rows.insert(socket, Arc::new(disconnect));
    }

    pub(super) fn mark_sent(&mut self, socket: &SocketBits) {
        if let Some(row) = self.rows.get_mut(socket) {
            Arc::make_mut(row).is_unsent = false;
        }
    }

    pub(super) fn remove(&mut self, socket: &SocketBits) {
        if let Some(row) = self.rows.remove(socket) {
            self.by_age.remove(&(row.stamp_ms, *socket));
        }
    }

    fn remove_oldest(&mut self) {
        if let Some((_, socket)) = self.by_age.remove_min() {
            self.rows.remove(&socket);
        }
    }

    pub(super) fn has_overdue(&self, max_age_ms: u64, now_ms: u64) -> bool {
        let oldest = self.by_age.get_min();
        oldest.is_some_and(|(stamp_ms, _)| stamp_ms.saturating_add(max_age_ms) <= now_ms)
    }

    /// Removes the disconnects that are too old, `limit` at most.
    pub(in crate::state) fn expire(&mut self, max_age_ms: u64, now_ms: u64, limit: usize) {
        for _ in 0..limit {
            if !self.has_overdue(max_age_ms, now_ms) {
                return;
            }
            self.remove_oldest();
        }
    }
}
