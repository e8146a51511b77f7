//! Applies the changes of sockets: connect, join, leave, disconnect and end.

use super::effect::{Effect, Effects};
use crate::state::State;
use crate::state::change::feature_level::FeatureLevel;
use crate::state::change::id::{SocketBits, SocketId};
use crate::state::change::login::right_to_room;
use crate::state::change::outcome::Outcome;
use crate::state::change::target::Target;
use crate::state::change::{ChangeContext, ClaimKey, Namespace, Owner, Rooms, SocketUp};
use crate::state::recovery::departures::Departure;
use crate::state::recovery::socket_rights::RightsEvent;
use crate::state::sockets::{RoomChangeError, is_own_room, is_room_of_guests};

/// Whether a socket joins or leaves rooms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RoomAction {
    Join,
    Leave,
}

impl State {
    pub(in crate::state) fn socket_up(
        &mut self,
        context: ChangeContext,
        up: SocketUp,
        shares_window: bool,
        effects: &mut Effects,
    ) -> Outcome {
        let (id, session_bits) = (up.socket.to_bits(), up.session.to_bits());
        if !self.sockets.insert(id, up.pid.to_bits(), session_bits, &up.namespace, context.owner) {
            // The change was proposed twice. Two sockets do not get the same 120 random bits.
            return Outcome::SocketExists;
        }
        self.sockets.set_parent(&up.namespace, up.parent);
        self.sockets.join(&id, &up.rooms);
        self.keep_socket(context, &up, shares_window);
        let SocketUp { socket, namespace, session, keep_session_ms, rooms, .. } = up;
        self.sessions.enter(session_bits, id, context.stamp_ms);
        if keep_session_ms > 0 {
            self.sessions.touch(
                &session_bits,
                keep_session_ms,
                context.owner.node,
                context.stamp_ms,
            );
        }
        let value = self.sessions.get(&session_bits).map(|row| row.value());
        let rooms = without_own_room(&id, rooms);
        let owner = context.owner;
        effects.push(Effect::SocketUp { namespace, owner, socket, rooms, session, value });
        Outcome::Applied
    }

    pub(in crate::state) fn socket_gone(
        &mut self,
        context: ChangeContext,
        socket: SocketId,
        claim: ClaimKey,
        effects: &mut Effects,
    ) -> Outcome {
        let id = socket.to_bits();
        // A detached socket ends here too, if `claim` is its last connection. In that case the
        // node was declared dead before it could report that the socket had left.
        let is_detached = self.sockets.get(&id).is_some_and(|row| row.scope.owner == Owner::NOBODY);
        if !(self.owns(context, &id) || is_detached) || self.claim_of(&id) != claim {
            return Outcome::UnknownSocket;
        }
        let row = self.remove_socket(&id).expect("the socket was found above");
        let (session, namespace) = (row.session, row.scope.namespace.clone());
        self.note_end(&id, row, context.stamp_ms);
        self.leave_session(&session, &id, context.stamp_ms);
        effects.push(Effect::SocketGone { namespace, owner: context.owner, socket });
        Outcome::Applied
    }

    /// A socket lost its connection. If the application disconnected the socket in the meantime,
    /// the socket ends.
    pub(in crate::state) fn socket_detached(
        &mut self,
        context: ChangeContext,
        socket: SocketId,
        claim: ClaimKey,
        data: Option<&str>,
        effects: &mut Effects,
    ) -> Outcome {
        let id = socket.to_bits();
        let Some(history) = self.history(&id) else { return Outcome::UnknownSocket };
        if history.is_disconnected {
            return self.socket_gone(context, socket, claim, effects);
        }
        if !self.owns(context, &id) || history.claim != claim {
            return Outcome::UnknownSocket;
        }
        let last = history.copy.as_ref().filter(|copy| copy.last_of == Some(claim));
        let last = last.and_then(|copy| copy.text.clone());
        let data = last.as_deref().or(data);
        self.note_detachment(&id, context.stamp_ms);
        self.detach(&id, context.stamp_ms, data);
        if data.is_some() {
            // The copy is only needed if the limit for detached sockets has refused the data.
            let is_kept = self.history(&id).is_some_and(|history| history.data.is_some());
            self.update_copy(&id, data.filter(|_| !is_kept));
        }
        Outcome::Applied
    }

    /// Lets one socket join or leave rooms, on request of its owner.
    pub(in crate::state) fn change_rooms(
        &mut self,
        context: ChangeContext,
        socket: SocketId,
        rooms: Rooms,
        action: RoomAction,
        effects: &mut Effects,
    ) -> Outcome {
        let id = socket.to_bits();
        self.apply_room_action(context, (socket, &id), Some(context.owner), rooms, action, effects)
    }

    /// Lets sockets of `target` join or leave rooms. A socket joins none of the rooms if it would
    /// exceed [`MAX_ROOMS`](crate::state::MAX_ROOMS).
    pub(in crate::state) fn change_rooms_of(
        &mut self,
        context: ChangeContext,
        ids: Vec<SocketBits>,
        target: &Target,
        rooms: &Rooms,
        action: RoomAction,
        effects: &mut Effects,
    ) -> Outcome {
        let is_given_by_call = action == RoomAction::Join && !target.is_by_id();
        let mut hashes = None::<Vec<_>>;
        let mut failed = 0;
        for id in ids {
            let socket = SocketId::from_bits(id);
            let outcome = self.apply_room_action(
                context,
                (socket, &id),
                None,
                rooms.clone(),
                action,
                effects,
            );
            failed += usize::from(outcome == Outcome::TooManyRooms);
            if is_given_by_call && outcome == Outcome::Applied && self.records_calls_for(&id) {
                let given = hashes
                    .get_or_insert_with(|| rooms.iter().map(|it| right_to_room(it)).collect());
                self.note_rights(&id, RightsEvent::Call(given));
            }
        }
        if failed == 0 { Outcome::Applied } else { Outcome::JoinsFailed { sockets: failed } }
    }

