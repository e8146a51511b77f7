//! Begins and ends the early joins and leaves of workers: see `local/early_changes.rs`.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::Adapter;
use crate::adapter::local::early_changes::EarlyChange;
use crate::state::{CallerLink, RoomAction, Rooms, SocketId};

/// Keeps a change early. Drop it at the change's position in the log, or when the change has failed.
pub(crate) struct EarlyRooms {
    adapter: Arc<Adapter>,
    socket: SocketId,
    rooms: Rooms,
    id: u64,
}

impl Drop for EarlyRooms {
    fn drop(&mut self) {
        self.adapter.local.end_early_change(&self.socket, &self.rooms, self.id);
    }
}

impl Adapter {
    /// Lets an uncommitted change count for replicated packets. Returns `None` if the socket is not
    /// at this node, or if the worker has a later link.
    pub(crate) fn count_early(
        self: &Arc<Self>,
        socket: SocketId,
        mut rooms: Rooms,
        mut change: EarlyChange,
    ) -> Option<EarlyRooms> {
        // The link is tracked before this check, so the delivery task notices a later replacement.
        let _tracked = self.local.early_links.track(change.link);
        if self.is_link_replaced(change.link) {
            return None;
        }
        // A watcher gets the list of members at the commit, and must not get changes before it.
        if change.action == RoomAction::Join
            && let Some(presence) = self.cluster.presence_rooms()
        {
            rooms.retain(|room| presence.watched_by(room).is_none());
        }
        // The packets of earlier tickets were chosen without this change, so some may be missing.
        change.after_index = change.after_index.max(self.fetched_index.load(Ordering::SeqCst));
        let id = self.local.begin_early_change(&socket, &rooms, change)?;
        Some(EarlyRooms { adapter: self.clone(), socket, rooms, id })
    }

    /// Call this before a batch is delivered, because it may have the calls of a worker's new link.
    pub(in crate::adapter) fn expire_early_changes(&self) {
        self.local.early_links.mark_replaced(|link| self.is_link_replaced(link));
    }

    fn is_link_replaced(&self, link: CallerLink) -> bool {
        self.cluster.raft.read_state(|state| state.is_link_replaced(link))
    }
}
