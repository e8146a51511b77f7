//! Takes a new token on a connection, and closes the connection when a token expires.
//!
//! A token with the same rights and login only moves the expiry, so it needs no quorum. Otherwise
//! one change for each socket applies what differs between the old token and the new one. What both
//! say stays as the application has left it.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::Instant;
use tracing::debug;

use super::ConnectionSockets;
use super::event_failure::{EventFailure, RetryWindow};
use super::login::{as_stored, merge, record, start_over};
use crate::metrics::push_metrics::{TOKEN_EXPIRIES, TokenOutcome};
use crate::protocol::engineio::ServerCause;
use crate::protocol::socketio::Payload;
use crate::server::auth::{
    Credentials, Grant, HeldLogin, MayJoin, Rights, TokenRefusal, Tokens, USER_KEY,
};
use crate::server::handlers::ack::Ack;
use crate::server::handlers::handler;
use crate::server::objects::socket_object::{HeldToken, Socket};
use crate::state::{Change, Login, Outcome, SessionEdit, SessionId};
use crate::util::errors::ErrorKind;

/// The event with which a client hands in a token. The application does not see it.
pub(super) const TOKEN_EVENT: &str = "flotilla:token";

/// The pause before a change with an unknown outcome is proposed again.
const RETRY: Duration = Duration::from_millis(200);

/// How long a token waits for the CONNECTs before it. Their middleware may never answer, and later
/// CONNECTs and joins wait for the token.
const TURN_TIMEOUT: Duration = Duration::from_secs(5);

/// How long before the expiry the close begins, so that the client's last events arrive while its
/// token is valid. The official client waits at least as long before it reconnects, so it cannot
/// come back with the same token.
const CLOSE_AHEAD: Duration = Duration::from_millis(500);

/// Why the old token stays.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Refused(#[from] TokenRefusal),
    #[error("{0}; try again")]
    Unavailable(#[from] ErrorKind),
    #[error("an earlier CONNECT or token of this connection still waits; try again")]
    Busy,
}

impl Failure {
    fn code(&self) -> &'static str {
        match self {
            Self::Refused(refusal) => refusal.outcome().as_str(),
            Self::Unavailable(_) | Self::Busy => "Unavailable",
        }
    }

    /// Whether the same token may be accepted later.
    fn is_temporary(&self) -> bool {
        use TokenRefusal::{NoKeys, TooEarly, UnknownKey};
        match self {
            Self::Refused(refusal) => matches!(refusal, NoKeys | UnknownKey | TooEarly),
            Self::Unavailable(_) | Self::Busy => true,
        }
    }
}

/// One token that a client has handed in.
struct Renewal {
    socket: Socket,
    /// All sockets of the connection.
    sockets: Vec<Socket>,
    /// The session that new sockets of the connection get.
    shared_session: SessionId,
    tokens: Arc<Tokens>,
}

impl ConnectionSockets {
    pub(super) fn handle_token(&self, socket: &Socket, ack_id: Option<u64>, event: &Payload) {
        let Some(tokens) = self.io.tokens() else { return };
        let renewal = Renewal {
            socket: socket.clone(),
            sockets: self.sockets.iter().map(|entry| entry.socket.clone()).collect(),
            shared_session: self.session,
            tokens: tokens.clone(),
        };
        // The token itself, or an object like the option `auth`.
        let auth = event.elements().nth(1).map(|argument| match argument.starts_with('{') {
            true => argument.to_owned(),
            false => format!(r#"{{"token":{argument}}}"#),
        });
        let ack = Ack::new(socket.clone(), ack_id, None);
        handler::run_for_event(Box::pin(renewal.answer(auth, ack)), socket, Some(event));
    }

    /// When the connection must look at its tokens again.
    pub(super) fn token_expiry(&self) -> Option<Instant> {
        let expires_at = self.shared.user()?.expires_at;
        match self.outbox.closing() {
            None => Some(close_time(expires_at)),
            // A planned close handles events, but not beyond the expiry.
            Some(_) => (!self.outbox.is_closed_abruptly()).then_some(expires_at),
        }
    }

    /// Closes the connection, unless each socket with a token has a later one by now.
    pub(super) fn handle_token_expiry(&self, now: Instant) {
        let Some(mut user) = self.shared.user() else { return };
        let expiries = self.sockets.iter().filter_map(|it| Some(it.socket.token()?.expires_at));
        let expires_at = expiries.min().unwrap_or(user.expires_at);
        user.expires_at = expires_at;
        drop(user);
        if close_time(expires_at) <= now {
            TOKEN_EXPIRIES.add(u64::from(self.outbox.closing().is_none()));
            let cause = if expires_at <= now {
                ServerCause::TokenExpired
            } else {
                ServerCause::TokenExpiring
            };
            self.outbox.close_because(cause);
        }
    }
}

impl Renewal {
    async fn answer(self, auth: Option<String>, ack: Ack) {
        let socket = &self.socket;
        let window = socket.waits_out_failures().then(RetryWindow::open);
        let turn_by =
            window.as_ref().map_or_else(|| Instant::now() + TURN_TIMEOUT, RetryWindow::deadline);
        // The turn lasts through all attempts, because a later join may need the new token.
        let turn = tokio::time::timeout_at(turn_by, socket.shared().turn_to_renew()).await;
        let renewed = match &turn {
            Ok(_) => self.renew_within(window, auth.as_deref()).await,
            Err(_elapsed) => Err(Failure::Busy),
        };
        match renewed {
            Ok(expires_at) => {
                TokenOutcome::Renewed.counter().add(1);
                ack.send(self.confirmation(expires_at)).expect("texts and numbers are JSON");
            }
            Err(failure) => {
                if let Failure::Refused(refusal) = &failure {
                    refusal.outcome().counter().add(1);
                }
                debug!(sid = %socket.handshake().sid, %failure, "new token refused");
                let message = failure.to_string();
                let is_temporary = failure.is_temporary();
                EventFailure { code: failure.code(), message, is_temporary }.send(socket, ack);
            }
        }
    }

