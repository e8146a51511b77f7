//! Replaces packets to certain rooms by other packets, when a node delivers them.
//!
//! The API dialect uses this: an emit to the subscribers of an event is one packet to one room, in
//! the log and between nodes. Each subscriber then gets a packet that depends on its query.

use std::sync::{Arc, Mutex, MutexGuard};

use bytestring::ByteString;
use foldhash::fast::FixedState;
use hashbrown::HashMap;

use crate::adapter::local::room_events::RoomWatcher;
use crate::protocol::socketio::Payload;
use crate::state::{Rooms, SocketId};
use crate::util::lock::Lock as _;

/// Replaces packets to certain rooms by *parts*, each of them for the members of other rooms.
///
/// Each node calls it when it delivers a packet. So an emit remains one packet in the log and
/// between nodes, while each socket's packet depends on the names of the other rooms that it is
/// in. Packets that expect an ack are never replaced.
pub trait Projector: Send + Sync + 'static {
    /// A room of this node got its first member (`is_there`) or lost its last one. Membership for
    /// direct packets and for replicated packets both count.
    ///
    /// Called while locks are held: it may only store the information.
    fn handle_room(&self, room: &ByteString, is_there: bool);

    /// The parts that replace a packet to `room`, for all sockets of this node.
    fn project(&self, room: &str, payload: &Payload) -> Vec<Part>;

    /// The parts that replace a packet to `room`, for one socket that missed the packet. `rooms`
    /// are the rooms that the socket was in at the packet's position in the log. The caller
    /// ignores [`Part::rooms`].
    fn project_for(&self, room: &str, payload: &Payload, rooms: &[&str]) -> Vec<Part>;
}

/// One of the packets that replace another.
#[derive(Clone, Debug)]
pub struct Part {
    /// Identifies the part, and is the same on every node. Parts are delivered in the order of
    /// their keys. A client that comes back after it has received only some parts sends the key of
    /// the last part in its offset.
    pub key: u32,
    /// The rooms whose members get this part. A socket in several of them gets it once.
    pub rooms: Rooms,
    pub payload: Payload,
}

/// A projector with its prefix. It handles the rooms whose names begin with this prefix.
pub(in crate::adapter) struct Projection {
    pub(in crate::adapter) prefix: Box<str>,
    pub(in crate::adapter) projector: Arc<dyn Projector>,
    pub(in crate::adapter) members: Mutex<HashMap<ByteString, usize, FixedState>>,
}

impl Projection {
    fn members(&self) -> MutexGuard<'_, HashMap<ByteString, usize, FixedState>> {
        self.members.locked()
    }
}

impl std::fmt::Debug for Projection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Projection").field("prefix", &self.prefix).finish_non_exhaustive()
    }
}

impl RoomWatcher for Projection {
    fn count(&self, room: &ByteString, added: usize) {
        if added == 0 || !room.starts_with(&*self.prefix) {
            return;
        }
        let mut members = self.members();
        let count = members.entry(room.clone()).or_default();
        *count += added;
        if *count == added {
            self.projector.handle_room(room, true);
        }
    }

    fn joined(&self, room: &ByteString, _socket: SocketId) {
        self.count(room, 1);
    }

    fn left(&self, room: &ByteString, _socket: SocketId) {
        let mut members = self.members();
        let Some(count) = members.get_mut(room) else { return };
        *count -= 1;
        if *count == 0 {
            members.remove(room);
            self.projector.handle_room(room, false);
        }
    }
}
