//! The ack with which a handler answers an event of a client.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use serde::Serialize;
use serde_json::json;
use tracing::warn;

use super::failure_ack::{EventFailure, INTERNAL_ERROR};
use crate::adapter::Activity;
use crate::protocol::socketio::codec::Kind;
use crate::protocol::socketio::{Payload, to_payload};
use crate::server::base::event_values::Args;
use crate::server::base::handler_calls::{self, Unawaited};
use crate::server::broadcast::receipts::EmitError;
use crate::server::objects::handler_call::{AckOnce, Occasion};
use crate::server::objects::socket_object::Socket;
use crate::util::errors::ErrorKind;
use crate::util::limits::WarningLimit;

/// Counts an ack that the client waits for. A draining node keeps the connection open until this
/// value is dropped, or until the cut-off of the drain. Other closes do not wait for it.
#[derive(Debug)]
pub(in crate::server) struct AckGuard {
    socket: Socket,
    /// Whether the client has asked for an ack.
    is_waiting: bool,
}

impl AckGuard {
    pub(in crate::server) fn new(socket: Socket, id: Option<u64>) -> Self {
        let is_waiting = id.is_some();
        if is_waiting {
            socket.recipient().outbox.expect_ack();
        }
        Self { socket, is_waiting }
    }
}

impl Drop for AckGuard {
    fn drop(&mut self) {
        if self.is_waiting {
            self.socket.recipient().outbox.finish_ack();
        }
    }
}

/// Answers an event of a client: the acknowledgement callback in Socket.IO.
///
/// If the client did not ask for an ack, the answer is not sent. If several handlers answer the
/// same event, only the first answer is sent.
///
/// ```
/// # use flotilla::prelude::*;
/// # async fn example(namespace: NamespaceHandle) -> anyhow::Result<()> {
/// namespace.on("double", async |Data(number): Data<i64>, ack: Ack| ack.send(2 * number));
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Ack {
    guard: AckGuard,
    id: Option<u64>,
    answered: Option<AckOnce>,
    /// Whether it depends on the calls that the running code has not awaited.
    follows_calls: bool,
}

impl Ack {
    pub(crate) fn new(socket: Socket, id: Option<u64>, answered: Option<AckOnce>) -> Self {
        Self { guard: AckGuard::new(socket, id), id, answered, follows_calls: false }
    }

    pub(super) fn of_handler(socket: Socket, id: Option<u64>, answered: Option<AckOnce>) -> Self {
        Self { follows_calls: true, ..Self::new(socket, id, answered) }
    }

    /// Whether the client asked for an ack.
    pub fn is_wanted(&self) -> bool {
        self.id.is_some()
    }

    /// Sends the answer. A tuple or an array of fixed length is several arguments.
    ///
    /// The answer waits for the emits, joins and session writes that the handler has not awaited.
    /// If one of them fails for a temporary cause, no ack is sent, so that the client retries. After
    /// another failure, the ack is an error. In a task that you spawn, this covers the calls since
    /// its last `await`.
    ///
    /// The answer also follows the events that other tasks of this node have emitted to the client,
    /// but it waits only about a second for those.
    ///
    /// Returns an error only if the arguments cannot be written as JSON, or exceed a limit such as
    /// `socketio.max_elements`. `Ok` does not mean that the client has received the answer.
    pub fn send(self, args: impl Serialize) -> Result<(), EmitError> {
        if self.id.is_none() {
            self.send_pieces(&[], &[]);
            return Ok(());
        }
        let payload = to_payload(None, &args).map_err(EmitError::Encode)?;
        self.check_limits(&payload).map_err(EmitError::Other)?;
        self.send_pieces(&[&payload.json], &payload.attachments);
        Ok(())
    }

    /// Sends an answer that is encoded already: a JSON array of the arguments, and their
    /// attachments. If it exceeds a limit such as `socketio.max_elements`, the node logs a warning,
    /// and the client gets the ack of a failed handler instead.
    pub fn send_payload(self, payload: &Payload) {
        static WARNINGS: WarningLimit = WarningLimit::new();
        let Err(error) = self.check_limits(payload) else {
            return self.send_pieces(&[&payload.json], &payload.attachments);
        };
        let socket = &self.guard.socket;
        if WARNINGS.admit(error.as_str()) {
            let sid = &socket.handshake().sid;
            warn!(%sid, %error, "an ack was replaced by an error");
        }
        let failure = EventFailure::permanent("Failed", INTERNAL_ERROR);
        if let Some(answer) = failure.ack_for(socket, || error_object(INTERNAL_ERROR)) {
            self.send_pieces(&[&answer.json], &[]);
        }
    }

    fn check_limits(&self, answer: &Payload) -> Result<(), ErrorKind> {
        if self.is_wanted() {
            self.guard.socket.adapter().cluster().packet_limits().check(answer)?;
        }
        Ok(())
    }

    /// Sends the arguments of an event back as the answer, without decoding them.
    pub fn send_args(self, args: &Args) {
        self.send_pieces(&["[", args.text(), "]"], &args.event.attachments);
    }

    /// Sends `payload` when no handler can answer the event any more, unless a handler has
    /// answered. Of several such calls for one event, only the first counts.
    pub(crate) fn send_if_unanswered(mut self, payload: Payload) {
        let Some(answered) = self.answered.take() else { return self.send_payload(&payload) };
        answered.send_on_drop(move || self.send_payload(&payload));
    }