    fn confirmation(&self, expires_at: Instant) -> Value {
        let left = expires_at.saturating_duration_since(Instant::now());
        let mut answer = json!({"expires_in": left.as_millis() as f64 / 1000.0});
        if self.socket.wants_error_acks() {
            let user = self.socket.token().and_then(|it| it.rights.session.get(USER_KEY).cloned());
            answer["user"] = user.unwrap_or_default();
            // Workers can pause reading, so a late ack does not mean that this node is silent.
            answer["workers"] = self.socket.namespace_inner().handlers().sink.is_some().into();
        }
        answer
    }

    /// Retries [`renew`](Self::renew) after temporary failures, if there is a `window`.
    async fn renew_within(
        &self,
        mut window: Option<RetryWindow>,
        auth: Option<&str>,
    ) -> Result<Instant, Failure> {
        loop {
            let renewed = self.renew(auth).await;
            let may_retry = match (&renewed, &mut window) {
                (Err(Failure::Unavailable(_)), Some(window)) => {
                    window.pause_for_quorum(&self.socket).await
                }
                (Err(failure), Some(window)) if failure.is_temporary() => {
                    window.pause(&self.socket).await
                }
                _ => false,
            };
            if !may_retry {
                return renewed;
            }
        }
    }

    /// Returns when the new token expires.
    async fn renew(&self, auth: Option<&str>) -> Result<Instant, Failure> {
        let socket = &self.socket;
        let grant = self.tokens.admit(Credentials { auth, headers: &[] }, socket.cluster()).await?;
        let expires_at = Instant::now() + grant.expires_in;
        let old = socket.token().ok_or(ErrorKind::Gone)?.clone();
        if old.rights.session.get(USER_KEY) != grant.rights.session.get(USER_KEY) {
            return Err(TokenRefusal::OtherUser.into());
        }
        let rights = as_stored(socket, &grant.rights);
        let new = HeldToken::new(rights, grant.issued_ms, grant.held_login(), expires_at);
        let mut planned = self.plan(&old, &new);
        let has_newer =
            |socket: &Socket| socket.token().is_some_and(|it| new.is_superseded_by(&it));
        let changes_rights = new.hash != old.hash;
        if has_newer(socket) || (changes_rights && planned.iter().any(|(it, _)| has_newer(it))) {
            return Err(TokenRefusal::Older.into());
        }
        if !changes_rights {
            planned.retain(|(socket, _)| !has_newer(socket));
            let keeps_login = |(socket, token): &(&Socket, HeldToken)| {
                socket.token().is_none_or(|held| held.has_login_of(token))
            };
            if planned.iter().all(keeps_login) {
                planned.into_iter().for_each(|(socket, token)| self.hold(socket, token));
                return Ok(expires_at);
            }
        }
        new.rights.check_session_size(socket.io().max_session_bytes())?;
        let sockets: Vec<&Socket> = planned.iter().map(|(socket, _)| *socket).collect();
        let renew = |(socket, token)| self.change_rights(socket, &grant, token);
        let results = futures_util::future::join_all(planned.into_iter().map(renew)).await;
        if results.iter().any(Result::is_ok) {
            // A repeat selects sockets by the new rights, so it would skip those that failed.
            let failed = sockets.into_iter().zip(&results).filter(|(_, result)| result.is_err());
            failed.for_each(|(socket, _)| start_over(socket, ServerCause::RightsIncomplete));
        }
        results.into_iter().collect::<Result<(), _>>().map(|()| expires_at)
    }

    /// The sockets whose token changes, each with its next one. The new token replaces all that
    /// grant the same as the old one. Other sockets of their sessions get only its session.
    fn plan(&self, old: &HeldToken, new: &HeldToken) -> Vec<(&Socket, HeldToken)> {
        let held = self.sockets.iter().filter(|socket| !socket.recipient().phase().is_ending());
        let held = held.filter_map(|socket| Some((socket, socket.token()?.clone())));
        let (same, others): (Vec<_>, Vec<_>) = held.partition(|(_, it)| it.hash == old.hash);
        let mut planned: Vec<_> =
            same.into_iter().map(|(socket, _)| (socket, new.clone())).collect();
        if new.rights.session != old.rights.session {
            let sessions: HashSet<_> = planned.iter().map(|(it, _)| it.session_id()).collect();
            for (socket, token) in others {
                if sessions.contains(&socket.session_id()) {
                    let session = new.rights.session.clone();
                    let rights = Rights { session, ..Rights::clone(&token.rights) };
                    let expires_at = token.expires_at.min(new.expires_at);
                    let token = HeldToken::new(rights, token.issued_ms, token.login, expires_at);
                    planned.push((socket, token));
                }
            }
        }
        planned
    }

