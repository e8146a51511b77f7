//! Applies proposals to the replicated state, change by change.
//!
//! The log can contain a proposal twice, because a proposer sends it again after a timeout. Each
//! change has a sequence number within its node's incarnation. The state therefore applies each
//! change once and in order.

mod cost;
mod data_copies;
pub(super) mod effect;
pub(super) mod ended;
mod logins;
mod placement;
pub(super) mod session_changes;
mod slices;
pub(super) mod socket_changes;
pub(super) mod socket_claims;
pub(super) mod socket_ends;
mod unrecoverable;

use std::collections::VecDeque;
use std::mem;

use super::State;
use super::change::feature_level::FeatureLevel;
use super::change::log_position::LogPosition;
use super::change::outcome::Outcome;
use super::change::presence::{PresenceStep, WATCH_ROOM};
use super::change::target::Target;
use super::change::{Change, ChangeContext, Incarnation, NodeId, NodeUp, Owner, Packet, Proposal};
use super::nodes::NodeStatus;
use crate::state::change::sliced_call::CallKey;
use effect::{Effect, Effects};
use socket_changes::RoomAction;

/// One change that was applied.
#[derive(Clone, Debug, PartialEq)]
pub struct Applied {
    /// The change's sequence number, or the last of a ticket or a run. The proposer recognizes its
    /// change by this number.
    pub(crate) seq: u64,
    pub(crate) outcome: Outcome,
    pub(crate) effects: Effects,
}

impl Applied {
    /// Replaces the result of each run by one result for each of its packets.
    pub(crate) fn split_runs(results: &mut Vec<Self>) {
        if !results.iter().any(|result| matches!(result.effects[..], [Effect::Packets(..)])) {
            return;
        }
        for result in mem::take(results) {
            let [Effect::Packets(run, sender)] = &result.effects[..] else {
                results.push(result);
                continue;
            };
            let first_seq = result.seq + 1 - run.packet_count() as u64;
            results.extend((first_seq..).zip(run.packets()).map(|(seq, packet)| {
                let effects = [Effect::Packet(packet.to_packet(), *sender)].into();
                Self { seq, outcome: Outcome::Applied, effects }
            }));
        }
    }
}

/// The result of a whole proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The state applied the proposal. It skipped the first `skipped` changes because it had
    /// applied them before.
    Applied { skipped: usize },
    /// The state applied nothing, because the proposer's incarnation is not alive, or because a
    /// registration is not a single `NodeUp`. `alive` is the incarnation of this node that is
    /// alive, if there is one.
    Refused { alive: Option<Incarnation> },
    /// The state applied nothing, because earlier changes of this proposer are missing. `expected`
    /// is the sequence number of the first missing one.
    Gap { expected: u64 },
}

impl State {
    /// Applies the changes of a proposal that the state has not applied yet. Appends the result of
    /// each change to `applied`, in order.
    pub fn apply(&mut self, index: u64, proposal: Proposal, applied: &mut Vec<Applied>) -> Verdict {
        self.index = index;
        self.entry_ends.0.clear();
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
        let mut context =
            ChangeContext { owner, stamp_ms, position: LogPosition { index, position: 0 } };
        let (mut next_seq, mut skipped) = (first_seq, 0);
        // How many of the next sequence numbers belong to a call that the state has refused.
        let mut refused = 0;
        let mut is_replaced = false;
        let mut changes = VecDeque::from(changes);
        while let Some(change) = changes.pop_front() {
            // The state may have to skip only the first packets of a run.
            if let Change::Packets(run) = &change
                && (next_seq < expected || refused > 0)
            {
                run.packets()
                    .rev()
                    .for_each(|it| changes.push_front(Change::Packet(it.to_packet())));
                continue;
            }
            let (is_new, count) = (next_seq >= expected, change.seq_count());
            next_seq += count;
            if !is_new {
                skipped += 1;
                continue;
            }
            let seq = next_seq - 1;
            context.position = LogPosition::of(index, first_seq, seq);
            let mut effects = Effects::new();
            let outcome = if refused > 0 {
                refused -= count.min(refused);
                if is_replaced { Outcome::LinkReplaced } else { Outcome::Skipped }
            } else {
                self.applied.0[change.kind()] += change.logged_count();
                is_replaced = matches!(change, Change::Calls(_));
                self.apply_change(context, change, &mut refused, &mut effects)
            };
            applied.push(Applied { seq, outcome, effects });
        }
        self.nodes.set_last_seq(node, next_seq.max(expected) - 1);
        Verdict::Applied { skipped }
    }

