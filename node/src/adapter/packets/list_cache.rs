//! Keeps the encoded lists of members for one version of the roster. When many watchers reconnect,
//! the list of a room is encoded once, and their outboxes share it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use super::encoded::Encoded;
use crate::protocol::socketio::Payload;
use crate::state::RoomKey;
use crate::util::lock::Lock as _;

/// At this size the cache is emptied.
const MAX_BYTES: usize = 8 << 20;

/// What a list takes beside its texts.
const LIST_BYTES: usize = 256;

#[derive(Clone)]
pub(in crate::adapter) struct EncodedList {
    pub(in crate::adapter) payload: Payload,
    pub(in crate::adapter) packet: Arc<Encoded>,
}

#[derive(Default)]
pub(in crate::adapter) struct ListCache(Mutex<CachedLists>);

#[derive(Default)]
struct CachedLists {
    version: u64,
    bytes: usize,
    by_room: BTreeMap<RoomKey, EncodedList>,
}

impl ListCache {
    pub(in crate::adapter) fn get_or_encode(
        &self,
        version: u64,
        room: RoomKey,
        encode: impl FnOnce(&RoomKey) -> EncodedList,
    ) -> EncodedList {
        let mut lists = self.0.locked();
        if lists.version != version || lists.bytes >= MAX_BYTES {
            *lists = CachedLists { version, ..CachedLists::default() };
        }
        if let Some(list) = lists.by_room.get(&room) {
            return list.clone();
        }
        let list = encode(&room);
        lists.bytes += LIST_BYTES + room.bytes() + 2 * list.payload.json.len();
        lists.by_room.insert(room, list.clone());
        list
    }
}