    /// Lets one socket join or leave rooms. If `owner` is given, the socket must belong to it. All
    /// joins and leaves of an existing socket must use this function, because it also records them
    /// for recovery.
    ///
    /// The effect names all requested rooms, even if the socket had joined or left some of them
    /// before. It omits only the room named after the socket's id.
    pub(super) fn apply_room_action(
        &mut self,
        context: ChangeContext,
        (socket, id): (SocketId, &SocketBits),
        owner: Option<Owner>,
        mut rooms: Rooms,
        action: RoomAction,
        effects: &mut Effects,
    ) -> Outcome {
        let level = self.feature_level;
        if action == RoomAction::Join && level >= FeatureLevel::TWELFTH {
            // Python selects one socket as "its id, except its guests".
            rooms.retain(|room| !is_room_of_guests(id, room));
        }
        let before = self.joined_names(id, &rooms);
        let (scope, effect): (_, RoomEffect) = match action {
            RoomAction::Join => (self.sockets.try_join(id, owner, &rooms, level), joined),
            RoomAction::Leave => (self.sockets.leave(id, owner, &rooms), left),
        };
        let scope = match scope {
            Ok(scope) => scope,
            Err(RoomChangeError::UnknownSocket) => return Outcome::UnknownSocket,
            Err(RoomChangeError::TooManyRooms) => return Outcome::TooManyRooms,
        };
        self.note_rooms(id, &rooms, &before, context.position);
        let rooms = without_own_room(id, rooms);
        if !rooms.is_empty() {
            effects.push(effect(scope.namespace.clone(), scope.owner, socket, rooms));
        }
        Outcome::Applied
    }

    /// Whether the proposer owns the socket. Only the owner may report that a connected socket
    /// has ended or is detached. Changes for matching sockets and claims come from any node.
    pub(in crate::state) fn owns(&self, context: ChangeContext, id: &SocketBits) -> bool {
        self.sockets.get(id).is_some_and(|row| row.scope.owner == context.owner)
    }

    /// Disconnects these sockets. Their clients cannot recover them. A detached socket ends
    /// at once. The others end when their owner reports it, or when the owner dies. The window
    /// keeps the disconnect for a client that comes back without knowing of it.
    pub(in crate::state) fn disconnect_all(
        &mut self,
        context: ChangeContext,
        ids: Vec<SocketBits>,
        close: bool,
        effects: &mut Effects,
    ) -> Outcome {
        for id in ids {
            let Some(owner) = self.sockets.get(&id).map(|row| row.scope.owner) else { continue };
            let others = if close { self.recoverable_beside(&id) } else { Vec::new() };
            effects.extend(self.disconnect(context, &id, close));
            for other in others {
                // The owner ends all sockets of the connection that it closes.
                let effect = self.disconnect(context, &other, close);
                effects.extend(effect.filter(|_| owner == Owner::NOBODY));
            }
        }
        Outcome::Applied
    }

    /// Returns the effect for the socket's owner, if it has one.
    fn disconnect(
        &mut self,
        context: ChangeContext,
        id: &SocketBits,
        close: bool,
    ) -> Option<Effect> {
        let scope = self.sockets.get(id)?.scope.clone();
        self.keep_disconnect(context, id);
        if scope.owner == Owner::NOBODY {
            self.end_unrecoverable(id, context.stamp_ms, Departure::Disconnected);
            return None;
        }
        self.mark_disconnected(id);
        let (namespace, socket) = (scope.namespace.clone(), SocketId::from_bits(*id));
        Some(Effect::Disconnect { namespace, owner: scope.owner, socket, close })
    }

    /// The other recoverable sockets of a socket's connection. They share its session, unless that
    /// session can also belong to other connections.
    pub(super) fn recoverable_beside(&mut self, id: &SocketBits) -> Vec<SocketBits> {
        let Some(session) = self.sockets.get(id).map(|row| row.session) else { return Vec::new() };
        let is_shared = self.sessions.get(&session).is_some_and(|row| row.keep_ms > 0);
        if is_shared || self.feature_level < FeatureLevel::FOURTH {
            return Vec::new();
        }
        self.drop_ended_of_session(&session);
        let others = self.sessions.sockets_of(&session).filter(|other| *other != id);
        others.filter(|other| self.is_recoverable(other)).copied().collect()
    }
}

type RoomEffect = fn(Namespace, Owner, SocketId, Rooms) -> Effect;

fn joined(namespace: Namespace, owner: Owner, socket: SocketId, rooms: Rooms) -> Effect {
    Effect::Joined { namespace, owner, socket, rooms }
}

fn left(namespace: Namespace, owner: Owner, socket: SocketId, rooms: Rooms) -> Effect {
    Effect::Left { namespace, owner, socket, rooms }
}

/// Removes the room that is named after the socket's own id. A socket is always in this room.
fn without_own_room(id: &SocketBits, mut rooms: Rooms) -> Rooms {
    rooms.retain(|room| !is_own_room(id, room));
    rooms
}
