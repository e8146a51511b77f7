//! Applies a call for many sockets in slices, so that other changes pass between them.
//!
//! The state has the call and its progress. So each leader can continue it, also after the caller
//! has died. Calls run one after the other: of two calls, the later one wins for every socket.
//!
//! `Cluster::needs_slices` selects such calls, `raft/membership/leader/next_slices.rs` continues
//! them, and the caller waits in `raft/apply/call_waiters.rs`.

use std::sync::Arc;

use imbl::OrdSet;

use super::effect::{Effect, Effects};
use super::socket_changes::RoomAction;
use crate::state::State;
use crate::state::change::ChangeContext;
use crate::state::change::id::{SessionBits, SocketBits};
use crate::state::change::outcome::Outcome;
use crate::state::change::sliced_call::{SlicedCall, SlicedChange};
use crate::state::sliced_calls::RunningCall;

// The costs of one socket, as multiples of a visit. They decide where a slice ends, so other values
// need a new feature level.
const ROOM_COST: usize = 4;
const SESSION_OR_END_COST: usize = 8;

impl State {
    pub(super) fn begin_sliced_call(
        &mut self,
        context: ChangeContext,
        call: SlicedCall,
        effects: &mut Effects,
    ) -> Outcome {
        self.sliced_calls.push(RunningCall {
            began: context.position,
            call: Arc::new(call),
            after: None,
            written: OrdSet::new(),
            outcome: Outcome::Applied,
        });
        effects.push(Effect::CallRuns { began: context.position });
        Outcome::Applied
    }

    pub(super) fn next_slice(
        &mut self,
        context: ChangeContext,
        budget: u32,
        effects: &mut Effects,
    ) -> Outcome {
        if self.sliced_calls.is_empty() {
            return Outcome::Applied;
        }
        let mut running = self.sliced_calls.remove(0);
        let call = running.call.clone();
        let (namespace, target) = call.selection();
        let (ids, is_last) = self.select_slice(&mut running, budget);
        if !self.ended.is_empty() && !matches!(call.change, SlicedChange::SessionMerge(_)) {
            ids.iter().for_each(|id| self.drop_if_ended(id));
        }
        let outcome = match &call.change {
            SlicedChange::Join { rooms, .. } => {
                self.change_rooms_of(context, ids, target, rooms, RoomAction::Join, effects)
            }
            SlicedChange::Leave { rooms, .. } => {
                self.change_rooms_of(context, ids, target, rooms, RoomAction::Leave, effects)
            }
            SlicedChange::Disconnect { close, .. } => {
                self.disconnect_all(context, ids, *close, effects)
            }
            SlicedChange::SessionMerge(merge) => {
                let sessions = self.unwritten_sessions(&mut running, &ids);
                self.merge_into(context, sessions, merge, effects)
            }
        };
        match outcome {
            Outcome::Applied => {}
            Outcome::JoinsFailed { sockets } => {
                effects.push(Effect::CallJoinsFailed { began: running.began, sockets });
            }
            outcome => running.outcome = outcome,
        }
        if is_last {
            let RunningCall { began, outcome, .. } = running;
            effects.push(Effect::CallEnded { began, namespace: namespace.clone(), outcome });
        } else {
            effects.push(Effect::CallAdvanced);
            self.sliced_calls.insert(0, running);
        }
        Outcome::Applied
    }

    /// Returns the next matching sockets, and whether they are the last.
    fn select_slice(&self, running: &mut RunningCall, budget: u32) -> (Vec<SocketBits>, bool) {
        let (namespace, target) = running.call.selection();
        let cost = match &running.call.change {
            SlicedChange::Join { rooms, .. } | SlicedChange::Leave { rooms, .. } => {
                ROOM_COST * rooms.len()
            }
            _ => SESSION_OR_END_COST,
        };
        // Each slice looks up all rooms of the target, and must do enough work to be worth that.
        let mut left = (budget as usize).max(target.rooms.len()).max(1);
        let mut ids = Vec::new();
        for (id, is_match) in self.visit_after(namespace, target, running.after) {
            if left == 0 {
                return (ids, false);
            }
            running.after = Some(id);
            left -= 1;
            if is_match {
                ids.push(id);
                left = left.saturating_sub(cost);
            }
        }
        (ids, true)
    }

    /// A second write of a shared session would undo what others have written meanwhile.
    fn unwritten_sessions(
        &self,
        running: &mut RunningCall,
        ids: &[SocketBits],
    ) -> Vec<SessionBits> {
        let (namespace, _) = running.call.selection();
        let is_ahead = |id: &SocketBits| {
            Some(*id) > running.after
                && self.sockets.get(id).is_some_and(|row| row.scope.namespace == *namespace)
        };
        let mut sessions = self.sessions_of_sockets(ids);
        sessions.retain(|session| {
            if self.sessions.sockets_of(session).any(is_ahead) {
                running.written.insert(*session).is_none()
            } else {
                running.written.remove(session).is_none()
            }
        });
        sessions
    }
}
