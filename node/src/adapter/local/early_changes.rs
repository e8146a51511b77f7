//! Lets a worker's join or leave count for replicated packets before it is committed.
//!
//! A handler may join a room and then start a job that emits to the room. The two changes reach the
//! log by different paths, so the emit can be committed first. To give the result of the official
//! server, the client's node counts the join for such a packet. A change is *early* from the call
//! until its own position in the log.
//!
//! The packets that an early change affects are all those behind one log index. So a client that
//! has received one packet of a room also receives the following ones, except those of an
//! `exempt_sender`, which were proposed before the call. Recovery replays a room only from the commit
//! of the join, so a socket whose connection is lost between such a packet and that commit ends.
//!
//! Emits of other workers rely on this. Calls of the HTTP API wait for the commit (`gateway/barrier/`).
//!
//! A change also stops counting when its worker has a new link. The worker resends the call there,
//! and its later calls must not see the old link's copy, which a cut-off node can hold for seconds.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};

use bytestring::ByteString;
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use smallvec::SmallVec;

use crate::state::{CallerLink, NodeId, RoomAction};
use crate::util::lock::Lock as _;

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
    /// The link on which the worker has made the call.
    pub(crate) link: CallerLink,
}

/// Set once the worker has a later link. All early changes of one link share this flag.
type ReplacedFlag = Arc<AtomicBool>;

/// The links that have early changes in a namespace.
#[derive(Debug, Default)]
pub(in crate::adapter) struct EarlyLinks(Mutex<Vec<(CallerLink, Weak<AtomicBool>)>>);

impl EarlyLinks {
    /// Tracks the link for as long as the flag lives.
    pub(in crate::adapter) fn track(&self, link: CallerLink) -> ReplacedFlag {
        let mut links = self.0.locked();
        links.retain(|(_, flag)| flag.strong_count() > 0);
        let known = links.iter().filter(|(it, _)| *it == link).find_map(|(_, it)| it.upgrade());
        known.unwrap_or_else(|| {
            let flag = ReplacedFlag::default();
            links.push((link, Arc::downgrade(&flag)));
            flag
        })
    }

    /// Stops counting the changes of replaced links. No lock is held while `is_replaced` runs.
    pub(in crate::adapter) fn mark_replaced(&self, is_replaced: impl Fn(CallerLink) -> bool) {
        let links: SmallVec<_, 4> =
            self.0.locked().iter().filter_map(|(link, it)| Some((*link, it.upgrade()?))).collect();
        for (_, flag) in links.iter().filter(|(link, _)| is_replaced(*link)) {
            flag.store(true, Ordering::Relaxed);
        }
    }
}

/// Where a replicated packet is in the log, and which node has proposed it.
#[derive(Clone, Copy, Debug)]
pub(in crate::adapter) struct PacketOrigin {
    pub(in crate::adapter) index: u64,
    pub(in crate::adapter) sender: NodeId,
}

/// The changes of one socket in one room, with their ids, in the order of their calls.
type Calls = SmallVec<(u64, EarlyChange, ReplacedFlag), 1>;

/// The early changes in one shard, by slot and room. The proposal queues limit their number.
#[derive(Debug, Default)]
pub(super) struct EarlyChanges {
    sockets: HashMap<u32, HashMap<ByteString, Calls, FixedState>, FixedState>,
    last_id: u64,
}

impl EarlyChanges {
    /// Returns the id of the change.
    pub(super) fn begin(
        &mut self,
        slot: u32,
        rooms: &[ByteString],
        change: EarlyChange,
        is_replaced: &ReplacedFlag,
    ) -> u64 {
        self.last_id += 1;
        let of_socket = self.sockets.entry(slot).or_default();
        for room in rooms {
            of_socket.entry(room.clone()).or_default().push((
                self.last_id,
                change,
                is_replaced.clone(),
            ));
        }
        self.last_id
    }

    /// Ends a change in one room. Returns whether the socket has other early changes there.
    pub(super) fn end(&mut self, slot: u32, room: &str, id: u64) -> bool {
        let Some(of_socket) = self.sockets.get_mut(&slot) else { return false };
        let Some(calls) = of_socket.get_mut(room) else { return false };
        calls.retain(|(other, ..)| *other != id);
        if !calls.is_empty() {
            return true;
        }
        of_socket.remove(room);
        if of_socket.is_empty() {
            self.sockets.remove(&slot);
        }
        false
    }

    pub(super) fn has_socket(&self, slot: u32) -> bool {
        self.sockets.contains_key(&slot)
    }

    pub(super) fn forget_socket(&mut self, slot: u32) {
        self.sockets.remove(&slot);
    }

    /// Whether the socket is in the room for this packet. `None` if no early change counts for it.
    pub(super) fn is_member(&self, slot: u32, room: &str, packet: PacketOrigin) -> Option<bool> {
        let calls = self.sockets.get(&slot)?.get(room)?;
        let (_, last, _) = calls.iter().rfind(|(_, change, is_replaced)| {
            packet.index > change.after_index
                && change.exempt_sender != Some(packet.sender)
                && !is_replaced.load(Ordering::Relaxed)
        })?;
        Some(last.action == RoomAction::Join)
    }
}
