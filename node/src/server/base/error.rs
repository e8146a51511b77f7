//! The error that names the exact cause of a failed call.

use crate::state::FilterError;
use crate::util::errors::ErrorKind;

/// Why a call failed, with the exact cause as its [`kind`](Self::kind).
///
/// [`Agreed::detailed`](crate::server::Agreed::detailed) and
/// [`SessionUpdate::detailed`](crate::server::SessionUpdate::detailed) return this error.
///
/// ```
/// # use flotilla::prelude::*;
/// # async fn example(io: Io) -> anyhow::Result<()> {
/// if let Err(error) = io.emit("news", 1).detailed().await {
///     println!("{error}; worth a retry: {}", error.kind().is_temporary());
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
#[non_exhaustive]
pub struct Error(pub(in crate::server) Cause);

/// A kind, and the details that some kinds have.
#[derive(Debug, thiserror::Error)]
pub(in crate::server) enum Cause {
    #[error(transparent)]
    Kind(ErrorKind),
    #[error("{}", ErrorKind::Encode)]
    Encode(#[source] serde_json::Error),
    #[error("{}", ErrorKind::Filter)]
    Filter(#[source] FilterError),
    #[error("the session would be {bytes} bytes long, and may be {max_bytes}")]
    SessionTooLarge { bytes: usize, max_bytes: usize },
    #[error("the session has changed: revision {read} was read, {found} stands there")]
    SessionConflict { read: u64, found: u64 },
    #[error("{}: {}", ErrorKind::Token, .0)]
    Token(String),
    #[error("the token cannot be verified yet: {0}")]
    TokenUndecided(String),
}

impl Error {
    /// The cause of the failure.
    pub fn kind(&self) -> ErrorKind {
        match self.0 {
            Cause::Kind(kind) => kind,
            Cause::Encode(_) => ErrorKind::Encode,
            Cause::Filter(_) => ErrorKind::Filter,
            Cause::SessionTooLarge { .. } => ErrorKind::SessionTooLarge,
            Cause::SessionConflict { .. } => ErrorKind::SessionConflict,
            Cause::Token(_) => ErrorKind::Token,
            Cause::TokenUndecided(_) => ErrorKind::Timeout,
        }
    }

    pub(crate) fn token(problem: String) -> Self {
        Self(Cause::Token(problem))
    }

    pub(crate) fn token_undecided(problem: String) -> Self {
        Self(Cause::TokenUndecided(problem))
    }

    /// The log of a call that nobody awaits has no other hint at its place.
    pub(in crate::server) fn encode_event(event: &str, error: serde_json::Error) -> Self {
        Self::encode(serde::ser::Error::custom(format_args!("event {event:?}: {error}")))
    }

    pub(crate) fn encode(error: serde_json::Error) -> Self {
        Self(Cause::Encode(error))
    }

    pub(in crate::server) fn filter(error: FilterError) -> Self {
        Self(Cause::Filter(error))
    }
}

impl From<ErrorKind> for Error {
    fn from(kind: ErrorKind) -> Self {
        Self(Cause::Kind(kind))
    }
}
