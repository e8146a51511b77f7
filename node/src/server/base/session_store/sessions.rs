//! Tracks the session of a client on this node, and decides which cookie the client gets.
//! `session/session_lookup.rs` finds the session of a token.
//!
//! A client presents its session by a token. The node checks a token in a cookie or in the query
//! before it accepts the connection, and a token in the `auth` before the middleware runs. A
//! [`SessionRef`] then stands for the session: the sockets of the connection share it, and so does
//! an HTTP request with its handler ([`SessionLayer`](crate::server::SessionLayer)).
//!
//! A new session is only an id at first. The cluster creates it with the first change that needs
//! it: the `SocketUp` of the first socket, or a `SessionTouch` before the first write or before
//! the response that sets the cookie.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http::{HeaderMap, HeaderValue, header};

use super::config::{SessionConfig, SessionSource};
use super::credentials;
use super::token::{BadToken, Signer};
use crate::protocol::engineio::CookieConfig;
use crate::state;
use crate::state::SessionId;
use crate::transport::write_cookie;
use crate::util::errors::ErrorKind;

/// The sessions that clients can return to (`session.sources` is set).
pub(crate) struct Sessions {
    pub(in crate::server) config: SessionConfig,
    pub(in crate::server) signer: Signer,
    cookie: CookieConfig,
}

/// The session of one client, as this node uses it. The sockets of a connection share this value.
#[derive(Debug)]
pub(crate) struct SessionRef {
    pub(crate) id: SessionId,
    max_age: Duration,
    /// Whether this node has generated the id, so that the client does not know it yet.
    pub(in crate::server) is_new: bool,
    /// Whether this node has extended the life of the session, so that the cookie must be renewed
    /// too.
    pub(in crate::server) was_refreshed: bool,
    /// Whether the cluster has created the session. If so, a missing session has ended, and a
    /// write must not create it again.
    is_created: AtomicBool,
    /// Whether a write has been proposed.
    is_written: AtomicBool,
    is_destroyed: AtomicBool,
    /// Whether a response to the client has set the cookie.
    is_cookie_sent: AtomicBool,
    /// The session that has replaced this one, if it was regenerated.
    successor: OnceLock<Arc<Self>>,
}

/// The lifetime of a session that the handshake creates for a new cookie. It becomes `max_age`
/// when the client returns with that cookie.
const FIRST_USE_MS: u64 = 60 * 1000;

/// The session that the handshake has found or created.
#[derive(Clone, Debug)]
pub(crate) struct FoundSession {
    pub(crate) session_ref: Arc<SessionRef>,
    /// The index of its source in `session.sources`. `usize::MAX` if the session is new.
    pub(in crate::server) rank: usize,
    /// Whether the client presented a token, even one whose session does not exist.
    pub(in crate::server) had_credentials: bool,
}

