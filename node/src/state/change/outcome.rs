//! The result that the proposer of a change gets.

use bytestring::ByteString;

use super::Incarnation;

/// The result of one change. It is the same on every node.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    Applied,
    /// The node is registered. `last_seq` is the last applied change of its previous incarnation,
    /// or 0. Later changes of that incarnation will never be applied.
    Registered {
        incarnation: Incarnation,
        last_seq: u64,
    },
    /// The session was written and has this new revision.
    Written {
        revision: u64,
    },
    /// [`Change::SessionPut`](super::Change::SessionPut) found another revision than it expected.
    /// These are the current revision and value.
    ///
    /// A value that is not a JSON object gets this answer too. The server never proposes one.
    Conflict {
        revision: u64,
        value: ByteString,
    },
    /// The change has not affected the socket. The causes:
    ///
    /// - The socket does not exist, or belongs to another node or connection.
    /// - `SocketUp`: a socket with this id exists already.
    /// - `SocketDetached`, `SocketClaim`: the socket is not recoverable.
    /// - `SocketClaim`: the `pid`, the namespace or the offset is wrong.
    UnknownSocket,
    /// [`Change::Join`](super::Change::Join): the socket would be in more than
    /// [`MAX_ROOMS`](crate::state::MAX_ROOMS) rooms. It has joined none of them.
    TooManyRooms,
    /// [`Change::SessionTouch`](super::Change::SessionTouch) or
    /// [`Change::SessionDestroy`](super::Change::SessionDestroy): the session does not exist. For
    /// `SessionTouch`, an expired session counts as missing.
    UnknownSession,
    /// [`Change::SocketClaim`](super::Change::SocketClaim) came too late: packets that the socket
    /// missed are no longer kept, or can no longer be matched. The socket has ended.
    Lost,
}
