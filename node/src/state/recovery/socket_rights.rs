//! Decides which token can recover a socket, and what that token then gives to it.
//!
//! `docs/guides/token-authentication.md` has the "Permission rules". A recovery never removes a room or
//! a value, because the missed packets and the application's state may depend on it. The state
//! refuses the claim instead, and the client gets a new socket. The one exception is
//! [`SocketRights::unconfirmed_rooms`].

use crate::state::change::login::RightHash;

/// What the state knows of the rights of a recoverable socket. The lists are sorted.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::state) struct SocketRights {
    /// A claim needs a token that grants all of these. Empty for a socket without a token, and for
    /// one from before feature level 4, whose `pid` is bound to its rights.
    pub(in crate::state) required: Box<[RightHash]>,
    /// The rooms and values that calls have given to the socket, and that it still has.
    pub(in crate::state) from_calls: Box<[RightHash]>,
    /// A call has ended the socket's connection, even if its node does not know that yet.
    pub(in crate::state) must_reconnect: bool,
    /// The same after [`RightsEvent::ShowToken`]. The claim then gives nothing again.
    pub(in crate::state) must_show_token: bool,
    /// The rooms that calls gave before a `reconnect` in the mode `LeaveGivenRooms`. A claim takes
    /// away those that its token lacks, together with their missed packets.
    pub(in crate::state) unconfirmed_rooms: Box<[RightHash]>,
}

#[derive(Clone, Copy, Debug)]
pub(in crate::state) enum RightsEvent<'a> {
    /// The socket's connection shows its first token, or a new one.
    Token(&'a [RightHash]),
    /// A new connection claims the socket with this token. Its rights are sorted.
    Claim(&'a [RightHash]),
    /// A node that was declared dead claims the socket for its old connection.
    Reclaim,
    /// A call gives these rooms or values. It has a target, unlike a handler's change of one socket.
    Call(&'a [RightHash]),
    /// The token of another socket gives these values to the session that both share.
    Shared(&'a [RightHash]),
    /// The socket loses these rooms or values, for any reason.
    Loss(&'a [RightHash]),
    /// A login of the socket's user is revoked, and the state does not know the socket's login.
    ShowToken,
    /// The call `reconnect`.
    Reconnect,
    /// The same in the mode `LeaveGivenRooms`, with all rooms of the socket.
    ReconnectInRooms(&'a [RightHash]),
}

/// The result of an event that is allowed.
pub(in crate::state) struct Decision {
    pub(in crate::state) next: SocketRights,
    /// The rights of a claim's token that the socket must get now, sorted.
    pub(in crate::state) granted: Box<[RightHash]>,
    /// The rooms that the socket must leave before its claim, sorted.
    pub(in crate::state) lost_rooms: Box<[RightHash]>,
}

impl SocketRights {
    /// Returns `None` if the state must refuse the event.
    pub(in crate::state) fn decide(&self, event: RightsEvent<'_>) -> Option<Decision> {
        let (mut next, mut granted) = (self.clone(), Box::default());
        let mut lost_rooms = Box::<[RightHash]>::default();
        let has_token = !self.required.is_empty();
        let is_ended = self.must_reconnect || self.must_show_token;
        match event {
            RightsEvent::Token(_) | RightsEvent::Reclaim if is_ended => return None,
            RightsEvent::Token(token) => next.required = token.into(),
            RightsEvent::Claim(token) => {
                if self.required.iter().any(|right| token.binary_search(right).is_err()) {
                    return None;
                }
                lost_rooms = difference(&std::mem::take(&mut next.unconfirmed_rooms), token);
                // A later call has given the room again, but not the packets in between.
                if lost_rooms.iter().any(|room| self.from_calls.binary_search(room).is_ok()) {
                    return None;
                }
                if self.must_reconnect {
                    granted = token.into();
                } else if has_token {
                    // The application may have taken away what the last token gave.
                    granted = difference(token, &self.required);
                }
                (next.required, next.must_reconnect) = (token.into(), false);
                next.must_show_token = false;
            }
            RightsEvent::Call(given) if has_token => {
                next.from_calls = union(&self.from_calls, given);
            }
            RightsEvent::Shared(given) if has_token => next.required = union(&self.required, given),
            RightsEvent::Loss(lost) => next.from_calls = difference(&self.from_calls, lost),
            RightsEvent::ShowToken => next.must_show_token = true,
            RightsEvent::Reconnect => {
                let given = union(&self.from_calls, &std::mem::take(&mut next.unconfirmed_rooms));
                next.required = union(&self.required, &given);
                (next.from_calls, next.must_reconnect) = (Box::default(), true);
            }
            RightsEvent::ReconnectInRooms(rooms) => {
                let values = difference(&self.from_calls, rooms);
                let given_rooms = difference(&self.from_calls, &values);
                next.required = union(&self.required, &values);
                next.unconfirmed_rooms = union(&self.unconfirmed_rooms, &given_rooms);
                (next.from_calls, next.must_reconnect) = (Box::default(), true);
            }
            RightsEvent::Reclaim | RightsEvent::Call(_) | RightsEvent::Shared(_) => {}
        }
        Some(Decision { next, granted, lost_rooms })
    }

    /// Whether a token or a call has given this right.
    pub(in crate::state) fn knows(&self, right: RightHash) -> bool {
        [&self.required, &self.from_calls].iter().any(|list| list.binary_search(&right).is_ok())
    }
}

fn union(one: &[RightHash], other: &[RightHash]) -> Box<[RightHash]> {
    let mut all = [one, other].concat();
    all.sort_unstable();
    all.dedup();
    all.into()
}

fn difference(all: &[RightHash], removed: &[RightHash]) -> Box<[RightHash]> {
    let mut removed = removed.to_vec();
    removed.sort_unstable();
    all.iter().copied().filter(|right| removed.binary_search(right).is_err()).collect()
}
