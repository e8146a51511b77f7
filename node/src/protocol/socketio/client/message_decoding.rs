//! Decodes Engine.IO messages into packets, with the default parser or another one.

use bytes::Bytes;
use bytestring::ByteString;

use super::dropped_events::DroppedEvents;
use super::{Client, v4};
use crate::metrics;
use crate::protocol::engineio::{Message, Revision};
use crate::protocol::socketio::payload::event_name;
use crate::protocol::socketio::{Packet, ProtocolError, codec};

/// A complete packet from the client, for [`Client::handle_packet`].
#[derive(Debug)]
pub struct Received {
    pub(super) packet: Packet,
    pub(super) parts: Vec<Bytes>,
}

impl Received {
    /// The namespace that the packet is for.
    pub(crate) fn namespace(&self) -> &ByteString {
        match &self.packet {
            Packet::Connect { namespace, .. }
            | Packet::Disconnect { namespace }
            | Packet::ConnectError { namespace, .. } => namespace,
            Packet::Event(body) | Packet::Ack(body) => &body.namespace,
        }
    }
}

impl Client {
    /// Decodes the content of one Engine.IO message. Returns the packet if the message completes
    /// one. Pass the packet to [`handle_packet`](Self::handle_packet) before the next message.
    pub(crate) fn decode(&mut self, message: Message) -> Option<Received> {
        if self.closed {
            // The decoder of another parser may have failed.
            if self.decoder.is_none() {
                DroppedEvents::DefaultParser.count(message);
            }
            return None;
        }
        debug_assert!(self.output.is_none(), "outputs are taken before the next input");
        let decoded = match (self.decoder.as_mut(), message) {
            (Some(decoder), message) => {
                let decoded = decoder.decode(message);
                self.check_decoded(decoded)
            }
            (None, Message::Text(text)) => self.parse_text(&text),
            (None, Message::Binary(part)) => {
                self.attachments.handle_part(part, self.limits.max_attachment_bytes as usize)
            }
        };
        match decoded.and_then(|decoded| decoded.map(|it| self.check_depth(it)).transpose()) {
            Ok(received) => received,
            Err(error) => {
                // Its type is unknown, and nearly all such messages are events.
                metrics::DROPS_EVENT_REFUSED.add(1);
                self.close(error);
                None
            }
        }
    }

    fn parse_text(
        &mut self,
        text: &ByteString,
    ) -> Result<Option<(Packet, Vec<Bytes>)>, ProtocolError> {
        self.attachments.check_none_awaited()?;
        let mut packet = codec::parse(text, usize::from(self.limits.packets.max_attachments))?;
        self.check_elements(&packet)?;
        if self.revision == Revision::V3
            && let Packet::Connect { namespace, auth } = &mut packet
        {
            self.is_connect_too_long = codec::check_namespace(namespace).is_err();
            *auth = if self.is_connect_too_long { None } else { v4::auth(namespace) };
            *namespace = v4::name(namespace);
        }
        Ok(self.attachments.handle_packet(packet))
    }

    fn check_elements(&self, packet: &Packet) -> Result<(), ProtocolError> {
        let (Packet::Event(body) | Packet::Ack(body)) = packet else { return Ok(()) };
        Ok(self.limits.packets.check_elements(body.element_count())?)
    }

    /// Like the official parser, checks the depth only when all attachments have arrived.
    fn check_depth(&self, decoded: (Packet, Vec<Bytes>)) -> Result<Received, ProtocolError> {
        let (packet, parts) = decoded;
        if let Packet::Event(body) | Packet::Ack(body) = &packet {
            self.limits.packets.check_depth(body.json(), parts.len())?;
        }
        Ok(Received { packet, parts })
    }

    /// Checks the result of a parser other than the default one.
    fn check_decoded(
        &self,
        decoded: Result<Option<(Packet, Vec<Bytes>)>, ProtocolError>,
    ) -> Result<Option<(Packet, Vec<Bytes>)>, ProtocolError> {
        let Some((mut packet, parts)) = decoded? else { return Ok(None) };
        if self.revision == Revision::V3
            && let Packet::Connect { namespace, auth } = &mut packet
        {
            *auth = v4::auth(namespace);
            *namespace = v4::name(namespace);
        }
        if let Packet::Event(body) | Packet::Ack(body) = &packet
            && body.attachments() != parts.len()
        {
            return Err(ProtocolError::IllegalAttachments);
        }
        self.check_elements(&packet)?;
        if let Packet::Event(body) = &packet {
            // The official msgpack parser accepts an event without a name, which no handler gets.
            let Some(name) = event_name(body.json()) else {
                metrics::DROPS_EVENT_UNHANDLED.add(1);
                return Ok(None);
            };
            // The official msgpack parser accepts reserved names. Handlers of these events trust
            // that no client can send them.
            codec::check_unreserved(&name)?;
        }
        Ok(Some((packet, parts)))
    }
}
