//! The messages that a connection carries.

use bytes::Bytes;
use bytestring::ByteString;

/// The content of one Engine.IO `message` packet (Engine.IO v4, "Packet types").
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// Text, without the leading `4`.
    Text(ByteString),
    /// Bytes. They are sent as a binary WebSocket frame, or as `b<base64>` in a polling payload.
    Binary(Bytes),
}
