//! Applies the changes of sessions, and creates the effects for the sockets that use them.

use std::cell::OnceCell;
use std::sync::Arc;

use super::effect::{Effect, Effects};
use crate::state::State;
use crate::state::change::ChangeContext;
use crate::state::change::id::{SessionBits, SessionId, SocketBits, SocketId};
use crate::state::change::login::{RightHash, rights_to_values};
use crate::state::change::outcome::Outcome;
use crate::state::change::session_merge::SessionMerge;
use crate::state::change::session_value::SessionValue;
use crate::state::recovery::socket_rights::RightsEvent;
use crate::state::sessions::row::SessionRow;

impl State {
    pub(in crate::state) fn session_put(
        &mut self,
        context: ChangeContext,
        (session, expected, salt): (SessionId, u64, u64),
        text: &str,
        effects: &mut Effects,
    ) -> Outcome {
        let id = session.to_bits();
        match self.sessions.check_put(&id, expected, text) {
            Ok(value) => {
                Outcome::Written { revision: self.write_session(context, id, value, salt, effects) }
            }
            Err(refusal) => refusal,
        }
    }

    /// Returns the new revision.
    fn write_session(
        &mut self,
        context: ChangeContext,
        id: SessionBits,
        value: SessionValue,
        salt: u64,
        effects: &mut Effects,
    ) -> u64 {
        let before = self.sessions.get(&id).cloned();
        let value = Arc::new(value);
        let revision = self.sessions.put(id, &value, context.owner.node ^ salt, context.stamp_ms);
        self.note_session(&id, context.position, before.as_ref(), Some(&value));
        self.push_session_changes(&id, &value, effects);
        revision
    }

    pub(super) fn session_merge(
        &mut self,
        context: ChangeContext,
        merge: &SessionMerge,
        effects: &mut Effects,
    ) -> Outcome {
        let selected = self.select(&merge.namespace, &merge.target);
        self.merge_into(context, self.sessions_of_sockets(&selected), merge, effects)
    }

    pub(super) fn sessions_of_sockets(&self, ids: &[SocketBits]) -> Vec<SessionBits> {
        let sessions = ids.iter().filter_map(|id| Some(self.sockets.get(id)?.session));
        let mut sessions: Vec<SessionBits> = sessions.collect();
        sessions.sort_unstable();
        sessions.dedup();
        sessions
    }

    pub(super) fn merge_into(
        &mut self,
        context: ChangeContext,
        sessions: Vec<SessionBits>,
        merge: &SessionMerge,
        effects: &mut Effects,
    ) -> Outcome {
        let (mut outcome, hashes) = (Outcome::Applied, OnceCell::new());
        for id in sessions {
            self.drop_ended_of_session(&id);
            let before = self.sessions.get(&id).map_or_else(SessionValue::empty, SessionRow::value);
            let Some(value) = before.edited(&merge.edit) else {
                self.note_given_values(&id, merge, &hashes);
                continue;
            };
            let is_full = self.sessions.bytes() >= merge.max_total_bytes;
            let is_large = value.text_len() as u64 > merge.max_bytes;
            if (is_full || is_large) && value.text_len() > before.text_len() {
                outcome = if is_large { Outcome::SessionTooLarge } else { Outcome::SessionsFull };
                continue;
            }
            self.write_session(context, id, value, merge.salt, effects);
            self.note_given_values(&id, merge, &hashes);
        }
        outcome
    }

    /// Records the values of a call for each socket of a session. `hashes` caches their rights.
    fn note_given_values(
        &mut self,
        session: &SessionBits,
        merge: &SessionMerge,
        hashes: &OnceCell<Vec<RightHash>>,
    ) {
        if merge.target.is_by_id() || !self.has_windows() {
            return;
        }
        let sockets = self.sessions.sockets_of(session).filter(|id| self.records_calls_for(id));
        for id in sockets.copied().collect::<Vec<_>>() {
            let given = hashes.get_or_init(|| rights_to_values(&merge.edit.set));
            self.note_rights(&id, RightsEvent::Call(given));
        }
    }

    pub(in crate::state) fn session_destroy(
        &mut self,
        context: ChangeContext,
        session: SessionId,
        effects: &mut Effects,
    ) -> Outcome {
        let id = session.to_bits();
        let Some(row) = self.sessions.destroy(&id) else { return Outcome::UnknownSession };
        self.note_session(&id, context.position, Some(&row), None);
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
            let Some(scope) = self.sockets.get(socket).map(|row| &row.scope) else { continue };
            effects.push(Effect::SessionChanged {
                namespace: scope.namespace.clone(),
                owner: scope.owner,
                socket: SocketId::from_bits(*socket),
                value: value.clone(),
            });
        }
    }

    /// Removes a socket from its session. The session ends if it belongs to one connection and no
    /// other socket uses it.
    pub(in crate::state) fn leave_session(
        &mut self,
        session: &SessionBits,
        socket: &SocketBits,
        stamp_ms: u64,
    ) {
        self.drop_ended_of_session(session);
        self.sessions.leave(*session, *socket, stamp_ms);
    }
}
