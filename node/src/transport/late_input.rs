//! Passes the messages that arrive after the end of a connection to a counter of dropped events.

use super::websocket::frames::{Frame, FrameReader};
use crate::protocol::engineio::{Encoding, Message, Packet, ParseError};

/// See `ConnectionHandler::drop_counter`.
pub(crate) type DropCounter = Box<dyn FnMut(Message) + Send>;

/// Without a counter, the input is not parsed. The first invalid frame removes the counter.
#[derive(Default)]
pub(crate) struct LateInput(Option<DropCounter>);

impl LateInput {
    pub(crate) fn new(counter: Option<DropCounter>) -> Self {
        Self(counter)
    }

    /// Takes the body of a POST.
    pub(crate) fn handle_payload(&mut self, encoding: Encoding, body: &[u8]) {
        if self.0.is_some() {
            encoding.parse_payload(body).for_each(|packet| self.handle_packet(packet));
        }
    }

    /// Takes bytes of a WebSocket. `reader` has read all earlier ones.
    pub(crate) fn handle_frames(
        &mut self,
        encoding: Encoding,
        reader: &mut FrameReader,
        mut input: &mut [u8],
    ) {
        while self.0.is_some() {
            match reader.next(&mut input) {
                Ok(Some(Frame::Text(text))) => self.handle_packet(encoding.parse_text(text)),
                Ok(Some(Frame::Binary(bytes))) => self.handle_packet(encoding.parse_bytes(bytes)),
                Ok(Some(Frame::Ping(_) | Frame::Pong)) => {}
                Ok(Some(Frame::Close(_))) | Err(_) => self.0 = None,
                Ok(None) => return,
            }
        }
    }

    fn handle_packet(&mut self, packet: Result<Packet, ParseError>) {
        if let (Some(count), Ok(Packet::Message(message))) = (&mut self.0, packet) {
            count(message);
        }
    }
}
