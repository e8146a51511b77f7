//! Changes single keys of sessions for workers and for push, and checks the limits of sessions.

use bytestring::ByteString;
use tracing::debug;

use super::Session;
use crate::server::base::session_store::total_limit::SessionsFull;
use crate::server::objects::server_object::Io;
use crate::server::objects::socket_object::Socket;
use crate::state::{LogChange, Namespace, SessionEdit, SessionId, SessionMerge, Target};

impl Io {
    pub(crate) fn max_session_bytes(&self) -> usize {
        self.0.settings.session.max_bytes
    }

    /// Sets `session.max_total_bytes`.
    pub(crate) fn limit_sessions(&self, max_total_bytes: u64) {
        self.pending_writes().total_limit.set(max_total_bytes);
    }

    /// Whether the cluster may create this session, unless it has it already.
    pub(in crate::server) fn check_new_session(&self, id: SessionId) -> Result<(), SessionsFull> {
        self.pending_writes().total_limit.check(self.cluster(), Some(id), 0)
    }

    /// The change that edits the sessions of a target. It needs feature level 3.
    pub(crate) fn session_merge(
        &self,
        namespace: Namespace,
        target: Target,
        edit: SessionEdit,
    ) -> Result<LogChange, SessionsFull> {
        let (limit, bytes) = (&self.pending_writes().total_limit, edit.set_text().len());
        if !edit.set.is_empty() {
            limit.check(self.cluster(), None, bytes)?;
        }
        let (salt, max_bytes) = (crate::random::number(), self.max_session_bytes() as u64);
        Ok(LogChange::SessionMerge(Box::new(SessionMerge {
            namespace,
            target,
            edit,
            salt,
            max_bytes,
            max_total_bytes: limit.for_text_of(bytes),
        })))
    }
}

impl Session {
    /// The object as JSON text, and its revision.
    pub(crate) fn text(&self) -> (ByteString, u64) {
        self.io.pending_writes().read_text(self.io.cluster(), self.id)
    }
}

impl Socket {
    /// Edits the session of a socket that the cluster may not know yet, as middleware does.
    pub(crate) fn edit_session_early(&self, edit: SessionEdit) {
        let (updated, socket) =
            (self.session().update(move |object| edit.apply_to(object)), self.id());
        self.cluster().spawn(async move {
            if let Err(error) = updated.await {
                debug!(%socket, %error, "the session of a connecting socket was not set");
            }
        });
    }
}
