//! The ack with which a handler answers an event of a client.

use bytes::Bytes;
use serde::Serialize;
use serde_json::json;

use crate::adapter::Activity;
use crate::server::base::event_values::Args;
use crate::server::broadcast::receipts::EmitError;
use crate::server::objects::handler_call::{AckOnce, Occasion};
use crate::server::objects::socket_object::Socket;
use crate::socketio::codec::Kind;
use crate::socketio::{Payload, to_payload};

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
#[derive(Debug)]
pub struct Ack {
    guard: AckGuard,
    id: Option<u64>,
    answered: Option<AckOnce>,
}

impl Ack {
    pub(crate) fn new(socket: Socket, id: Option<u64>, answered: Option<AckOnce>) -> Self {
        Self { guard: AckGuard::new(socket, id), id, answered }
    }

    /// Whether the client asked for an ack.
    pub fn is_wanted(&self) -> bool {
        self.id.is_some()
    }

    /// Sends the answer. A tuple or an array of fixed length is several arguments.
    ///
    /// The client gets the answer after all events that this node has emitted to it before,
    /// whether the application has awaited the emits or not. But the answer waits only about a
    /// second for an uncommitted emit, and not at all while 10,000 acks of the namespace are
    /// waiting.
    ///
    /// Returns an error only if the arguments cannot be written as JSON. `Ok` does not mean that
    /// the client has received the answer.
    pub fn send(self, args: impl Serialize) -> Result<(), EmitError> {
        if self.id.is_none() {
            return Ok(());
        }
        let payload = to_payload(None, &args).map_err(EmitError::Encode)?;
        self.send_payload(&payload);
        Ok(())
    }

    /// Sends an answer that is encoded already: a JSON array of the arguments, and their
    /// attachments.
    pub fn send_payload(self, payload: &Payload) {
        self.send_pieces(&[&payload.json], &payload.attachments);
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
        let socket = &self.guard.socket;
        // A client that has disconnected does not wait for the answer.
        if let Some(id) = self.id
            && socket.is_connected()
            && self.answered.is_none_or(|answered| answered.mark_answered())
        {
            let adapter = socket.adapter().clone();
            let packet =
                adapter.encoder().pieces(Kind::Ack, adapter.name(), Some(id), json, attachments);
            let recipient = socket.recipient().clone();
            socket.note_ack(id, &packet);
            socket.report(Activity::Ack(id, json, attachments));
            adapter.push_ack(&recipient, packet, self.guard);
        }
    }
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
        let answer = to_payload(None, &json!({"error": {"message": message}}));
        let ack = Ack::new(socket, Some(self.id), Some(self.answered));
        ack.send_if_unanswered(answer.expect("text is JSON"));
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
