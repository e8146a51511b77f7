//! Finds or creates the session of a request, of a token or of a socket.

use std::sync::Arc;

use http::HeaderMap;
use http::request::Parts;

use super::Session;
use crate::server::base::session_store::config::SessionSource;
use crate::server::base::session_store::credentials;
use crate::server::base::session_store::sessions::{FoundSession, NoSession, SessionRef, Sessions};
use crate::server::objects::server_object::Io;
use crate::state::{Change, Outcome, SessionId};
use crate::transport::{Admitted, Denied, Forbidden, Refusal};
use crate::util::errors::ErrorKind;

impl Sessions {
    /// Returns the session that `token` names, or `None` if it does not exist. Extends the life of
    /// the session if necessary.
    pub(crate) async fn find(
        &self,
        io: &Io,
        token: &str,
    ) -> Result<Option<Arc<SessionRef>>, NoSession> {
        let Some(id) = self.signer.read(token)? else { return Ok(None) };
        let raft = io.cluster().raft();
        let touch = |keep_ms| Change::SessionTouch { session: id, keep_ms };
        if raft.view().kept_session_row(id, raft.now_ms()).is_none() {
            // Another node may have created the session a moment ago. A touch goes through the
            // log, so its outcome says whether the session exists.
            let touched = raft.proposals().enqueue(touch(0)).await?;
            if touched != Outcome::Applied {
                return Ok(None);
            }
        }
        let view = raft.view();
        let Some(row) = view.kept_session_row(id, raft.now_ms()) else { return Ok(None) };
        let mut session_ref = SessionRef::new(id, self.config.max_age, false);
        let is_first_use = row.keep_ms == self.first_use_ms() && row.keep_ms < self.max_age_ms();
        session_ref.was_refreshed = self.is_touch_due(row, raft.now_ms());
        if session_ref.was_refreshed || is_first_use {
            let keep_ms = if is_first_use { self.max_age_ms() } else { 0 };
            // If this fails, the next request of the client repeats it.
            let _ = raft.proposals().enqueue_without_receipt(touch(keep_ms));
        }
        Ok(Some(Arc::new(session_ref)))
    }

    /// Finds or creates the session of a client that opens a connection.
    pub(crate) async fn admit(&self, io: &Io, request: &Parts) -> Result<Admitted, Denied> {
        let found_session = match self.found_session(io, request).await {
            Ok(found_session) => found_session,
            Err(NoSession::Unavailable(ErrorKind::Draining)) => {
                return Err(Denied::ForNow(Refusal::Draining));
            }
            Err(NoSession::Unavailable(_)) => return Err(Denied::ForNow(Refusal::NoQuorum)),
            Err(missing @ NoSession::Missing) => {
                return Err(Denied::Forbidden(missing.to_string().into(), HeaderMap::new()));
            }
            Err(NoSession::Bad(bad)) => {
                let headers = self.set_cookie(self.deleting_cookie()).collect();
                return Err(Denied::Forbidden(Forbidden::from(bad.to_string()), headers));
            }
        };
        let mut admitted = Admitted::default();
        let cookie = self.cookie_change(&found_session.session_ref, true);
        admitted.headers.extend(self.set_cookie(cookie));
        if found_session.session_ref.max_age_to_create().is_some()
            && !admitted.headers.is_empty()
            && io.check_new_session(found_session.session_ref.id).is_ok()
        {
            // The client may present its cookie to another node before it has a socket here. If
            // this change fails, the first socket creates the session, or cannot connect.
            let create = Change::SessionTouch {
                session: found_session.session_ref.id,
                keep_ms: self.first_use_ms(),
            };
            let _ = io.cluster().raft().proposals().enqueue_without_receipt(create);
        }
        admitted.extensions.insert(found_session);
        Ok(admitted)
    }

    async fn found_session(&self, io: &Io, request: &Parts) -> Result<FoundSession, NoSession> {
        // The `SessionLayer` of an embedding application may have found the session already.
        let from_layer =
            request.extensions.get::<Session>().and_then(|session| session.session_ref.clone());
        let mut had_credentials = false;
        for (rank, source) in self.config.sources.iter().enumerate() {
            let token = match (source, &from_layer) {
                (SessionSource::Cookie, Some(session_ref)) if !session_ref.is_new => {
                    return Ok(FoundSession {
                        session_ref: session_ref.clone(),
                        rank,
                        had_credentials: true,
                    });
                }
                // The layer has created a new session, so the cookie names none that exists.
                (SessionSource::Cookie, Some(_)) => {
                    had_credentials |= self.cookie_of(&request.headers).is_some();
                    None
                }
                (SessionSource::Cookie, None) => self.cookie_of(&request.headers),
                (SessionSource::Query, _) => credentials::in_query(
                    request.uri.query().unwrap_or_default(),
                    &self.config.query_parameter,
                    &self.config.cookie.name,
                ),
                // The client sends its `auth` later, with the CONNECT.
                (SessionSource::Auth, _) => None,
            };
            had_credentials |= token.is_some();
            if let Some(token) = token
                && let Some(session_ref) = self.find(io, &token).await?
            {
                return Ok(FoundSession { session_ref, rank, had_credentials });
            }
        }
        let may_come_in_auth = self.config.has(SessionSource::Auth);
        if self.config.required && !had_credentials && !may_come_in_auth {
            return Err(NoSession::Missing);
        }
        let session_ref = from_layer.unwrap_or_else(|| self.new_session());
        Ok(FoundSession { session_ref, rank: usize::MAX, had_credentials })
    }
}

impl Io {
    /// Returns the session with this id, of any client on any node.
    ///
    /// With the setting `session.sources`, a session that this node does not know counts as ended:
    /// it is empty, and writes fail with `SessionError::Over`. If another node may have created
    /// the session a moment ago, call [`reload`](Session::reload) first.
    pub fn session(&self, id: SessionId) -> Session {
        match self.sessions() {
            Some(sessions) => Session::from_ref(sessions.existing_session(id), self.clone()),
            None => Session::new(id, self.clone()),
        }
    }
}
