//! Proposes joins and leaves.
//!
//! On this node, a join counts for direct packets as soon as it is called. When it is committed,
//! the delivery task makes it count for replicated packets too, and then answers the receipt.

use std::sync::Arc;

use bytestring::ByteString;
use tracing::warn;

use super::Adapter;
use crate::adapter::local::room_events::{RoomEvent, RoomEventWatcher};
use crate::limits::WarningLimit;
use crate::metrics;
use crate::raft::Receipt;
use crate::state::{Change, Outcome, RoomAction, Rooms, SocketId, Target};

/// Every node stores the name of each room, and clients often choose it.
pub(crate) const MAX_ROOM_NAME_BYTES: usize = 4096;

static WARNINGS: WarningLimit = WarningLimit::new();

/// The outcome of a join that `Adapter::admits_room_names` has refused.
fn refused_join() -> Receipt {
    let (waiter, receipt) = Receipt::pending();
    waiter.answer(Ok(Outcome::TooManyRooms));
    receipt
}

impl Adapter {
    /// Whether sockets may join rooms with these names. Reports a refusal.
    pub(crate) fn admits_room_names(&self, rooms: &[ByteString]) -> bool {
        let Some(room) = rooms.iter().find(|room| room.len() > MAX_ROOM_NAME_BYTES) else {
            return true;
        };
        metrics::CLIENT_LIMITS.long_room_names.add(1);
        if WARNINGS.admit("room name") {
            let (namespace, bytes, max_bytes) = (&self.name, room.len(), MAX_ROOM_NAME_BYTES);
            warn!(%namespace, bytes, max_bytes, "join refused, because a room name is too long");
        }
        false
    }

    /// Whether a leave of this room has to be replicated. A name that is too long has members only
    /// if a node of a release has let them in.
    pub(crate) fn may_have_members(&self, room: &str) -> bool {
        room.len() <= MAX_ROOM_NAME_BYTES || !self.view().nodes_of_room(&self.name, room).is_empty()
    }

    /// Proposes a join. The receipt resolves once this node has applied it.
    pub fn join(self: &Arc<Self>, socket: SocketId, rooms: Rooms) -> Receipt {
        if !self.admits_room_names(&rooms) {
            return refused_join();
        }
        self.propose_rooms(socket, rooms, RoomAction::Join)
    }

    pub fn leave(self: &Arc<Self>, socket: SocketId, mut rooms: Rooms) -> Receipt {
        rooms.retain(|room| self.may_have_members(room));
        self.propose_rooms(socket, rooms, RoomAction::Leave)
    }

    fn propose_rooms(
        self: &Arc<Self>,
        socket: SocketId,
        rooms: Rooms,
        action: RoomAction,
    ) -> Receipt {
        let claim = self.local.begin_room_call(&socket, &rooms, action);
        let (waiter, receipt) = Receipt::pending();
        let (adapter, called_rooms) = (self.clone(), rooms.clone());
        let waiter = waiter.before_answer(move |_answer| {
            if let Some(claim) = claim {
                adapter.local.end_room_call(&socket, claim, &called_rooms);
            }
        });
        let change = match action {
            RoomAction::Join => Change::Join { socket, rooms },
            RoomAction::Leave => Change::Leave { socket, rooms },
        };
        self.cluster.raft.proposals().propose_with(change, waiter);
        receipt
    }

    pub fn join_matching(self: &Arc<Self>, target: Target, rooms: Rooms) -> Receipt {
        if !self.admits_room_names(&rooms) {
            return refused_join();
        }
        self.propose_join_matching(Change::JoinMatching {
            namespace: self.name.clone(),
            target: target.into(),
            rooms,
        })
    }

    pub fn leave_matching(&self, target: Target, mut rooms: Rooms) -> Receipt {
        rooms.retain(|room| self.may_have_members(room));
        self.propose(Change::LeaveMatching {
            namespace: self.name.clone(),
            target: target.into(),
            rooms,
        })
    }

    /// Calls `listener` for each change in this node's rooms from now on, in order, in a task of
    /// its own.
    pub fn watch_rooms(&self, listener: impl Fn(RoomEvent) + Send + Sync + 'static) {
        self.watch_rooms_and_drops(listener, || {});
    }

    /// Like `watch_rooms`. If the listener was so slow that events were dropped, calls
    /// `on_dropped` once it has caught up.
    pub(crate) fn watch_rooms_and_drops(
        &self,
        listener: impl Fn(RoomEvent) + Send + Sync + 'static,
        on_dropped: impl Fn() + Send + 'static,
    ) {
        let (watcher, run_listener) =
            RoomEventWatcher::new(self.name.clone(), Box::new(listener), on_dropped);
        self.local.watch(watcher);
        self.cluster.spawn(run_listener);
    }
}
