//! Begins and ends the early joins and leaves of workers: see `local/early_changes.rs`.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::Adapter;
use crate::adapter::local::early_changes::EarlyChange;
use crate::state::{RoomAction, Rooms, SocketId};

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
    /// at this node.
    pub(crate) fn count_early(
        self: &Arc<Self>,
        socket: SocketId,
        mut rooms: Rooms,
        mut change: EarlyChange,
    ) -> Option<EarlyRooms> {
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
}
