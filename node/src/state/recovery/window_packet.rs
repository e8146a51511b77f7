//! One packet in a recovery window.

use crate::socketio::Payload;
use crate::state::change::id::{SocketBits, SocketId};
use crate::state::change::log_position::LogPosition;
use crate::state::change::target::Target;

/// The size that each packet counts in addition to its texts and attachments. It also limits the
/// number of small packets.
pub const KEPT_PACKET_BYTES: u64 = 320;

/// A kept packet. It is a copy, so that it does not keep its log entry in memory.
#[derive(Clone, Debug, PartialEq)]
pub struct KeptPacket {
    /// The packet's position in the log.
    pub place: LogPosition,
    pub target: Target,
    pub payload: Payload,
    pub(in crate::state) stamp_ms: u64,
}

impl KeptPacket {
    pub(in crate::state) fn new(
        position: LogPosition,
        stamp_ms: u64,
        target: &Target,
        payload: &Payload,
    ) -> Self {
        let copied = |texts: &[bytestring::ByteString]| {
            texts.iter().map(|text| text.to_string().into()).collect()
        };
        Self {
            place: position,
            stamp_ms,
            target: Target {
                rooms: copied(&target.rooms),
                except: copied(&target.except),
                filter: target.filter.clone(),
            },
            payload: Payload {
                json: payload.json.to_string().into(),
                attachments: payload
                    .attachments
                    .iter()
                    .map(|bytes| bytes::Bytes::copy_from_slice(bytes))
                    .collect(),
            },
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        let attachments = self.payload.attachments.iter().map(bytes::Bytes::len);
        let texts = self.target.bytes() + self.payload.json.len();
        KEPT_PACKET_BYTES + (texts + attachments.sum::<usize>()) as u64
    }

    /// The socket that the packet excludes. Only the first excluded socket id counts; rooms in
    /// `except` are ignored.
    pub(super) fn excluded_socket(&self) -> Option<SocketBits> {
        self.target.except.iter().find_map(|room| Some(room.parse::<SocketId>().ok()?.to_bits()))
    }
}
