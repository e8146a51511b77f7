//! The calls with which a socket joins and leaves rooms.

use std::sync::MutexGuard;

use bytestring::ByteString;

use super::{MiddlewareRooms, Socket};
use crate::adapter::Phase;
use crate::raft::Receipt;
use crate::server::broadcast::into_rooms::IntoRooms;
use crate::server::broadcast::receipts::{Agreed, EmitError};
use crate::state::{MAX_ROOMS, Rooms};

impl Socket {
    /// Joins one or several rooms.
    ///
    /// When the result is `Ok`, emits to the room from any node reach the socket. Direct emits of
    /// this node reach it as soon as this method has been called. In middleware, the join takes
    /// effect when the client connects.
    ///
    /// A socket can be in 4,096 rooms. Further joins fail with [`EmitError::TooManyRooms`].
    pub fn join(&self, rooms: impl IntoRooms) -> Agreed {
        let rooms = self.without_own_room(rooms);
        let mut fits = true;
        let add = |collected: &mut Rooms| {
            fits = collected.len() + rooms.len() <= MAX_ROOMS;
            if fits {
                collected.extend(rooms.iter().cloned());
            }
        };
        if self.change_middleware_rooms(add) {
            let done = || Receipt::done().into();
            return if fits { done() } else { Agreed::refused(EmitError::TooManyRooms) };
        }
        self.0.namespace.adapter.join(self.id(), rooms).into()
    }

    /// Leaves one or several rooms. When the result is `Ok`, emits to the room do not reach the
    /// socket any more.
    pub fn leave(&self, rooms: impl IntoRooms) -> Agreed {
        let rooms = self.without_own_room(rooms);
        if self.change_middleware_rooms(|collected| collected.retain(|room| !rooms.contains(room)))
        {
            return Receipt::done().into();
        }
        self.0.namespace.adapter.leave(self.id(), rooms).into()
    }

    /// Changes the rooms that are collected while middleware runs. Returns false if the socket has
    /// been proposed already.
    fn change_middleware_rooms(&self, change: impl FnOnce(&mut Rooms)) -> bool {
        if self.0.recipient.phase() != Phase::Connecting {
            return false;
        }
        match &mut *self.middleware_rooms() {
            MiddlewareRooms::Collected(rooms) => {
                change(rooms.get_or_insert_default());
                true
            }
            MiddlewareRooms::Proposed => false,
        }
    }

    /// Removes the room that is named after the socket's id. A socket can neither join nor leave
    /// it.
    fn without_own_room(&self, rooms: impl IntoRooms) -> Rooms {
        let mut rooms = rooms.into_rooms();
        rooms.retain(|room| room.as_bytes() != self.id().as_str().as_bytes());
        rooms
    }

    /// Returns the rooms that the socket is in, including the room that is named after its id. A
    /// room is in the list once the cluster has committed the join.
    pub fn rooms(&self) -> Vec<ByteString> {
        let mut rooms = vec![ByteString::from(self.id().as_str())];
        if let Some(row) = self.0.namespace.view().socket(self.id()) {
            rooms.extend(row.rooms().map(ByteString::from));
        }
        rooms
    }

    /// Returns the rooms that middleware has joined. Each later join is a change of its own.
    pub(crate) fn take_middleware_rooms(&self) -> Rooms {
        match std::mem::replace(&mut *self.middleware_rooms(), MiddlewareRooms::Proposed) {
            MiddlewareRooms::Collected(rooms) => rooms.map(|rooms| *rooms).unwrap_or_default(),
            MiddlewareRooms::Proposed => Rooms::new(),
        }
    }

    fn middleware_rooms(&self) -> MutexGuard<'_, MiddlewareRooms> {
        self.0
            .middleware_rooms
            .lock()
            .expect("nothing panics while it holds a socket's collected rooms")
    }
}
