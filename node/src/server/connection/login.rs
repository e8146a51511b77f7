//! Checks the token of a CONNECT, and gives the socket the session and the rooms of its claims.
//!
//! This is no middleware, because a recovery may skip middleware. A recovered socket keeps its
//! rooms and its session. So its claim is bound to the claims of the token, and fails with others.

use std::future::poll_fn;
use std::sync::Arc;

use futures_util::FutureExt as _;
use serde_json::{Map, Value};
use tokio::time::Instant;
use tracing::debug;

use crate::adapter::PidBinding;
use crate::auth::{Grant, TokenRefusal, Tokens, USER_KEY};
use crate::engineio::{DISCONNECTS_TARGET, ServerCause};
use crate::errors::ErrorKind;
use crate::metrics::push_metrics::TokenOutcome;
use crate::server::base::token_refusals;
use crate::server::broadcast::room_names;
use crate::server::objects::socket_object::{ConnectionUser, Socket};
use crate::server::session::SessionUpdate;

/// A client whose token was accepted, until its socket is committed.
pub(super) struct Login {
    /// `None` in a namespace without recovery.
    pub(super) binding: Option<PidBinding>,
    session: Arc<Map<String, Value>>,
    /// The write of `session`, until its outcome is known.
    write: Option<SessionUpdate>,
}

/// Returns `None` if the client was refused. `needs_session` is false for a recovery without
/// middleware: nothing then reads the session before the socket has its old one.
pub(super) async fn log_in(socket: &Socket, tokens: &Tokens, needs_session: bool) -> Option<Login> {
    let login = tokens
        .verify(socket.raw_auth())
        .await
        .and_then(|grant| accept(socket, grant, needs_session));
    match &login {
        Ok(_) => TokenOutcome::Accepted.counter().add(1),
        Err(refusal) => {
            debug!(sid = %socket.handshake().sid, %refusal, "token refused");
            if let Some(error) = token_refusals::refuse(refusal, &socket.recipient().outbox) {
                socket.reject(&error);
            }
        }
    }
    login.ok()
}

fn accept(socket: &Socket, grant: Grant, needs_session: bool) -> Result<Login, TokenRefusal> {
    let binding = socket.adapter().recovery().map(|_| grant.binding());
    let Grant { expires_in, session, rooms, may_join } = grant;
    let (session, expires_at) = (Arc::new(session), Instant::now() + expires_in);
    let mut user =
        socket.shared().user_or(|| ConnectionUser { claims: session.clone(), expires_at });
    if user.claims.get(USER_KEY) != session.get(USER_KEY) {
        return Err(TokenRefusal::OtherUser);
    }
    user.expires_at = user.expires_at.min(expires_at);
    if user.claims != session {
        // In a shared session, the claims of each token would outlive it with the other's socket.
        socket.take_own_session();
    }
    drop(user);
    let mut login = Login { binding, session, write: None };
    if needs_session {
        login.write_session(socket);
        if login.failure() == Some(ErrorKind::SessionTooLarge) {
            return Err(TokenRefusal::bad("its session exceeds session.max_bytes"));
        }
    }
    if !socket.recovered() {
        let rooms =
            if socket.io().prefixes_id_rooms() { room_names::to_join(rooms) } else { rooms };
        // Proposes nothing by itself. A token is too short to exceed the limit of rooms.
        drop(socket.join(rooms));
    }
    if !may_join.0.is_empty() {
        socket.set_extension(may_join);
    }
    Ok(login)
}

impl Login {
    fn write_session(&mut self, socket: &Socket) {
        let claims = self.session.clone();
        self.write =
            Some(socket.session().update(move |object| object.extend(Map::clone(&claims))));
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

    /// Called when the socket is committed. Without its session, no filter would reach it. So it
    /// ends for good in this case, and its client connects again.
    pub(super) async fn finish(self, socket: &Socket) {
        if let Some(write) = self.write.filter(|_| !socket.recovered())
            && let Err(error) = write.detailed().await
        {
            let sid = &socket.handshake().sid;
            debug!(target: DISCONNECTS_TARGET, %sid, %error, "session of a token was not written");
            socket.adapter().leave_namespace(socket.recipient());
            socket.recipient().outbox.close_because(ServerCause::SessionUnavailable);
        }
    }
}
