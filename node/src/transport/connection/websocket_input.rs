//! Handles what the WebSocket of a connection receives: frames, errors and the end of the stream.

use std::io;

use tokio::time::Instant;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tracing::debug;

use super::{ActiveTransport, ConnectionTask};
use crate::engineio::CloseCause;
use crate::metrics;
use crate::transport::websocket::ReceivedBytes;
use crate::transport::websocket::frames::{Frame, FrameError};

impl ConnectionTask {
    pub(super) fn handle_received(&mut self, mut received: ReceivedBytes) {
        if self.post_connect_delay.end() {
            self.handle_outbox();
        }
        if received.is_empty() {
            return self.handle_stream_lost(None);
        }
        self.handle_bytes(received.bytes());
    }

    /// Handles the packets in `input`, which comes from a WebSocket: the transport, or one that
    /// probes. A probing WebSocket may become the transport during this call.
    pub(super) fn handle_bytes(&mut self, mut input: &mut [u8]) {
        metrics::RECEIVED_BYTES.add(input.len() as u64);
        while self.stage.takes_input() {
            let (websocket, is_probe) = match &mut self.transport {
                ActiveTransport::WebSocket(websocket) => (websocket, false),
                ActiveTransport::Polling(polling) => match &mut polling.probe {
                    Some(probe) => (&mut **probe, true),
                    None => return,
                },
            };
            let encoding = websocket.encoding();
            let frame = match websocket.reader.next(&mut input) {
                Ok(Some(frame)) => frame,
                Ok(None) => return,
                Err(error) => return self.handle_frame_error(error),
            };
            let packet = match frame {
                Frame::Text(text) => encoding.parse_text(text),
                Frame::Binary(bytes) => encoding.parse_bytes(bytes),
                Frame::Pong => continue,
                Frame::Ping(content) => {
                    websocket.writer.answer_ping(content);
                    if is_probe {
                        self.write_probe()
                    } else {
                        self.write()
                    }
                    continue;
                }
                Frame::Close(code) => return self.handle_close_frame(code),
            };
            metrics::PACKETS_RECEIVED.add(1);
            match packet {
                Ok(packet) if is_probe => self.core.handle_probe_packet(&packet, Instant::now()),
                Ok(packet) => self.core.handle_packet(packet, Instant::now()),
                Err(_) if is_probe => self.core.handle_probe_lost(),
                Err(error) => {
                    metrics::PROTOCOL_ERRORS.packet.add(1);
                    self.core.handle_parse_error(error);
                }
            }
            self.handle_outputs();
        }
    }

    fn handle_frame_error(&mut self, error: FrameError) {
        debug!(sid = %self.registration.sid(), %error, "client broke the websocket protocol");
        let errors = &metrics::PROTOCOL_ERRORS;
        let (counter, cause) = match error {
            FrameError::TooLong => (&errors.too_long, CloseCause::MessageTooLong),
            FrameError::Protocol(_) => (&errors.frame, CloseCause::InvalidFrame),
            FrameError::Utf8 => (&errors.frame, CloseCause::InvalidText),
        };
        counter.add(1);
        if self.is_websocket() {
            self.end_because(cause);
        } else {
            self.core.handle_probe_lost();
        }
    }

    fn handle_close_frame(&mut self, code: Option<CloseCode>) {
        if let ActiveTransport::WebSocket(websocket) = &mut self.transport {
            websocket.mark_client_closed();
            self.end_because(CloseCause::CloseFrame(code.map(u16::from)));
        } else {
            self.core.handle_probe_lost();
        }
    }

    /// The stream has ended or failed. Applications see no difference, as with the official
    /// server.
    pub(super) fn handle_stream_lost(&mut self, error: Option<&io::Error>) {
        if let Some(error) = error {
            debug!(sid = %self.registration.sid(), %error, "websocket read failed");
        }
        if let ActiveTransport::WebSocket(websocket) = &mut self.transport {
            match error {
                Some(_) => websocket.mark_client_gone(),
                None => websocket.mark_client_closed(),
            }
            let failure = error.map(|error| CloseCause::ReadFailed(error.kind()));
            self.end_because(failure.unwrap_or(CloseCause::StreamEnded));
        } else {
            self.core.handle_probe_lost();
        }
    }
}
