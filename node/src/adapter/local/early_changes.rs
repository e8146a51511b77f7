//! Lets a worker's join or leave count for replicated packets before it is committed.
//!
//! A handler may join a room and then start a job that emits to the room. The two changes reach the
//! log by different paths, so the emit can be committed first. To give the result of the official
//! server, the client's node counts the join for such a packet. A change is *early* from the call
//! until its own position in the log.
//!
//! The packets that an early change affects are all those behind one log index. So a client that
//! has received one packet of a room also receives the following ones.

use bytestring::ByteString;
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use smallvec::SmallVec;

use crate::state::{NodeId, RoomAction};

/// An uncommitted join or leave, and the packets for which it counts.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct EarlyChange {
    pub(crate) action: RoomAction,
    /// The last log entry that the worker's node had received at the call. Packets up to this entry
    /// were emitted before the call.
    pub(crate) after_index: u64,
    /// The worker's node, if the worker has uncommitted emits, which must see the old membership.
    /// The log has that node's packets and the change in their true order anyway.
    pub(crate) exempt_sender: Option<NodeId>,
}

/// Where a replicated packet is in the log, and which node has proposed it.
#[derive(Clone, Copy, Debug)]
pub(in crate::adapter) struct PacketOrigin {
    pub(in crate::adapter) index: u64,
    pub(in crate::adapter) sender: NodeId,
}

/// The changes of one socket in one room, with their ids, in the order of their calls.
type Calls = SmallVec<(u64, EarlyChange), 1>;

/// The early changes in one shard, by slot and room. The proposal queues limit their number.
#[derive(Debug, Default)]
pub(super) struct EarlyChanges {
    sockets: HashMap<u32, HashMap<ByteString, Calls, FixedState>, FixedState>,
    last_id: u64,
}

impl EarlyChanges {
    /// Returns the id of the change.
    pub(super) fn begin(&mut self, slot: u32, rooms: &[ByteString], change: EarlyChange) -> u64 {
        self.last_id += 1;
        let of_socket = self.sockets.entry(slot).or_default();
        for room in rooms {
            of_socket.entry(room.clone()).or_default().push((self.last_id, change));
        }
        self.last_id
    }

    /// Ends a change in one room. Returns whether the socket has other early changes there.
    pub(super) fn end(&mut self, slot: u32, room: &str, id: u64) -> bool {
        let Some(of_socket) = self.sockets.get_mut(&slot) else { return false };
        let Some(calls) = of_socket.get_mut(room) else { return false };
        calls.retain(|(other, _)| *other != id);
        if !calls.is_empty() {
            return true;
        }
        of_socket.remove(room);
        if of_socket.is_empty() {
            self.sockets.remove(&slot);
        }
        false
    }

    pub(super) fn forget_socket(&mut self, slot: u32) {
        self.sockets.remove(&slot);
    }

    /// Whether the socket is in the room for this packet. `None` if no early change counts for it.
    pub(super) fn is_member(&self, slot: u32, room: &str, packet: PacketOrigin) -> Option<bool> {
        let calls = self.sockets.get(&slot)?.get(room)?;
        let (_, last) = calls.iter().rfind(|(_, change)| {
            packet.index > change.after_index && change.exempt_sender != Some(packet.sender)
        })?;
        Some(last.action == RoomAction::Join)
    }
}