    /// Sends `payload` without waiting for pending emits, because the socket is about to end.
    pub(crate) fn send_now(self, payload: &Payload) {
        if let Some(id) = self.id
            && self.answered.is_none_or(|answered| answered.mark_answered())
        {
            self.guard.socket.answer_now(id, payload);
        }
    }

    fn send_pieces(self, json: &[&str], attachments: &[Bytes]) {
        let unawaited = self.follows_calls.then(handler_calls::take_unawaited).flatten();
        let socket = &self.guard.socket;
        // A client that has disconnected does not wait for the answer.
        if let Some(id) = self.id
            && socket.is_connected()
            && self.answered.is_none_or(|answered| answered.mark_answered())
        {
            if let Some(calls) = unawaited {
                let answer =
                    Payload { json: json.concat().into(), attachments: attachments.into() };
                return LateAck { guard: self.guard, id, answer, failure: OnceLock::new() }
                    .send_after(calls);
            }
            let adapter = socket.adapter().clone();
            let packet =
                adapter.encoder().pieces(Kind::Ack, adapter.name(), Some(id), json, attachments);
            let recipient = socket.recipient().clone();
            socket.note_ack(id, &packet);
            socket.report(Activity::Ack(id, json, attachments));
            adapter.push_ack(&recipient, Some(packet), self.guard);
        }
    }
}

/// An ack that waits for the calls of its handler, and for earlier packets to its client. Each of
/// the two has a reference, and the last one sends it.
struct LateAck {
    guard: AckGuard,
    id: u64,
    answer: Payload,
    /// Set when the calls have ended.
    failure: OnceLock<Option<ErrorKind>>,
}

impl LateAck {
    fn send_after(self, calls: Unawaited) {
        let ack = Arc::new(self);
        let socket = &ack.guard.socket;
        socket.adapter().push_ack(socket.recipient(), None, ack.clone());
        calls.then(move |failure| _ = ack.failure.set(failure));
    }
}

impl Drop for LateAck {
    fn drop(&mut self) {
        let socket = &self.guard.socket;
        let failure = match self.failure.get() {
            None => return,
            Some(None) => return socket.answer_now(self.id, &self.answer),
            Some(Some(kind)) if kind.is_temporary() => temporary_failure(),
            Some(Some(_)) => EventFailure::permanent("Failed", INTERNAL_ERROR),
        };
        if let Some(answer) = failure.ack_for(socket, || error_object(INTERNAL_ERROR)) {
            socket.answer_now(self.id, &answer);
        }
    }
}

fn temporary_failure() -> EventFailure {
    EventFailure::temporary("Unavailable", "the server cannot handle the event now")
}

fn error_object(message: &str) -> serde_json::Value {
    json!({"error": {"message": message}})
}

/// Answers an event with the error of a handler, unless another handler answers it.
#[derive(Debug)]
pub(in crate::server) struct ErrorAck {
    id: u64,
    answered: AckOnce,
}

impl ErrorAck {
    /// Returns `None` if the client waits for no ack, and for catch-all listeners.
    pub(in crate::server) fn of(occasion: &Occasion<'_>) -> Option<Self> {
        let Occasion::Event { ack_id: Some(id), answered, .. } = *occasion else { return None };
        let answered = answered.cloned().unwrap_or_default();
        (!answered.is_observer()).then_some(Self { id, answered })
    }

    /// The handler must share this flag, because it may send an ack and then return an error.
    pub(in crate::server) fn answered(&self) -> &AckOnce {
        &self.answered
    }

    pub(in crate::server) fn send(self, socket: Socket, message: &str) {
        self.send_object(socket, &error_object(message));
    }

    pub(in crate::server) fn send_object(self, socket: Socket, error: &serde_json::Value) {
        // The data of a rejection can come from a client, and may be impossible to encode.
        let answer =
            to_payload(None, error).or_else(|_| to_payload(None, &error_object(INTERNAL_ERROR)));
        let ack = Ack::new(socket, Some(self.id), Some(self.answered));
        ack.send_if_unanswered(answer.expect("text is JSON"));
    }

    /// Only a client that has asked for error acks gets one.
    pub(in crate::server) fn ask_for_retry(self, socket: Socket) {
        if let Some(answer) = temporary_failure().ack_for(&socket, serde_json::Value::default) {
            Ack::new(socket, Some(self.id), Some(self.answered)).send_if_unanswered(answer);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_of_handlers_are_acks_and_only_if_the_client_waits() {
        let payload = Payload::event("order", "", Vec::new());
        let handlers = AckOnce::default();
        let observers = handlers.for_observers();
        let error_ack = |ack_id, answered| {
            ErrorAck::of(&Occasion::Event { name: "order", payload: &payload, ack_id, answered })
        };
        assert!(error_ack(Some(0), None).is_some());
        assert!(error_ack(Some(0), Some(&handlers)).is_some());
        assert!(error_ack(Some(0), Some(&observers)).is_none());
        assert!(error_ack(None, Some(&handlers)).is_none());
        assert!(ErrorAck::of(&Occasion::Connect).is_none());
    }
}
