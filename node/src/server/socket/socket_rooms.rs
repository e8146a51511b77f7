//! The calls with which a socket joins and leaves rooms.

use bytestring::ByteString;

use crate::adapter::Phase;
use crate::raft::Receipt;
use crate::server::broadcast::into_rooms::{IntoRooms, without_duplicates};
use crate::server::broadcast::receipts::{Agreed, EmitError};
use crate::server::objects::socket_object::{CollectedRooms, MiddlewareRooms, Socket};
use crate::state::{MAX_ROOMS, Rooms};

impl Socket {
    /// Joins one or several rooms.
    ///
    /// When the result is `Ok`, replicated emits to the room from any node reach the socket.
    /// Direct emits of this node reach it as soon as this method has been called, and those of
    /// another node once that node has applied the join. In middleware, the join takes effect when
    /// the client connects.
    ///
    /// A socket can be in 4,096 rooms, with names of up to 4,096 bytes. Other joins fail with
    /// [`EmitError::TooManyRooms`].
    pub fn join(&self, rooms: impl IntoRooms) -> Agreed {
        let rooms = without_duplicates(self.without_own_room(rooms));
        if !self.adapter().admits_room_names(&rooms) {
            return Agreed::refused(EmitError::TooManyRooms);
        }
        match self.change_middleware_rooms(|collected| add_rooms(&mut collected.joined, &rooms)) {
            Some(Ok(())) => Receipt::done().into(),
            Some(Err(error)) => Agreed::refused(error),
            None => self.adapter().join(self.id(), rooms).into(),
        }
    }

    /// Leaves one or several rooms. When the result is `Ok`, emits to the room do not reach the
    /// socket any more. In middleware, a recovered socket leaves only after it has connected,
    /// and `Ok` does not tell whether that succeeds.
    pub fn leave(&self, rooms: impl IntoRooms) -> Agreed {
        let rooms = self.without_own_room(rooms);
        let remove = |collected: &mut CollectedRooms| {
            collected.joined.retain(|room| !rooms.contains(room));
            if self.recovered() {
                collected.left.extend(rooms.iter().cloned());
            }
        };
        match self.change_middleware_rooms(remove) {
            Some(()) => Receipt::done().into(),
            None => self.adapter().leave(self.id(), rooms).into(),
        }
    }

    /// Changes the rooms that are collected while middleware runs. Returns `None` once they are
    /// taken, or the socket is no longer connecting.
    fn change_middleware_rooms<R>(
        &self,
        change: impl FnOnce(&mut CollectedRooms) -> R,
    ) -> Option<R> {
        if self.recipient().phase() != Phase::Connecting {
            return None;
        }
        match &mut *self.middleware_rooms() {
            MiddlewareRooms::Collected(rooms) => Some(change(rooms.get_or_insert_default())),
            MiddlewareRooms::Proposed => None,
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
        if let Some(row) = self.adapter().view().socket(self.id()) {
            rooms.extend(row.rooms().map(ByteString::from));
        }
        rooms
    }

    /// Proposes the joins and leaves of middleware for a socket that has been recovered. Nobody
    /// learns if they fail.
    pub(in crate::server) fn propose_middleware_rooms(&self) {
        let CollectedRooms { joined, mut left } = self.take_middleware_rooms();
        left.retain(|room| !joined.contains(room));
        if !left.is_empty() {
            drop(self.leave(left));
        }
        if !joined.is_empty() {
            drop(self.join(joined));
        }
    }

    /// Takes the joins and leaves of middleware. After this call, each join or leave is proposed
    /// as a change of its own.
    pub(in crate::server) fn take_middleware_rooms(&self) -> CollectedRooms {
        match std::mem::replace(&mut *self.middleware_rooms(), MiddlewareRooms::Proposed) {
            MiddlewareRooms::Collected(rooms) => rooms.map(|rooms| *rooms).unwrap_or_default(),
            MiddlewareRooms::Proposed => CollectedRooms::default(),
        }
    }
}

/// Adds all `rooms`, or none if there would be more than [`MAX_ROOMS`] different ones.
fn add_rooms(collected: &mut Rooms, rooms: &Rooms) -> Result<(), EmitError> {
    if collected.len() + rooms.len() <= MAX_ROOMS {
        collected.extend(rooms.iter().cloned());
        return Ok(());
    }
    let all = without_duplicates(collected.iter().chain(rooms).cloned().collect());
    if all.len() > MAX_ROOMS {
        return Err(EmitError::TooManyRooms);
    }
    *collected = all;
    Ok(())
}
