//! The replicated copy of a socket's `socket.data`, for a recovery after its node has failed.
//!
//! A recovery prefers the data of `SocketDetached`, and then the data at the old owner. Both are
//! exact, while the copy can lag. `server/socket/data_copies.rs` keeps the copy current.

use std::sync::Arc;

/// A socket that has never had data has no copy.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct DataCopy {
    /// A JSON object. `None` if the copy was dropped: the socket then needs the exact data to
    /// recover.
    pub(crate) text: Option<Arc<str>>,
    /// Counts the writes from level 10 on. A patch names the version that it is based on.
    pub(crate) version: u64,
    /// The log index of the last write that had no `CopyData::read_at`.
    pub(in crate::state) rooms_index: u64,
    /// The claim of the connection, if the text came as `NewData::Last`.
    pub(in crate::state) last_of: Option<u64>,
}
