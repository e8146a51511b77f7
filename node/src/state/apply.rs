//! Applies proposals to the replicated state, change by change.
//!
//! The log can contain a proposal twice, because a proposer sends it again after a timeout. Each
//! change has a sequence number within its node's incarnation. The state therefore applies each
//! change once and in order.

use std::sync::Arc;

use super::State;
use super::change::effect::{Effect, Effects};
use super::change::id::{SessionBits, SessionId, SocketBits, SocketId};
use super::change::log_position::LogPosition;
use super::change::outcome::Outcome;
use super::change::session_value::SessionValue;
use super::change::target::Target;
use super::change::{
    Change, ChangeContext, Incarnation, Namespace, NodeId, NodeUp, Owner, Proposal, Rooms, SocketUp,
};
use super::nodes::NodeStatus;
use super::recovery::departures::Departure;
use super::sockets::{RoomChangeError, is_own_room};

/// One change that was applied.
#[derive(Clone, Debug, PartialEq)]
pub struct Applied {
    /// The change's sequence number. The proposer recognizes its change by this number.
    pub seq: u64,
    pub outcome: Outcome,
    pub effects: Effects,
}

/// The result of a whole proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The state applied the proposal. It skipped the first `skipped` changes because it had
    /// applied them before.
    Applied { skipped: usize },
    /// The state applied nothing, because the proposer's incarnation is not alive. `alive` is the
    /// incarnation of this node that is alive, if there is one.
    Refused { alive: Option<Incarnation> },
    /// The state applied nothing, because earlier changes of this proposer are missing. `expected`
    /// is the sequence number of the first missing one.
    Gap { expected: u64 },
}

/// Whether a socket joins or leaves rooms.
#[derive(Clone, Copy)]
enum RoomAction {
    Join,
    Leave,
}

impl State {
    /// Applies the changes of a proposal that the state has not applied yet. Appends the result of
    /// each change to `applied`, in order.
    pub fn apply(&mut self, index: u64, proposal: Proposal, applied: &mut Vec<Applied>) -> Verdict {
        self.index = index;
        let Proposal { node, incarnation, first_seq, stamp_ms, mut changes } = proposal;
        if incarnation == 0 {
            return match (changes.pop(), changes.is_empty()) {
                (Some(Change::NodeUp(up)), true) => {
                    applied.push(self.register(node, first_seq, *up, stamp_ms));
                    Verdict::Applied { skipped: 0 }
                }
                _ => Verdict::Refused { alive: self.nodes.alive(node) },
            };
        }
        let owner = Owner { node, incarnation };
        if !self.nodes.is_alive(owner) {
            return Verdict::Refused { alive: self.nodes.alive(node) };
        }
        let expected = self.nodes.last_seq(node) + 1;
        if first_seq > expected {
            return Verdict::Gap { expected };
        }
        let skipped =
            usize::try_from(expected - first_seq).unwrap_or(usize::MAX).min(changes.len());
        let mut context =
            ChangeContext { owner, stamp_ms, place: LogPosition { index, position: 0 } };
        let mut last_seq = expected - 1;
        for change in changes.into_iter().skip(skipped) {
            last_seq += 1;
            context.place = LogPosition::of(index, first_seq, last_seq);
            self.applied[change.kind()] += 1;
            self.drop_affected(&change);
            let mut effects = Effects::new();
            let outcome = self.apply_change(context, change, &mut effects);
            applied.push(Applied { seq: last_seq, outcome, effects });
        }
        self.nodes.set_last_seq(node, last_seq);
        Verdict::Applied { skipped }
    }

    /// Records a log entry that contains no proposal.
    pub fn advance_to(&mut self, index: u64) {
        self.index = index;
    }

