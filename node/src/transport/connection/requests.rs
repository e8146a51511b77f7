//! Handles the HTTP requests of a polling connection, and the WebSocket that may replace polling.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tracing::debug;

use super::{ActiveTransport, ConnectionTask};
use crate::adapter::Encoded;
use crate::engineio::{CloseCause, Packet, TransportKind};
use crate::metrics;
use crate::transport::polling::{
    PollAnswer, Polling, PollingCommand, PollingEvent, Post, PostAnswer, ProbeSender,
};
use crate::transport::websocket::{WebSocket, encoded};

impl ConnectionTask {
    pub(super) fn handle_polling_event(&mut self, event: PollingEvent) {
        let now = Instant::now();
        if self.core.deadline().is_some_and(|deadline| deadline <= now) {
            // The timer is late, so its work is done here.
            self.core.handle_deadline(now);
            self.handle_outputs();
        }
        if !self.stage.takes_input() {
            // The connection has just ended. It is removed before the request is dropped, so that
            // the client gets the answer for an unknown sid.
            return self.registration.unregister();
        }
        match event {
            PollingEvent::Command(PollingCommand::Poll(answer)) => self.handle_poll(answer),
            PollingEvent::Command(PollingCommand::Post(post)) => self.handle_post(post),
            PollingEvent::Command(PollingCommand::WebSocket(answer)) => {
                self.handle_upgrade_request(answer)
            }
            PollingEvent::NewProbe(Some(read_ahead)) => self.handle_bytes(&mut read_ahead.to_vec()),
            PollingEvent::NewProbe(None) => self.core.handle_probe_lost(),
            PollingEvent::Command(PollingCommand::EndPoll) => self.handle_end_poll(),
            PollingEvent::PostBody(body) => self.handle_post_body(body),
            PollingEvent::PollAborted => self.end_because(CloseCause::PollAborted),
        }
    }

    fn polling(&mut self) -> &mut Polling {
        match &mut self.transport {
            ActiveTransport::Polling(polling) => polling,
            ActiveTransport::WebSocket(_) => unreachable!("only polling gets HTTP requests"),
        }
    }

    fn handle_poll(&mut self, answer: oneshot::Sender<PollAnswer>) {
        let is_overlap = self.polling().has_poll();
        self.open_http_poll(answer);
        if !is_overlap {
            self.answer_poll();
        }
    }

    /// Keeps a poll until it is answered. A second poll ends the connection.
    pub(super) fn open_http_poll(&mut self, answer: oneshot::Sender<PollAnswer>) {
        if self.core.handle_poll().is_err() {
            metrics::PROTOCOL_ERRORS.overlap.add(1);
            let _ = answer.send(PollAnswer::Overlap);
            return;
        }
        self.polling().open_http_poll(answer);
    }

    fn handle_end_poll(&mut self) {
        if self.polling().has_poll() {
            self.end_poll();
        }
    }

    fn handle_post(&mut self, post: Post) {
        if self.core.handle_post().is_err() {
            metrics::PROTOCOL_ERRORS.overlap.add(1);
            let _ = post.answer.send(PostAnswer::Refused);
            return;
        }
        self.polling().open_post(post);
    }

    fn handle_post_body(&mut self, body: Result<Bytes, CloseCause>) {
        let answer = match body {
            Ok(body) => self.handle_payload(&body),
            Err(cause) => {
                self.end_because(cause);
                PostAnswer::Refused
            }
        };
        self.core.handle_post_answered();
        if let ActiveTransport::Polling(polling) = &mut self.transport {
            // A client that closes may have sent a poll together with this POST. Both are then
            // answered at the same time, when the connection ends.
            if polling.has_poll() || !self.stage.is_ended_by_close_packet() {
                polling.answer_post(answer);
            }
        }
    }

    fn handle_payload(&mut self, body: &Bytes) -> PostAnswer {
        let encoding = self.polling().encoding();
        for packet in encoding.parse_payload(body) {
            metrics::PACKETS_RECEIVED.add(1);
            match packet {
                Ok(packet) => self.core.handle_packet(packet, Instant::now()),
                Err(error) => {
                    metrics::PROTOCOL_ERRORS.packet.add(1);
                    self.core.handle_parse_error(error);
                    // The request itself was valid, so it is answered with `ok`. Its content ends
                    // the connection.
                    return PostAnswer::Taken;
                }
            }
            self.handle_outputs();
        }
        PostAnswer::Taken
    }

