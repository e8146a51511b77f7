//! Applies what tokens cause: logins, revocations, and requests to connect again.

use std::sync::Arc;

use serde_json::json;

use super::effect::{CloseMotive, Effect, Effects, ReconnectCall};
use super::socket_changes::RoomAction;
use crate::state::State;
use crate::state::change::feature_level::FeatureLevel;
use crate::state::change::id::{SessionBits, SocketBits, SocketId};
use crate::state::change::login::{
    ReconnectMode, Revoke, RightHash, USER_KEY, USER_ROOM, claim_hash, right_to_room,
    rights_to_value, rights_to_values, user_hash,
};
use crate::state::change::outcome::{ClaimRefusal, Outcome};
use crate::state::change::target::{SessionFilter, Target};
use crate::state::change::{Change, ChangeContext, Login, Namespace, Owner, Rooms, SocketClaim};
use crate::state::recovery::departures::Departure;
use crate::state::recovery::socket_rights::{Decision, RightsEvent, SocketRights};

impl State {
    pub(super) fn login(
        &mut self,
        context: ChangeContext,
        login: Login,
        effects: &mut Effects,
    ) -> Outcome {
        let Login { socket, claim, user, login, issued_ms, rights, mut changes } = login;
        if self.is_revoked(user, issued_ms)
            || login.is_some_and(|login| self.is_login_revoked(login.hash, issued_ms))
        {
            return Outcome::Revoked;
        }
        let id = socket.to_bits();
        let is_new =
            matches!(changes.first(), Some(Change::SocketUp(_) | Change::SharedSocketUp(_)));
        let is_claim = matches!(changes.first(), Some(Change::SocketClaim(_)));
        let event =
            if is_claim { RightsEvent::Claim(&rights) } else { RightsEvent::Token(&rights) };
        match changes.first() {
            _ if is_new => {}
            Some(Change::SocketClaim(claim)) => {
                let unknown = SocketRights::default();
                let decision = self.rights_at_claim(claim).unwrap_or(&unknown).decide(event);
                let decision = decision.filter(|it| it.granted.is_empty() || changes.len() > 1);
                let Some(Decision { granted, lost_rooms, .. }) = decision else {
                    return Outcome::Refused(ClaimRefusal::OtherPid);
                };
                if !lost_rooms.is_empty() && !self.take_rooms(context, claim, &lost_rooms, effects)
                {
                    return Outcome::Refused(ClaimRefusal::OtherPid);
                }
                if granted.is_empty() {
                    changes.truncate(1);
                } else {
                    keep_granted(&mut changes, &granted);
                }
            }
            _ if self.owns(context, &id)
                && self.claim_of(&id) == claim
                && self.allows(&id, event) => {}
            _ => return Outcome::UnknownSocket,
        }
        for change in changes {
            let outcome = self.apply_part(context, &id, change, is_claim, effects);
            if outcome != Outcome::Applied {
                return outcome;
            }
        }
        self.sockets.set_user(&id, user);
        self.sockets.set_login(&id, login);
        self.note_rights(&id, event);
        if is_new && self.records_calls_for(&id) {
            self.note_rights(&id, RightsEvent::Call(&self.inherited_values(&id)));
        }
        Outcome::Applied
    }

    /// Takes rooms from a claimed socket, as if it had never been in them. Returns false, and
    /// changes no room, if the claim cannot recover the socket.
    fn take_rooms(
        &mut self,
        context: ChangeContext,
        claim: &SocketClaim,
        lost: &[RightHash],
        effects: &mut Effects,
    ) -> bool {
        let id = claim.socket.to_bits();
        self.drop_if_ended(&id);
        let has_pid = self.sockets.get(&id).is_some_and(|row| row.pid == claim.pid.to_bits());
        let Some(history) = self.history(&id).filter(|it| has_pid && !it.is_disconnected) else {
            return false;
        };
        let stays = history.intervals.iter().map(|interval| &*interval.room);
        let rooms = stays.filter(|room| lost.binary_search(&right_to_room(room)).is_ok());
        let rooms: Rooms = rooms.map(Into::into).collect();
        let socket = (claim.socket, &id);
        self.apply_room_action(context, socket, None, rooms.clone(), RoomAction::Leave, effects);
        if let Some(window) = self.windows.get_mut(&claim.namespace) {
            Arc::make_mut(window).forget_stays(&id, &rooms);
        }
        true
    }