/// Why a client is refused because of its session.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NoSession {
    #[error(transparent)]
    Bad(#[from] BadToken),
    #[error("no session is shown")]
    Missing,
    #[error("the session cannot be looked up")]
    Unavailable(#[from] ErrorKind),
}

impl SessionRef {
    pub(in crate::server) fn new(id: SessionId, max_age: Duration, is_new: bool) -> Self {
        Self {
            id,
            max_age,
            is_new,
            was_refreshed: false,
            is_created: AtomicBool::new(!is_new),
            is_written: AtomicBool::new(false),
            is_destroyed: AtomicBool::new(false),
            is_cookie_sent: AtomicBool::new(false),
            successor: OnceLock::new(),
        }
    }

    /// Returns the `max_age` with which the session must be created, or `None` if the cluster has
    /// created it already.
    pub(crate) fn max_age_to_create(&self) -> Option<Duration> {
        (!self.is_created.load(Ordering::Acquire)).then_some(self.max_age)
    }

    /// Notes that the cluster has created the session.
    pub(crate) fn set_created(&self) {
        self.is_created.store(true, Ordering::Release);
    }

    /// Notes that a write of the session is being proposed.
    pub(crate) fn set_written(&self) {
        self.is_written.store(true, Ordering::Release);
    }

    pub(in crate::server) fn set_destroyed(&self) {
        self.set_created();
        self.is_destroyed.store(true, Ordering::Release);
    }

    /// Replaces the client's current session by `successor`, and returns the replaced one. This is
    /// `self`, or the latest session that has replaced it.
    pub(in crate::server) fn set_successor(self: &Arc<Self>, successor: &Arc<Self>) -> &Arc<Self> {
        loop {
            let latest = self.latest();
            // If two calls regenerate the same session, the later one replaces the successor that
            // the earlier one has set.
            if latest.successor.set(successor.clone()).is_ok() {
                return latest;
            }
        }
    }

    /// Returns the session that the client has after all replacements.
    fn latest(self: &Arc<Self>) -> &Arc<Self> {
        let mut latest = self;
        while let Some(successor) = latest.successor.get() {
            latest = successor;
        }
        latest
    }
}

impl Sessions {
    pub(crate) fn new(config: SessionConfig) -> Self {
        let signer = Signer::new(&config.secrets, config.require_signed);
        Self { cookie: config.cookie.attributes(), signer, config }
    }

    pub(crate) fn query_parameter(&self) -> &str {
        &self.config.query_parameter
    }

    /// Returns a new session with a random id. It costs nothing until a socket uses it, or until
    /// it is written.
    pub(in crate::server) fn new_session(&self) -> Arc<SessionRef> {
        Arc::new(SessionRef::new(SessionId::random(), self.config.max_age, true))
    }

    /// Returns a session that exists, or has ended. A write does not create it.
    pub(crate) fn existing_session(&self, id: SessionId) -> Arc<SessionRef> {
        Arc::new(SessionRef::new(id, self.config.max_age, false))
    }

    /// Returns the token with which a client returns to the session.
    pub(in crate::server) fn token(&self, id: SessionId) -> String {
        self.signer.write(id)
    }

    pub(in crate::server) fn max_age(&self) -> Duration {
        self.config.max_age
    }

    pub(in crate::server) fn uses_cookies(&self) -> bool {
        self.config.has(SessionSource::Cookie)
    }

    pub(in crate::server) fn max_age_ms(&self) -> u64 {
        self.config.max_age.as_millis() as u64
    }

    pub(in crate::server) fn first_use_ms(&self) -> u64 {
        FIRST_USE_MS.min(self.max_age_ms())
    }

    /// Whether the life of a session must be extended: if it was unused for more than a tenth of
    /// its `max_age`. Each extension is a log entry, so not every request causes one.
    pub(in crate::server) fn is_touch_due(&self, row: &state::SessionRow, now_ms: u64) -> bool {
        let unused_ms = now_ms.saturating_add(row.keep_ms).saturating_sub(row.expires_ms);
        unused_ms > row.keep_ms / 10
    }

    /// Whether the `auth` of the client must contain a token, because the handshake had none.
    pub(crate) fn needs_credentials(&self, found_session: &FoundSession) -> bool {
        self.config.required && !found_session.had_credentials
    }

    pub(in crate::server) fn cookie_of(&self, headers: &HeaderMap) -> Option<String> {
        credentials::in_cookies(headers, &self.config.cookie.name)
    }

    /// Returns the token in the `auth` of the client, if it takes precedence over the session of
    /// the handshake.
    pub(crate) fn credentials_in(
        &self,
        auth: &str,
        found_session: &FoundSession,
    ) -> Option<String> {
        let rank = self.config.sources.iter().position(|source| *source == SessionSource::Auth)?;
        credentials::in_auth(auth, &self.config.auth_field).filter(|_| rank < found_session.rank)
    }

    /// Returns the `Set-Cookie` value for a response, if the client's cookie must change.
    /// `will_be_created`: the session will exist, although it has not been written yet.
    pub(in crate::server) fn cookie_change(
        &self,
        session_ref: &Arc<SessionRef>,
        will_be_created: bool,
    ) -> Option<HeaderValue> {
        let session_ref = session_ref.latest();
        if session_ref.is_destroyed.load(Ordering::Acquire) {
            return self.deleting_cookie();
        }
        let exists = will_be_created
            || session_ref.is_created.load(Ordering::Acquire)
            || session_ref.is_written.load(Ordering::Acquire);
        let must_renew = session_ref.was_refreshed && self.cookie.max_age.is_some();
        let must_set = (session_ref.is_new && exists) || must_renew;
        (must_set && !session_ref.is_cookie_sent.swap(true, Ordering::AcqRel))
            .then(|| self.cookie_for(session_ref.id))
    }

    /// Like [`cookie_change`](Self::cookie_change), for a client whose cookie names a session that
    /// does not exist. If the client gets no other session, its cookie is deleted. Otherwise each
    /// further request would cost a log entry to look for the session.
    pub(in crate::server) fn cookie_change_for_unknown(
        &self,
        session_ref: &Arc<SessionRef>,
    ) -> Option<HeaderValue> {
        let change = self.cookie_change(session_ref, false);
        let is_cookie_sent = session_ref.latest().is_cookie_sent.load(Ordering::Acquire);
        if is_cookie_sent { change } else { change.or_else(|| self.deleting_cookie()) }
    }

    pub(in crate::server) fn cookie_for(&self, id: SessionId) -> HeaderValue {
        write_cookie(&self.cookie, &credentials::cookie_value(&self.token(id)))
    }

    /// Returns a `Set-Cookie` value that deletes the client's cookie.
    pub(in crate::server) fn deleting_cookie(&self) -> Option<HeaderValue> {
        let expired = CookieConfig { max_age: Some(Duration::ZERO), ..self.cookie.clone() };
        Some(write_cookie(&expired, ""))
    }

    /// Returns the `Set-Cookie` header for `value`, if cookies are among the sources.
    pub(in crate::server) fn set_cookie(
        &self,
        value: Option<HeaderValue>,
    ) -> impl Iterator<Item = (header::HeaderName, HeaderValue)> + use<> {
        let value = value.filter(|_| self.uses_cookies());
        value.map(|value| (header::SET_COOKIE, value)).into_iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session_ref() -> Arc<SessionRef> {
        Arc::new(SessionRef::new(SessionId::random(), Duration::from_secs(60), true))
    }

    #[test]
    fn second_regenerated_session_replaces_the_first() {
        let [first, second, third] = [session_ref(), session_ref(), session_ref()];
        assert_eq!(first.set_successor(&second).id, first.id);
        assert_eq!(first.set_successor(&third).id, second.id, "the first successor is replaced");
        assert_eq!((first.latest().id, second.latest().id), (third.id, third.id));
    }
}
