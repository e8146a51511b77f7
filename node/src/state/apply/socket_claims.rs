//! Applies claims: a client recovers its socket, or a node reclaims one.

use std::sync::Arc;

use super::effect::{Effect, Effects, MissedDisconnect, Recovered};
use crate::state::change::id::SessionId;
use crate::state::change::log_position::LogPosition;
use crate::state::change::outcome::{ClaimRefusal, Outcome};
use crate::state::change::{ChangeContext, Owner, SocketClaim};
use crate::state::recovery::claim_backlog::Backlog;
use crate::state::recovery::departures::Departure;
use crate::state::recovery::socket_rights::RightsEvent;
use crate::state::{ClaimKey, Namespace, SocketId, State};

impl State {
    /// A client claims its socket. The socket moves to the proposer, even if another node still
    /// has it.
    ///
    /// If packets that the socket missed are no longer kept, the socket ends: the client would not
    /// notice the gap. A [reclaim](SocketClaim::renews) never takes a socket from another
    /// connection.
    pub(in crate::state) fn socket_claim(
        &mut self,
        context: ChangeContext,
        claim: &SocketClaim,
        effects: &mut Effects,
    ) -> Outcome {
        let id = claim.socket.to_bits();
        let Some(window) = self.windows.get(&claim.namespace) else {
            return Outcome::UnknownSocket;
        };
        if claim.offset > context.position {
            return Outcome::UnknownSocket;
        }
        if window.disconnects.get(&id).is_some() {
            return self.claim_disconnected(context, claim, effects);
        }
        let Some((row, history)) = self.sockets.get(&id).zip(window.history(&id)) else {
            return Outcome::UnknownSocket;
        };
        if row.pid != claim.pid.to_bits() {
            return Outcome::Refused(ClaimRefusal::OtherPid);
        }
        if history.is_disconnected {
            return Outcome::Refused(ClaimRefusal::Disconnected);
        }
        let is_reclaim = claim.renews;
        if is_reclaim && history.claim == claim.key && row.scope.owner == context.owner {
            // The node has asked twice.
            return Outcome::Applied;
        }
        let is_detached = row.scope.owner == Owner::NOBODY && history.claim == claim.key;
        if is_reclaim && !(is_detached && self.allows(&id, RightsEvent::Reclaim)) {
            return Outcome::UnknownSocket;
        }
        let from = history.resume_after(claim.offset);
        if self.nodes.is_alive(row.scope.owner) {
            effects.push(Effect::SocketTaken {
                namespace: row.scope.namespace.clone(),
                owner: row.scope.owner,
                socket: claim.socket,
                claim: history.claim,
            });
        }
        if let Some(refusal) = window.find_gap(&id, history, from) {
            self.end_unrecoverable(&id, context.stamp_ms, Departure::WindowEnded);
            return Outcome::Refused(refusal);
        }
        self.sockets.change_owner(&id, context.owner);
        let window = self.windows.get_mut(&claim.namespace).expect("the window was found above");
        let data = Arc::make_mut(window).attach(&id, claim.key);
        self.measure_window(&claim.namespace);
        if data.is_some() {
            self.update_copy(&id, data.as_deref());
        }
        if is_reclaim {
            self.note_reclaim(claim.socket, context.stamp_ms);
        } else if self.rights_of(claim.socket).is_some_and(<[_]>::is_empty) {
            // No `Login` records the claim of a socket without a token.
            self.note_rights(&id, RightsEvent::Claim(&[]));
        }
        effects.push(self.recovered(context, claim, from, data));
        Outcome::Applied
    }

    /// A client claims a socket whose disconnect the window has kept. The window hands it out
    /// once, so that the next CONNECT of this client gets a new socket.
    fn claim_disconnected(
        &mut self,
        context: ChangeContext,
        claim: &SocketClaim,
        effects: &mut Effects,
    ) -> Outcome {
        let (id, window) = (claim.socket.to_bits(), &self.windows[&claim.namespace]);
        let kept = window.disconnects.get(&id).expect("`socket_claim` found it").clone();
        if kept.pid != claim.pid.to_bits() {
            return Outcome::Refused(ClaimRefusal::OtherPid);
        }
        // The node closes the connection then, and the client comes with a claim of its own.
        if claim.renews {
            return Outcome::Refused(ClaimRefusal::Disconnected);
        }
        let from = kept.history.resume_after(claim.offset);
        let missed = MissedDisconnect {
            socket: claim.socket,
            claim: claim.key,
            has_gap: window.find_gap(&id, &kept.history, from).is_some(),
            is_unsent: kept.is_unsent,
            backlog: Backlog {
                window: window.clone(),
                history: kept.history.clone(),
                socket: id,
                from,
                until: kept.position,
                session: kept.session.clone(),
            },
        };
        let (namespace, owner) = (claim.namespace.clone(), context.owner);
        effects.push(Effect::DisconnectMissed { namespace, owner, missed: Box::new(missed) });
        self.forget_disconnect(&claim.namespace, &id);
        Outcome::Refused(ClaimRefusal::Disconnected)
    }

    /// Whether a client with this offset has missed the disconnect of its socket.
    pub(crate) fn has_missed_disconnect(
        &self,
        namespace: &Namespace,
        socket: SocketId,
        offset: LogPosition,
    ) -> bool {
        let id = socket.to_bits();
        let Some(window) = self.windows.get(namespace) else { return false };
        let Some(kept) = window.disconnects.get(&id) else { return false };
        let from = kept.history.resume_after(offset);
        let missed = window.missed(&id, &kept.history, from, kept.session.as_ref());
        kept.is_unsent || missed.iter().any(|packet| packet.position < kept.position)
    }

    /// The `socket.data` that the state keeps for the socket of `claim`. None if the claim's `pid`
    /// is wrong. A successful claim removes the data from the state.
    pub(crate) fn data_kept_for(&self, claim: &SocketClaim) -> Option<Arc<str>> {
        let id = claim.socket.to_bits();
        if self.sockets.get(&id)?.pid != claim.pid.to_bits() {
            return None;
        }
        self.windows.get(&claim.namespace)?.history(&id)?.data.clone()
    }

    /// The connection that has a recoverable socket, or had it last.
    pub(crate) fn newest_claim(&self, namespace: &Namespace, socket: SocketId) -> Option<ClaimKey> {
        Some(self.windows.get(namespace)?.history(&socket.to_bits())?.claim)
    }

    /// The effect of a successful claim.
    fn recovered(
        &self,
        context: ChangeContext,
        claim: &SocketClaim,
        from: LogPosition,
        data: Option<Arc<str>>,
    ) -> Effect {
        let id = claim.socket.to_bits();
        let row = self.sockets.get(&id).expect("`socket_claim` found the socket");
        let window = &self.windows[&row.scope.namespace];
        let session = self.sessions.get(&row.session).map(|session| session.value());
        Effect::SocketRecovered {
            namespace: row.scope.namespace.clone(),
            owner: context.owner,
            recovered: Box::new(Recovered {
                socket: claim.socket,
                claim: claim.key,
                rooms: row.rooms.iter().map(|room| room.to_string().into()).collect(),
                session: SessionId::from_bits(row.session),
                value: session.clone(),
                data,
                backlog: Backlog {
                    window: window.clone(),
                    history: window.history(&id).expect("the window has the socket").clone(),
                    socket: id,
                    from,
                    until: context.position,
                    session,
                },
            }),
        }
    }
}
