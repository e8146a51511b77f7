//! Determines which session a socket has.

use std::sync::Arc;

use super::Socket;
use crate::server::session::{Session, SessionRef};
use crate::state::SessionId;

impl Socket {
    /// Returns the session of the client: a JSON object that all nodes share.
    pub fn session(&self) -> Session {
        match self.session_ref() {
            Some(session_ref) => Session::from_ref(session_ref.clone(), self.io()),
            None => Session::new(self.session_id(), self.io()),
        }
    }

    /// Returns the session of a recovered socket, else the session that the client named in its
    /// `auth`, else the session of the connection.
    pub(crate) fn session_id(&self) -> SessionId {
        let requested = self.0.requested_session.get().map(|session_ref| session_ref.id);
        self.0.recipient.session().or(requested).unwrap_or(self.0.session)
    }

    /// Returns `None` if `session.sources` is empty.
    pub(crate) fn session_ref(&self) -> Option<&Arc<SessionRef>> {
        let session_ref = self.0.requested_session.get().or(self.0.session_ref.as_ref());
        let id = self.session_id();
        if let Some(session_ref) = session_ref.filter(|session_ref| session_ref.id == id) {
            return Some(session_ref);
        }
        // A recovered socket keeps its old session, which can differ from the session of the
        // connection.
        let sessions = self.0.io.sessions()?;
        Some(self.0.requested_session.get_or_init(|| sessions.existing_session(id)))
    }

    /// Sets the session that the client named in its `auth`. To be called before the middleware
    /// runs.
    pub(crate) fn set_requested_session(&self, session_ref: Arc<SessionRef>) {
        // A CONNECT names one session, so this is the only call.
        let _ = self.0.requested_session.set(session_ref);
    }
}
