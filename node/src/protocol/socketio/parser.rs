//! The interface for packet formats other than the default one.
//!
//! Nodes exchange packets as [`Payload`](super::Payload)s, whatever format the clients use. A
//! parser therefore decodes each packet once when it arrives. Each node encodes an outgoing packet
//! once for all its recipients.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use serde::Deserialize;

use super::codec::Kind;
use super::msgpack::Msgpack;
use super::{Packet, ProtocolError};
use crate::protocol::engineio::Message;

/// A packet format for all clients of a server, like the option `parser` of socket.io. All nodes
/// must use the same one.
pub trait Parser: fmt::Debug + Send + Sync + 'static {
    /// Encodes a packet as one or more messages, in order.
    fn encode(&self, packet: &OutgoingPacket<'_>) -> Vec<Message>;

    /// Creates the decoder for a new connection.
    fn decoder(&self) -> Box<dyn Decoder>;
}

/// Decodes the messages of one connection. It may store messages until they form a packet.
///
/// The implementation must limit what it stores. One message is not longer than
/// `engine.max_payload_bytes`.
pub trait Decoder: fmt::Debug + Send + 'static {
    /// Decodes one message. Returns a packet when it is complete, with all its attachments. After
    /// an error the server closes the connection. For an error in the format the reason is `forced
    /// close`, as in the official server.
    ///
    /// The number of attachments must be the one that was passed to
    /// [`Body::parse`](super::Body::parse).
    fn decode(&mut self, message: Message) -> Result<Option<(Packet, Vec<Bytes>)>, ProtocolError>;
}

/// A packet to clients.
#[derive(Clone, Copy, Debug)]
pub struct OutgoingPacket<'a> {
    /// Never a binary kind. Only the default format uses those.
    pub kind: Kind,
    pub namespace: &'a str,
    pub id: Option<u64>,
    /// The array of an event or ack. For CONNECT and CONNECT_ERROR it is their data, which may be
    /// empty.
    pub json: &'a str,
    /// The attachments for the placeholders in `json`. If the list is empty, an object that looks
    /// like a placeholder is an ordinary object.
    pub attachments: &'a [Bytes],
}

/// The parser of a server.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ParserChoice {
    /// JSON text with separate attachments. Clients use it by default.
    #[default]
    Default,
    /// The format of npm's `socket.io-msgpack-parser`.
    Msgpack,
    /// A parser from the application.
    #[serde(skip)]
    Custom(Arc<dyn Parser>),
}

impl ParserChoice {
    /// The parser, or None for the default format.
    pub fn parser(&self) -> Option<Arc<dyn Parser>> {
        match self {
            Self::Default => None,
            Self::Msgpack => Some(Arc::new(Msgpack)),
            Self::Custom(parser) => Some(parser.clone()),
        }
    }
}

impl PartialEq for ParserChoice {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Default, Self::Default) | (Self::Msgpack, Self::Msgpack) => true,
            (Self::Custom(one), Self::Custom(other)) => Arc::ptr_eq(one, other),
            _ => false,
        }
    }
}

impl Eq for ParserChoice {}
