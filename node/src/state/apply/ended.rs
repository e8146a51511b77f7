//! Ends incarnations, and removes the rows of their sockets in small steps.
//!
//! A node can die or restart with any number of sockets. From feature level 2 on, the log entry
//! that ends an incarnation only marks it, so this entry is as fast as any other. After that
//! entry, the state answers as if all sockets of the incarnation were removed or detached:
//!
//! - Readers use [`owner_of`](State::owner_of), which knows the ended incarnations.
//! - A change that concerns such a socket removes its row first
//!   ([`drop_ended_sockets_for`](State::drop_ended_sockets_for)).
//!
//! The leader proposes [`Change::DropEndedSockets`] until no such row is left.

use crate::state::State;
use crate::state::change::feature_level::FeatureLevel;
use crate::state::change::id::{SessionBits, SocketBits};
use crate::state::change::outcome::Outcome;
use crate::state::change::{Change, Owner};
use crate::state::nodes::EndedIncarnation;
use crate::state::recovery::departures::Departure;

impl State {
    /// Whether the leader must propose [`Change::DropEndedSockets`].
    pub fn has_ended_sockets(&self) -> bool {
        !self.ended.is_empty()
    }

    /// Ends an incarnation. Its sockets cause no effects of their own, because only their owner
    /// would act on them.
    pub(in crate::state) fn end_incarnation(&mut self, owner: Owner, stamp_ms: u64) {
        let had_listener = self.departures.has_listeners();
        let ended = EndedIncarnation { owner, stamp_ms, had_listener };
        if self.feature_level < FeatureLevel::SECOND {
            self.drop_all(&ended);
        } else if self.sockets.has_owner(owner) {
            self.ended.push(ended);
        }
        self.departures.remove_listener(owner);
    }

    /// Removes or detaches all sockets of the incarnation at once, as feature level 1 requires.
    fn drop_all(&mut self, ended: &EndedIncarnation) {
        let gone: Vec<SocketBits> = self.sockets.of_owner(ended.owner).collect();
        for id in gone {
            self.end_ownerless_socket(&id, ended);
        }
    }

    /// Removes or detaches up to `max_dropped` sockets of the incarnation that ended first.
    pub(in crate::state) fn drop_ended_sockets(&mut self, max_dropped: u32) -> Outcome {
        let Some(ended) = self.ended.first() else { return Outcome::Applied };
        let gone: Vec<SocketBits> =
            self.sockets.of_owner(ended.owner).take(max_dropped as usize).collect();
        for id in gone {
            self.drop_if_ended(&id);
        }
        Outcome::Applied
    }

    /// If the socket's incarnation has ended, removes the socket, or detaches it if its client can
    /// recover it.
    pub(super) fn drop_if_ended(&mut self, id: &SocketBits) {
        let Some(owner) = self.sockets.get(id).map(|row| row.scope.owner) else { return };
        let Some(at) = self.ended.iter().position(|ended| ended.owner == owner) else { return };
        let ended = self.ended[at];
        self.end_ownerless_socket(id, &ended);
        if !self.sockets.has_owner(owner) {
            self.ended.remove(at);
        }
    }

    fn end_ownerless_socket(&mut self, id: &SocketBits, ended: &EndedIncarnation) {
        if self.is_recoverable(id) {
            self.note_detachment(id, ended.stamp_ms);
            self.detach(id, ended.stamp_ms, None);
        } else if let Some(row) = self.remove_socket(id) {
            if ended.had_listener {
                let (node, stamp_ms) = (ended.owner.node, ended.stamp_ms);
                self.record_departed(id, &row, node, Departure::NodeDown, stamp_ms);
            }
            let session = row.session;
            self.note_end(id, row, ended.stamp_ms);
            self.sessions.abandon(session, *id, ended.stamp_ms);
        }
    }

    /// Removes the ended sockets that a change may concern. The result of the change is then the
    /// same as if all of them had been removed at once.
    pub(in crate::state) fn drop_ended_sockets_for(&mut self, change: &Change) {
        if self.ended.is_empty() {
            return;
        }
        match change {
            Change::SocketUp(up) | Change::SharedSocketUp(up) => {
                self.drop_if_ended(&up.socket.to_bits());
                self.drop_ended_of_session(&up.session.to_bits());
            }
            Change::SocketGone { socket, .. } | Change::SocketDetached { socket, .. } => {
                self.drop_if_ended(&socket.to_bits());
            }
            Change::CopyData(write) => self.drop_if_ended(&write.socket.to_bits()),
            Change::SocketClaim(claim) => self.drop_if_ended(&claim.socket.to_bits()),
            Change::JoinMatching { namespace, target, .. }
            | Change::LeaveMatching { namespace, target, .. }
            | Change::DisconnectMatching { namespace, target, .. } => {
                for id in self.select(namespace, target) {
                    self.drop_if_ended(&id);
                }
            }
            Change::SessionPut { session, .. }
            | Change::SessionExpired { session, .. }
            | Change::SessionTouch { session, .. }
            | Change::SessionDestroy { session } => self.drop_ended_of_session(&session.to_bits()),
            // The first four remove those that they concern themselves.
            Change::SessionMerge(_)
            | Change::Login(_)
            | Change::Revoke(_)
            | Change::NextSlice { .. }
            | Change::Sliced(_)
            | Change::RevocationsExpired { .. }
            | Change::ReconnectMatching { .. }
            | Change::NodeUp(_)
            | Change::NodeDraining
            | Change::NodeDown { .. }
            | Change::Join { .. }
            | Change::Leave { .. }
            | Change::Packet(_)
            | Change::Packets(_)
            | Change::WindowExpired { .. }
            | Change::HearDeparted
            | Change::DepartedTold { .. }
            | Change::RaiseFeatureLevel { .. }
            | Change::DropEndedSockets { .. }
            | Change::Notice(_)
            | Change::Once(_)
            | Change::CallerUp(_)
            | Change::Calls(_)
            | Change::Worker { .. }
            | Change::PlaceBucket(_)
            | Change::ReleaseBuckets { .. }
            | Change::Ticket(_)
            | Change::WindowKeys(_)
            | Change::PresenceStep(_)
            | Change::PresenceTold { .. }
            | Change::EmptySpans { .. } => {}
        }
    }

    /// Removes the ended sockets that use a session. If no other socket uses the session, it can
    /// then expire.
    pub(in crate::state) fn drop_ended_of_session(&mut self, session: &SessionBits) {
        if self.ended.is_empty() {
            return;
        }
        let sockets: Vec<SocketBits> = self.sessions.sockets_of(session).copied().collect();
        for id in sockets {
            self.drop_if_ended(&id);
        }
    }
}
