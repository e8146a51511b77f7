//! The encoding of packets on one transport. It depends on the protocol revision and on what the
//! client accepts.

use crate::protocol::engineio::{Packet, ParseError, payload, v3};

/// The revision of the Engine.IO protocol. The client names it in each request (`EIO=4`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Revision {
    /// Also used for clients that name another revision, or none.
    V3,
    #[default]
    V4,
}

impl From<Revision> for u8 {
    fn from(revision: Revision) -> Self {
        match revision {
            Revision::V3 => 3,
            Revision::V4 => 4,
        }
    }
}

/// The encoding of packets on one transport.
///
/// The revision never changes during a connection, but the encoding can change with an upgrade.
/// For example, a client can need text for polling but accept binary frames on a WebSocket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Encoding {
    #[default]
    V4,
    /// Revision 3 with binary data as bytes.
    V3Bytes,
    /// Revision 3 with binary data as base64, because the client has asked for text (`b64=1`).
    V3Text,
}

impl Encoding {
    pub(crate) fn revision(self) -> Revision {
        match self {
            Self::V4 => Revision::V4,
            Self::V3Bytes | Self::V3Text => Revision::V3,
        }
    }

    /// Parses the packet in a text frame.
    pub(crate) fn parse_text(self, text: &str) -> Result<Packet, ParseError> {
        match self.revision() {
            Revision::V4 => Packet::parse(text),
            Revision::V3 => v3::parse_text(text),
        }
    }

    /// Parses the packet in a binary frame.
    pub(crate) fn parse_bytes(self, bytes: &[u8]) -> Result<Packet, ParseError> {
        match self.revision() {
            Revision::V4 => Ok(Packet::from_binary(bytes)),
            Revision::V3 => v3::parse_bytes(bytes),
        }
    }

    /// Parses the packets in a polling body. Packets before an invalid one are still returned.
    pub(crate) fn parse_payload(
        self,
        body: &[u8],
    ) -> impl Iterator<Item = Result<Packet, ParseError>> {
        let is_v4 = self.revision() == Revision::V4;
        let v4 = is_v4.then(|| payload::parse(body)).into_iter().flatten();
        let v3 = (!is_v4).then(|| v3::parse_payload(body)).into_iter().flatten();
        v4.chain(v3)
    }
}
