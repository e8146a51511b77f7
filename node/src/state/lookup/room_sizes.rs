//! Counts the sockets of rooms and of targets.

use crate::state::State;
use crate::state::change::Owner;
use crate::state::change::target::Target;
use crate::state::sockets::rooms::{RoomMembers, RoomRow};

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

    /// How many sockets match a target. For a whole namespace or room, this visits no socket.
    pub(crate) fn target_size(&self, namespace: &str, target: &Target) -> RoomSize {
        let is_whole = target.except.is_empty() && target.filter.is_none() && self.ended.is_empty();
        let (all, detached) = match &target.rooms[..] {
            [] if is_whole => (
                self.sockets.of_namespace(namespace).map_or(0, RoomMembers::len),
                self.sockets.detached_len(namespace),
            ),
            [room] if is_whole && self.own_room(namespace, room).is_none() => {
                let room = self.sockets.room(namespace, room);
                return room.map(|room| self.size_of(room)).unwrap_or_default();
            }
            _ => {
                let selected = self.selected(namespace, target);
                (selected.len(), selected.iter().filter(|socket| socket.is_detached()).count())
            }
        };
        RoomSize { connected: all - detached, detached }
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
