//! The part of a dialect's error that is only for the operator.

use std::fmt::Display;

use tracing::{debug, warn};

use crate::server::{Disclosure, INTERNAL_ERROR, Socket, withhold_ack};
use crate::util::limits::{WarningLimit, shorten};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct HiddenCause {
    text: String,
    is_temporary: bool,
}

impl HiddenCause {
    /// Returns the message for the client, and the cause if that is another text.
    pub(super) fn split(error: &impl Display, disclosure: Disclosure) -> (String, Option<Self>) {
        let text = format!("{error:#}");
        let is_temporary = match disclosure {
            Disclosure::Shown => return (text, None),
            Disclosure::Chosen(error) => return (error.message, None),
            Disclosure::Hidden => false,
            Disclosure::Temporary => true,
        };
        (INTERNAL_ERROR.to_owned(), Some(Self { text, is_temporary }))
    }

    /// Logs the cause, and returns it. After a temporary failure, the running handler sends no ack.
    pub(super) fn report(&self, socket: &Socket, handler: &str) -> &str {
        static WARNINGS: WarningLimit = WarningLimit::new();
        let (socket, handler, error) = (socket.id(), shorten(handler), &self.text);
        if WARNINGS.admit(handler) {
            warn!(%socket, handler, error, "handler failed");
        } else {
            debug!(%socket, handler, error, "handler failed");
        }
        if self.is_temporary {
            withhold_ack();
        }
        error
    }
}