    /// The values that calls may have put into a session before this new socket began to share it.
    /// Only a recoverable socket of that session can tell them from the values of handlers.
    fn inherited_values(&self, id: &SocketBits) -> Vec<RightHash> {
        let Some(session) = self.sockets.get(id).map(|row| row.session) else { return Vec::new() };
        let mut others = self.sessions.sockets_of(&session).filter(|it| *it != id).peekable();
        let row = others.peek().and_then(|_| self.sessions.get(&session));
        let mut values = row.map(|row| rights_to_values(&row.object())).unwrap_or_default();
        if let Some(history) = others.find_map(|other| self.history(other)) {
            values.retain(|value| history.rights.knows(*value));
        }
        values
    }

    /// The rights of a claimed socket, also if it was disconnected.
    fn rights_at_claim(&self, claim: &SocketClaim) -> Option<&SocketRights> {
        let id = claim.socket.to_bits();
        let window = self.windows.get(&claim.namespace);
        let history = window.and_then(|window| {
            window.disconnects.get(&id).map(|kept| &kept.history).or_else(|| window.history(&id))
        });
        history.map(|history| &history.rights)
    }

    fn apply_part(
        &mut self,
        context: ChangeContext,
        id: &SocketBits,
        change: Change,
        is_claim: bool,
        effects: &mut Effects,
    ) -> Outcome {
        let mut added = Vec::new();
        if let Change::SessionMerge(merge) = &change {
            added = rights_to_values(&merge.edit.set);
        }
        let effects_before = effects.len();
        self.applied.0[change.kind()] += 1;
        let outcome = self.apply_change(context, change, &mut 0, effects);
        let has_changed_session = !added.is_empty() && effects.len() > effects_before;
        if has_changed_session {
            self.share_rights(id, &added, is_claim, effects);
        }
        outcome
    }

    /// A token of one socket has added values to a session. The other sockets of that session
    /// must not keep them with tokens that lack them. So they need such a token to be recovered.
    /// After a claim, the connected ones must show it now. A renewal handles them itself.
    fn share_rights(
        &mut self,
        id: &SocketBits,
        added: &[RightHash],
        is_claim: bool,
        effects: &mut Effects,
    ) {
        let Some(session) = self.sockets.get(id).map(|row| row.session) else { return };
        let others = self.sessions.sockets_of(&session).filter(|other| *other != id);
        for other in others.copied().collect::<Vec<_>>() {
            self.note_rights(&other, RightsEvent::Shared(added));
            if is_claim {
                effects.extend(self.close(&other, CloseMotive::Reconnect));
            }
        }
    }

    pub(super) fn revoke(
        &mut self,
        context: ChangeContext,
        revoke: &Revoke,
        effects: &mut Effects,
    ) -> Outcome {
        self.revocations.insert(revoke, context.stamp_ms);
        let mut sockets = self.sockets_without_user(&revoke.user);
        sockets.extend(self.sockets.of_user(user_hash(&revoke.user)));
        // Sorted, so that the order is the same with and without an index of the sessions.
        sockets.sort_unstable();
        let login = revoke.login.as_ref().map(|login| (claim_hash(&login.claim), login.hash));
        for id in sockets {
            // `None` if only the socket's token can tell.
            let is_revoked = login.map_or(Some(true), |(claim, hash)| {
                self.sockets.login(&id).filter(|it| it.claim == claim).map(|it| it.hash == hash)
            });
            match is_revoked {
                Some(true) => {
                    effects.extend(self.close_and_end(context, &id, CloseMotive::Revoked))
                }
                Some(false) => {}
                None => {
                    self.note_rights(&id, RightsEvent::ShowToken);
                    effects.extend(self.close(&id, CloseMotive::Reconnect));
                }
            }
        }
        Outcome::Applied
    }

    /// Like [`close`](Self::close), but the client cannot recover the socket.
    fn close_and_end(
        &mut self,
        context: ChangeContext,
        id: &SocketBits,
        motive: CloseMotive,
    ) -> Option<Effect> {
        self.drop_if_ended(id);
        let close = self.close(id, motive);
        match close {
            Some(_) => self.mark_disconnected(id),
            None => self.end_unrecoverable(id, context.stamp_ms, Departure::Disconnected),
        }
        close
    }

