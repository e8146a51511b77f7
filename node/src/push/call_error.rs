//! The errors of calls: their status, their message, and whether the call has happened.

use std::fmt;

use http::StatusCode;
use serde_json::json;

use crate::metrics::push_metrics::ErrorCode;
use crate::util::errors::ErrorKind;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct CallError {
    pub(super) code: ErrorCode,
    /// The path of the field, such as `calls[2].emit.to.rooms`. Empty if no field is the cause.
    field: String,
    problem: String,
}

impl CallError {
    pub(super) fn new(code: ErrorCode, problem: impl Into<String>) -> Self {
        Self { code, field: String::new(), problem: problem.into() }
    }

    pub(super) fn bad(problem: impl Into<String>) -> Self {
        Self::new(ErrorCode::BadRequest, problem)
    }

    /// Puts the name of the enclosing field in front of the path.
    pub(super) fn within(mut self, field: impl fmt::Display) -> Self {
        let dot = if self.field.is_empty() || self.field.starts_with('[') { "" } else { "." };
        self.field = format!("{field}{dot}{}", self.field);
        self
    }

    pub(super) fn status(&self) -> StatusCode {
        match self.code {
            ErrorCode::BadRequest | ErrorCode::BadTarget | ErrorCode::NotReplicated => {
                StatusCode::BAD_REQUEST
            }
            ErrorCode::BadKey => StatusCode::UNAUTHORIZED,
            ErrorCode::Forbidden => StatusCode::FORBIDDEN,
            ErrorCode::UnknownCall | ErrorCode::UnknownNamespace => StatusCode::NOT_FOUND,
            ErrorCode::BadMethod => StatusCode::METHOD_NOT_ALLOWED,
            ErrorCode::SlowBody => StatusCode::REQUEST_TIMEOUT,
            ErrorCode::KeyReused | ErrorCode::OtherChannel => StatusCode::CONFLICT,
            ErrorCode::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            ErrorCode::Overloaded | ErrorCode::TooManyKeys | ErrorCode::TooManyRevocations => {
                StatusCode::TOO_MANY_REQUESTS
            }
            ErrorCode::NoQuorum | ErrorCode::Draining | ErrorCode::Upgrading => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            ErrorCode::Timeout => StatusCode::GATEWAY_TIMEOUT,
        }
    }

    pub(super) fn to_json(&self) -> String {
        let happened = if self.code == ErrorCode::Timeout { "unknown" } else { "no" };
        let (code, message) = (self.code.as_str(), self.to_string());
        json!({"error": {"code": code, "message": message, "happened": happened}}).to_string()
    }
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let colon = if self.field.is_empty() { "" } else { ": " };
        write!(f, "{}{colon}{}", self.field, self.problem)
    }
}

impl From<ErrorKind> for CallError {
    fn from(error: ErrorKind) -> Self {
        let (code, problem) = match error {
            ErrorKind::NoQuorum => (
                ErrorCode::NoQuorum,
                "this node cannot reach a majority of the cluster; try another node, or try again",
            ),
            ErrorKind::Draining => (ErrorCode::Draining, "this node is stopping; try another node"),
            ErrorKind::Upgrading => {
                (ErrorCode::Upgrading, "this call needs a higher feature level; upgrade all nodes")
            }
            ErrorKind::QueueFull => {
                (ErrorCode::Overloaded, "too many changes are waiting on this node; try again")
            }
            ErrorKind::ChangeTooLarge => (
                ErrorCode::TooLarge,
                "a call may have at most 16 MiB without base64, and at most raft.max_queued_bytes; split it",
            ),
            ErrorKind::Timeout => (
                ErrorCode::Timeout,
                "the cluster has not responded in time; a retry is safe only with the same Idempotency-Key",
            ),
            limit => return Self::new(ErrorCode::Overloaded, limit.to_string()),
        };
        Self::new(code, problem)
    }
}
