//! The change that replicates the `socket.data` of a connected socket.

use bytestring::ByteString;

use super::id::SocketId;

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct CopyData {
    pub(crate) socket: SocketId,
    /// The claim key of the connection. The state ignores the change after a newer claim.
    pub(crate) claim: u64,
    /// A JSON object. `None` drops the copy, because newer data cannot be stored.
    pub(crate) data: Option<ByteString>,
    /// From the socket's node: the log index that this node had applied when it got the data.
    /// `None` from a worker's node, in the entry of a join or a leave. The state ignores data that
    /// was read before the last such entry.
    pub(crate) read_at: Option<u64>,
}
