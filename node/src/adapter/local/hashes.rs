//! The hashes of the rooms and of the indexed session values that have sockets on this node.
//!
//! They tell in one lookup that a packet has no recipient here, without the locks of the shards
//! and even without the packet: a ticket has the same hashes.

use std::sync::Mutex;

use foldhash::fast::FixedState;
use hashbrown::HashMap;
use hashbrown::hash_map::Entry;

use crate::state::TargetHash;
use crate::util::lock::Lock as _;

/// How many rooms and values of all shards have each hash. A socket's id counts as a room.
#[derive(Debug, Default)]
pub(in crate::adapter) struct LocalHashes(Mutex<HashMap<TargetHash, u32, FixedState>>);

impl LocalHashes {
    pub(super) fn add(&self, hash: TargetHash) {
        *self.0.locked().entry(hash).or_default() += 1;
    }

    pub(super) fn remove(&self, hash: TargetHash) {
        if let Entry::Occupied(mut count) = self.0.locked().entry(hash) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }

    pub(in crate::adapter) fn contains(&self, hash: TargetHash) -> bool {
        self.0.locked().contains_key(&hash)
    }
}
