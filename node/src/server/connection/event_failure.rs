//! Retries the events that the node itself carries out, and tells their clients of a failure.

use std::time::Duration;

use serde::Deserialize;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout_at};

use crate::metrics::push_metrics::TEMPORARY_FAILURES;
use crate::raft::Status;
use crate::server::handlers::ack::Ack;
pub(crate) use crate::server::handlers::failure_ack::EventFailure;
use crate::server::objects::socket_object::Socket;

/// How long an event waits for the end of a temporary failure. The manual's `ackTimeout` is longer,
/// so that a client does not retry an event that still waits.
pub(super) const MAX_WAIT: Duration = Duration::from_secs(10);

const RETRY_PAUSE: Duration = Duration::from_millis(250);

impl EventFailure {
    /// Ends a `join`, a `leave` or a token.
    pub(crate) fn send(&self, socket: &Socket, ack: Ack) {
        let plain = || json!({"error": self.code, "message": self.message});
        if ack.is_wanted()
            && let Some(payload) = self.ack_for(socket, plain)
        {
            ack.send_payload(&payload);
        }
    }
}

/// Whether the `auth` of a CONNECT has `flotilla: 1`.
pub(super) fn asks_for_error_acks(auth: &str) -> bool {
    #[derive(Deserialize)]
    struct Auth {
        flotilla: u8,
    }
    auth.contains("flotilla") && serde_json::from_str(auth).is_ok_and(|it: Auth| it.flotilla == 1)
}

impl Socket {
    /// Whether the node retries its own events for this client. A client that wants error acks
    /// retries by itself.
    pub(crate) fn waits_out_failures(&self) -> bool {
        !self.wants_error_acks()
    }
}

/// Paces the attempts at one event, for up to [`MAX_WAIT`].
pub(crate) struct RetryWindow {
    deadline: Instant,
    has_waited: bool,
}

impl RetryWindow {
    pub(crate) fn open() -> Self {
        Self { deadline: Instant::now() + MAX_WAIT, has_waited: false }
    }

    pub(super) fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Waits for the time of the next attempt. Returns false if there must be none.
    pub(crate) async fn pause(&mut self, socket: &Socket) -> bool {
        if !std::mem::replace(&mut self.has_waited, true) {
            TEMPORARY_FAILURES.waited.add(1);
        }
        sleep(RETRY_PAUSE).await;
        self.is_open(socket)
    }

    /// Like [`pause`](Self::pause), and also waits until this node can propose changes.
    pub(crate) async fn pause_for_quorum(&mut self, socket: &Socket) -> bool {
        if !self.pause(socket).await {
            return false;
        }
        let mut status = socket.cluster().raft().status();
        let has_lease = status.wait_for(|it| matches!(it, Status::Ready | Status::Draining));
        let is_back = timeout_at(self.deadline, has_lease).await.is_ok();
        is_back && self.is_open(socket)
    }

    /// A waiting event would delay a drain. Its client retries at another node.
    fn is_open(&self, socket: &Socket) -> bool {
        let outbox = &socket.recipient().outbox;
        let is_closing = outbox.is_asked_to_end() || outbox.closing().is_some();
        Instant::now() < self.deadline && socket.is_connected() && !is_closing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_number_one_at_the_top_of_auth_asks_for_error_acks() {
        assert!(asks_for_error_acks(r#"{"token":"t","flotilla":1}"#));
        for value in ["2", "0", "true", r#""1""#, "null", "[1]", r#"{"flotilla":1}"#] {
            assert!(!asks_for_error_acks(&format!(r#"{{"flotilla":{value}}}"#)), "{value}");
        }
        assert!(!asks_for_error_acks(r#"{"fleet":{"flotilla":1}}"#));
    }
}
