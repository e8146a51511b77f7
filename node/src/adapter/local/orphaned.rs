//! Marks sockets that are still connected to this node but that the cluster no longer assigns to
//! it.
//!
//! In a namespace with recovery, all sockets become orphaned when the cluster declares this node
//! dead. The node marks them when it has registered again. See
//! [`recover_socket`](crate::adapter::recovery::recover_socket) for how the node gets them back.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytestring::ByteString;

use super::Local;
use super::recipient::Recipient;
use crate::state::{ClaimKey, LogPosition, RoomAction, SessionValue, SocketId};
use crate::util::lock::Lock as _;

impl Local {
    /// Marks all sockets as orphaned, so that replicated packets skip them. The sockets have
    /// received their packets up to `position`. A socket that is orphaned already keeps its
    /// earlier position.
    pub(in crate::adapter) fn orphan_all(&self, position: LogPosition) {
        for shard in &self.shards {
            let mut shard = shard.locked();
            let before = shard.orphaned.len();
            for slot in shard.slots.values().copied().collect::<Vec<_>>() {
                shard.orphaned.entry(slot).or_insert(position);
            }
            self.orphaned.fetch_add(shard.orphaned.len() - before, Ordering::Relaxed);
        }
    }

    pub(in crate::adapter) fn has_orphaned(&self) -> bool {
        self.orphaned.load(Ordering::Relaxed) > 0
    }

    /// All orphaned sockets, each with the log position up to which it has received all packets.
    pub(in crate::adapter) fn orphaned(&self) -> Vec<(Arc<Recipient>, LogPosition)> {
        let mut orphaned = Vec::new();
        for shard in &self.shards {
            let shard = shard.locked();
            orphaned.extend(shard.orphaned.iter().filter_map(|(slot, position)| {
                let socket = shard.sockets[*slot as usize].as_ref()?;
                Some((socket.recipient.clone(), *position))
            }));
        }
        orphaned
    }

    /// An orphaned socket, if it belongs to the connection `claim`.
    pub(in crate::adapter) fn get_orphaned(
        &self,
        id: &SocketId,
        claim: ClaimKey,
    ) -> Option<Arc<Recipient>> {
        let shard = self.shard(id);
        let slot = *shard.slots.get(id)?;
        let socket = shard.sockets[slot as usize].as_ref()?;
        let is_same = shard.orphaned.contains_key(&slot) && socket.recipient.claim == claim;
        is_same.then(|| socket.recipient.clone())
    }

    /// The cluster has assigned the socket to this node again. It is now in exactly these rooms.
    pub(in crate::adapter) fn reclaim(
        &self,
        id: &SocketId,
        rooms: &[ByteString],
        session: Option<Arc<SessionValue>>,
    ) {
        let mut shard = self.shard(id);
        let Some(slot) = shard.slots.get(id).copied() else { return };
        self.clear_orphaned(&mut shard, slot);
        let Some(socket) = &mut shard.sockets[slot as usize] else { return };
        let before = socket.rooms.clone();
        let replaced = std::mem::replace(&mut socket.session, session.clone());
        shard.reindex(slot, replaced.as_deref(), session.as_deref());
        let kept: BTreeSet<_> = rooms.iter().collect();
        for room in before.iter().filter(|room| !kept.contains(room)) {
            shard.change(slot, room, |membership| membership.apply_committed(RoomAction::Leave));
        }
        for room in rooms {
            shard.change(slot, room, |membership| membership.apply_committed(RoomAction::Join));
        }
    }
}
