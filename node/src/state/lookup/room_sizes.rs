//! Lists the rooms of a namespace in the order of their names, with their sizes.

use crate::state::State;
use crate::state::change::Owner;
use crate::state::sockets::rooms::RoomRow;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RoomSize {
    pub(crate) connected: usize,
    /// Members that have lost their connection, and may recover.
    pub(crate) detached: usize,
}

impl State {
    /// The rooms with members whose names begin with `prefix`, and are not less than `first`.
    pub(crate) fn room_sizes<'a>(
        &'a self,
        namespace: &'a str,
        prefix: &'a str,
        first: &'a str,
    ) -> impl Iterator<Item = (&'a str, RoomSize)> {
        self.sockets
            .rooms_from(namespace, first.max(prefix))
            .take_while(move |(name, _)| name.starts_with(prefix))
            .map(|(name, room)| (name, self.size_of(room)))
            .filter(|(_, size)| *size != RoomSize::default())
    }

    fn size_of(&self, room: &RoomRow) -> RoomSize {
        let detached = if self.ended.is_empty() {
            room.len_at(Owner::NOBODY.node)
        } else {
            let owners = room.members().filter_map(|id| self.owner_of(id, self.sockets.get(id)?));
            owners.filter(|owner| *owner == Owner::NOBODY).count()
        };
        RoomSize { connected: self.members_len(room) - detached, detached }
    }
}
