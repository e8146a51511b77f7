//! Checks the token of a CONNECT, and gives the socket the session and the rooms of its claims.
//!
//! This is no middleware, because a recovery may skip middleware. A recovered socket keeps its
//! rooms and its session. So its claim is bound to the user, and the state refuses it if the token
//! grants too little: see `state/recovery/socket_rights.rs`.

use std::future::poll_fn;
use std::time::{Duration, UNIX_EPOCH};

use bytestring::ByteString;
use futures_util::FutureExt as _;
use serde_json::Map;
use tokio::sync::OwnedRwLockReadGuard;
use tokio::time::Instant;
use tracing::debug;

use crate::adapter::{Claim, PidBinding};
use crate::metrics::push_metrics::TokenOutcome;
use crate::protocol::engineio::{DISCONNECTS_TARGET, ServerCause};
use crate::raft::{NewSocket, ShownToken};
use crate::server::auth::{Grant, Rights, TokenRefusal, Tokens, USER_KEY};
use crate::server::base::token_refusals;
use crate::server::broadcast::room_names;
use crate::server::objects::socket_object::{ConnectionUser, HeldToken, Socket};
use crate::server::session::SessionUpdate;
use crate::state::{self, Change, Outcome, SessionEdit, Target, TokenLogin};
use crate::util::errors::ErrorKind;

/// A client whose token was accepted, until its socket is committed.
pub(super) struct Login {
    grant: Grant,
    /// The write of the session's claims, until its outcome is known.
    write: Option<SessionUpdate>,
    /// The claim has only the hashes of the token's rights, without its rooms and its session.
    is_short_claim: bool,
    /// A new token on this connection waits for the socket, which may share the session.
    _turn: OwnedRwLockReadGuard<()>,
}

/// Returns `None` if the client was refused. `needs_session` is false for a recovery without
/// middleware: nothing then reads the session before the socket has its old one.
///
/// The token is checked before the wait for the `gate`. If it expires meanwhile, the connection
/// closes as at any expiry, and the client is not refused.
pub(super) async fn log_in(
    socket: &Socket,
    tokens: &Tokens,
    needs_session: bool,
    gate: impl Future<Output = bool>,
) -> Option<Login> {
    let turn = socket.shared().after_renewals().await;
    let mut grant = tokens.admit(socket.credentials(), socket.cluster()).await;
    if let Ok(grant) = &mut grant {
        let checked = Instant::now();
        if !gate.await {
            return None;
        }
        grant.expires_in = grant.expires_in.saturating_sub(checked.elapsed());
    }
    let login = grant.and_then(|grant| accept(socket, grant, needs_session, turn));
    match &login {
        Ok(_) => TokenOutcome::Accepted.counter().add(1),
        Err(refusal) => {
            debug!(sid = %socket.handshake().sid, %refusal, "token refused");
            if let Some(error) = token_refusals::refuse(refusal, &socket.recipient().outbox) {
                socket.reject(&error);
            } else {
                socket.report_refusal(&refusal.to_string());
            }
        }
    }
    login.ok()
}

fn accept(
    socket: &Socket,
    grant: Grant,
    needs_session: bool,
    turn: OwnedRwLockReadGuard<()>,
) -> Result<Login, TokenRefusal> {
    let (session, expires_at) = (&grant.rights.session, Instant::now() + grant.expires_in);
    let mut user =
        socket.shared().user_or(|| ConnectionUser { claims: session.clone(), expires_at });
    if user.claims.get(USER_KEY) != session.get(USER_KEY) {
        return Err(TokenRefusal::OtherUser);
    }
    if user.claims != *session {
        // In a shared session, the claims of each token would outlive it with the other's socket.
        socket.take_own_session();
    }
    let rights = as_stored(socket, &grant.rights);
    let rooms = (!socket.recovered()).then(|| rights.rooms.clone());
    // Under the lock, so that the connection sees the token when it looks for the first expiry.
    socket.hold_token(HeldToken::new(rights, grant.issued_ms, grant.held_login(), expires_at));
    user.expires_at = user.expires_at.min(expires_at);
    drop(user);
    let mut login = Login { grant, write: None, is_short_claim: false, _turn: turn };
    if needs_session {
        login.write_session(socket);
        if login.failure() == Some(ErrorKind::SessionTooLarge) {
            return Err(TokenRefusal::bad("its session exceeds session.max_bytes"));
        }
    }
    if let Some(rooms) = rooms {
        // Proposes nothing by itself. A grant is within the limits of rooms.
        drop(socket.join(rooms));
    }
    Ok(login)
}