    fn apply_change(
        &mut self,
        context: ChangeContext,
        change: Change,
        effects: &mut Effects,
    ) -> Outcome {
        match change {
            Change::NodeUp(_) => self.registered_already(context.owner),
            Change::NodeDraining => {
                self.nodes.set_status(context.owner, NodeStatus::Draining);
                Outcome::Applied
            }
            Change::NodeDown { node, incarnation } => {
                self.node_down(context, Owner { node, incarnation }, effects)
            }
            Change::SocketUp(up) => self.socket_up(context, *up, effects),
            Change::SocketGone { socket, claim } => {
                self.socket_gone(context, socket, claim, effects)
            }
            Change::Join { socket, rooms } => {
                self.change_rooms(context, socket, rooms, RoomAction::Join, effects)
            }
            Change::Leave { socket, rooms } => {
                self.change_rooms(context, socket, rooms, RoomAction::Leave, effects)
            }
            Change::JoinMatching { namespace, target, rooms } => self.change_rooms_matching(
                context,
                &namespace,
                &target,
                &rooms,
                RoomAction::Join,
                effects,
            ),
            Change::LeaveMatching { namespace, target, rooms } => self.change_rooms_matching(
                context,
                &namespace,
                &target,
                &rooms,
                RoomAction::Leave,
                effects,
            ),
            Change::DisconnectMatching { namespace, target, close } => {
                self.disconnect_matching(context, &namespace, &target, close, effects)
            }
            Change::SessionPut { session, expected, salt, value } => {
                self.session_put(context, (session, expected, salt), &value, effects)
            }
            Change::SessionExpired { session, revision } => {
                self.sessions.expire(&session.to_bits(), revision, context.stamp_ms);
                Outcome::Applied
            }
            Change::SessionTouch { session, keep_ms } => self.sessions.keep(
                &session.to_bits(),
                keep_ms,
                context.owner.node,
                context.stamp_ms,
            ),
            Change::SessionDestroy { session } => self.session_destroy(context, session, effects),
            Change::Packet(packet) => {
                self.keep_packet(context, &packet);
                effects.push(Effect::Packet(packet, context.owner));
                Outcome::Applied
            }
            Change::SocketDetached { socket, claim, data } => {
                self.socket_detached(context, socket, claim, data.as_deref(), effects)
            }
            Change::SocketClaim(claim) => self.socket_claim(context, &claim, effects),
            Change::WindowExpired { namespace } => self.window_expired(context, &namespace),
            Change::HearDeparted => self.add_departure_listener(context),
            Change::DepartedTold { end } => self.confirm_departures(end),
            Change::RaiseFeatureLevel { level } => {
                self.feature_level = self.feature_level.max(level);
                Outcome::Applied
            }
            Change::DropEndedSockets { max_dropped } => self.drop_ended_sockets(max_dropped),
        }
    }

    /// Registers a process under a new incarnation, and ends the previous incarnation of its node.
    fn register(&mut self, node: NodeId, seq: u64, up: NodeUp, stamp_ms: u64) -> Applied {
        self.applied[0] += 1;
        let registration = self.nodes.register(node, up, self.index);
        let mut effects = Effects::new();
        if let Some(owner) = registration.ended {
            self.end_incarnation(owner, stamp_ms);
            effects.push(Effect::NodeDown { owner });
        }
        effects.extend(registration.new.map(|owner| Effect::NodeUp { owner }));
        Applied { seq, outcome: registration.outcome, effects }
    }

    /// Answers a `NodeUp` from a node that already has an incarnation. A real registration is the
    /// only change in its proposal, and its incarnation is 0.
    fn registered_already(&self, owner: Owner) -> Outcome {
        let last_seq = self.nodes.get(owner.node).map_or(0, |node| node.previous_seq);
        Outcome::Registered { incarnation: owner.incarnation, last_seq }
    }

    fn node_down(
        &mut self,
        context: ChangeContext,
        owner: Owner,
        effects: &mut Effects,
    ) -> Outcome {
        // The proposer of this entry is alive, so it cannot declare itself dead. The later changes
        // of the same proposal are still valid.
        if self.nodes.is_alive(owner) && owner != context.owner {
            self.nodes.set_status(owner, NodeStatus::Down);
            self.end_incarnation(owner, context.stamp_ms);
            effects.push(Effect::NodeDown { owner });
        }
        Outcome::Applied
    }

    fn socket_up(
        &mut self,
        context: ChangeContext,
        up: SocketUp,
        effects: &mut Effects,
    ) -> Outcome {
        let (id, session_bits) = (up.socket.to_bits(), up.session.to_bits());
        if !self.sockets.insert(id, up.pid.to_bits(), session_bits, &up.namespace, context.owner) {
            // The change was proposed twice. Two sockets do not get the same 120 random bits.
            return Outcome::UnknownSocket;
        }
        self.sockets.join(&id, &up.rooms);
        self.keep_socket(context, &up);
        let SocketUp { socket, namespace, session, keep_session_ms, rooms, .. } = up;
        self.sessions.enter(session_bits, id, context.stamp_ms);
        if keep_session_ms > 0 {
            self.sessions.keep(
                &session_bits,
                keep_session_ms,
                context.owner.node,
                context.stamp_ms,
            );
        }
        let value = self.sessions.get(&session_bits).map(|row| row.value.clone());
        let rooms = without_own_room(&id, rooms);
        let owner = context.owner;
        effects.push(Effect::SocketUp { namespace, owner, socket, rooms, session, value });
        Outcome::Applied
    }

    pub(super) fn socket_gone(
        &mut self,
        context: ChangeContext,
        socket: SocketId,
        claim: u64,
        effects: &mut Effects,
    ) -> Outcome {
        let id = socket.to_bits();
        // The socket is detached, and this connection was its last one. The node was declared dead
        // before it could report that the socket had left.
        let is_detached = self.sockets.get(&id).is_some_and(|row| row.home.owner == Owner::NOBODY);
        if !(self.owns(context, &id) || is_detached) || self.claim_of(&id) != claim {
            return Outcome::UnknownSocket;
        }
        let row = self.remove_socket(&id).expect("it was just looked at");
        self.leave_session(&row.session, &id, context.stamp_ms);
        let namespace = row.home.namespace.clone();
        effects.push(Effect::SocketGone { namespace, owner: context.owner, socket });
        Outcome::Applied
    }