    /// Records a log entry that contains no proposal.
    pub(crate) fn advance_to(&mut self, index: u64) {
        self.index = index;
    }

    /// Sets `refused` if the next changes must be skipped.
    fn apply_change(
        &mut self,
        context: ChangeContext,
        change: Change,
        refused: &mut u64,
        effects: &mut Effects,
    ) -> Outcome {
        self.drop_ended_sockets_for(&change);
        match change {
            Change::NodeUp(_) => self.registered_already(context.owner),
            Change::NodeDraining => {
                self.nodes.set_status(context.owner, NodeStatus::Draining);
                Outcome::Applied
            }
            Change::NodeDown { node, incarnation } => {
                self.node_down(context, Owner { node, incarnation }, effects)
            }
            Change::SocketUp(up) => self.socket_up(context, *up, false, effects),
            Change::SharedSocketUp(up) => self.socket_up(context, *up, true, effects),
            Change::SocketGone { socket, claim } => {
                if self.owns(context, &socket.to_bits()) {
                    self.note_sent_disconnect(&socket.to_bits());
                }
                self.socket_gone(context, socket, claim, effects)
            }
            Change::Join { socket, rooms } => {
                self.change_rooms(context, socket, rooms, RoomAction::Join, effects)
            }
            Change::Leave { socket, rooms } => {
                self.change_rooms(context, socket, rooms, RoomAction::Leave, effects)
            }
            Change::JoinMatching { namespace, target, rooms } => {
                let ids = self.select(&namespace, &target);
                self.change_rooms_of(context, ids, &target, &rooms, RoomAction::Join, effects)
            }
            Change::LeaveMatching { namespace, target, rooms } => {
                let ids = self.select(&namespace, &target);
                self.change_rooms_of(context, ids, &target, &rooms, RoomAction::Leave, effects)
            }
            Change::DisconnectMatching { namespace, target, close } => {
                self.disconnect_all(context, self.select(&namespace, &target), close, effects)
            }
            Change::Sliced(call) => self.begin_sliced_call(context, *call, effects),
            Change::NextSlice { budget } => self.next_slice(context, budget, effects),
            Change::SessionPut { session, expected, salt, value } => {
                self.session_put(context, (session, expected, salt), &value, effects)
            }
            Change::SessionExpired { session, revision } => {
                let id = session.to_bits();
                self.sessions.expire(&id, revision, context.stamp_ms, self.feature_level);
                Outcome::Applied
            }
            Change::SessionTouch { session, keep_ms } => self.sessions.touch(
                &session.to_bits(),
                keep_ms,
                context.owner.node,
                context.stamp_ms,
            ),
            Change::SessionDestroy { session } => self.session_destroy(context, session, effects),
            Change::Packet(_) | Change::Notice(_) => {
                if let Change::Packet(packet) = &change
                    && (packet.target.is_replayed() || self.feature_level < FeatureLevel::EIGHTH)
                {
                    self.keep_packet(context, packet);
                }
                if let Some(effect) = Effect::of_message(change, context.owner) {
                    effects.push(effect);
                }
                Outcome::Applied
            }
            Change::Packets(run) => {
                self.keep_run(context, &run);
                effects.push(Effect::Packets(run, context.owner));
                Outcome::Applied
            }
            Change::SocketDetached { socket, claim, data } => {
                self.socket_detached(context, socket, claim, data.as_deref(), effects)
            }
            Change::CopyData(write) => self.copy_data(context, &write),
            Change::SocketClaim(claim) => self.socket_claim(context, &claim, effects),
            Change::WindowExpired { namespace } => self.window_expired(context, &namespace),
            Change::HearDeparted => self.add_departure_listener(context),
            Change::DepartedTold { end } => self.confirm_departures(end),
            Change::RaiseFeatureLevel { level } => {
                self.feature_level = self.feature_level.max(level);
                Outcome::Applied
            }
            Change::DropEndedSockets { max_dropped } => self.drop_ended_sockets(max_dropped),
            Change::Once(once) => {
                let outcome = self.once_keys.admit(&once, context.stamp_ms, self.feature_level);
                if outcome != Outcome::Applied {
                    *refused = once.count.into();
                }
                if outcome == (Outcome::KnownKey { digest: once.digest })
                    && let Some(began) = self.running_call_with(CallKey(once.key))
                {
                    effects.push(Effect::CallRuns { began });
                }
                outcome
            }
            Change::CallerUp(up) => self.caller_up(context, &up),
            Change::Calls(calls) => {
                let outcome = self.admit_calls(calls);
                if outcome != Outcome::Applied {
                    *refused = calls.count.into();
                }
                outcome
            }
            Change::SessionMerge(merge) => self.session_merge(context, &merge, effects),
            Change::Worker { agent, step } => {
                let now = self.moment(context);
                self.workers.apply_step(&self.nodes, (context.owner, agent), step, now)
            }
            Change::PlaceBucket(bucket) => self.place_bucket(context, bucket),
            Change::ReleaseBuckets { buckets, frees_unused } => {
                self.release_buckets(context, &buckets, frees_unused)
            }
            Change::Ticket(ticket) => {
                self.note_unkept_packets(&ticket.namespace, context.position);
                effects.push(Effect::Ticket(ticket, context.owner));
                Outcome::Applied
            }
            Change::WindowKeys(keys) => {
                self.add_window_keys(&keys, context.position);
                Outcome::Applied
            }
            Change::EmptySpans { socket, spans } => {
                self.note_empty_spans(&socket.to_bits(), spans);
                Outcome::Applied
            }
            Change::Login(login) => self.login(context, *login, effects),
            Change::Revoke(revoke) => self.revoke(context, &revoke, effects),
            Change::RevocationsExpired { keep_ms } => {
                let retires = self.feature_level >= FeatureLevel::SIXTH;
                self.revocations.expire(context.stamp_ms, keep_ms, retires);
                Outcome::Applied
            }
            Change::ReconnectMatching { namespace, target, mode } => {
                self.reconnect_matching(context, namespace, *target, mode, effects)
            }
            Change::PresenceStep(step) => self.presence_step(context, *step, effects),
            Change::PresenceTold { end } => {
                self.presence.queue.confirm(end);
                Outcome::Applied
            }
        }
    }