/// The rights with the names that their rooms have in the state.
pub(super) fn as_stored(socket: &Socket, rights: &Rights) -> Rights {
    let mut rights = rights.clone();
    if socket.io().prefixes_id_rooms() {
        rights.rooms = room_names::to_join(rights.rooms);
    }
    rights
}

/// What the state learns of a token that gives `rights` and `login` to the socket.
pub(super) fn record(
    socket: &Socket,
    grant: &Grant,
    rights: &Rights,
    login: Option<TokenLogin>,
) -> state::Login {
    let is_recoverable = socket.adapter().recovery().is_some();
    state::Login {
        socket: socket.id(),
        claim: socket.recipient().claim,
        user: grant.user,
        login,
        issued_ms: grant.issued_ms,
        rights: if is_recoverable { rights.hashes() } else { Box::default() },
        changes: Vec::new(),
    }
}

/// The change that edits the session of this socket.
pub(super) fn merge(socket: &Socket, edit: SessionEdit) -> Result<Change, ErrorKind> {
    let target = Target::by_id([socket.id().as_str().into()].into());
    socket.io().session_merge(socket.namespace_inner().name().clone(), target, edit)
}

/// Ends a socket that lacks what its token grants. Its client connects again, and gets a new one.
pub(super) fn start_over(socket: &Socket, cause: ServerCause) {
    socket.adapter().leave_namespace(socket.recipient());
    socket.recipient().outbox.close_because(cause);
}

/// Ends a new socket whose permissions may be older than a call of `reconnect`, and returns true.
pub(super) fn start_over_if_outdated(socket: &Socket, rooms: &[ByteString]) -> bool {
    let raft = socket.cluster().raft();
    if raft.recent_reconnects().is_empty(Instant::now()) {
        return false;
    }
    let held = socket.token().map(|token| token.clone());
    let token = held.as_ref().and_then(|token| {
        let user = state::user_hash(token.rights.session.get(USER_KEY)?.as_str()?);
        Some(ShownToken { user, issued_ms: token.issued_ms })
    });
    let mut session = Map::clone(&socket.session().get());
    session.extend(held.into_iter().flat_map(|token| Map::clone(&token.rights.session)));
    let claim = socket.raw_auth().and_then(|auth| socket.adapter().claim_of(auth));
    let opened = UNIX_EPOCH + Duration::from_millis(socket.handshake().issued_ms);
    let new = NewSocket {
        namespace: socket.namespace_name(),
        rooms,
        session: &session,
        token,
        previous: claim.map(|claim| claim.socket),
        connection_age: opened.elapsed().unwrap_or_default(),
    };
    let must_reconnect = raft.recent_reconnects().must_reconnect(&new, Instant::now());
    if must_reconnect {
        socket.recipient().set_recoverable(false);
        socket.recipient().outbox.close_because(ServerCause::AskedToReconnect);
    }
    must_reconnect
}

impl Login {
    /// What a client must show again to recover the socket. `None` in a namespace without
    /// recovery.
    pub(super) fn binding(&self, socket: &Socket) -> Option<PidBinding> {
        socket.adapter().recovery()?;
        Some(PidBinding(u128::from(self.grant.user).to_be_bytes()))
    }

    /// Prepares a claim. A socket in stored data from below feature level 4 is bound to all its
    /// rights.
    pub(super) fn bind(&mut self, socket: &Socket, claim: &mut Claim) {
        let rights = as_stored(socket, &self.grant.rights).hashes();
        let is_known = |state: &state::State| state.rights_of(socket.id()) == Some(&rights);
        self.is_short_claim = socket.cluster().raft().read_state(is_known);
        claim.binding = self.binding(socket);
        if !socket.adapter().fits(claim) {
            let mut older = *claim;
            older.binding = Some(self.grant.rights.binding());
            if socket.adapter().fits(&older) {
                *claim = older;
            }
        }
    }

