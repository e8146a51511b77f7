//! Packets as MessagePack, compatible with npm's `socket.io-msgpack-parser` 3.
//!
//! A packet is one binary message with a map: `{type, nsp, data, id}`. Binary values are part of
//! `data`. When a packet arrives, they become attachments with placeholders in the JSON, as in the
//! default format. No other code needs to know which parser a server uses.

use std::borrow::Cow;

use bytes::Bytes;
use bytestring::ByteString;

use super::codec::check_namespace;
use super::parser::{Decoder, OutgoingPacket, Parser};
use super::{Body, Packet, ProtocolError};
use crate::protocol::engineio::Message;

mod reader;
#[cfg(test)]
mod tests;
mod writer;

use reader::{JsonText, MsgpackReader, ValueKind, as_integer};

/// The parser for clients that use `socket.io-msgpack-parser`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Msgpack;

impl Parser for Msgpack {
    fn encode(&self, packet: &OutgoingPacket<'_>) -> Vec<Message> {
        vec![Message::Binary(writer::encode(packet).into())]
    }

    fn decoder(&self) -> Box<dyn Decoder> {
        Box::new(MsgpackDecoder)
    }
}

/// Each message is a complete packet, so the decoder has no state.
#[derive(Debug)]
struct MsgpackDecoder;

impl Decoder for MsgpackDecoder {
    fn decode(&mut self, message: Message) -> Result<Option<(Packet, Vec<Bytes>)>, ProtocolError> {
        match message {
            Message::Binary(bytes) => PacketFields::read(&bytes)?.into_packet().map(Some),
            Message::Text(_) => Err(ProtocolError::UnexpectedText),
        }
    }
}

/// The fields of a packet's map.
#[derive(Default)]
struct PacketFields {
    kind: Option<ValueKind>,
    namespace: Option<ByteString>,
    id: Option<ValueKind>,
    data: Option<(ValueKind, JsonText)>,
}

impl PacketFields {
    fn read(message: &Bytes) -> Result<Self, ProtocolError> {
        let mut reader = MsgpackReader::new(message);
        let mut fields = Self::default();
        for _ in 0..reader.map()? {
            let key = reader.key()?;
            fields.read_field(key, &mut reader)?;
        }
        reader.end()?;
        Ok(fields)
    }

    /// Reads one field. Refuses a field that occurs twice, because other parsers could take the
    /// other value. Ignores unknown fields such as `options`, which have no meaning for a server.
    fn read_field(
        &mut self,
        key: Cow<'_, str>,
        reader: &mut MsgpackReader<'_>,
    ) -> Result<(), ProtocolError> {
        let mut text = JsonText::default();
        let is_duplicate = match &*key {
            "type" => self.kind.replace(reader.value(&mut text, 0)?).is_some(),
            "id" => self.id.replace(reader.value(&mut text, 0)?).is_some(),
            "nsp" => self.namespace.replace(namespace(reader.string()?)).is_some(),
            "data" => {
                let value = reader.value(&mut text, 0)?;
                self.data.replace((value, text)).is_some()
            }
            _ => {
                reader.value(&mut text, 0)?;
                false
            }
        };
        if is_duplicate { Err(ProtocolError::InvalidPayload) } else { Ok(()) }
    }

    /// Checks the fields by the rules of `checkPacket` in the official parser. But `nil` in `data`
    /// or `id` counts as a missing key, because python-socketio always writes `data`.
    fn into_packet(self) -> Result<(Packet, Vec<Bytes>), ProtocolError> {
        let namespace = self.namespace.ok_or(ProtocolError::IllegalNamespace)?;
        let id = self.id.map_or(Ok(None), packet_id)?;
        let (value, data) = self.data.unwrap_or_default();
        let Some(ValueKind::Number(kind)) = self.kind else {
            return Err(ProtocolError::UnknownType);
        };
        let kind = as_integer(kind);
        if kind != Some(0) {
            check_namespace(&namespace)?;
        }
        let packet = match (kind, value) {
            (Some(0), ValueKind::Undefined | ValueKind::Null) => {
                Packet::Connect { namespace, auth: None }
            }
            (Some(0), ValueKind::Object) => {
                Packet::Connect { namespace, auth: Some(data.into_json_only()?) }
            }
            (Some(1), ValueKind::Undefined | ValueKind::Null) => Packet::Disconnect { namespace },
            (Some(2), ValueKind::Array) => {
                let (json, parts) = data.into_json()?;
                let body = Body::checked(namespace, id, json, parts.len());
                return Ok((Packet::Event(body), parts));
            }
            (Some(3), ValueKind::Array) => {
                let (json, parts) = data.into_json()?;
                let body = Body::checked(namespace, id, json, parts.len());
                return Ok((Packet::Ack(body), parts));
            }
            (Some(4), ValueKind::Object | ValueKind::String) => {
                Packet::ConnectError { namespace, error: Some(data.into_json_only()?) }
            }
            (Some(0..=4), _) => return Err(ProtocolError::InvalidPayload),
            _ => return Err(ProtocolError::UnknownType),
        };
        Ok((packet, Vec::new()))
    }
}

/// Unlike in the text form, a name may contain any characters here.
fn namespace(name: Cow<'_, str>) -> ByteString {
    if name == "/" { ByteString::from_static("/") } else { name.into_owned().into() }
}

/// The largest integer that JavaScript represents exactly. A larger id would be rounded, and its
/// ack could reach the wrong event.
const MAX_SAFE_INTEGER: f64 = 9_007_199_254_740_991.0;

fn packet_id(value: ValueKind) -> Result<Option<u64>, ProtocolError> {
    let id = match value {
        ValueKind::Undefined | ValueKind::Null => return Ok(None),
        ValueKind::Number(id) => as_integer(id).and_then(|id| u64::try_from(id).ok()),
        _ => None,
    };
    id.map(Some).ok_or(ProtocolError::IllegalId)
}
