//! Proposes joins and leaves.
//!
//! On this node, a join counts for direct packets as soon as it is called. When it is committed,
//! the delivery task makes it count for replicated packets too, and then answers the receipt.

use std::sync::Arc;

use super::Adapter;
use crate::adapter::local::room_events::{RoomEvent, RoomEventWatcher};
use crate::raft::Receipt;
use crate::state::{Change, RoomAction, Rooms, SocketId, Target};

impl Adapter {
    /// Proposes a join. The receipt resolves once this node has applied it.
    pub fn join(self: &Arc<Self>, socket: SocketId, rooms: Rooms) -> Receipt {
        self.propose_rooms(socket, rooms, RoomAction::Join)
    }

    pub fn leave(self: &Arc<Self>, socket: SocketId, rooms: Rooms) -> Receipt {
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
        self.propose_join_matching(Change::JoinMatching {
            namespace: self.name.clone(),
            target: target.into(),
            rooms,
        })
    }

    pub fn leave_matching(&self, target: Target, rooms: Rooms) -> Receipt {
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