    /// Sends the queued packets to the open poll, if there are any.
    pub(super) fn answer_poll(&mut self) {
        let packets = self.take_for_poll();
        let ActiveTransport::Polling(polling) = &mut self.transport else { return };
        if !packets.is_empty() {
            polling.answer_poll(packets, None, Instant::now());
            self.core.handle_poll_answered();
        }
        self.update_writable();
    }

    /// Answers the open poll with the queued packets, or with a noop if there are none.
    pub(super) fn end_poll(&mut self) {
        let packets = self.take_for_poll();
        let ActiveTransport::Polling(polling) = &mut self.transport else { return };
        let noop = packets.is_empty().then(|| encoded(&Packet::Noop));
        polling.answer_poll(packets, noop.as_deref(), Instant::now());
        self.core.handle_poll_answered();
        self.update_writable();
    }

    /// Takes all queued packets, if a poll is open for them.
    fn take_for_poll(&mut self) -> VecDeque<Arc<Encoded>> {
        let ActiveTransport::Polling(polling) = &mut self.transport else { return VecDeque::new() };
        if !polling.has_poll() {
            return VecDeque::new();
        }
        let mut packets = std::mem::take(&mut polling.pending);
        let mut pushed = VecDeque::new();
        self.outbox.take_pending(&mut pushed);
        packets.extend(pushed);
        packets
    }

    fn update_writable(&mut self) {
        let is_writable = self.takes_packets();
        self.mark_writable(is_writable);
    }

    fn handle_upgrade_request(&mut self, answer: oneshot::Sender<ProbeSender>) {
        if self.core.handle_probe_opened(Instant::now()).is_ok() {
            // If the client has just gone away, this drops the sender, and the expected WebSocket
            // counts as lost.
            let _ = answer.send(self.polling().expect_probe());
        }
    }

    pub(super) fn send_probe(&mut self, packet: &Packet) {
        let ActiveTransport::Polling(polling) = &mut self.transport else { return };
        let Some(probe) = &mut polling.probe else { return };
        probe.writer.pending.push_back(encoded(packet));
        self.write_probe();
    }

    /// Writes to the probing WebSocket. The packets are so small that a stream which does not take
    /// them at once is useless.
    pub(super) fn write_probe(&mut self) {
        let ActiveTransport::Polling(polling) = &mut self.transport else { return };
        let Some(probe) = &mut polling.probe else { return };
        let result = probe.write(Instant::now());
        if result.is_err() || probe.is_stalled() {
            debug!(sid = %self.registration.sid(), ?result, "could not answer the upgrade probe");
            self.core.handle_probe_lost();
        }
    }

    pub(super) fn close_probe(&mut self) {
        let ActiveTransport::Polling(polling) = &mut self.transport else { return };
        if let Some(probe) = polling.take_probe() {
            self.close_unused(*probe);
        }
    }

    /// Closes a WebSocket that this connection does not use.
    fn close_unused(&self, websocket: WebSocket) {
        let flush_by = Instant::now() + self.core.config().ping_timeout;
        let phases = self.registration.phases();
        self.tasks.spawn(async move {
            phases.until_cut_off(websocket.close(None, flush_by)).await;
        });
    }

    /// Replaces polling by the WebSocket that has probed. Packets that no poll has fetched go to
    /// the WebSocket.
    pub(super) fn upgrade(&mut self) {
        let polling = self.polling();
        let mut websocket = polling.probe.take().expect("only a WebSocket that probes upgrades");
        websocket.writer.pending.append(&mut polling.pending);
        self.transport = ActiveTransport::WebSocket(*websocket);
        self.registration.stop_polling();
        self.outbox.mark_transport(TransportKind::WebSocket);
        self.call_handler(|handler| handler.handle_upgrade(TransportKind::WebSocket));
        self.write_frames();
    }
}