    /// The packets for watchers are not kept for recovery: a recovered socket gets a new list.
    fn presence_step(
        &mut self,
        context: ChangeContext,
        step: PresenceStep,
        effects: &mut Effects,
    ) -> Outcome {
        for (room, delta) in self.presence.apply_step(step, context.stamp_ms) {
            let watchers = [WATCH_ROOM, &*room.name].concat();
            if self.sockets.room(&room.namespace, &watchers).is_some() {
                let packet = Packet {
                    namespace: (*room.namespace).into(),
                    target: Target { rooms: [watchers.into()].into(), ..Target::default() },
                    payload: self.presence.roster.packet_for(&room, &delta),
                    ack: None,
                    uncompressed: false,
                };
                effects.push(Effect::Packet(Box::new(packet), context.owner));
            }
        }
        Outcome::Applied
    }

    /// Registers a process under a new incarnation, and ends the previous incarnation of its node.
    fn register(&mut self, node: NodeId, seq: u64, up: NodeUp, stamp_ms: u64) -> Applied {
        self.applied.0[Change::NODE_UP_KIND] += 1;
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
        // A proposer's own `NodeDown` is ignored, so that its later changes stay valid.
        if self.nodes.is_alive(owner) && owner != context.owner {
            self.nodes.set_status(owner, NodeStatus::Down);
            self.end_incarnation(owner, context.stamp_ms);
            effects.push(Effect::NodeDown { owner });
        }
        Outcome::Applied
    }
}