    /// Removes a socket from its session. The session ends if it belongs to one connection and no
    /// other socket uses it.
    pub(super) fn leave_session(
        &mut self,
        session: &SessionBits,
        socket: &SocketBits,
        stamp_ms: u64,
    ) {
        self.drop_ended_of_session(session);
        self.sessions.leave(*session, *socket, stamp_ms);
    }

    /// Lets one socket join or leave rooms, on request of its owner.
    fn change_rooms(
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

    /// Lets all matching sockets join or leave rooms. A socket joins none of the rooms if it would
    /// exceed [`MAX_ROOMS`](super::MAX_ROOMS).
    fn change_rooms_matching(
        &mut self,
        context: ChangeContext,
        namespace: &Namespace,
        target: &Target,
        rooms: &Rooms,
        action: RoomAction,
        effects: &mut Effects,
    ) -> Outcome {
        for id in self.select(namespace, target) {
            let socket = SocketId::from_bits(id);
            self.apply_room_action(context, (socket, &id), None, rooms.clone(), action, effects);
        }
        Outcome::Applied
    }

    /// Lets one socket join or leave rooms. If `owner` is given, the socket must belong to it.
    ///
    /// The effect names all requested rooms, also those that the socket had joined or left before:
    /// the requester finds its answer there.
    fn apply_room_action(
        &mut self,
        context: ChangeContext,
        (socket, id): (SocketId, &SocketBits),
        owner: Option<Owner>,
        rooms: Rooms,
        action: RoomAction,
        effects: &mut Effects,
    ) -> Outcome {
        let (home, effect): (_, RoomEffect) = match action {
            RoomAction::Join => (self.sockets.try_join(id, owner, &rooms), joined),
            RoomAction::Leave => (self.sockets.leave(id, owner, &rooms), left),
        };
        let home = match home {
            Ok(home) => home,
            Err(RoomChangeError::UnknownSocket) => return Outcome::UnknownSocket,
            Err(RoomChangeError::TooManyRooms) => return Outcome::TooManyRooms,
        };
        self.note_rooms(id, &rooms, context.place);
        let rooms = without_own_room(id, rooms);
        if !rooms.is_empty() {
            effects.push(effect(home.namespace.clone(), home.owner, socket, rooms));
        }
        Outcome::Applied
    }

    /// Whether the proposer owns the socket. Only the owner may change it.
    pub(super) fn owns(&self, context: ChangeContext, id: &SocketBits) -> bool {
        self.sockets.get(id).is_some_and(|row| row.home.owner == context.owner)
    }

    /// Disconnects all matching sockets. Their clients cannot recover them. A detached socket ends
    /// at once. The others end when their owner reports it, or when the owner dies.
    fn disconnect_matching(
        &mut self,
        context: ChangeContext,
        namespace: &Namespace,
        target: &Target,
        close: bool,
        effects: &mut Effects,
    ) -> Outcome {
        for id in self.select(namespace, target) {
            let Some(row) = self.sockets.get(&id) else { continue };
            if row.home.owner == Owner::NOBODY {
                self.end_unrecoverable(&id, context.stamp_ms, Departure::Disconnected);
                continue;
            }
            self.mark_disconnected(&id);
            let Some(row) = self.sockets.get(&id) else { continue };
            effects.push(Effect::Disconnect {
                namespace: namespace.clone(),
                owner: row.home.owner,
                socket: SocketId::from_bits(id),
                close,
            });
        }
        Outcome::Applied
    }

    fn session_put(
        &mut self,
        context: ChangeContext,
        (session, expected, salt): (SessionId, u64, u64),
        text: &str,
        effects: &mut Effects,
    ) -> Outcome {
        let id = session.to_bits();
        let before = self.sessions.get(&id).map(|row| row.value.clone());
        let outcome =
            self.sessions.put(id, expected, text, context.owner.node ^ salt, context.stamp_ms);
        if matches!(outcome, Outcome::Written { .. }) {
            self.note_session(&id, context.place, before.as_ref());
        }
        if let (Outcome::Written { .. }, Some(row)) = (&outcome, self.sessions.get(&id)) {
            self.push_session_changes(&id, &row.value, effects);
        }
        outcome
    }

    fn session_destroy(
        &mut self,
        context: ChangeContext,
        session: SessionId,
        effects: &mut Effects,
    ) -> Outcome {
        let id = session.to_bits();
        let Some(row) = self.sessions.destroy(&id) else { return Outcome::UnknownSession };
        self.note_session(&id, context.place, Some(&row.value));
        self.push_session_changes(&id, &SessionValue::empty(), effects);
        Outcome::Applied
    }

    /// Tells the owner of each socket that uses the session about the new value.
    fn push_session_changes(
        &self,
        id: &SessionBits,
        value: &Arc<SessionValue>,
        effects: &mut Effects,
    ) {
        for socket in self.sessions.sockets_of(id) {
            let Some(home) = self.sockets.get(socket).map(|row| &row.home) else { continue };
            effects.push(Effect::SessionChanged {
                namespace: home.namespace.clone(),
                owner: home.owner,
                socket: SocketId::from_bits(*socket),
                value: value.clone(),
            });
        }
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
