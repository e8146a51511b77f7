//! The changes that belong to the end of a socket.

use bytestring::ByteString;

use crate::state::{Change, ClaimKey, CopyData, EmptySpan, SocketId};

/// Each variant becomes the [`Change`] with the same fields.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum SocketEnd {
    Gone { socket: SocketId, claim: ClaimKey },
    Detached { socket: SocketId, claim: ClaimKey, data: Option<ByteString> },
    EmptySpans { socket: SocketId, spans: Box<[EmptySpan]> },
    CopyData { socket: SocketId, claim: ClaimKey, data: Option<ByteString> },
}

impl SocketEnd {
    pub(super) fn socket(&self) -> SocketId {
        let (Self::Gone { socket, .. }
        | Self::Detached { socket, .. }
        | Self::EmptySpans { socket, .. }
        | Self::CopyData { socket, .. }) = self;
        *socket
    }

    pub(super) fn to_change(&self) -> Change {
        match self.clone() {
            Self::Gone { socket, claim } => Change::SocketGone { socket, claim },
            Self::Detached { socket, claim, data } => {
                Change::SocketDetached { socket, claim, data }
            }
            Self::EmptySpans { socket, spans } => Change::EmptySpans { socket, spans },
            Self::CopyData { socket, claim, data } => {
                let write = CopyData { socket, claim, data: data.into(), read_at: None };
                Change::CopyData(Box::new(write))
            }
        }
    }
}
