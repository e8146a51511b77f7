//! The results and errors of the methods of a session.

use serde_json::{Map, Value};

use crate::raft::ProposeError;
use crate::server::base::error::{Cause, Error};
use crate::util::errors::ErrorKind;

/// The object of a session, as `Session::read` has returned it. Change it, and pass it to
/// `Session::save`.
#[derive(Clone, Debug, PartialEq)]
pub struct Reading {
    pub object: Map<String, Value>,
    /// The revision of the session that was read. 0 if the session did not exist.
    pub revision: u64,
}

/// Why a call on a session failed. After [`ProposeError::Timeout`], the change may still take
/// effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SessionError {
    /// The cluster did not commit the change: see [`EmitError`](crate::server::EmitError).
    /// `Timeout` can also mean that the node has stopped.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// `Session::update` gave up after 1,000 tries, because others wrote to the session first
    /// each time.
    #[error("too many concurrent writes to the session")]
    Contended,
    /// The object is nested too deeply.
    #[error("the session is nested too deep")]
    TooDeep,
    /// The object is longer than `session.max_bytes` as JSON text.
    #[error("the session would be {bytes} bytes long, and may be {max_bytes}")]
    TooLarge { bytes: usize, max_bytes: usize },
    /// `Session::save` found that the session has changed since it was read. `read` and `found`
    /// are revisions.
    #[error("the session has changed: revision {read} was read, {found} stands there")]
    Conflict { read: u64, found: u64 },
    /// The session was destroyed, or has expired. A write does not create it again.
    #[error("the session is over")]
    Over,
    /// `Session::regenerate` needs the setting `session.sources`.
    #[error("sessions are of one connection each")]
    OfConnection,
    /// A cause without a variant of its own, such as [`ErrorKind::Panicked`].
    #[error(transparent)]
    Other(ErrorKind),
}

impl SessionError {
    /// Returns the name of the error. The relay application sends it to clients.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Propose(error) => error.as_str(),
            Self::Contended => "Contended",
            Self::TooDeep => "TooDeep",
            Self::TooLarge { .. } => "TooLarge",
            Self::Conflict { .. } => "Conflict",
            Self::Over => "Over",
            Self::OfConnection => "OfConnection",
            Self::Other(kind) => kind.as_str(),
        }
    }

    pub(in crate::server) fn kind(&self) -> ErrorKind {
        match *self {
            Self::Propose(error) => error.kind(),
            Self::Contended => ErrorKind::SessionContended,
            Self::TooDeep => ErrorKind::SessionTooDeep,
            Self::TooLarge { .. } => ErrorKind::SessionTooLarge,
            Self::Conflict { .. } => ErrorKind::SessionConflict,
            Self::Over | Self::OfConnection => ErrorKind::SessionOver,
            Self::Other(kind) => kind,
        }
    }

    pub(in crate::server) fn of(error: impl Into<Error>) -> Self {
        let error = error.into();
        match error.0 {
            Cause::SessionTooLarge { bytes, max_bytes } => Self::TooLarge { bytes, max_bytes },
            Cause::SessionConflict { read, found } => Self::Conflict { read, found },
            Cause::Kind(ErrorKind::SessionTooDeep) => Self::TooDeep,
            Cause::Kind(ErrorKind::SessionContended) => Self::Contended,
            Cause::Kind(ErrorKind::SessionOver) => Self::Over,
            _ => ProposeError::of_kind(error.kind())
                .map_or_else(|| Self::Other(error.kind()), Self::Propose),
        }
    }
}
