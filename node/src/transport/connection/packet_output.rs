//! Writes the queued packets of a connection, as far as its client takes them.

use tokio::time::Instant;
use tracing::debug;

use super::{ActiveTransport, ConnectionTask};
use crate::engineio::{CloseCause, Packet};
use crate::transport::websocket::encoded;

/// From this length on, a queue gets no heartbeat if it contains one already. Heartbeats bypass
/// the limits of the outbox, and a client of revision 3 can ask for any number without reading
/// them.
const LONG_QUEUE: usize = 16;

impl ConnectionTask {
    /// Whether the client can take packets now.
    pub(super) fn takes_packets(&self) -> bool {
        match &self.transport {
            ActiveTransport::Polling(polling) => polling.has_poll(),
            ActiveTransport::WebSocket(websocket) => !websocket.is_stalled(),
        }
    }

    /// Sends a ping or a pong over the current transport.
    pub(super) fn send_heartbeat(&mut self, packet: &Packet) {
        let pending = match &mut self.transport {
            ActiveTransport::Polling(polling) => &mut polling.pending,
            ActiveTransport::WebSocket(websocket) => &mut websocket.writer.pending,
        };
        let heartbeat = encoded(packet);
        let is_redundant = pending.len() >= LONG_QUEUE
            && pending.iter().rev().any(|queued| queued.frames() == heartbeat.frames());
        if !is_redundant {
            pending.push_back(heartbeat);
        }
        self.write();
    }

    /// Sends all queued packets, as far as the client takes them.
    pub(super) fn write(&mut self) {
        match &mut self.transport {
            ActiveTransport::Polling(_) => self.answer_poll(),
            ActiveTransport::WebSocket(websocket) if websocket.is_stalled() => {}
            ActiveTransport::WebSocket(_) => self.write_frames(),
        }
    }

    pub(super) fn write_frames(&mut self) {
        let ActiveTransport::WebSocket(websocket) = &mut self.transport else { return };
        let now = Instant::now();
        let mut result = Ok(());
        if !websocket.writer.pending.is_empty() {
            result = websocket.write(now);
        }
        if websocket.writer.pending.is_empty() && self.post_connect_delay.deadline().is_none() {
            let writer = &mut websocket.writer;
            writer.unwritten_bytes = self.outbox.take_pending(&mut writer.pending);
            result = websocket.write(now);
        }
        let is_stalled = websocket.is_stalled();
        self.core.handle_written(is_stalled, now);
        if is_stalled {
            self.is_writable = false;
            self.outbox.mark_stalled(websocket.writer.unwritten_size());
        } else {
            self.mark_writable(true);
        }
        if let Err(error) = result {
            debug!(sid = %self.registration.sid(), %error, "websocket write failed");
            self.end_because(CloseCause::WriteFailed(error.kind()));
        }
    }

    pub(super) fn mark_writable(&mut self, is_writable: bool) {
        if self.is_writable != is_writable {
            self.is_writable = is_writable;
            self.outbox.mark_writable(is_writable);
        }
    }
}
