//! Encodes packets with the parser of this server.
//!
//! Between nodes, in the log and for handlers, a packet is a [`Payload`]: JSON text and
//! attachments. Every Socket.IO packet for clients passes through [`Encoder`], which encodes it
//! once for each packet and node. So only this type and the [`Decoder`] of a connection know which
//! parser the server uses.

use std::sync::Arc;

use bytes::Bytes;

use super::encoded::Encoded;
use crate::protocol::socketio::codec::Kind;
use crate::protocol::socketio::{Decoder, OutgoingPacket, Parser, Payload};

/// The custom parser of the server. `None` for the default parser, which writes WebSocket frames
/// directly.
#[derive(Clone, Debug, Default)]
pub struct Encoder(Option<Arc<dyn Parser>>);

impl Encoder {
    pub(crate) fn new(parser: Option<Arc<dyn Parser>>) -> Self {
        Self(parser)
    }

    pub(crate) fn packet(
        &self,
        kind: Kind,
        namespace: &str,
        id: Option<u64>,
        payload: &Payload,
    ) -> Arc<Encoded> {
        self.pieces(kind, namespace, id, &[&payload.json], &payload.attachments)
    }

    /// A packet whose JSON is the concatenation of `json`.
    pub(crate) fn pieces(
        &self,
        kind: Kind,
        namespace: &str,
        id: Option<u64>,
        json: &[&str],
        attachments: &[Bytes],
    ) -> Arc<Encoded> {
        let Some(parser) = &self.0 else {
            return Encoded::pieces(kind, namespace, id, json, attachments);
        };
        let json = json.concat();
        let packet = OutgoingPacket { kind, namespace, id, json: &json, attachments };
        Encoded::messages(&parser.encode(&packet))
    }

    /// The decoder for a new connection, if the server has a custom parser.
    pub(crate) fn decoder(&self) -> Option<Box<dyn Decoder>> {
        self.0.as_ref().map(|parser| parser.decoder())
    }
}
