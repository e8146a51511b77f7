//! Finds the joins and leaves that are committed, but that the roster does not show yet.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::tracker::user_of;
use crate::state::State;
use crate::state::change::Owner;
use crate::state::change::login::USER_KEY;
use crate::state::change::presence::RoomKey;

/// A room with more sockets is not compared, because that would cost more than a page of members.
const MAX_COMPARED_SOCKETS: usize = 10_000;

impl State {
    /// The users whose membership the leader's next comparison will change. `stored_name` is the
    /// name that the room has in the table of sockets.
    pub(crate) fn unannounced_users(
        &self,
        room: &RoomKey,
        stored_name: &str,
    ) -> BTreeSet<Arc<str>> {
        let row = self.sockets.room(&room.namespace, stored_name);
        if row.is_some_and(|row| row.len() > MAX_COMPARED_SOCKETS) {
            return BTreeSet::new();
        }
        let sockets = row.into_iter().flat_map(|row| row.members());
        let mut users: BTreeSet<_> = sockets
            .filter_map(|id| self.sockets.get(id))
            .filter(|socket| socket.scope.owner != Owner::NOBODY)
            .filter_map(|socket| self.sessions.get(&socket.session)?.get(USER_KEY))
            .filter_map(|value| user_of(&value))
            .filter(|user| !user.contains('\0'))
            .collect();
        for (user, member) in self.presence.roster.members_of(room, None) {
            let is_in_grace_period = member.gone_ms > 0;
            if !users.remove(user) && !is_in_grace_period {
                users.insert(user.into());
            }
        }
        users
    }
}
