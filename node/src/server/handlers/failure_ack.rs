//! Decides what a client gets for an event that was not carried out.
//!
//! The official client takes any ack for a success, and its `retries` end with it. So a temporary
//! failure gets no ack, unless the client has asked for error acks with `auth.flotilla = 1`.

use serde_json::{Value, json};

use crate::metrics::push_metrics::TEMPORARY_FAILURES;
use crate::protocol::socketio::Payload;
use crate::server::objects::socket_object::Socket;

pub(crate) const INTERNAL_ERROR: &str = "internal server error";

/// Why the node has not carried out an event.
pub(crate) struct EventFailure {
    pub(crate) code: &'static str,
    pub(crate) message: String,
    pub(crate) is_temporary: bool,
}

impl EventFailure {
    pub(crate) fn permanent(code: &'static str, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), is_temporary: false }
    }

    pub(crate) fn temporary(code: &'static str, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), is_temporary: true }
    }

    /// The shape for a client that [wants error acks](Socket::wants_error_acks).
    pub(crate) fn to_json(&self) -> Value {
        json!({"error": {"code": self.code, "message": self.message, "retry": self.is_temporary}})
    }

    /// The ack for this socket, if it gets one. `plain` is the shape for clients that have not
    /// asked for error acks. It differs between events.
    pub(crate) fn ack_for(
        &self,
        socket: &Socket,
        plain: impl FnOnce() -> Value,
    ) -> Option<Payload> {
        let error = if socket.wants_error_acks() {
            self.to_json()
        } else if self.is_temporary {
            TEMPORARY_FAILURES.no_ack.add(1);
            return None;
        } else {
            plain()
        };
        Some(Payload::ack(&error.to_string(), Vec::new()))
    }
}