    async fn change_rights(
        &self,
        socket: &Socket,
        grant: &Grant,
        new: HeldToken,
    ) -> Result<(), Failure> {
        let old = socket.token().ok_or(ErrorKind::Gone)?.rights.clone();
        let changes = changes(socket, &old, &new.rights)?;
        let login = record(socket, grant, &new.rights, new.login.map(|held| held.login));
        match commit(socket, Login { changes, ..login }).await? {
            Outcome::Applied => self.hold(socket, new),
            Outcome::Revoked => return Err(TokenRefusal::Revoked.into()),
            Outcome::SessionsFull => return Err(ErrorKind::SessionsFull.into()),
            Outcome::SessionTooLarge => {
                return Err(TokenRefusal::bad("the session would exceed session.max_bytes").into());
            }
            // The socket has a part of each token's rights now.
            Outcome::TooManyRooms => {
                start_over(socket, ServerCause::RightsIncomplete);
                return Err(ErrorKind::TooManyRooms.into());
            }
            _ if socket.recipient().phase().is_ending() => {}
            // This node must reclaim the socket first, or will close its connection.
            _ => return Err(ErrorKind::NoQuorum.into()),
        }
        Ok(())
    }

    fn hold(&self, socket: &Socket, token: HeldToken) {
        let Some(mut user) = socket.shared().user() else { return };
        if socket.session_id() == self.shared_session {
            user.claims = token.rights.session.clone();
        }
        let is_earlier = token.expires_at < user.expires_at;
        user.expires_at = user.expires_at.min(token.expires_at);
        socket.hold_token(token);
        drop(user);
        if is_earlier {
            socket.recipient().outbox.nudge();
        }
    }
}

/// The changes that lead from one token's rights to another's. The session is first, because only
/// it can be refused without a trace.
fn changes(socket: &Socket, old: &Rights, new: &Rights) -> Result<Vec<Change>, ErrorKind> {
    let differs = |(key, value): &(&String, &Value)| old.session.get(*key) != Some(value);
    let set = new.session.iter().filter(differs).map(|(key, value)| (key.clone(), value.clone()));
    let remove = old.session.keys().filter(|key| !new.session.contains_key(*key)).cloned();
    let edit = SessionEdit { set: set.collect(), remove: remove.collect() };
    let mut left = old.rooms_beyond(new);
    if old.may_join != new.may_join {
        let granted: HashSet<_> = new.rooms.iter().map(|room| &**room).collect();
        let allows = |rights: &Rights, room: &str| {
            rights.may_join.allows(room, socket.cluster().is_room_of_watchers(room), || false)
        };
        let is_lost =
            |room: &str| allows(old, room) && !allows(new, room) && !granted.contains(room);
        let joined = socket.adapter().local_rooms_of(socket.id());
        left.extend(joined.into_iter().filter(|room| is_lost(room)));
    }
    let mut changes = Vec::new();
    if edit != SessionEdit::default() {
        changes.push(merge(socket, edit)?);
    }
    changes.push(Change::Leave { socket: socket.id(), rooms: left.into() });
    changes.push(Change::Join { socket: socket.id(), rooms: new.rooms_beyond(old).into() });
    Ok(changes)
}

/// An error means that nothing has changed, or that the socket has ended. The next token is
/// compared with the last one, so the outcome must not stay unknown.
async fn commit(socket: &Socket, login: Login) -> Result<Outcome, ErrorKind> {
    let mut may_have_happened = false;
    loop {
        let result = socket.adapter().renew_login(login.clone()).await;
        may_have_happened |= result.as_ref().is_err_and(|error| !error.is_final());
        let is_decided = result.as_ref().is_ok_and(|outcome| *outcome != Outcome::UnknownSocket);
        if is_decided || !may_have_happened || !socket.is_connected() {
            return result;
        }
        tokio::time::sleep(RETRY).await;
    }
}

impl Socket {
    pub(crate) fn held_login(&self) -> Option<HeldLogin> {
        self.token()?.login
    }

    /// Calls `act` with the rooms that the client may join, after the tokens that it has handed in
    /// so far. A later token sees a join that `act` makes.
    pub(crate) async fn with_may_join(&self, act: impl FnOnce(&MayJoin)) {
        let _turn = self.shared().after_renewals().await;
        let may_join = self.token().map(|token| token.rights.may_join.clone());
        act(&may_join.unwrap_or_default());
    }
}

fn close_time(expires_at: Instant) -> Instant {
    expires_at.checked_sub(CLOSE_AHEAD).unwrap_or(expires_at)
}
