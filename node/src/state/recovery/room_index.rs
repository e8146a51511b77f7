//! Finds the channel of a room in a recovery window.
//!
//! Clients choose room names, so the hashes have a secret key. Such a hash is slow, and so a packet
//! keeps it until its eviction. Each process has another key, and with it another order of rooms.

use std::hash::{BuildHasher, Hash, Hasher, RandomState};
use std::sync::LazyLock;

use foldhash::fast::FixedState;
use hashbrown::Equivalent;
use imbl::GenericHashMap;
use imbl::shared_ptr::DefaultSharedPtr;
use smallvec::SmallVec;
use triomphe::Arc;

use super::channel::PacketChannel;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RoomHash(u32);

impl RoomHash {
    pub(super) fn of(room: &[u8]) -> Self {
        static SECRET: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        let mut hasher = SECRET.build_hasher();
        hasher.write(room);
        Self(hasher.finish() as u32)
    }
}

/// A usual name lies in the map itself, which saves a cache miss for each look-up.
#[derive(Clone, Debug, PartialEq, Eq)]
struct RoomName(SmallVec<u8, 24>);

impl Hash for RoomName {
    fn hash<H: Hasher>(&self, state: &mut H) {
        HashedRoom::new(&self.0).hash(state);
    }
}

struct HashedRoom<'a>(&'a [u8], RoomHash);

impl<'a> HashedRoom<'a> {
    fn new(room: &'a [u8]) -> Self {
        Self(room, RoomHash::of(room))
    }
}

impl Hash for HashedRoom<'_> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let RoomHash(hash) = self.1;
        state.write_u32(hash);
    }
}

impl Equivalent<RoomName> for HashedRoom<'_> {
    fn equivalent(&self, name: &RoomName) -> bool {
        self.0 == name.0.as_slice()
    }
}

/// The `Arc` keeps the map's many empty slots small.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct RoomIndex(
    GenericHashMap<RoomName, Arc<PacketChannel>, FixedState, DefaultSharedPtr>,
);

impl RoomIndex {
    pub(super) fn get(&self, room: &str) -> Option<&PacketChannel> {
        self.0.get(&HashedRoom::new(room.as_bytes())).map(AsRef::as_ref)
    }

    /// `hash` must be that of `room`.
    pub(super) fn get_mut(&mut self, room: &str, hash: RoomHash) -> Option<&mut PacketChannel> {
        self.0.get_mut(&HashedRoom(room.as_bytes(), hash)).map(Arc::make_mut)
    }

    pub(super) fn insert(&mut self, room: &str, channel: PacketChannel) {
        self.0.insert(RoomName(room.as_bytes().into()), channel.into());
    }

    pub(super) fn remove(&mut self, room: &str) {
        self.0.remove(&HashedRoom::new(room.as_bytes()));
    }

    pub(super) fn sorted(&self) -> impl Iterator<Item = (&str, &PacketChannel)> {
        let mut all: Vec<_> = self.0.iter().map(|(room, it)| (room.0.as_slice(), &**it)).collect();
        all.sort_unstable_by_key(|(room, _)| *room);
        all.into_iter().map(|(room, it)| (str::from_utf8(room).expect("it was a string"), it))
    }
}
