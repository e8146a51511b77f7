//! The change that replicates the `socket.data` of a worker's socket.

use bytestring::ByteString;

use super::id::SocketId;
use super::text_patch::TextPatch;

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct CopyData {
    pub(crate) socket: SocketId,
    /// The claim key of the connection. The state ignores the change after a newer claim.
    pub(crate) claim: u64,
    pub(crate) data: NewData,
    /// For a connected socket's own node: the log index that this node had applied when it got the
    /// data. The state ignores data that was read before the last write with `None`.
    ///
    /// `None` in the entry of a join or a leave, and after the end of the connection. From level 10
    /// on, such a write also replaces the data of `SocketDetached`.
    pub(crate) read_at: Option<u64>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum NewData {
    /// A JSON object.
    Whole(ByteString),
    /// The same, from a worker that has lost its link. The socket's node has not got this data, so
    /// the state prefers it to that of a later `SocketDetached`.
    Last(ByteString),
    /// The state ignores the patch unless the copy has the version `base`.
    Patch { base: u64, patch: TextPatch },
    /// Drops the copy, because newer data cannot be stored.
    Dropped,
}

impl From<Option<ByteString>> for NewData {
    fn from(text: Option<ByteString>) -> Self {
        text.map_or(Self::Dropped, Self::Whole)
    }
}