    /// What the state learns together with the socket or its claim.
    pub(super) fn record(&self, socket: &Socket) -> state::Login {
        let rights = as_stored(socket, &self.grant.rights);
        let mut login = record(socket, &self.grant, &rights, self.grant.login);
        if socket.recovered() && !self.is_short_claim {
            let edit = SessionEdit { set: Map::clone(&rights.session), remove: Vec::new() };
            // Without these changes, the state refuses a token that grants more.
            if let Ok(merge) = merge(socket, edit) {
                let join = Change::Join { socket: socket.id(), rooms: rights.rooms.into() };
                login.changes = vec![merge, join];
            }
        }
        login
    }

    /// Returns true if a refused claim must be proposed again, now with the token's rooms and
    /// session. The state needs them after `reconnect`, which this node may not have applied yet.
    pub(super) fn extend_claim(&mut self) -> bool {
        std::mem::take(&mut self.is_short_claim)
    }

    /// Writes the claims, unless another socket of the connection has done so. The application may
    /// have changed them since.
    fn write_session(&mut self, socket: &Socket) {
        let (claims, session) = (self.grant.rights.session.clone(), socket.session());
        let is_written = session.get().get(USER_KEY) == claims.get(USER_KEY);
        self.write = (!is_written).then(|| {
            session.update(move |object| {
                if object.get(USER_KEY) != claims.get(USER_KEY) {
                    object.extend(Map::clone(&claims));
                }
            })
        });
    }

    /// Why the write has failed, if that is known already. [`repair`](Self::repair) repeats it.
    pub(super) fn failure(&mut self) -> Option<ErrorKind> {
        self.written().now_or_never()?
    }

    /// Waits for the write, and returns why it has failed. Cancel-safe.
    pub(super) async fn written(&mut self) -> Option<ErrorKind> {
        let write = self.write.as_mut()?;
        let outcome = poll_fn(|context| write.poll_detailed(context)).await;
        let failure = outcome.err().map(|error| error.kind());
        self.write = failure.map(|kind| SessionUpdate::done(Err(kind.into())));
        failure
    }

    /// Writes the session again, if the last write has failed.
    pub(super) fn repair(&mut self, socket: &Socket) {
        if self.failure().is_some() {
            self.write_session(socket);
        }
    }

    /// Called with the outcome of the socket or its claim. Without its session, no filter would
    /// reach the socket. So it ends for good in this case, and its client connects again.
    pub(super) async fn finish(mut self, socket: &Socket, outcome: &Outcome) {
        // The state cannot check a login that this node has not reported.
        let is_logged_out = socket.io().tokens().is_some_and(|tokens| {
            tokens.is_logged_out(&self.grant, socket.credentials(), socket.cluster())
        });
        if *outcome == Outcome::Revoked || is_logged_out {
            // At its next attempt, the client hears why.
            return socket.recipient().outbox.close_because(ServerCause::TokenRevoked);
        }
        match outcome {
            Outcome::SessionTooLarge | Outcome::SessionsFull | Outcome::TooManyRooms => {
                return start_over(socket, ServerCause::RightsIncomplete);
            }
            _ if socket.recovered() => return,
            _ => {}
        }
        // The write of another socket may have failed, or its session may have ended with it.
        let is_missing = |state: &state::State| state.session_row(socket.session_id()).is_none();
        if self.write.is_none() && socket.cluster().raft().read_state(is_missing) {
            self.write_session(socket);
        }
        if let Some(write) = self.write
            && let Err(error) = write.detailed().await
        {
            let sid = &socket.handshake().sid;
            debug!(target: DISCONNECTS_TARGET, %sid, %error, "session of a token was not written");
            start_over(socket, ServerCause::SessionUnavailable);
        }
    }
}
