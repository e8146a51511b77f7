//! Why a token does not let a client in.

use std::borrow::Cow;

use crate::metrics::push_metrics::TokenOutcome;

/// No text has any part of the token.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TokenRefusal {
    #[error("this namespace needs a token; pass it as auth: {{ token }}")]
    Missing,
    #[error("the token is not valid: {0}")]
    Bad(Cow<'static, str>),
    #[error("the token has expired; make the option auth a function that gets a new one")]
    Expired,
    #[error("the tokens of this user were revoked; get a new one, which must have an iat")]
    Revoked,
    #[error("the tokens of this login were revoked; log in again")]
    LoginRevoked,
    #[error("this connection has a token of another user; open a new one for this token")]
    OtherUser,
    #[error("this connection already has a token with a later iat, which stays")]
    Older,
    /// With this and the following causes, the token may be right. The client must try again, so
    /// its CONNECT gets no answer.
    #[error("the keys of auth.jwks could not be loaded")]
    NoKeys,
    #[error("auth.jwks does not have the token's key yet")]
    UnknownKey,
    #[error("the token's nbf is a little in the future")]
    TooEarly,
}

impl TokenRefusal {
    pub(crate) fn bad(problem: impl Into<Cow<'static, str>>) -> Self {
        Self::Bad(problem.into())
    }

    pub(crate) fn outcome(&self) -> TokenOutcome {
        match self {
            Self::Missing => TokenOutcome::NoToken,
            Self::Bad(_) => TokenOutcome::BadToken,
            Self::Expired => TokenOutcome::TokenExpired,
            Self::Revoked | Self::LoginRevoked => TokenOutcome::TokenRevoked,
            Self::OtherUser => TokenOutcome::OtherUser,
            Self::Older => TokenOutcome::OlderToken,
            Self::NoKeys => TokenOutcome::NoKeys,
            Self::UnknownKey => TokenOutcome::UnknownKey,
            Self::TooEarly => TokenOutcome::TooEarly,
        }
    }
}
