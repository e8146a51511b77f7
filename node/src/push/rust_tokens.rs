//! The calls `token` and `revoke`, and the verification of a token, for a Rust program.

use serde::Serialize;
use serde_json::{Map, Value, json};

use super::call_error::CallError;
use super::calls::{Call, Write};
use super::revocations;
use crate::metrics::push_metrics::{CallName, ErrorCode};
use crate::raft::Status;
use crate::server::auth::{Credentials, TokenRefusal, USER_KEY, readable_parts};
use crate::server::error::Error;
use crate::server::{Io, VerifiedToken};
use crate::util::errors::ErrorKind;

/// These calls need the section `[auth]`, and a node that has started. They fail with
/// [`ErrorKind::Token`] if the settings or the arguments do not fit.
impl Io {
    /// Signs a token for a client, with the first of `auth.secrets`.
    ///
    /// `claims` is an object with the user in `sub`. It may also have `session`, `rooms`,
    /// `may_join`, `login`, and `expires_in` in seconds, as in the call `token` of the HTTP API.
    ///
    /// ```
    /// # use flotilla::prelude::*;
    /// use serde_json::json;
    ///
    /// # async fn example(io: Io) -> anyhow::Result<()> {
    /// let token = io.sign_token(json!({"sub": 7, "rooms": ["auctions"], "expires_in": 600}))?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn sign_token(&self, claims: impl Serialize) -> Result<String, Error> {
        let Call::Token { claims, lifetime } = parse(CallName::Token, &to_value(claims)?)? else {
            unreachable!("the name selects the call")
        };
        Ok(revocations::tokens_of(self)?.sign(claims, lifetime).map_err(CallError::bad)?)
    }

    /// Verifies a token by the same rules as for a connecting client, including its revocation.
    /// `token` may be the value of an `Authorization` header, with `Bearer` in front.
    ///
    /// ```
    /// use flotilla::prelude::*;
    /// use http::StatusCode;
    ///
    /// async fn user_of(io: &Io, authorization: &str) -> Result<String, StatusCode> {
    ///     match io.verify_token(authorization).await {
    ///         Ok(token) => Ok(token.user),
    ///         Err(error) if error.kind().is_temporary() => Err(StatusCode::SERVICE_UNAVAILABLE),
    ///         Err(_) => Err(StatusCode::UNAUTHORIZED),
    ///     }
    /// }
    /// ```
    ///
    /// The error is temporary if the token's key is not loaded yet, or if this node has no quorum
    /// and could therefore miss a revocation. A revocation on another node applies here a few
    /// milliseconds after its call has returned.
    pub async fn verify_token(&self, token: &str) -> Result<VerifiedToken, Error> {
        let auth = json!({"token": token}).to_string();
        let shown = Credentials { auth: Some(&auth), headers: &[] };
        let tokens = revocations::tokens_of(self)?;
        let grant = tokens.admit(shown, self.cluster()).await.map_err(refusal_error)?;
        if !matches!(self.cluster().raft().current_status(), Status::Ready | Status::Draining) {
            return Err(ErrorKind::NoQuorum.into());
        }
        let session = Map::clone(&grant.rights.session);
        let user = session.get(USER_KEY).and_then(Value::as_str).unwrap_or_default().to_owned();
        let [_header, claims] = readable_parts(token);
        Ok(VerifiedToken { user, session, claims: claims.unwrap_or_default() })
    }

    /// Disconnects a user on all nodes, and refuses all tokens that were signed for this user so
    /// far. `user` is a string or a whole number. Takes up to a second.
    ///
    /// ```
    /// # use flotilla::prelude::*;
    /// # async fn example(io: Io) -> anyhow::Result<()> {
    /// io.revoke_tokens(7).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn revoke_tokens(
        &self,
        user: impl Serialize,
    ) -> impl Future<Output = Result<(), Error>> + Send {
        self.revoke(to_value(user).map(|user| json!({"sub": user})))
    }

    /// Like [`revoke_tokens`](Self::revoke_tokens), only for the tokens with this `login`.
    pub fn revoke_login(
        &self,
        user: impl Serialize,
        login: &str,
    ) -> impl Future<Output = Result<(), Error>> + Send {
        self.revoke(to_value(user).map(|user| json!({"sub": user, "login": login})))
    }

    async fn revoke(&self, body: Result<Value, Error>) -> Result<(), Error> {
        let Call::Write(_, Write::Revoke { user, login }) = parse(CallName::Revoke, &body?)? else {
            unreachable!("the name selects the call")
        };
        let before_ms = revocations::tokens_of(self)?.next_second().await;
        let change = revocations::change(self, user, login.as_deref(), before_ms)?;
        revocations::make_room(self, std::slice::from_ref(&change)).await?;
        self.cluster().raft().proposals().enqueue(change).await?;
        Ok(())
    }
}

fn refusal_error(refusal: TokenRefusal) -> Error {
    match refusal {
        // The usual texts of these two tell a client how to set its option `auth`.
        TokenRefusal::Missing => Error::token("the token is empty".to_owned()),
        TokenRefusal::Expired => Error::token("the token has expired".to_owned()),
        TokenRefusal::NoKeys | TokenRefusal::UnknownKey | TokenRefusal::TooEarly => {
            Error::token_undecided(refusal.to_string())
        }
        _ => Error::token(refusal.to_string()),
    }
}

fn to_value(value: impl Serialize) -> Result<Value, Error> {
    serde_json::to_value(value).map_err(Error::encode)
}

fn parse(name: CallName, body: &Value) -> Result<Call, CallError> {
    Call::parse(name, body.to_string().as_bytes())
}

impl From<CallError> for Error {
    fn from(error: CallError) -> Self {
        match error.code {
            ErrorCode::NoQuorum => ErrorKind::NoQuorum.into(),
            ErrorCode::Timeout => ErrorKind::Timeout.into(),
            ErrorCode::Draining => ErrorKind::Draining.into(),
            ErrorCode::Overloaded => ErrorKind::QueueFull.into(),
            _ => Self::token(error.to_string()),
        }
    }
}