    /// The sockets of a user that connected before level 4. Only their session and their room say
    /// whose they are.
    fn sockets_without_user(&self, user: &str) -> Vec<SocketBits> {
        let filter = SessionFilter::try_from(json!({USER_KEY: user})).expect("a text is a scalar");
        let sessions: Vec<&SessionBits> = match self.sessions.indexed(&filter) {
            Some(candidates) => candidates.collect(),
            None => self.sessions.iter().map(|(id, _)| id).collect(),
        };
        let is_users =
            |id: &&SessionBits| self.sessions.get(id).is_some_and(|row| row.matches(&filter));
        let room = [USER_ROOM, user].concat();
        let has_no_user = |id: &&SocketBits| {
            let row = self.sockets.get(id);
            self.sockets.user(id) == 0
                && row.is_some_and(|row| row.rooms.iter().any(|it| **it == *room))
        };
        let sessions = sessions.into_iter().filter(is_users);
        sessions.flat_map(|id| self.sessions.sockets_of(id)).filter(has_no_user).copied().collect()
    }

    /// Closes the connections. The mark also reaches a socket whose client is offline, or whose
    /// node counts as dead. Other sockets of its session get it too, because they share its values.
    pub(super) fn reconnect_matching(
        &mut self,
        context: ChangeContext,
        namespace: Namespace,
        target: Target,
        mode: ReconnectMode,
        effects: &mut Effects,
    ) -> Outcome {
        let selected = self.select(&namespace, &target);
        if mode == ReconnectMode::NewSocket {
            let users = selected.iter().map(|id| self.sockets.user(id)).filter(|user| *user != 0);
            let call = ReconnectCall {
                namespace,
                target,
                users: users.collect(),
                stamp_ms: context.stamp_ms,
            };
            effects.push(Effect::Reconnect(Box::new(call)));
            for id in selected {
                for id in self.recoverable_beside(&id).into_iter().chain([id]) {
                    effects.extend(self.close_and_end(context, &id, CloseMotive::Reconnect));
                }
            }
            return Outcome::Applied;
        }
        let marks = self.feature_level >= FeatureLevel::FIFTH && self.has_windows();
        for id in selected {
            let close = self.close(&id, CloseMotive::Reconnect);
            if marks {
                self.mark_reconnect(&id, mode);
                for other in self.recoverable_beside(&id) {
                    self.mark_reconnect(&other, mode);
                    // It may have been recovered on another connection.
                    effects.extend(self.close(&other, CloseMotive::Reconnect));
                }
            }
            effects.extend(close);
        }
        Outcome::Applied
    }

    fn mark_reconnect(&mut self, id: &SocketBits, mode: ReconnectMode) {
        if mode == ReconnectMode::RequireGiven {
            return self.note_rights(id, RightsEvent::Reconnect);
        }
        let row = self.sockets.get(id).filter(|_| self.has_rights_from_calls(id));
        let rooms = row.into_iter().flat_map(|row| row.rooms.iter());
        let rooms: Vec<_> = rooms.map(|room| right_to_room(room)).collect();
        self.note_rights(id, RightsEvent::ReconnectInRooms(&rooms));
    }

    /// `None` if the socket has no connection.
    fn close(&self, id: &SocketBits, motive: CloseMotive) -> Option<Effect> {
        let row = self.sockets.get(id)?;
        let owner = self.owner_of(id, row).filter(|owner| *owner != Owner::NOBODY)?;
        let (namespace, socket) = (row.scope.namespace.clone(), SocketId::from_bits(*id));
        Some(Effect::Close { namespace, owner, socket, motive })
    }
}

/// Removes all rooms and values from the changes that are not `granted`.
fn keep_granted(changes: &mut [Change], granted: &[RightHash]) {
    let is_new = |right: &RightHash| granted.binary_search(right).is_ok();
    for change in changes {
        match change {
            Change::Join { rooms, .. } => rooms.retain(|room| is_new(&right_to_room(room))),
            Change::SessionMerge(merge) => {
                merge.edit.set.retain(|key, value| rights_to_value(key, value).iter().any(is_new));
            }
            _ => {}
        }
    }
}
