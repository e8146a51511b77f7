//! Checks many sockets against one `except`, at a cost that grows with names plus sockets.

use std::cell::OnceCell;

use bytestring::ByteString;
use foldhash::fast::FixedState;
use hashbrown::HashSet;

use super::id::SocketId;
use crate::util::room_list::RoomIter;

/// Up to this many names, a list is searched as quickly as a set.
pub(in crate::state) const FEW_NAMES: usize = 8;

pub(crate) struct Exclusions<'a> {
    names: &'a [ByteString],
    set: OnceCell<HashSet<&'a str, FixedState>>,
}

impl<'a> Exclusions<'a> {
    pub(crate) fn new(names: &'a [ByteString]) -> Self {
        Self { names, set: OnceCell::new() }
    }

    /// Whether a socket is in one of the rooms. `is_in` is false for all rooms but `rooms` and that
    /// of the socket's id.
    pub(crate) fn exclude<'r, Room: AsRef<str> + 'r>(
        &self,
        id: impl FnOnce() -> SocketId,
        rooms: impl Fn() -> RoomIter<'r, Room>,
        is_in: impl Fn(&str) -> bool,
    ) -> bool {
        if self.names.len() <= FEW_NAMES || self.names.len() <= FEW_NAMES + rooms().len() {
            return self.names.iter().any(|name| is_in(name));
        }
        let set = self.set.get_or_init(|| self.names.iter().map(|name| &**name).collect());
        set.contains(id().as_str())
            || rooms().map(AsRef::as_ref).any(|room| set.contains(room) && is_in(room))
    }
}
